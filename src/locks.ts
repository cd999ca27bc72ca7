/** The client that `connect` returns, with a method for each primitive. */
import type { Diagnostic, QueueSnapshot } from './contract.ts'
import { requestRelease } from './admin/request-release.ts'
import { getEnclosingLocksOfClient } from './core/lock-context.ts'
import type { Duration } from './util/duration.ts'
import type { Log } from './util/log.ts'
import { forceRelease, listForceReleases } from './admin/force-release.ts'
import type { Health, HealthOptions } from './admin/health-checker.ts'
import { HealthChecker } from './admin/health-checker.ts'
import type { BaseLease, Lease } from './core/lease/lease.ts'
import type { Participant } from './core/request/owner-info.ts'
import {
  MAX_LISTED_WAITERS,
  countWaiters,
  toParticipant,
  inspectQueue,
  listQueues,
} from './admin/inspect.ts'
import type { AcquireOptions, QueueKind } from './core/request/options.ts'
import { QUEUE_KINDS, formatQueueName } from './core/request/options.ts'
import {
  checkOptionNames,
  checkName,
  parseFiniteDuration,
  parsePositiveDuration,
} from './util/validate.ts'
import type { Client } from './core/client.ts'
import type { OwnerInfo } from './core/request/owner-info.ts'
import type { DetachedLease, DetachedOptions } from './primitives/detached-lease.ts'
import {
  acquireDetached,
  isDetachedRequest,
  omitDetached,
  releaseDetached,
  renewDetached,
} from './primitives/detached-lease.ts'
import type { Election } from './primitives/election.ts'
import { elect, createElection } from './primitives/election.ts'
import type { Lockable, LockClientDependencies, TryOptions } from './primitives/lockable.ts'
import { tryAcquireWith } from './primitives/lockable.ts'
import type { ReadWriteLock } from './primitives/mutex.ts'
import { createLock, createReadWriteLock } from './primitives/mutex.ts'
import { createJob } from './primitives/job/index.ts'
import type { Job, JobContext, JobOptions, JobStatus } from './primitives/job/types.ts'
import { inspectJob, listJobs, resetJob } from './primitives/job/status.ts'
import type { Semaphore } from './primitives/semaphore.ts'
import { createSemaphore } from './primitives/semaphore.ts'
import type { MultiLease } from './primitives/multi-lock.ts'
import { createMultiLock } from './primitives/multi-lock.ts'
import { ArgumentTypeError } from './errors.ts'
import { describeValue } from './util/format.ts'

/** One lock name, or several that are acquired together. */
type LockNames = string | readonly string[]

/**
 * Rejects options whose `detached` is only known at run time, because it decides the result type.
 *
 * @inline
 */
type Attached<O> = O & { readonly detached?: never }

/** The arguments of `run` after the name. Its overloads select the lease type `L`. */
type RunArguments<T, L> =
  | [fn: (lease: L) => T | Promise<T>]
  | [options: AcquireOptions, fn: (lease: L) => T | Promise<T>]

/** Selects whether a name refers to a lock, a semaphore or an election. */
export interface QueueOptions {
  /**
   * The kind of primitive. A lock, a semaphore and an election with the same name are independent.
   *
   * @defaultValue `'lock'`
   */
  readonly kind?: QueueKind | undefined
}

const QUEUE_OPTION_NAMES = new Set(['kind'])

/** Options for {@link Locks.requestRelease}. */
export interface RequestReleaseOptions extends QueueOptions {
  /**
   * Targets only the holder with this fencing token, as returned by `inspect`.
   *
   * @defaultValue all current holders
   */
  readonly fencingToken?: bigint | undefined
  /**
   * The maximum time to wait for the release, above 0. Numbers are milliseconds.
   *
   * @defaultValue `'30s'`
   */
  readonly wait?: Duration | undefined
}

const REQUEST_RELEASE_OPTION_NAMES = new Set(['kind', 'fencingToken', 'wait'])

/**
 * A snapshot of the holders and waiters of a lock. It may already be stale, so use it for
 * monitoring, and never for mutual exclusion.
 */
export interface LockStatus {
  /** The lock name, without the client's prefix. */
  readonly name: string
  /** The kind of primitive. */
  readonly kind: QueueKind
  /** The permits of a semaphore, 1 for an election, or 2^31 - 1 for a lock. */
  readonly capacity: number
  /** The holders, in queue order. */
  readonly holders: readonly Participant[]
  /** The first 100 waiters on the server, in queue order. */
  readonly waiters: readonly Participant[]
  /**
   * The number of waiters on the server, including those that are not in {@link waiters}, plus the
   * callers in this client's local queue.
   */
  readonly waiterCount: number
  /**
   * Whether {@link waiterCount} is only a lower bound. A client keeps at most 32 waiters for a name
   * on the server, and the local queues of other clients cannot be counted.
   */
  readonly mayHaveMoreWaiters: boolean
  /** Set if the queue could not be read. Both lists are then empty. */
  readonly error?: string
}

/** The audit record of a force release. */
export interface ForceRelease {
  /** The lock name, without the client's prefix. */
  readonly name: string
  /** The kind of primitive. */
  readonly kind: QueueKind
  /** The fencing token of the targeted holder or waiter. */
  readonly fencingToken: bigint
  /** The process that performed the force release. */
  readonly owner: Partial<OwnerInfo>
}

const dependenciesByLocks = new WeakMap<Locks, LockClientDependencies>()

/** Returns the services behind a `Locks` object, for the CLI. Not part of the public API. */
export function getDependencies(locks: Locks): LockClientDependencies {
  return dependenciesByLocks.get(locks) as LockClientDependencies
}

/** Like `Locks.inspect`, for a caller that acts on the result. Not part of the public API. */
export async function inspectConsistently(
  locks: Locks,
  name: string,
  kind: QueueKind,
): Promise<LockStatus | undefined> {
  const dependencies = getDependencies(locks)
  checkName(name)
  const queue = formatQueueName(kind, dependencies.defaults.prefix, name)
  const snapshot = await inspectQueue(dependencies.client, name, queue, MAX_LISTED_WAITERS, {
    linearizable: true,
  })
  return snapshot && toLockStatus(dependencies.client, { name, kind }, snapshot)
}

const HEALTH_OPTION_NAMES: ReadonlySet<string> = new Set(['timeout'])

let hasWarnedOfLocalBackend = false

/**
 * Warns once per process that the default backend covers only one host or container. Elections and
 * scheduled jobs usually span several hosts, each of which would elect its own leader.
 */
function warnOfLocalBackend(log: Log): void {
  if (hasWarnedOfLocalBackend) return
  hasWarnedOfLocalBackend = true
  log.warn(
    'LOCAL_BACKEND',
    'no server is configured, so locks only cover this machine. To coordinate several machines, set HOLDFAST_URL=redis://host. ' +
      'To silence this warning, set HOLDFAST_URL=file:',
  )
}

/**
 * A lock client, which provides mutexes, read-write locks, semaphores, leader election and
 * scheduled jobs on one backend. Create it with `connect()`, and share it within the process.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 *
 * const locks = connect()
 * await locks.run('invoice:42', (lease) => console.log(lease.fencingToken))
 * await locks.close()
 * ```
 */
export class Locks implements AsyncDisposable {
  readonly #client: Client
  readonly #dependencies: LockClientDependencies
  readonly #isImplicitLocalBackend: boolean
  #healthChecker: HealthChecker | undefined

  /**
   * Not part of the public API. Use `connect()`.
   *
   * @hidden
   */
  constructor(scope: LockClientDependencies, isDefaultTarget = false) {
    this.#client = scope.client
    dependenciesByLocks.set(this, scope)
    this.#dependencies = scope
    this.#isImplicitLocalBackend = isDefaultTarget
  }

  /** The kind of backend, such as `'redis'`, `'file'` or `'memory'`. */
  get backendKind(): string {
    return this.#client.backend.kind
  }

  /** The `prefix` option of `connect()`, which is prepended to every lock name. */
  get prefix(): string {
    return this.#dependencies.defaults.prefix
  }

  /**
   * Returns an exclusive lock as an object, for a name that is used in several places. Does not
   * contact the server.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @throws `TypeError` or `RangeError` if the name is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const migrations = locks.mutex('migrations')
   * await migrations.run(() => console.log('migrating'))
   * ```
   */
  mutex(name: string): Lockable {
    checkName(name)
    return createLock(this.#dependencies, name)
  }

  /**
   * Acquires exclusive locks on all `names` with the default options, calls `fn`, and releases them
   * when `fn` settles. Losing any one of them loses the whole lease.
   *
   * @param names - One or more distinct lock names. Busy ones are awaited in sorted order, which
   *   prevents deadlock between callers.
   * @param fn - The critical section. It should stop when `lease.signal` aborts.
   * @returns The value returned by `fn`.
   * @throws `LeaseLostError` if the lease was lost, even if `fn` succeeded. The work may have
   *   overlapped with another holder. If `fn` returned, the error has its value as `result`.
   * @throws Any error thrown by `fn`. If the lease was also lost, the error has a `leaseLost`
   *   property.
   * @throws Any error of `acquire`, in which case `fn` has not been called.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await locks.run(['account:1', 'account:2'], (lease) => console.log(lease.fencingTokens))
   * ```
   */
  run<T>(names: readonly string[], fn: (lease: MultiLease) => T | Promise<T>): Promise<T>
  /**
   * Acquires exclusive locks on all `names`, calls `fn`, and releases them when `fn` settles.
   * Losing any one of them loses the whole lease.
   *
   * @param names - One or more distinct lock names. Busy ones are awaited in sorted order, which
   *   prevents deadlock between callers.
   * @param options - See {@link AcquireOptions}. `wait` covers all names together.
   * @param fn - The critical section. It should stop when `lease.signal` aborts.
   * @returns The value returned by `fn`.
   * @throws `LeaseLostError` if the lease was lost, even if `fn` succeeded. The work may have
   *   overlapped with another holder. If `fn` returned, the error has its value as `result`.
   * @throws Any error thrown by `fn`. If the lease was also lost, the error has a `leaseLost`
   *   property.
   * @throws Any error of `acquire`, in which case `fn` has not been called.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await locks.run(['account:1', 'account:2'], { wait: '5s' }, (lease) => lease.assertHeld())
   * ```
   */
  run<T>(
    names: readonly string[],
    options: AcquireOptions,
    fn: (lease: MultiLease) => T | Promise<T>,
  ): Promise<T>
  /**
   * Acquires an exclusive lock with the default options, calls `fn`, and releases the lock when
   * `fn` settles. Waiters are served in FIFO order. The lock is not reentrant.
   *
   * Waits indefinitely for a busy lock, unless `connect()` set `wait`.
   *
   * The lease is renewed while `fn` runs. If it is lost, `lease.signal` aborts, but `fn` is not
   * interrupted: pass the signal to your I/O, and call `lease.assertHeld()` before each side
   * effect. If `fn` is still running `grace` (default 5 s) after the loss, `run` rejects anyway.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param fn - The critical section. It should stop when `lease.signal` aborts.
   * @returns The value returned by `fn`.
   * @throws `LeaseLostError` if the lease was lost, even if `fn` succeeded. The work may have
   *   overlapped with another holder. If `fn` returned, the error has its value as `result`.
   * @throws Any error thrown by `fn`. If the lease was also lost, the error has a `leaseLost`
   *   property.
   * @throws Any error of `acquire`, in which case `fn` has not been called.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await locks.run('prices', ({ signal }) => fetch('https://example.com/refresh', { signal }))
   * ```
   */
  run<T>(name: string, fn: (lease: Lease) => T | Promise<T>): Promise<T>
  /**
   * Acquires an exclusive lock, calls `fn`, and releases the lock when `fn` settles. Waiters are
   * served in FIFO order. The lock is not reentrant.
   *
   * The lease is renewed while `fn` runs. If it is lost, `lease.signal` aborts, but `fn` is not
   * interrupted: pass the signal to your I/O, and call `lease.assertHeld()` before each side
   * effect. If `fn` is still running `grace` (default 5 s) after the loss, `run` rejects anyway.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param options - Timeout, TTL and cancellation. See {@link AcquireOptions}.
   * @param fn - The critical section. It should stop when `lease.signal` aborts.
   * @returns The value returned by `fn`.
   * @throws `LeaseLostError` if the lease was lost, even if `fn` succeeded. The work may have
   *   overlapped with another holder. If `fn` returned, the error has its value as `result`.
   * @throws Any error thrown by `fn`. If the lease was also lost, the error has a `leaseLost`
   *   property.
   * @throws Any error of `acquire`, in which case `fn` has not been called.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await locks.run('invoice:42', { wait: '10s' }, async (lease) => {
   *   lease.assertHeld()
   *   await fetch('https://example.com/invoices/42/send', { method: 'POST', signal: lease.signal })
   * })
   * ```
   */
  run<T>(name: string, options: AcquireOptions, fn: (lease: Lease) => T | Promise<T>): Promise<T>
  // The single-name overloads are last, because TypeScript reports errors against the last one.
  async run<T>(names: LockNames, ...rest: RunArguments<T, never>): Promise<T> {
    // If the caller wrote `run(fn)`, throw an error about the missing lock name, and not a
    // misleading one about a missing function.
    if (typeof names === 'function') checkName(names)
    return this.#createLockable(names).run(
      ...(rest as [AcquireOptions, (lease: BaseLease) => T | Promise<T>]),
    )
  }

  /**
   * Acquires exclusive locks on all `names`, or on none of them, and returns one lease for all.
   *
   * @param names - One or more distinct lock names. Busy ones are awaited in sorted order, which
   *   prevents deadlock between callers.
   * @param options - See {@link AcquireOptions}. `wait` covers all names together.
   * @returns The lease. Release it with `await using` or `lease.release()`.
   * @throws `LockHeldError` if the lock is busy and `wait` is 0.
   * @throws `WaitTimeoutError` if the lock is still busy after `wait`.
   * @throws `ForceReleasedError` if an operator removed this waiter.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   * @throws `signal.reason` if `options.signal` aborted.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await using lease = await locks.acquire(['account:1', 'account:2'], { wait: '5s' })
   * console.log(lease.fencingTokens.get('account:1'))
   * ```
   */
  acquire(names: readonly string[], options?: Attached<AcquireOptions>): Promise<MultiLease>
  /**
   * Acquires an exclusive lock as a detached lease, which any process can renew or release with its
   * token. It waits in the same FIFO queue as other callers.
   *
   * The lease is not renewed automatically, and outlives `close()` and this process.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param options - `detached: true` and the TTL. See {@link DetachedOptions}.
   * @returns The lease. Pass its `token` to {@link Locks.renew} and {@link Locks.release}.
   * @throws `LockHeldError` if the lock is busy and `wait` is 0.
   * @throws `WaitTimeoutError` if the lock is still busy after `wait`.
   * @throws `ForceReleasedError` if an operator removed this waiter.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   * @throws `signal.reason` if `options.signal` aborted.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const { token, expiresAt } = await locks.acquire('seat:12', { detached: true, ttl: '10m' })
   * ```
   */
  acquire(name: string, options: DetachedOptions): Promise<DetachedLease>
  /**
   * Acquires an exclusive lock, and returns its lease. Waiters are served in FIFO order. The lock
   * is not reentrant.
   *
   * The lease is renewed until you release it, even if you drop every reference to it. Prefer
   * {@link Locks.run}, which always releases the lock, and reports a lost lease as an error.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param options - Timeout, TTL and cancellation. See {@link AcquireOptions}.
   * @returns The lease. Release it with `await using` or `lease.release()`.
   * @throws `LockHeldError` if the lock is busy and `wait` is 0.
   * @throws `WaitTimeoutError` if the lock is still busy after `wait`.
   * @throws `ForceReleasedError` if an operator removed this waiter.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   * @throws `signal.reason` if `options.signal` aborted.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await using lease = await locks.acquire('migrations', { wait: '1m' })
   * console.log(lease.fencingToken)
   * ```
   */
  acquire(name: string, options?: Attached<AcquireOptions>): Promise<Lease>
  acquire(names: LockNames, options?: AcquireOptions): Promise<BaseLease | DetachedLease> {
    if (isDetachedRequest(options)) return acquireDetached(this.#dependencies, names, options)
    return this.#createLockable(names).acquire(omitDetached(options))
  }

  /**
   * Acquires exclusive locks on all `names` if none of them is busy. Never waits for a holder.
   *
   * @param names - One or more distinct lock names. Busy ones are awaited in sorted order, which
   *   prevents deadlock between callers.
   * @param options - The options of `acquire`, except `wait`.
   * @returns The lease, or `undefined` if it could not be granted immediately.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await using lease = await locks.tryAcquire(['account:1', 'account:2'])
   * if (!lease) console.log('an account is busy')
   * ```
   */
  tryAcquire(
    names: readonly string[],
    options?: Attached<TryOptions>,
  ): Promise<MultiLease | undefined>
  /**
   * Acquires an exclusive lock as a detached lease, if it has no holder or waiter. Never waits for
   * a holder. The lease is not renewed automatically, and outlives `close()` and this process.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param options - `detached: true` and the TTL. See {@link DetachedOptions}.
   * @returns The lease, or `undefined` if it could not be granted immediately.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const isFirst = await locks.tryAcquire('webhook:42', { detached: true, ttl: '1m' })
   * if (isFirst) console.log('no other webhook is sent in the next minute')
   * ```
   */
  tryAcquire(name: string, options: TryOptions<DetachedOptions>): Promise<DetachedLease | undefined>
  /**
   * Acquires an exclusive lock if it has no holder or waiter. Never waits for a holder.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param options - The options of `acquire`, except `wait`.
   * @returns The lease, or `undefined` if it could not be granted immediately.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await using lease = await locks.tryAcquire('cleanup')
   * if (!lease) console.log('another process is cleaning up')
   * ```
   */
  tryAcquire(name: string, options?: Attached<TryOptions>): Promise<Lease | undefined>
  tryAcquire(
    names: LockNames,
    options?: TryOptions,
  ): Promise<BaseLease | DetachedLease | undefined> {
    if (!isDetachedRequest(options))
      return this.#createLockable(names).tryAcquire(omitDetached(options))
    return tryAcquireWith(
      (each: DetachedOptions) => acquireDetached(this.#dependencies, names, each),
      options,
    )
  }

  /**
   * Extends a detached lease, which may have been acquired by another process. The client must have
   * the same server and `prefix`. A renewal never shortens a lease, and never restores one that has
   * ended.
   *
   * @param name - The lock name with which the lease was acquired.
   * @param token - The {@link DetachedLease.token}.
   * @param ttl - The minimum lifetime from now, from 100 ms to 366 days. Numbers are milliseconds.
   * @returns The lease, with the same tokens and an `expiresAt` that is `ttl` from now.
   * @throws `LeaseLostError` if the lease has ended, or if the token is not for this lock. Its
   *   `reason` is `'force-released'` for five minutes after a force release, and otherwise
   *   `'not-found'`.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   * @throws `TypeError` or `RangeError` if the token is malformed, or another argument is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const { token } = await locks.acquire('seat:12', { detached: true, ttl: '10m' })
   * const { expiresAt } = await locks.renew('seat:12', token, '15m')
   * ```
   */
  renew(name: string, token: string, ttl: Duration): Promise<DetachedLease> {
    return renewDetached(this.#dependencies, name, token, ttl)
  }

  /**
   * Releases a detached lease, which may have been acquired by another process. The client must
   * have the same server and `prefix`. Never affects another holder. Of several concurrent calls
   * with the same token, at most one returns `true`.
   *
   * Like a grant, it waits for Redis `replicas` or a synchronous standby. If it rejects, the lock
   * may still be held until its TTL expires. It is safe to call it again.
   *
   * @param name - The lock name with which the lease was acquired.
   * @param token - The {@link DetachedLease.token}.
   * @returns `false` if the lease had already ended, or if the token is not for this lock.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   * @throws `TypeError` or `RangeError` if the token is malformed, or the name is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const { token } = await locks.acquire('seat:12', { detached: true, ttl: '10m' })
   * if (!(await locks.release('seat:12', token))) console.log('the reservation had expired')
   * ```
   */
  release(name: string, token: string): Promise<boolean> {
    return releaseDetached(this.#dependencies, name, token)
  }

  /**
   * Returns a lock that admits many readers or one writer. Does not contact the server.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @throws `TypeError` or `RangeError` if the name is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const catalog = locks.readWriteLock('catalog')
   * await catalog.readLock().run(() => console.log('reading'))
   * await catalog.writeLock().run(() => console.log('writing'))
   * ```
   */
  readWriteLock(name: string): ReadWriteLock {
    checkName(name)
    return createReadWriteLock(this.#dependencies, name)
  }

  /**
   * Returns a counting semaphore. Does not contact the server.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param permits - The total number of permits, a positive integer. All clients must agree on it,
   *   or acquisition fails with `CapacityMismatchError`.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await locks.semaphore('exports', 4).run({ permits: 2 }, () => console.log('exporting'))
   * ```
   */
  semaphore(name: string, permits: number): Semaphore {
    return createSemaphore(this.#dependencies, name, permits)
  }

  /**
   * Returns an election, in which this process can campaign or observe the leader. To campaign
   * continuously, use {@link Election.campaign} or {@link Locks.elect}.
   *
   * Without a server URL, this only coordinates the processes of one machine.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @throws `TypeError` or `RangeError` if the name is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const leader = await locks.election('scheduler').leader()
   * console.log(leader?.owner.host)
   * ```
   */
  election(name: string): Election {
    if (this.#isImplicitLocalBackend) warnOfLocalBackend(this.#client.log)
    return createElection(this.#dependencies, name)
  }

  /**
   * Campaigns for leadership repeatedly. The loop body runs each time this process is elected, and
   * leadership is released when the body ends.
   *
   * `term.signal` aborts whenever the term ends. When `options.signal` aborts or the client is
   * closed, the lease stays held until the body has ended, and then the loop ends. A lost lease only
   * ends the current term. The loop continues through server outages, and after an operator has
   * force-released this candidate.
   *
   * An error of the body leaves the loop, even an `AbortError` that `term.signal` caused. For
   * callbacks instead of a loop, see {@link Election.campaign}.
   *
   * Without a server URL, this only coordinates the processes of one machine.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param options - See {@link AcquireOptions}. `wait` limits each campaign, after which the loop
   *   throws. The default `wait` of `connect()` does not apply.
   * @returns An iterator with one lease per term.
   *
   * @example
   * ```ts
   * import { setTimeout } from 'node:timers/promises'
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * for await (const term of locks.elect('scheduler')) {
   *   while (!term.signal.aborted) await setTimeout(1000)
   * }
   * ```
   */
  elect(name: string, options?: AcquireOptions): AsyncIterableIterator<Lease> {
    if (this.#isImplicitLocalBackend) warnOfLocalBackend(this.#client.log)
    return elect(this.#dependencies, name, options)
  }

  /**
   * Defines a job that succeeds once for each occurrence of a cron expression, across all replicas,
   * and whose runs never overlap. Call `start()` to let holdfast run it, or `run()` from an external
   * trigger. Until then, it does not contact the server.
   *
   * A run that crashes before its success is recorded is repeated, so use `scheduledAt` as an
   * idempotency key.
   *
   * Without a server URL, this only coordinates the processes of one machine.
   *
   * @param name - The job's name, which is also the name of its lock: 1 to 512 bytes of UTF-8,
   *   without control characters.
   * @param options - The cron expression, its time zone and the lease options. See
   *   {@link JobOptions}.
   * @param fn - The work. It receives its occurrence, and should stop when `signal` aborts.
   * @returns The job. See {@link Job}.
   * @throws `TypeError` or `RangeError` if an argument is invalid, such as the expression or the
   *   time zone.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const schedule = { cron: '30 2 * * 1-5', timeZone: 'Europe/Berlin' }
   * const report = locks
   *   .job('report', schedule, ({ scheduledAt }) => console.log(scheduledAt))
   *   .start()
   * await report.stop()
   * ```
   */
  job<T>(name: string, options: JobOptions, fn: (context: JobContext) => T | Promise<T>): Job<T> {
    const job = createJob(this.#dependencies, name, options, fn)
    if (this.#isImplicitLocalBackend) warnOfLocalBackend(this.#client.log)
    return job
  }

  /**
   * Reads the schedule of a job, its last success and failure, and its current run, for monitoring.
   *
   * @param name - The job's name.
   * @returns The status, or `undefined` if the server knows no such job.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const status = await locks.inspectJob('report')
   * console.log(status?.nextAt, status?.lastSuccess?.finishedAt, status?.lastFailure?.error)
   * ```
   */
  inspectJob(name: string): Promise<JobStatus | undefined> {
    return inspectJob(this.#dependencies, name)
  }

  /**
   * Lists the jobs that have been started or run, in no particular order.
   *
   * @param prefix - Only names that start with this are listed. By default, all are.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * for await (const { name, lastSuccess } of locks.listJobs()) console.log(name, lastSuccess)
   * ```
   */
  listJobs(prefix = ''): AsyncIterableIterator<JobStatus> {
    checkPrefix(prefix)
    return listJobs(this.#dependencies, prefix)
  }

  /**
   * Removes the records of a job, so that its latest occurrence runs again: at the next `run()`, or
   * within five minutes if the job is started. A job that no longer exists disappears from
   * listings. Intended for operators. Does not affect a run in progress.
   *
   * @param name - The job's name.
   * @returns `false` if the server knew no such job.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * await locks.resetJob('report')
   * ```
   */
  resetJob(name: string): Promise<boolean> {
    return resetJob(this.#dependencies, name)
  }

  /**
   * Returns the lease of this client's innermost enclosing `run` or job, for code to which the
   * lease is not passed. If any enclosing lease was lost, returns that one instead, because all
   * work under it should stop. Code under a lost lease that requests the same lock fails with
   * `LEASE_LOST`, because it could otherwise write results computed from stale data. Request the
   * lock again after `run` has ended.
   *
   * @returns The lease, or `undefined` outside of a critical section.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const save = () => locks.current()?.assertHeld()
   * await locks.run('settings', save)
   * ```
   */
  current(): Lease | MultiLease | undefined {
    const frames = getEnclosingLocksOfClient(this.#client)
    const frame = frames.find(({ lease }) => lease.loss) ?? frames[0]
    return frame?.lease as Lease | MultiLease | undefined
  }

  /**
   * Reads the holders and waiters of a lock, for monitoring.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param options - The kind of primitive, if it is not a lock.
   * @returns The status, or `undefined` if there are no holders or waiters.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const status = await locks.inspect('deploy')
   * for (const holder of status?.holders ?? []) console.log(String(holder.owner))
   * ```
   */
  async inspect(name: string, options: QueueOptions = {}): Promise<LockStatus | undefined> {
    const snapshot = await inspectQueue(
      this.#client,
      name,
      this.#resolveQueueName(name, options),
      MAX_LISTED_WAITERS,
    )
    return snapshot && this.#toLockStatus(snapshot)
  }

  /**
   * Lists the locks, semaphores and elections that have a holder or waiter, in no particular order.
   * Pages are fetched on demand, so it is cheap to leave the loop early.
   *
   * @param prefix - Only names that start with this are listed. By default, all are.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * for await (const status of locks.list('orders:')) console.log(status.name, status.waiterCount)
   * ```
   */
  list(prefix = ''): AsyncIterableIterator<LockStatus> {
    checkPrefix(prefix)
    return this.#list(prefix)
  }

  /**
   * Asks the holders of a lock to release it, and waits until they do. This is cooperative: a
   * holder receives the `'release-requested'` event, and a command under `holdfast run` receives a
   * signal. A holder without a listener keeps the lock. See also {@link Locks.forceRelease}.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param options - The holder to target, and how long to wait.
   * @returns `true` if all targeted holders released within `wait`, or the lock was free. `false`
   *   if one still holds, is retained or is detached, or if no holder has the given `fencingToken`.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const isReleased = await locks.requestRelease('deploy', { wait: '1m' })
   * ```
   */
  async requestRelease(name: string, options: RequestReleaseOptions = {}): Promise<boolean> {
    checkName(name)
    checkOptionNames(options, REQUEST_RELEASE_OPTION_NAMES)
    const { fencingToken, wait = '30s', ...rest } = options
    if (fencingToken !== undefined) checkFencingToken(fencingToken)
    const { label } = this.#dependencies.defaults
    return requestRelease(this.#client, {
      name,
      queue: this.#resolveQueueName(name, rest),
      waitMs: parsePositiveDuration(wait, 'wait', parseFiniteDuration),
      fencingToken,
      label,
    })
  }

  /**
   * Removes a holder or waiter without its consent. Intended for operators.
   *
   * This can briefly cause two holders: the owner keeps working until it notices, usually within a
   * second and at the latest at its next renewal. Only a resource that checks fencing tokens rejects
   * its writes. The lock goes to the next waiter, not to the caller. A candidate of an election
   * campaigns again, from the back of the queue, until its process is stopped.
   *
   * @param name - The lock name: 1 to 512 bytes of UTF-8, without control characters.
   * @param fencingToken - Identifies the holder or waiter, as returned by {@link Locks.inspect}.
   * @param options - The kind of primitive, if it is not a lock.
   * @returns `false` if no holder or waiter has that fencing token.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const holder = (await locks.inspect('deploy'))?.holders[0]
   * if (holder) await locks.forceRelease('deploy', holder.fencingToken)
   * ```
   */
  async forceRelease(
    name: string,
    fencingToken: bigint,
    options: QueueOptions = {},
  ): Promise<boolean> {
    const queue = this.#resolveQueueName(name, options)
    checkFencingToken(fencingToken)
    return forceRelease(this.#client, name, queue, fencingToken)
  }

  /**
   * Returns the force releases of the last minute, whether made through the API, the CLI or the
   * dashboard.
   *
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * for (const { name, owner } of await locks.recentForceReleases()) console.log(name, owner.host)
   * ```
   */
  async recentForceReleases(): Promise<readonly ForceRelease[]> {
    const records = await listForceReleases(this.#client)
    return records.map(({ owner, fencingToken, queue }) => ({
      ...this.#parseQueueName(queue),
      fencingToken: BigInt(fencingToken),
      owner,
    }))
  }

  /**
   * Checks that the server replies, for a health endpoint. It sends one read, which concurrent
   * checks share. Like any first call, it creates a missing PostgreSQL schema or MySQL table.
   *
   * @param options - `timeout` limits the whole call, and defaults to 1 s.
   * @returns `{ ok: true, latencyMs }`, or `{ ok: false, error }` if the server refuses, hangs or
   *   reports an error, or if the client is closed.
   * @throws `TypeError` or `RangeError` if an option is invalid.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const health = await locks.checkHealth({ timeout: '500ms' })
   * console.log(health.ok ? health.latencyMs : health.error.message)
   * ```
   */
  async checkHealth(options: HealthOptions = {}): Promise<Health> {
    checkOptionNames(options, HEALTH_OPTION_NAMES)
    const { timeout = '1s' } = options
    const timeoutMs = parsePositiveDuration(timeout, 'timeout', parseFiniteDuration)
    this.#healthChecker ??= new HealthChecker(this.#client)
    return this.#healthChecker.check(timeoutMs)
  }

  /**
   * Checks whether the server's state and settings weaken the locking guarantees.
   *
   * @returns One result per check, as printed by `holdfast doctor`.
   * @throws `UnavailableError` if the server did not respond in time.
   * @throws `BackendError` if the server reported an error, such as `PERMISSION_DENIED`.
   * @throws `ClosedError` if the client is closed.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * for (const { severity, message } of await locks.diagnose()) console.log(severity, message)
   * ```
   */
  async diagnose(): Promise<readonly Diagnostic[]> {
    const { shutdown, dispatcher } = this.#client
    return shutdown.isClosed ? shutdown.rejectClosed() : dispatcher.diagnose()
  }

  /**
   * Shuts the client down gracefully: cancels all waiters, releases all locks, and closes the
   * connections. Later calls reject with `ClosedError`. As with a connection pool, first stop
   * accepting requests and queue jobs, and wait for those in flight.
   *
   * A running critical section (`run`, a job, or the body of an `elect` loop) has its `signal`
   * aborted, but keeps its lease so that it can save its work. `close` waits up to `grace` (default
   * 5 s) for it; after that, its lock is left to expire. `close` does not wait for the critical
   * section that calls it, unless that is the body of an `elect` loop. Leases from `acquire` are
   * released immediately, except detached ones.
   *
   * If the server is unavailable just after a job has succeeded, `close` waits until the success is
   * recorded or the job's lease expires. Even without `close`, that keeps the process alive for up
   * to one `ttl`, because another replica would otherwise repeat the job. In all other cases,
   * holdfast delays the exit of a finished program by a few seconds at most.
   *
   * @example
   * ```ts
   * import { createServer } from 'node:http'
   * import { connect } from 'holdfast'
   *
   * const locks = connect()
   * const server = createServer().listen(3000)
   * process.once('SIGTERM', () => server.close(() => void locks.close()))
   * ```
   */
  close(): Promise<void> {
    const callerLeases = getEnclosingLocksOfClient(this.#client).flatMap(({ lease }) => lease.parts)
    return this.#client.shutdown.close(callerLeases)
  }

  /** Calls {@link Locks.close} at the end of an `await using` block. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  #createLockable(names: LockNames): Lockable<AcquireOptions, BaseLease> {
    return (
      Array.isArray(names)
        ? createMultiLock(this.#dependencies, names)
        : createLock(this.#dependencies, names as string)
    ) as Lockable<AcquireOptions, BaseLease>
  }

  async *#list(prefix: string): AsyncGenerator<LockStatus> {
    const prefixes = QUEUE_KINDS.map((kind) =>
      formatQueueName(kind, this.#dependencies.defaults.prefix, prefix),
    )
    for await (const page of listQueues(this.#client, prefixes, MAX_LISTED_WAITERS))
      for (const snapshot of page) yield this.#toLockStatus(snapshot)
  }

  /** Validates the arguments, and returns the backend's name for the queue. */
  #resolveQueueName(name: string, options: QueueOptions): string {
    checkName(name)
    checkOptionNames(options, QUEUE_OPTION_NAMES)
    const { kind = 'lock' } = options
    if (!QUEUE_KINDS.includes(kind))
      throw new ArgumentTypeError(
        `unknown kind ${describeValue(kind)}; expected one of: ${QUEUE_KINDS.join(', ')}`,
      )
    return formatQueueName(kind, this.#dependencies.defaults.prefix, name)
  }

  #parseQueueName(queue: string): { readonly name: string; readonly kind: QueueKind } {
    const colon = queue.indexOf(':')
    const name = queue.slice(colon + 1 + this.#dependencies.defaults.prefix.length)
    return { name, kind: queue.slice(0, colon) as QueueKind }
  }

  #toLockStatus(snapshot: QueueSnapshot): LockStatus {
    return toLockStatus(this.#client, this.#parseQueueName(snapshot.name), snapshot)
  }
}

function toLockStatus(
  client: Client,
  lock: Pick<LockStatus, 'name' | 'kind'>,
  snapshot: QueueSnapshot,
): LockStatus {
  return {
    ...lock,
    capacity: snapshot.capacity,
    holders: snapshot.holders.map((request) => toParticipant(request, snapshot.capacity)),
    waiters: snapshot.waiters.map((request) => toParticipant(request, snapshot.capacity)),
    ...countWaiters(client, snapshot),
    ...(snapshot.error === undefined ? {} : { error: snapshot.error }),
  }
}

function checkPrefix(prefix: unknown): void {
  if (typeof prefix !== 'string')
    throw new ArgumentTypeError(`prefix is ${describeValue(prefix)}; pass a string`)
}

function checkFencingToken(fencingToken: unknown): void {
  if (typeof fencingToken !== 'bigint')
    throw new ArgumentTypeError(
      `fencingToken is ${describeValue(fencingToken)}; pass a bigint, as returned by inspect()`,
    )
}
