/** Locks on several names, which are acquired all or nothing. See `multi-acquisition.ts`. */

import type { ReleaseOutcome } from '../core/lease/held-lock.ts'
import {
  BaseLeaseHandle,
  type InternalLease,
  type LeaseHandle,
} from '../core/lease/lease-handle.ts'
import type { MultiLease } from '../core/lease/lease.ts'
import { CallDeadline } from '../core/request/call-deadline.ts'
import { type LockTrace, traceChannel } from '../core/request/lock-trace.ts'
import { EXCLUSIVE_LOCK_TYPE } from '../core/request/lock-types.ts'
import {
  type AcquireOptions,
  type ResolvedOptions,
  resolveOptions,
} from '../core/request/options.ts'
import { ArgumentRangeError, ArgumentTypeError, type LeaseLostError } from '../errors/errors.ts'
import { DISTANT_PAST, earliest, type LeaseInstant, msBetween, NEVER } from '../runtime/instant.ts'
import { DeadlineController, onAbort } from '../util/abort.ts'
import { compareByName } from '../util/compare-by-name.ts'
import { checkArguments } from '../validation/check-arguments.ts'
import type { Duration } from '../validation/duration.ts'
import type { LockClientDependencies } from './lockable.ts'
import { MultiAcquisition } from './multi-acquisition.ts'
import { traceAcquisition } from './trace-acquisition.ts'

/** Each name is a lease of its own. Far more would delay the renewals of all other leases. */
const MAX_NAME_COUNT = 10_000

/** Acquires exclusive locks on all `names`, or on none of them. */
export async function acquireAll(
  dependencies: LockClientDependencies,
  names: readonly string[],
  options: AcquireOptions,
): Promise<MultiLease & InternalLease> {
  if (names.length === 0)
    throw new ArgumentTypeError('the list of names is empty; pass at least one')
  if (names.length > MAX_NAME_COUNT)
    throw new ArgumentRangeError(
      `the list has ${names.length} names; the limit is ${MAX_NAME_COUNT}. Lock them in parts, or use one name for the group`,
    )
  const requests = [...new Set(names)].map((name) =>
    resolveOptions(name, EXCLUSIVE_LOCK_TYPE, options, dependencies.defaults),
  )
  requests.sort(compareByName)
  if (!traceChannel.hasSubscribers) return acquireSorted(dependencies, requests)
  return traceAcquisition(dependencies.client.log, requests, (trace) =>
    acquireSorted(
      dependencies,
      requests.map((request) => ({ ...request, trace })),
    ),
  )
}

async function acquireSorted(
  { client, defaults: { prefix } }: LockClientDependencies,
  requests: readonly ResolvedOptions[],
): Promise<MultiLeaseHandle> {
  const { timeouts } = client.timing
  const startedAt = timeouts.now()
  const deadline = new CallDeadline(startedAt, requests[0]!, client)
  for (let lossCount = 0; ; lossCount += 1) {
    const leases = await new MultiAcquisition(client, requests, deadline).run(lossCount)
    if (leases) return new MultiLeaseHandle(leases, prefix, msBetween(startedAt, timeouts.now()))
    // A call that has been admitted is never refused when it starts over.
    requests = requests.map((request) => ({ ...request, maxWaiters: Infinity }))
  }
}

class MultiLeaseHandle extends BaseLeaseHandle implements MultiLease, InternalLease {
  readonly names: readonly string[]
  readonly prefix: string
  readonly fencingTokens: ReadonlyMap<string, bigint>
  readonly waitedMs: number
  /**
   * Whether the caller may have waited for another holder. Always true for several names, because
   * they are not granted in one atomic step.
   */
  readonly waited: boolean
  readonly #leases: readonly LeaseHandle[]
  #signal: AbortSignal | undefined
  /**
   * The earliest deadline of the leases, or `DISTANT_PAST` if one has ended. Cached until one of
   * them changes, because a caller may check the multi-lock once for each of thousands of names.
   */
  #deadline: LeaseInstant | undefined

  constructor(parts: readonly LeaseHandle[], prefix: string, waitedMs: number) {
    super()
    this.prefix = prefix
    this.#leases = parts
    this.waitedMs = waitedMs
    // With several names, always report `waited`: another client may have held and released a later
    // name while the first was being acquired, so data read before the call may be stale.
    this.waited = parts.length > 1 || parts.some((lease) => lease.waited)
    this.names = parts.map(({ name }) => name)
    this.fencingTokens = new Map(parts.map(({ name, fencingToken }) => [name, fencingToken]))
    const invalidate = (): void => (this.#deadline = undefined)
    for (const { heldLock } of parts) heldLock.setChangeListener(invalidate)
  }

  get parts(): readonly LeaseHandle[] {
    return this.#leases
  }

  get loss(): LeaseLostError | undefined {
    return this.#isHeld ? undefined : this.#leases.find(({ loss }) => loss)?.loss
  }

  get releaseCalled(): boolean {
    return this.#leases.every(({ releaseCalled }) => releaseCalled)
  }

  get trace(): LockTrace | undefined {
    return this.#leases[0]?.trace
  }

  get signal(): AbortSignal {
    // Create the combined signal on first access, because a lease's abort listeners run in the
    // async context that first read its `signal`.
    this.#signal ??= this.#combineSignals()
    if (this.#isHeld) return this.#signal
    // A lease may have expired by the clock before its timer has aborted the combined signal.
    return this.#leases.find(({ signal }) => signal.aborted)?.signal ?? this.#signal
  }

  get remainingMs(): number {
    this.#deadline ??= this.#leases.reduce<LeaseInstant>(
      (min, { heldLock }) => earliest(min, heldLock.isActive ? heldLock.deadline : DISTANT_PAST),
      NEVER,
    )
    return Math.max(0, msBetween(this.#leases[0]!.timing.clock.now(), this.#deadline))
  }

  /** Whether no lease has been lost or released, or is past its deadline. */
  get #isHeld(): boolean {
    return this.remainingMs > 0
  }

  assertHeld(): void {
    if (!this.#isHeld) for (const lease of this.#leases) lease.assertHeld()
  }

  async renew(ttl?: Duration): Promise<void> {
    checkArguments(arguments, ['any'], "lease.renew('30s')")
    await Promise.all(this.#leases.map((lease) => lease.renew(ttl)))
  }

  async release(): Promise<ReleaseOutcome> {
    const outcomes = await Promise.all(this.#leases.map((lease) => lease.release()))
    if (outcomes.includes('lost')) return 'lost'
    return outcomes.includes('unconfirmed') ? 'unconfirmed' : 'released'
  }

  /** Like `AbortSignal.any`, whose getters would call the listeners if a source has a due abort. */
  #combineSignals(): AbortSignal {
    const signals = this.#leases.map(({ signal }) => signal)
    const findAborted = (): AbortSignal | undefined => signals.find(({ aborted }) => aborted)
    const controller = new DeadlineController(() =>
      this.#isHeld ? undefined : findAborted()?.reason,
    )
    for (const signal of signals) onAbort(signal, () => controller.abort(signal.reason))
    // A shutdown aborts the signal of a lease that is still held.
    const aborted = findAborted()
    if (aborted) controller.abort(aborted.reason)
    return controller.signal
  }
}
