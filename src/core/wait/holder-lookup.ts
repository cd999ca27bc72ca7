/** Finds out who holds the lock that a caller waits for, and describes them for its error. */

import type { BackendPolicy, QueueSnapshot } from '../../contract.ts'
import { addMs, DISTANT_PAST, msBetween, type TimeoutInstant } from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import { formatDuration } from '../../util/format.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'
import { formatExpiryHint, formatOwner } from '../request/format-owner.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { isLongHold } from '../request/owner-info.ts'
import { decodeOwnerInfo } from '../request/owner-metadata.ts'
import type { Blockers } from './choose-error.ts'
import type { LimitMonitor } from './limit-monitor.ts'
import { describeLongHold, describeOverload, findWaitCause, WAIT_ADVICE } from './wait-cause.ts'

/** The holder is looked up this long before `wait` ends, so that the error can name it. */
const HOLDER_LOOKUP_LEAD_MS = 500
/** Callers reuse a look-up for this long. An older one may name a former holder. */
const HOLDER_LOOKUP_MAX_AGE_MS = 100

export interface LookupDeps {
  readonly timing: Timing
  readonly dispatcher: Dispatcher
  readonly limitMonitor: LimitMonitor
}

/** The result of an `inspect`, and when it arrived. */
export interface HolderLookup {
  readonly snapshot: QueueSnapshot | null
  readonly at: TimeoutInstant
}

const NO_LOOKUP: HolderLookup = { snapshot: null, at: DISTANT_PAST }

/** Reads the holders of one name. Its callers share the reads, because there may be thousands. */
export class HolderLookups {
  readonly #onResult: ((lookup: HolderLookup) => void) | undefined
  #last = NO_LOOKUP
  #pending: Promise<QueueSnapshot | null> | undefined

  constructor(onResult?: (lookup: HolderLookup) => void) {
    this.#onResult = onResult
  }

  read(deps: LookupDeps, options: ResolvedOptions): Promise<QueueSnapshot | null> {
    const command = { op: 'inspect', name: options.queueName, maxWaiters: 0 } as const
    return (this.#pending ??= deps.dispatcher
      .send(command, { priority: 'background' })
      .then((snapshot) => {
        for (const { metadata } of snapshot?.holders ?? [])
          deps.limitMonitor.checkHolder(options, metadata)
        this.record({ snapshot, at: deps.timing.timeouts.now() })
        return snapshot
      })
      .finally(() => (this.#pending = undefined)))
  }

  record(lookup: HolderLookup): void {
    this.#last = lookup
    this.#onResult?.(lookup)
  }

  /** Like `read`, but reuses a recent result, so that the reads do not grow with the callers. */
  async readOrReuse(
    deps: LookupDeps,
    options: ResolvedOptions,
    reuseMs: number = HOLDER_LOOKUP_MAX_AGE_MS,
  ): Promise<QueueSnapshot | null> {
    // The error of a short wait must not name a holder that had left before the call.
    const maxAgeMs = Math.min(reuseMs, options.waitMs / 2)
    const isRecent = msBetween(this.#last.at, deps.timing.timeouts.now()) < maxAgeMs
    return isRecent ? this.#last.snapshot : this.read(deps, options)
  }

  /** Returns the look-up that was due at {@link getLookupDueAt}, or a later one. */
  getAtTimeout(waitMs: number, waitEndsAt: TimeoutInstant): HolderLookup {
    const maxAgeMs = Math.min(HOLDER_LOOKUP_LEAD_MS + HOLDER_LOOKUP_MAX_AGE_MS, waitMs)
    return this.getSince(addMs(waitEndsAt, -maxAgeMs))
  }

  /** Returns the latest look-up, if it arrived after `time`. */
  getSince(time: TimeoutInstant): HolderLookup {
    return this.#last.at > time ? this.#last : NO_LOOKUP
  }
}

/** Returns when a caller looks up the holders for its timeout. Without a `wait`, that is never. */
export function getLookupDueAt(waitMs: number, waitEndsAt: TimeoutInstant): TimeoutInstant {
  return addMs(waitEndsAt, -Math.min(HOLDER_LOOKUP_LEAD_MS, waitMs / 2))
}

/** Corrects the position of a request, which may be an upper bound, if a snapshot can. */
export function countAhead(
  { fencingToken, ahead }: { readonly fencingToken: number; readonly ahead: number },
  snapshot: QueueSnapshot | null,
): number {
  // A shared snapshot may be older than this request, and than some of those ahead of it.
  if (!snapshot?.fencingTokens?.includes(fencingToken)) return ahead
  return Math.min(ahead, snapshot.fencingTokens.filter((other) => other < fencingToken).length)
}

/** A caller at the moment at which it gives up. */
interface BlockedCaller {
  readonly fencingToken: number
  readonly ahead: number | undefined
  readonly isSkipped: boolean
  readonly isOverloaded: boolean
  readonly waiterCount: number
  readonly callStartedAt: TimeoutInstant
  readonly now: TimeoutInstant
}

/** Returns what a look-up says about the holder, and about the cause of the caller's wait. */
export function describeBlockers(
  { snapshot, at: snapshotAt }: HolderLookup,
  caller: BlockedCaller,
  policy: BackendPolicy,
): Blockers {
  const { ahead, waiterCount } = caller
  const others = snapshot?.holders.filter(
    ({ fencingToken }) => fencingToken !== caller.fencingToken,
  )
  if (!others?.[0]) return { ahead, holder: undefined, advice: describeOverload(caller) }
  const holder = others[0]
  const owner = decodeOwnerInfo(holder.metadata)
  // The oldest and the newest hold bound the others, of which a semaphore may have thousands.
  const holders = [holder, ...others.slice(-1)].map(({ metadata, heldMs }) => ({
    owner: decodeOwnerInfo(metadata),
    heldMs,
  }))
  const waitedMs = Math.max(0, msBetween(caller.callStartedAt, snapshotAt))
  const expiresInMs = holder.retained
    ? 0
    : msBetween(caller.now, addMs(snapshotAt, holder.remainingMs))
  return {
    ahead,
    holder: formatOwner(owner),
    advice: isLongHold(owner, holder.heldMs)
      ? describeLongHold(holder)
      : WAIT_ADVICE[findWaitCause({ holders, waiterCount }, waitedMs)],
    expiryHint:
      expiresInMs > 0 ? formatExpiryHint(owner, formatDuration(expiresInMs), policy) : undefined,
  }
}
