/**
 * Takes several names at once: all or nothing.
 *
 * The names are taken one after the other, in sorted order. All callers use this order, so two never wait for each other, unless one of
 * them already held a name before the call. While the caller waits for the rest, the leases that it already has are renewed. If one of them
 * is lost, all are released and taken again, within the same deadline. But if an operator has taken it away, the call is over, as for a
 * single name.
 */
import type { Duration } from '../util/duration.ts'
import type { LeaseLostError } from '../errors.ts'
import {
  ArgumentTypeError,
  ForceReleasedError,
  LockHeldError,
  WaitTimeoutError,
} from '../errors.ts'
import type { BaseLease, LeaseHandle, InternalLease } from '../core/lease.ts'
import { Disposable } from '../core/lease.ts'
import type { AcquireOptions, Request } from '../core/options.ts'
import { EXCLUSIVE, requestOf } from '../core/options.ts'
import type { Session } from '../core/client-context.ts'
import type { Lockable, Scope } from './lockable.ts'
import { lockable } from './lockable.ts'
import { obtain } from './acquire-in-context.ts'

/** Leases on several names that are held, lost and released together. */
export interface MultiLease extends BaseLease {
  /** The names, sorted. */
  readonly names: readonly string[]
  /** The fence of each name. */
  readonly fencingTokens: ReadonlyMap<string, bigint>
}

export function several(
  scope: Scope,
  names: readonly string[],
): Lockable<AcquireOptions, MultiLease> {
  return lockable<AcquireOptions, HeldLeaseSet>(scope, (options) => takeAll(scope, names, options))
}

async function takeAll(
  scope: Scope,
  names: readonly string[],
  options: AcquireOptions,
): Promise<HeldLeaseSet> {
  if (names.length === 0) throw new ArgumentTypeError('there are no names; pass at least one')
  if (new Set(names).size < names.length)
    throw new ArgumentTypeError('a name is given twice; pass each name once')
  const { patience } = scope.session
  const requests = names.map((name) => requestOf(name, EXCLUSIVE, options, scope.defaults))
  requests.sort((a, b) => (a.queue < b.queue ? -1 : 1))
  const since = patience.now()
  for (;;) {
    const leases = await takeRound(scope, requests, since)
    if (leases) return new HeldLeaseSet(leases, patience.now() - since)
  }
}

/** Take all names, one after the other. `undefined`: one was lost while the caller waited for another. */
async function takeRound(
  scope: Scope,
  requests: readonly Request[],
  since: number,
): Promise<LeaseHandle[] | undefined> {
  const { session } = scope
  const leases: LeaseHandle[] = []
  const over = new AbortController()
  const undo: (() => void)[] = []
  const { signal } = requests[0]!
  const abort = (): void => over.abort(signal!.reason)
  signal?.addEventListener('abort', abort)
  if (signal?.aborted) abort()
  try {
    for (const each of requests) {
      const waitMs = each.waitMs === 0 ? 0 : since + each.waitMs - session.patience.now()
      // The wait is over. Another request would be a try without waiting, and report that somebody holds instead of the timeout.
      if (each.waitMs > 0 && waitMs <= 0)
        throw new WaitTimeoutError(each.name, session.patience.now() - since, undefined)
      // `maxHold` counts from the grant of the last name.
      const lease = await obtain(
        session,
        { ...each, maxHoldMs: Infinity, waitMs, signal: over.signal },
        leases,
      )
      leases.push(lease)
      undo.push(lease.watch('lost', () => over.abort(lease.loss)))
    }
    await refresh(
      session,
      leases.slice(0, -1),
      since + (requests[0]!.waitMs || Infinity),
      over.signal,
    )
    for (const lease of leases) lease.assertHeld()
    for (const [index, lease] of leases.entries()) lease.entry.begin(requests[index]!)
    return leases
  } catch (error) {
    const released = Promise.all(leases.map((lease) => lease.release()))
    // When a try reports that it was refused, it has let go of everything. Any other caller is told at once, because the server may be
    // silent.
    if (error instanceof LockHeldError) await released
    const lost = leases.find(({ loss }) => loss && loss === error)
    // The caller had none of the leases yet. So it hears what a waiter hears, and not of a loss.
    if (!lost) throw error
    if (lost.loss?.reason === 'closed') throw lost.loss.cause
    if (lost.loss?.reason === 'force-released') throw new ForceReleasedError(lost.name)
    return undefined
  } finally {
    for (const each of undo) each()
    signal?.removeEventListener('abort', abort)
  }
}

/**
 * Renew all leases but the last one, which is new. The first one is as old as the wait for the last name, so the caller would begin with
 * less than its ttl. If the server is down now, the caller has what is left, like any holder in an outage: all names were granted.
 */
async function refresh(
  session: Session,
  leases: readonly LeaseHandle[],
  until: number,
  signal: AbortSignal,
): Promise<void> {
  if (leases.length === 0) return
  const answered = Promise.allSettled(leases.map((lease) => lease.renew()))
  await session.pause(
    Math.min(until - session.patience.now(), session.options.requestTimeoutMs),
    (end) => {
      signal.addEventListener('abort', end)
      void answered.then(end)
    },
  )
  signal.throwIfAborted()
}

class HeldLeaseSet extends Disposable implements MultiLease, InternalLease {
  readonly names: readonly string[]
  readonly fencingTokens: ReadonlyMap<string, bigint>
  readonly waitedMs: number
  readonly waited: boolean
  readonly #parts: readonly LeaseHandle[]
  #signal: AbortSignal | undefined

  constructor(parts: readonly LeaseHandle[], waitedMs: number) {
    super()
    this.#parts = parts
    this.waitedMs = waitedMs
    // Somebody may have held the second name while we took the first one, and be gone by now.
    this.waited = parts.length > 1 || parts.some((lease) => lease.waited)
    this.names = parts.map(({ name }) => name)
    this.fencingTokens = new Map(parts.map(({ name, fencingToken }) => [name, fencingToken]))
  }

  get parts(): readonly LeaseHandle[] {
    return this.#parts
  }

  get loss(): LeaseLostError | undefined {
    return this.#parts.find(({ loss }) => loss)?.loss
  }

  get isGivenBack(): boolean {
    return this.#parts.every(({ isGivenBack }) => isGivenBack)
  }

  get signal(): AbortSignal {
    // Whoever reads this first says where its listeners run.
    const signals = this.#parts.map(({ signal }) => signal)
    this.#signal ??= AbortSignal.any(signals)
    // By the clock, a part may be over before its listeners have heard of it.
    return signals.find(({ aborted }) => aborted) ?? this.#signal
  }

  get remainingMs(): number {
    return Math.min(...this.#parts.map(({ remainingMs }) => remainingMs))
  }

  assertHeld(): void {
    for (const lease of this.#parts) lease.assertHeld()
  }

  async renew(ttl?: Duration): Promise<void> {
    await Promise.all(this.#parts.map((lease) => lease.renew(ttl)))
  }

  async release(): Promise<'released' | 'gone'> {
    const outcomes = await Promise.all(this.#parts.map((lease) => lease.release()))
    return outcomes.every((outcome) => outcome === 'released') ? 'released' : 'gone'
  }
}
