/** Finds out who holds the lock that a caller waits for, and describes them for its error. */

import type { BackendPolicy, QueueSnapshot } from '../../contract.ts'
import { addMs, msBetween, type TimeoutInstant } from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import { formatDuration } from '../../util/format.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'
import { formatExpiryHint, formatOwner } from '../request/format-owner.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { isLongHold } from '../request/owner-info.ts'
import { decodeOwnerInfo } from '../request/owner-metadata.ts'
import type { Blockers } from './choose-error.ts'
import type { LimitMonitor } from './limit-monitor.ts'
import { type HolderLookup, type LocalQueue, NO_LOOKUP } from './local-queue.ts'
import { describeLongHold, findWaitCause, SKIPPED_ADVICE, WAIT_ADVICE } from './wait-cause.ts'

/** The holder is looked up this long before `wait` ends, so that the error can name it. */
const HOLDER_LOOKUP_LEAD_MS = 500
/** Timeouts and traces reuse a look-up for this long. An older one may name a former holder. */
const HOLDER_LOOKUP_MAX_AGE_MS = 100

interface LookupDeps {
  readonly timing: Timing
  readonly dispatcher: Dispatcher
  readonly limitMonitor: LimitMonitor
}

/** Reads the holders. Waiters for one name share a read, because there may be thousands. */
export function readHolders(
  { timing, dispatcher, limitMonitor }: LookupDeps,
  options: ResolvedOptions,
  queue: LocalQueue | undefined,
): Promise<QueueSnapshot | null> {
  if (queue?.pendingSnapshot) return queue.pendingSnapshot
  const command = { op: 'inspect', name: options.queueName, maxWaiters: 0 } as const
  const snapshot = dispatcher.send(command, { priority: 'background' }).then((result) => {
    for (const { metadata } of result?.holders ?? []) limitMonitor.checkHolder(options, metadata)
    queue?.recordLookup({ snapshot: result, at: timing.timeouts.now() })
    return result
  })
  if (!queue) return snapshot
  return (queue.pendingSnapshot = snapshot.finally(() => (queue.pendingSnapshot = undefined)))
}

/** Returns the latest look-up of any waiter, if a caller with this `wait` may still use it. */
export function findRecentLookup(
  queue: LocalQueue | undefined,
  waitMs: number,
  now: TimeoutInstant,
): HolderLookup | undefined {
  // The error of a short wait must not name a holder that had left before the call.
  const maxAgeMs = Math.min(HOLDER_LOOKUP_MAX_AGE_MS, waitMs / 2)
  return queue?.getLookupSince(addMs(now, -maxAgeMs))
}

/** Returns when a caller looks up the holders for the error of its timeout. */
export function getLookupDueAt(waitMs: number, waitEndsAt: TimeoutInstant): TimeoutInstant {
  return addMs(waitEndsAt, -Math.min(HOLDER_LOOKUP_LEAD_MS, waitMs / 2))
}

/** Returns the look-up that was due at {@link getLookupDueAt}, or a later one. */
export function getLookupAtTimeout(
  queue: LocalQueue | undefined,
  waitMs: number,
  waitEndsAt: TimeoutInstant,
): HolderLookup {
  const maxAgeMs = Math.min(HOLDER_LOOKUP_LEAD_MS + HOLDER_LOOKUP_MAX_AGE_MS, waitMs)
  return queue?.getLookupSince(addMs(waitEndsAt, -maxAgeMs)) ?? NO_LOOKUP
}

/** A caller at the moment at which it gives up. */
interface BlockedCaller {
  readonly fencingToken: number
  readonly ahead: number | undefined
  readonly isSkipped: boolean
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
  if (!others?.[0])
    return { ahead, holder: undefined, advice: caller.isSkipped ? SKIPPED_ADVICE : undefined }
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
