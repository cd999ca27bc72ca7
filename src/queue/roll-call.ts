/** Finds the waiters that were silent before a holder expired, and so lose their places. */

import type { Queue, QueueEntry } from './entry.ts'
import {
  type ClockReading,
  getLeaseAgeMs,
  getMinHolderRemainingMs,
  getRemainingMs,
} from './expiry.ts'

/** Whether a holder may expire within the claim timeout of this waiter. */
export function isInRollCall(
  queue: Queue,
  { claimTimeoutMs }: QueueEntry,
  now: ClockReading,
): boolean {
  return claimTimeoutMs !== undefined && getMinHolderRemainingMs(queue, now) <= claimTimeoutMs
}

/**
 * Evaluates the roll call if a holder has expired. A waiter is silent if its lease was last
 * restarted at least a claim timeout ago.
 *
 * @param isTry - Whether the caller cannot wait for a second roll call.
 * @returns The silent waiters. Those that had a fair chance to answer are `dead`. The others are
 *   `suspected`, and get the given time to renew: the roll call was shorter than their claim
 *   timeout, or no waiter has answered, so the server may have been unreachable.
 */
export function findSilentWaiters(
  queue: Queue,
  expired: readonly QueueEntry[],
  now: ClockReading,
  isTry: boolean,
): { readonly dead: readonly QueueEntry[]; readonly suspected: ReadonlyMap<QueueEntry, number> } {
  let rollCallMs = -Infinity
  for (const entry of expired) {
    // Count from the grant, because a client's clock may have restarted the lease just now. Only a
    // retention can have shortened it.
    if (entry.retained) rollCallMs = Math.max(rollCallMs, getLeaseAgeMs(entry, now))
    else rollCallMs = Math.max(rollCallMs, now.monotonicMs - (entry.heldAt ?? Infinity))
  }
  const suspected = new Map<QueueEntry, number>()
  let wasReachable = isTry
  for (const waiter of rollCallMs === -Infinity ? [] : queue.entries.slice(queue.holderCount)) {
    const { claimTimeoutMs } = waiter
    if (claimTimeoutMs === undefined) continue
    if (getLeaseAgeMs(waiter, now) < claimTimeoutMs) wasReachable = true
    else suspected.set(waiter, claimTimeoutMs)
  }
  const dead = [...suspected].flatMap(([waiter, claimTimeoutMs]) =>
    wasReachable && claimTimeoutMs <= rollCallMs ? [waiter] : [],
  )
  return { dead, suspected }
}

/**
 * Returns the suspected waiters that a try may remove if there was no roll call. A live waiter would
 * have removed an expired holder within its claim timeout.
 */
export function findAbsentWaiters(
  suspected: ReadonlyMap<QueueEntry, number>,
  expired: readonly QueueEntry[],
  now: ClockReading,
  isTry: boolean,
): QueueEntry[] {
  const holders = isTry ? expired.filter(({ heldAt }) => heldAt !== undefined) : []
  const overdueMs = Math.max(0, ...holders.map((holder) => -getRemainingMs(holder, now)))
  return [...suspected].flatMap(([waiter, claimTimeoutMs]) =>
    claimTimeoutMs <= overdueMs ? [waiter] : [],
  )
}
