/** Starts and renews the lease of an entry, and computes when it expires by each clock. */

import { CLAIM_LEASE_FACTOR } from '../contract.ts'
import type { Queue, QueueEntry } from './entry.ts'

/**
 * The server time at which a command takes effect: `monotonicMs` for expiry, `wallMs` for fencing
 * tokens. With a local backend, `monotonicMs` never jumps. A remote server only has a clock that
 * can jump, so the reading then includes the client's clock as well.
 */
export interface ClockReading {
  readonly monotonicMs: number
  readonly wallMs: number
  /** The wall clock of the client that sent the command. */
  readonly clientWallMs?: number
  /**
   * How far this clock reading may predate the queue state, if the two were not read atomically. A
   * lease can then appear to start up to this far in the future, which must not be mistaken for a
   * clock that was set back.
   */
  readonly lagMs?: number
  /** How much the server's clocks may differ. The TTLs of the command include it. */
  readonly skewMs?: number
}

/**
 * Outside a roll call, a waiter's lease is extended only after this fraction of it has elapsed, so
 * most polls leave the state unchanged.
 */
const WAITER_RENEWAL_FRACTION = 1 / 4

/**
 * Starts a lease of `durationMs`. Commands can arrive out of order, so the recorded client time
 * never moves backwards.
 */
export function startLease(entry: QueueEntry, durationMs: number, now: ClockReading): void {
  entry.expiresAt = now.monotonicMs + durationMs
  entry.leaseMs = durationMs
  if (now.clientWallMs !== undefined)
    entry.clientLeaseStartAt = Math.max(now.clientWallMs, entry.clientLeaseStartAt ?? 0)
}

/** Returns the TTL between the promotion of a waiter and its first renewal as a holder. */
export function getClaimLeaseMs({ claimTimeoutMs, waiterTtlMs }: QueueEntry): number {
  return claimTimeoutMs === undefined ? waiterTtlMs : claimTimeoutMs * CLAIM_LEASE_FACTOR
}

/** An entry of a local backend never has the field, so that it equals its copy from the log. */
export function markClaimed(entry: QueueEntry): void {
  if (entry.claimTimeoutMs !== undefined) entry.claimTimeoutMs = undefined
}

export function getLeaseAgeMs({ expiresAt, leaseMs }: QueueEntry, now: ClockReading): number {
  return now.monotonicMs - (expiresAt - leaseMs)
}

export function renewWaiter(entry: QueueEntry, now: ClockReading, mustRecord: boolean): void {
  const { skewMs = 0 } = now
  const isDue =
    getRemainingMs(entry, now) - skewMs <
    (entry.waiterTtlMs - skewMs) * (1 - WAITER_RENEWAL_FRACTION)
  if (isDue || mustRecord) startLease(entry, entry.waiterTtlMs, now)
}

export function renewHolder(entry: QueueEntry, ttlMs: number, now: ClockReading): void {
  markClaimed(entry)
  // Renewals can arrive out of order, so never shorten a lease, by either clock. Restart it in any
  // case, because the holder measures its validity from this renewal.
  const leaseMs = Math.max(getRemainingMs(entry, now), getClientRemainingMs(entry, now), ttlMs)
  startLease(entry, leaseMs, now)
}

/** Returns the time until the earliest holder expires, unless it renews. */
export function getMinHolderRemainingMs(queue: Queue, now: ClockReading): number {
  let first = Infinity
  for (let index = 0; index < queue.holderCount; index += 1)
    first = Math.min(first, getRemainingMs(queue.entries[index]!, now))
  return first
}

/** Returns the time until an entry expires, unless it is renewed. */
export function getRemainingMs(entry: QueueEntry, now: ClockReading): number {
  // If more time remains than the lease's duration, the server's clock was set back, and the lease
  // restarts.
  const remainingMs = Math.min(getServerRemainingMs(entry, now), entry.leaseMs)
  // The client's clock can postpone an expiry, to protect a holder that is still working. That does
  // not apply to a retained (already released) entry, which expires by the server's clock.
  if (remainingMs > 0 || entry.retained) return remainingMs
  // The lease has expired on the server's clock, but that clock may have jumped forward. Keep the
  // lease until it has also elapsed on the client's clock.
  return Math.max(remainingMs, getClientRemainingMs(entry, now))
}

/** Returns the time until an entry expires by the calling client's clock, if that is known. */
function getClientRemainingMs(entry: QueueEntry, { clientWallMs }: ClockReading): number {
  const { clientLeaseStartAt, leaseMs } = entry
  if (clientLeaseStartAt === undefined || clientWallMs === undefined) return -Infinity
  return leaseMs - Math.max(0, clientWallMs - clientLeaseStartAt)
}

/**
 * Returns the time until an entry expires by the server's clocks alone. An ownerless entry expires
 * by the monotonic or the wall clock, whichever is first. The monotonic clock stops during system
 * suspend, so on a laptop it alone could keep a ten-minute reservation through the night.
 */
export function getServerRemainingMs(entry: QueueEntry, now: ClockReading): number {
  return Math.min(entry.expiresAt - now.monotonicMs, (entry.wallUntil ?? Infinity) - now.wallMs)
}
