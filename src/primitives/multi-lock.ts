/**
 * Acquires several locks, all or nothing.
 *
 * Locks are acquired one at a time in sorted order, which prevents deadlock unless a caller already
 * held one of them. Earlier leases are renewed while the caller waits for later ones. If one is
 * lost, all are released and acquired again within the same deadline. A force release fails the
 * call instead, as it does for a single lock.
 */
import { onAbort } from '../util/abort.ts'
import type { Duration } from '../util/duration.ts'
import type { LeaseLostError } from '../errors.ts'
import {
  ArgumentTypeError,
  ForceReleasedError,
  LockHeldError,
  WaitTimeoutError,
} from '../errors.ts'
import type { BaseLease, LeaseHandle, InternalLease } from '../core/lease.ts'
import { BaseLeaseHandle } from '../core/lease.ts'
import type { AcquireOptions, ResolvedOptions } from '../core/options.ts'
import { EXCLUSIVE_LOCK_TYPE, resolveOptions } from '../core/options.ts'
import type { ReleaseOutcome } from '../core/held-lock.ts'
import type { Client } from '../core/client.ts'
import type { Lockable, LockClientDependencies } from './lockable.ts'
import { createLockable } from './lockable.ts'
import { acquireWithEnclosingLocks } from './acquire-in-context.ts'

/** Exclusive locks on several names, which are held, lost and released together. */
export interface MultiLease extends BaseLease {
  /** The lock names, sorted. */
  readonly names: readonly string[]
  /** The fencing token for each name. */
  readonly fencingTokens: ReadonlyMap<string, bigint>
}

export function createMultiLock(
  scope: LockClientDependencies,
  names: readonly string[],
): Lockable<AcquireOptions, MultiLease> {
  return createLockable<AcquireOptions, MultiLeaseHandle>(scope, (options) =>
    acquireAll(scope, names, options),
  )
}

async function acquireAll(
  scope: LockClientDependencies,
  names: readonly string[],
  options: AcquireOptions,
): Promise<MultiLeaseHandle> {
  if (names.length === 0)
    throw new ArgumentTypeError('the list of names is empty; pass at least one')
  if (new Set(names).size < names.length)
    throw new ArgumentTypeError('a name is given twice; pass each name once')
  const { timeouts } = scope.client.timing
  const requests = names.map((name) =>
    resolveOptions(name, EXCLUSIVE_LOCK_TYPE, options, scope.defaults),
  )
  requests.sort((a, b) => (a.queueName < b.queueName ? -1 : 1))
  const startedAt = timeouts.now()
  for (;;) {
    const leases = await acquireInOrder(scope, requests, startedAt)
    if (leases) return new MultiLeaseHandle(leases, timeouts.now() - startedAt)
  }
}

/** Acquires all locks in order. Returns `undefined` if one was lost while waiting for another. */
async function acquireInOrder(
  scope: LockClientDependencies,
  requests: readonly ResolvedOptions[],
  startedAt: number,
): Promise<LeaseHandle[] | undefined> {
  const { client } = scope
  const leases: LeaseHandle[] = []
  const cancellation = new AbortController()
  const cleanups: (() => void)[] = []
  const { signal, maxHoldMs } = requests[0]!
  const abort = (): void => cancellation.abort(signal!.reason)
  if (signal) cleanups.push(onAbort(signal, abort))
  if (signal?.aborted) abort()
  try {
    for (const request of requests) {
      const waitMs =
        request.waitMs === 0 ? 0 : startedAt + request.waitMs - client.timing.timeouts.now()
      // If `wait` has run out, throw `WAIT_TIMEOUT` here. Requesting the next lock with no time
      // left would be a non-blocking attempt, which fails with `LOCK_HELD` instead.
      if (request.waitMs > 0 && waitMs <= 0)
        throw new WaitTimeoutError(
          request.name,
          client.timing.timeouts.now() - startedAt,
          undefined,
        )
      // Acquire each lock without `maxHold`. That limit is applied to all of them once the last one
      // is granted, so that waiting for later locks does not count as holding time.
      const lease = await acquireWithEnclosingLocks(
        client,
        { ...request, maxHoldMs: Infinity, waitMs, signal: cancellation.signal },
        leases,
      )
      leases.push(lease)
      cleanups.push(lease.addInternalListener('lost', () => cancellation.abort(lease.loss)))
    }
    await renewEarlierLeases(
      client,
      leases.slice(0, -1),
      startedAt + (requests[0]!.waitMs || Infinity),
      cancellation.signal,
    )
    for (const lease of leases) lease.assertHeld()
    for (const lease of leases) lease.heldLock.restartHoldTimer(maxHoldMs)
    return leases
  } catch (error) {
    const released = Promise.all(leases.map((lease) => lease.release()))
    // A failed `tryAcquire` returns only after releasing everything. Other errors are thrown
    // immediately, because the server may be unresponsive.
    if (error instanceof LockHeldError) await released
    const lost = leases.find(({ loss }) => loss && loss === error)
    // If an earlier lock was lost while waiting for a later one, do not throw `LeaseLostError`,
    // because the caller never received a lease. Fail as a waiter would, or start over.
    if (!lost) throw error
    if (lost.loss?.reason === 'closed') throw lost.loss.cause
    if (lost.loss?.reason === 'force-released') throw new ForceReleasedError(lost.name)
    return undefined
  } finally {
    for (const cleanUp of cleanups) cleanUp()
  }
}

/**
 * Renews the leases that were acquired before the last one, so that the caller starts with a full
 * TTL. Failures are ignored: all locks were granted, and the caller has their remaining time, like
 * any holder during an outage.
 */
async function renewEarlierLeases(
  client: Client,
  leases: readonly LeaseHandle[],
  deadline: number,
  signal: AbortSignal,
): Promise<void> {
  if (leases.length === 0) return
  const renewals = Promise.allSettled(leases.map((lease) => lease.renew()))
  await client.timing.sleep(
    Math.min(deadline - client.timing.timeouts.now(), client.limits.requestTimeoutMs),
    (end) => {
      signal.addEventListener('abort', end)
      void renewals.then(end)
    },
  )
  signal.throwIfAborted()
}

class MultiLeaseHandle extends BaseLeaseHandle implements MultiLease, InternalLease {
  readonly names: readonly string[]
  readonly fencingTokens: ReadonlyMap<string, bigint>
  readonly waitedMs: number
  /**
   * Whether the caller may have waited for another holder. Always true for several names, because
   * they are acquired one after the other.
   */
  readonly waited: boolean
  readonly #leases: readonly LeaseHandle[]
  #signal: AbortSignal | undefined

  constructor(parts: readonly LeaseHandle[], waitedMs: number) {
    super()
    this.#leases = parts
    this.waitedMs = waitedMs
    // With several names, always report `waited`: another client may have held and released a later
    // name while the first was being acquired, so data read before the call may be stale.
    this.waited = parts.length > 1 || parts.some((lease) => lease.waited)
    this.names = parts.map(({ name }) => name)
    this.fencingTokens = new Map(parts.map(({ name, fencingToken }) => [name, fencingToken]))
  }

  get parts(): readonly LeaseHandle[] {
    return this.#leases
  }

  get loss(): LeaseLostError | undefined {
    return this.#leases.find(({ loss }) => loss)?.loss
  }

  get releaseCalled(): boolean {
    return this.#leases.every(({ releaseCalled }) => releaseCalled)
  }

  get signal(): AbortSignal {
    // Create the combined signal on first access, because a lease's abort listeners run in the
    // async context that first read its `signal`.
    const signals = this.#leases.map(({ signal }) => signal)
    this.#signal ??= AbortSignal.any(signals)
    // A lease may have expired by the clock before its timer has aborted the combined signal.
    return signals.find(({ aborted }) => aborted) ?? this.#signal
  }

  get remainingMs(): number {
    return Math.min(...this.#leases.map(({ remainingMs }) => remainingMs))
  }

  assertHeld(): void {
    for (const lease of this.#leases) lease.assertHeld()
  }

  async renew(ttl?: Duration): Promise<void> {
    await Promise.all(this.#leases.map((lease) => lease.renew(ttl)))
  }

  async release(): Promise<ReleaseOutcome> {
    const outcomes = await Promise.all(this.#leases.map((lease) => lease.release()))
    if (outcomes.includes('lost')) return 'lost'
    return outcomes.includes('unconfirmed') ? 'unconfirmed' : 'released'
  }
}
