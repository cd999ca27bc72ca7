/** Tells a slow holder from overload, for the status of a lock and the advice of `LOCK_BUSY`. */

import { formatElapsed } from '../../util/format.ts'
import { isForeignOwner, type Participant } from '../request/owner-info.ts'

/** A hold that is longer than this share of a wait explains the wait. */
const SLOW_HOLD_SHARE = 0.5
/** Holds that are shorter than this share of a wait explain it only if there were many. */
const BRIEF_HOLD_SHARE = 0.1
/** With fewer waiters, a new holder more likely means that a slow one has just left. */
const MIN_OVERLOAD_WAITERS = 8

const OVERLOAD_ADVICE =
  'which suggests too many callers. Shorten the work, or shed load with maxWaiters: see docs/troubleshooting.md#overloaded-lock.'

/** Each cause is also a status. `long-wait` means that either of the others is possible. */
export type WaitCause = 'slow-holder' | 'overloaded' | 'long-wait'

/** The advice of `LOCK_BUSY` for each cause. Without one, the error names both. */
export const WAIT_ADVICE: Readonly<Partial<Record<WaitCause, string>>> = {
  'slow-holder':
    'That holder has had the lock for most of this wait. Try again, or set a longer wait, unless its work hangs: see docs/troubleshooting.md#a-lock-is-stuck.',
  overloaded: `The queue is long, and the lock has just changed hands, ${OVERLOAD_ADVICE}`,
}

/** Returns the advice of `LOCK_BUSY` for a caller that knows nothing about the holder. */
export function describeOverload(caller: {
  readonly isSkipped: boolean
  readonly isOverloaded: boolean
}): string | undefined {
  if (caller.isSkipped) return `It was skipped for callers with more time left, ${OVERLOAD_ADVICE}`
  return caller.isOverloaded ? `Calls for it keep timing out, ${OVERLOAD_ADVICE}` : undefined
}

/** Returns the advice of `LOCK_BUSY` behind a long hold that its owner has not declared. */
export function describeLongHold({ heldMs = 0 }: { readonly heldMs?: number }): string {
  return `It has been held for ${formatElapsed(heldMs)}, so its holder may hang: see docs/troubleshooting.md#a-lock-is-stuck.`
}

interface QueueReading {
  readonly holders: readonly Pick<Participant, 'owner' | 'heldMs'>[]
  readonly waiterCount: number
}

/** Returns why a caller has waited for `waitedMs`, as far as one reading can tell. */
export function findWaitCause({ holders, waiterCount }: QueueReading, waitedMs: number): WaitCause {
  // The age of another library's hold is unknown. A reading without holders tells nothing either.
  if (holders.every(({ owner }) => isForeignOwner(owner))) return 'long-wait'
  const shares = holders.map(({ heldMs = 0 }) => heldMs / waitedMs)
  if (shares.every((share) => share > SLOW_HOLD_SHARE)) return 'slow-holder'
  const isChangingHands = shares.every((share) => share < BRIEF_HOLD_SHARE)
  return isChangingHands && waiterCount >= MIN_OVERLOAD_WAITERS ? 'overloaded' : 'long-wait'
}
