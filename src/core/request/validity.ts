/** Divides a lease's TTL into its validity, on which the holder may rely, and the margin. */

import { ArgumentRangeError } from '../../errors/errors.ts'

/**
 * The shortest allowed validity of a lease, which is its TTL minus the safety margin. The first
 * renewal is sent after a third of the validity, which leaves the rest for the reply and a retry.
 */
const MIN_VALIDITY_MS = 100
/** The TTL divided by this is the default margin, which amply covers clock drift and latency. */
const TTL_TO_MARGIN_RATIO = 10
/** The least default margin, so that a busy event loop can report a loss before the expiry. */
const MIN_MARGIN_MS = 100

/** Returns how long a holder may rely on a lease: its TTL minus the margin. */
export function getValidityMs(ttlMs: number, marginMs: number | undefined): number {
  return ttlMs - getMarginMs(ttlMs, marginMs)
}

/** Returns the TTL that leaves `usableMs` after subtracting the margin. */
export function getTtlForValidityMs(usableMs: number, marginMs: number | undefined): number {
  return marginMs === undefined
    ? Math.max(usableMs / (1 - 1 / TTL_TO_MARGIN_RATIO), usableMs + MIN_MARGIN_MS)
    : usableMs + marginMs
}

/** Returns how long before the server-side expiry the client treats a lease as lost. */
export function getMarginMs(ttlMs: number, marginMs: number | undefined): number {
  return marginMs ?? Math.max(ttlMs / TTL_TO_MARGIN_RATIO, MIN_MARGIN_MS)
}

/** Throws an `ArgumentRangeError` if the TTL is 0, or too short for its margin. */
export function checkTtl(ttlMs: number, marginMs: number | undefined): void {
  if (ttlMs === 0) throw new ArgumentRangeError('ttl is 0; use a duration above 0, such as 30s')
  const minTtlMs = getMarginMs(ttlMs, marginMs) + MIN_VALIDITY_MS
  if (ttlMs < minTtlMs) {
    const problem = `ttl is ${ttlMs} ms, but must be at least ${MIN_VALIDITY_MS} ms longer than its margin, so that there is time to renew`
    throw new ArgumentRangeError(`${problem}; use ${minTtlMs} ms or more, or a smaller margin`)
  }
}
