/** Locks on several names, which are acquired all or nothing. See `multi-acquisition.ts`. */
import { msBetween } from '../runtime/instant.ts'
import { DeadlineController, onAbort } from '../util/abort.ts'
import { checkArguments } from '../util/check-arguments.ts'
import { compareByName } from '../util/compare-by-name.ts'
import type { Duration } from '../util/duration.ts'
import type { LeaseLostError } from '../errors.ts'
import { ArgumentTypeError } from '../errors.ts'
import type { LeaseHandle, InternalLease, MultiLease } from '../core/lease/lease.ts'
import { BaseLeaseHandle } from '../core/lease/lease.ts'
import { CallDeadline } from '../core/request/call-deadline.ts'
import type { LockTrace } from '../core/request/lock-trace.ts'
import { traceChannel } from '../core/request/lock-trace.ts'
import type { AcquireOptions, ResolvedOptions } from '../core/request/options.ts'
import { EXCLUSIVE_LOCK_TYPE, resolveOptions } from '../core/request/options.ts'
import type { ReleaseOutcome } from '../core/lease/held-lock.ts'
import type { LockClientDependencies } from './lockable.ts'
import { MultiAcquisition } from './multi-acquisition.ts'
import { traceAcquisition } from './trace-acquisition.ts'

/** Acquires exclusive locks on all `names`, or on none of them. */
export async function acquireAll(
  scope: LockClientDependencies,
  names: readonly string[],
  options: AcquireOptions,
): Promise<MultiLease & InternalLease> {
  if (names.length === 0)
    throw new ArgumentTypeError('the list of names is empty; pass at least one')
  const requests = [...new Set(names)].map((name) =>
    resolveOptions(name, EXCLUSIVE_LOCK_TYPE, options, scope.defaults),
  )
  requests.sort(compareByName)
  if (!traceChannel.hasSubscribers) return acquireSorted(scope, requests)
  return traceAcquisition(scope.client.log, requests, (trace) =>
    acquireSorted(
      scope,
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
  const deadline = new CallDeadline(startedAt, requests[0]!, client.limits.requestTimeoutMs)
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

  get trace(): LockTrace | undefined {
    return this.#leases[0]?.trace
  }

  get signal(): AbortSignal {
    // Create the combined signal on first access, because a lease's abort listeners run in the
    // async context that first read its `signal`.
    const signals = this.#leases.map(({ signal }) => signal)
    this.#signal ??= combineSignals(signals)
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
    checkArguments(arguments, ['any'], "lease.renew('30s')")
    await Promise.all(this.#leases.map((lease) => lease.renew(ttl)))
  }

  async release(): Promise<ReleaseOutcome> {
    const outcomes = await Promise.all(this.#leases.map((lease) => lease.release()))
    if (outcomes.includes('lost')) return 'lost'
    return outcomes.includes('unconfirmed') ? 'unconfirmed' : 'released'
  }
}

/** Like `AbortSignal.any`, whose getters would call the listeners if a source has a due abort. */
function combineSignals(signals: readonly AbortSignal[]): AbortSignal {
  const controller = new DeadlineController(() => signals.find(({ aborted }) => aborted)?.reason)
  for (const signal of signals) onAbort(signal, () => controller.abort(signal.reason))
  return controller.signal
}
