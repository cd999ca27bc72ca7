/** The client that `connect` returns, with a method for each primitive. */
import type { Diagnostic, QueueSnapshot } from './contract.ts'
import { requestRelease } from './admin/request-release.ts'
import { getEnclosingLocksOfClient } from './primitives/lock-context.ts'
import type { Duration } from './util/duration.ts'
import { warn } from './util/warnings.ts'
import { forceRelease, listForceReleases } from './admin/force-release.ts'
import type { BaseLease, Lease } from './core/lease.ts'
import type { Participant } from './admin/inspect.ts'
import { MAX_LISTED_WAITERS, toParticipant, inspectQueue } from './admin/inspect.ts'
import type { AcquireOptions, QueueKind } from './core/options.ts'
import { QUEUE_KINDS, formatQueueName } from './core/options.ts'
import { checkKnown, checkName, finite, positive } from './util/validate.ts'
import type { Session } from './core/client-context.ts'
import type { OwnerInfo } from './core/owner-info.ts'
import type { Election } from './primitives/election.ts'
import { elect, election } from './primitives/election.ts'
import type { Lockable, LockScope, TryOptions } from './primitives/lockable.ts'
import type { ReadWriteLock } from './primitives/mutex.ts'
import { createLock, readWriteLock } from './primitives/mutex.ts'
import type { OnceOptions, OnceResult } from './primitives/once.ts'
import { once } from './primitives/once.ts'
import type { Semaphore } from './primitives/semaphore.ts'
import { semaphore } from './primitives/semaphore.ts'
import type { MultiLease } from './primitives/multi-lock.ts'
import { createMultiLock } from './primitives/multi-lock.ts'
import { wrap } from './primitives/wrap.ts'
import { ArgumentTypeError } from './errors.ts'
import { describe } from './util/format.ts'

/** One lock name, or several that are acquired together. */
type LockNames = string | readonly string[]

/** The arguments of `run` after the name. Its overloads select the lease type `L`. */
type RunArguments<T, L> =
  | [fn: (lease: L) => T | Promise<T>]
  | [options: AcquireOptions, fn: (lease: L) => T | Promise<T>]

/** Says which queue of a name to look at. */
export interface QueueOptions {
  readonly kind?: QueueKind | undefined
}

const QUEUE_OPTION_NAMES = new Set(['kind'])

export interface RequestReleaseOptions extends QueueOptions {
  /** Ask only the holder with this fence, which `inspect` shows. Default: all holders. */
  readonly fencingToken?: bigint | undefined
  /** How long to wait for the release. Default `'30s'`. */
  readonly wait?: Duration | undefined
}

const REQUEST_RELEASE_OPTION_NAMES = new Set(['kind', 'fencingToken', 'wait'])

/** The holders and the first hundred waiters of a name, in order. Show it to people, but never base a decision on it. */
export interface LockStatus {
  readonly name: string
  readonly kind: QueueKind
  readonly capacity: number
  readonly holders: readonly Participant[]
  readonly waiters: readonly Participant[]
  /** How many are waiting, including those that are not in `waiters`. */
  readonly waiterCount: number
  /** Why this queue cannot be read. Then it shows no holders and no waiters. */
  readonly error?: string
}

/** Somebody has taken a lock away. */
export interface ForceRelease {
  readonly name: string
  readonly kind: QueueKind
  /** The fence of the holder or waiter that lost its place. */
  readonly fencingToken: bigint
  /** Who did it. */
  readonly owner: Partial<OwnerInfo>
}

let hasWarnedOfLocalBackend = false

/**
 * Warns once per process that the default backend covers only one host or container. Elections and
 * scheduled jobs usually span several, and each replica would become a leader.
 */
function warnOfLocalBackend(): void {
  if (hasWarnedOfLocalBackend) return
  hasWarnedOfLocalBackend = true
  warn(
    'LOCAL_BACKEND',
    'no server is configured, so locks only cover this machine. To coordinate several machines, set HOLDFAST_URL=redis://host. ' +
      'To silence this warning, set HOLDFAST_URL=file:',
  )
}

/** The signatures for one name stand last, because the compiler explains a mistake by the last one. */
export class Locks implements AsyncDisposable {
  readonly #context: Session
  readonly #scope: LockScope
  readonly #isDefaultTarget: boolean

  /** Use `connect`. @param unnamed the user named no server, so this is the default store */
  constructor(scope: LockScope, isDefaultTarget = false) {
    this.#context = scope.context
    this.#scope = scope
    this.#isDefaultTarget = isDefaultTarget
  }

  /** The kind of backend: `memory`, `file`, … */
  get backendKind(): string {
    return this.#context.backend.kind
  }

  /** What every name on the server begins with. */
  get prefix(): string {
    return this.#scope.defaults.prefix
  }

  /** A lock as an object, for a name that is used in many places. */
  mutex(name: string): Lockable {
    checkName(name)
    return createLock(this.#scope, name)
  }

  /** Hold `name` while `fn` runs. @see Lockable.run */
  run<T>(names: readonly string[], fn: (lease: MultiLease) => T | Promise<T>): Promise<T>
  run<T>(
    names: readonly string[],
    options: AcquireOptions,
    fn: (lease: MultiLease) => T | Promise<T>,
  ): Promise<T>
  run<T>(name: string, fn: (lease: Lease) => T | Promise<T>): Promise<T>
  run<T>(name: string, options: AcquireOptions, fn: (lease: Lease) => T | Promise<T>): Promise<T>
  async run<T>(names: LockNames, ...rest: RunArguments<T, never>): Promise<T> {
    // For `run(fn)`, report the missing name instead of a missing function.
    if (typeof names === 'function') checkName(names)
    return this.#getLockable(names).run(
      ...(rest as [AcquireOptions, (lease: BaseLease) => T | Promise<T>]),
    )
  }

  /** Wait for `name`, or for all of several names. @see Lockable.acquire */
  acquire(names: readonly string[], options?: AcquireOptions): Promise<MultiLease>
  acquire(name: string, options?: AcquireOptions): Promise<Lease>
  acquire(names: LockNames, options?: AcquireOptions): Promise<BaseLease> {
    return this.#getLockable(names).acquire(options)
  }

  /** Take `name`, or all of several names, without waiting. Returns `undefined` if that is not possible. @see Lockable.tryAcquire */
  tryAcquire(names: readonly string[], options?: TryOptions): Promise<MultiLease | undefined>
  tryAcquire(name: string, options?: TryOptions): Promise<Lease | undefined>
  tryAcquire(names: LockNames, options?: TryOptions): Promise<BaseLease | undefined> {
    return this.#getLockable(names).tryAcquire(options)
  }

  /** Many readers or one writer. */
  readWriteLock(name: string): ReadWriteLock {
    checkName(name)
    return readWriteLock(this.#scope, name)
  }

  /** A semaphore: the holders of `name` share `permits` permits. */
  semaphore(name: string, permits: number): Semaphore {
    return semaphore(this.#scope, name, permits)
  }

  /** An election, to stand in it or to observe it. */
  election(name: string): Election {
    if (this.#isDefaultTarget) warnOfLocalBackend()
    return election(this.#scope, name)
  }

  /**
   * Campaign, and lead, again and again: `for await (const term of locks.elect('scheduler')) await lead(term)`. Each iteration of the loop is one
   * term. The leader resigns when the iteration ends, or when you leave the loop.
   *
   * The loop ends when `options.signal` aborts, or the locks are closed. A loss only ends the term: see `term.signal`. The loop also keeps going
   * while the server is down, and after an operator has removed this candidate. `options.wait` limits how long one campaign may take. After that the
   * loop throws.
   *
   * All candidates that use the same server have one leader. Candidates on several machines need `connect('redis://…')` or
   * `HOLDFAST_URL`: without a server, each machine has its own leader.
   */
  elect(name: string, options?: AcquireOptions): AsyncIterableIterator<Lease> {
    if (this.#isDefaultTarget) warnOfLocalBackend()
    return elect(this.#scope, name, options)
  }

  /**
   * Run `fn`, unless somebody else is running it, or it has succeeded within `options.every`. Call this often, because only success counts: a run that
   * threw, was cut off or was killed keeps nobody out.
   *
   * A job that several machines schedule needs `connect('redis://…')` or `HOLDFAST_URL`: without a server, each machine runs it.
   */
  async once<T>(
    name: string,
    options: OnceOptions,
    fn: (lease: Lease) => T | Promise<T>,
  ): Promise<OnceResult<T>> {
    if (this.#isDefaultTarget) warnOfLocalBackend()
    return once(this.#scope, name, options, fn)
  }

  /**
   * Make a function for a scheduler that all replicas have: croner, cron, node-schedule, `setInterval`.
   *
   * `fn` has to succeed once in each period, as with `once`. The returned function passes its arguments on, after the lease.
   *
   * It only rejects with what `fn` throws. Otherwise a server that is down would crash a program that calls it from a timer. If there is no
   * lease, or the job was cut off, the function resolves to `undefined`, and a warning says why: `HOLDFAST_JOB_SKIPPED`, `HOLDFAST_LEASE_LOST`,
   * `HOLDFAST_JOB_INTERRUPTED`.
   *
   * @example
   * ```ts
   * const report = locks.wrap('report', { every: '1d' }, async (lease) => makeReport(lease.signal))
   * new Cron('*\/10 3-5 * * *', { catch: (error) => console.error(error) }, report)
   * ```
   */
  wrap<A extends unknown[], T>(
    name: string,
    options: OnceOptions,
    fn: (lease: Lease, ...args: A) => T | Promise<T>,
  ): (...args: A) => Promise<T | undefined> {
    if (this.#isDefaultTarget) warnOfLocalBackend()
    return wrap(this.#scope, name, options, fn)
  }

  /**
   * The lease under which this code runs: that of the innermost `run` or `once` around it. For code that the lease is not passed to, such as a
   * function deep inside, or a handler in a framework. `undefined`: there is none.
   *
   * If the lease of any function around this code was lost, you get that one, because all work under it should stop.
   */
  current(): Lease | MultiLease | undefined {
    const frames = getEnclosingLocksOfClient(this.#context)
    const frame = frames.find(({ lease }) => lease.loss) ?? frames[0]
    return frame?.lease as Lease | MultiLease | undefined
  }

  /** The holders and the waiters of `name`. `undefined`: there are none. */
  async inspect(name: string, options: QueueOptions = {}): Promise<LockStatus | undefined> {
    const snapshot = await inspectQueue(
      this.#context,
      name,
      this.#resolveQueueName(name, options),
      MAX_LISTED_WAITERS,
    )
    return snapshot && this.#toLockStatus(snapshot)
  }

  /**
   * All names that start with `start` and have a holder or a waiter, of all kinds, in any order. More are fetched as you read on, so leave the loop
   * when you have seen enough.
   */
  list(prefix = ''): AsyncIterableIterator<LockStatus> {
    if (typeof prefix !== 'string')
      throw new ArgumentTypeError(`prefix is ${describe(prefix)}; pass a string`)
    return this.#list(prefix)
  }

  /**
   * Ask whoever holds `name` to release it, and wait for that. The holder decides: it is told through `lease.on('release-requested', …)`, and a command under
   * `holdfast run` gets a signal. To take the lock away in any case, use `evict`.
   *
   * @returns true if everybody who was asked has released it within `wait`, and lets others in, or if nobody
   *   held it. False if nobody has the given `fence`
   */
  async requestRelease(name: string, options: RequestReleaseOptions = {}): Promise<boolean> {
    checkName(name)
    checkKnown(options, REQUEST_RELEASE_OPTION_NAMES)
    const { fencingToken, wait = '30s', ...rest } = options
    if (fencingToken !== undefined) checkFencingToken(fencingToken)
    const { label } = this.#scope.defaults
    return requestRelease(this.#context, {
      name,
      queue: this.#resolveQueueName(name, rest),
      waitMs: positive(wait, 'wait', finite),
      fencingToken,
      label,
    })
  }

  /**
   * For operators: end the lease or the wait of the entry with this `fence`, which `inspect` shows. Its owner finds out at its next renewal at the
   * latest. Until then, only a resource that checks the fence can refuse what the owner does.
   *
   * @returns false if the queue has no entry with that fence (any more)
   */
  async forceRelease(
    name: string,
    fencingToken: bigint,
    options: QueueOptions = {},
  ): Promise<boolean> {
    const queue = this.#resolveQueueName(name, options)
    checkFencingToken(fencingToken)
    return forceRelease(this.#context, name, queue, fencingToken)
  }

  /** What was taken away in the last minute, by `evict`, `holdfast release` or a dashboard, and by whom. */
  async recentForceReleases(): Promise<readonly ForceRelease[]> {
    const records = await listForceReleases(this.#context)
    return records.map(({ owner, fencingToken, queue }) => ({
      ...this.#parseQueueName(queue),
      fencingToken: BigInt(fencingToken),
      owner,
    }))
  }

  /** Check the server, and report what its state and settings mean for the guarantees of the locks. */
  async diagnose(): Promise<readonly Diagnostic[]> {
    return this.#context.askOnce(() => this.#context.backend.diagnose())
  }

  /**
   * Refuse new locks, give up every place in a queue, release what is held, and close the connection.
   *
   * If a function is still running under a lock (`run`, `once`, an iteration of `elect`), that lock is released when the function has ended. Its
   * `signal` aborts at once, and the lease is renewed meanwhile, so that the function can save its work. `close` waits `grace` (5 s) for that; a
   * function that is still running after that keeps its lock until the lease expires. It never waits for the function that calls it. Leases from
   * `acquire` are released at once, because only you know what still depends on them.
   *
   * This takes a limited time: if the server is away right after a job of `once`, until the lease of the job has expired. Afterwards, everything
   * rejects with `CLOSED`.
   */
  close(): Promise<void> {
    const callerLeases = getEnclosingLocksOfClient(this.#context).flatMap(
      ({ lease }) => lease.parts,
    )
    return this.#context.close(callerLeases.map((lease) => lease.entry))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  #getLockable(names: LockNames): Lockable<AcquireOptions, BaseLease> {
    return (
      Array.isArray(names)
        ? createMultiLock(this.#scope, names)
        : createLock(this.#scope, names as string)
    ) as Lockable<AcquireOptions, BaseLease>
  }

  async *#list(prefix: string): AsyncGenerator<LockStatus> {
    const prefixes = QUEUE_KINDS.map((kind) =>
      formatQueueName(kind, this.#scope.defaults.prefix, prefix),
    )
    const pages = this.#context.backend.list(prefixes, MAX_LISTED_WAITERS)[Symbol.asyncIterator]()
    for (;;) {
      // Each page has its own request timeout. After a timeout, no further page is fetched.
      const { done, value } = await this.#context.askOnce(() => pages.next())
      if (done) return
      for (const snapshot of value) yield this.#toLockStatus(snapshot)
    }
  }

  /** Validates the arguments, and returns the backend's name for the queue. */
  #resolveQueueName(name: string, options: QueueOptions): string {
    checkName(name)
    checkKnown(options, QUEUE_OPTION_NAMES)
    const { kind = 'lock' } = options
    if (!QUEUE_KINDS.includes(kind))
      throw new ArgumentTypeError(
        `unknown kind ${describe(kind)}; there are ${QUEUE_KINDS.join(', ')}`,
      )
    return formatQueueName(kind, this.#scope.defaults.prefix, name)
  }

  #parseQueueName(queue: string): { readonly name: string; readonly kind: QueueKind } {
    const colon = queue.indexOf(':')
    const name = queue.slice(colon + 1 + this.#scope.defaults.prefix.length)
    return { name, kind: queue.slice(0, colon) as QueueKind }
  }

  #toLockStatus(snapshot: QueueSnapshot): LockStatus {
    return {
      ...this.#parseQueueName(snapshot.name),
      capacity: snapshot.capacity,
      holders: snapshot.holders.map((request) => toParticipant(request, snapshot.capacity)),
      waiters: snapshot.waiters.map((request) => toParticipant(request, snapshot.capacity)),
      waiterCount: snapshot.waiters.length + (snapshot.omittedWaiters ?? 0),
      ...(snapshot.error === undefined ? {} : { error: snapshot.error }),
    }
  }
}

function checkFencingToken(fencingToken: unknown): void {
  if (typeof fencingToken !== 'bigint')
    throw new ArgumentTypeError(
      `fencingToken is ${describe(fencingToken)}; pass a bigint, as returned by inspect()`,
    )
}
