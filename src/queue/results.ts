/** Builds the results of the commands from the state of a queue. */

import type { HeldResult, RejectedResult, RequestSnapshot, WaitingResult } from '../contract.ts'
import { findPosition, type Queue, type QueueEntry } from './entry.ts'
import { type ClockReading, getMinHolderRemainingMs, getRemainingMs } from './expiry.ts'
import { isInRollCall } from './roll-call.ts'

export const NOT_FOUND = { status: 'not-found' } as const
export const PASSED_OVER = { status: 'not-found', passedOver: true } as const
export const FORCE_RELEASED = { status: 'not-found', forceReleased: true } as const

export function createStatusResult(
  queue: Queue,
  entry: QueueEntry,
  now: ClockReading,
): HeldResult | WaitingResult {
  const { fencingToken } = entry
  const ttlMs = getRemainingMs(entry, now)
  if (entry.heldAt !== undefined) return { status: 'held', fencingToken, ttlMs }
  const ahead = findPosition(queue, fencingToken)
  // The first waiter polls when the earliest holder expires. It may be dead, so in a roll call the
  // others do too.
  const awaitsExpiry = ahead === queue.holderCount || isInRollCall(queue, entry, now)
  const retryAfterMs = awaitsExpiry ? getMinHolderRemainingMs(queue, now) : ttlMs
  return { status: 'waiting', fencingToken, ttlMs, ahead, retryAfterMs }
}

export function createRejectedResult(
  reason: RejectedResult['reason'],
  queue: Queue,
  now: ClockReading,
): RejectedResult {
  const firstHolder = queue.entries[0]!
  const holderMetadata = firstHolder.metadata
  return {
    status: 'rejected',
    reason,
    retryAfterMs: getRemainingMs(firstHolder, now),
    ...(holderMetadata === undefined ? {} : { holderMetadata }),
  }
}

export function createSnapshot(
  entry: QueueEntry,
  now: ClockReading,
  isHolder: boolean,
): RequestSnapshot {
  const nowMs = now.monotonicMs
  return {
    fencingToken: entry.fencingToken,
    weight: entry.weight,
    ageMs: Math.max(0, nowMs - entry.enqueuedAt),
    remainingMs: getRemainingMs(entry, now),
    retained: entry.retained,
    ...(isHolder ? { heldMs: Math.max(0, nowMs - (entry.heldAt ?? nowMs)) } : {}),
    ...(entry.metadata === undefined ? {} : { metadata: entry.metadata }),
  }
}
