/** The retry policy for failed commands: which errors are retried, and after what delay. */

import { BackendError, type BackendErrorCode, UnavailableError } from './errors.ts'

const INITIAL_BACKOFF_MS = 50
const MAX_BACKOFF_MS = 2000

/** Returns the exponential backoff, before jitter, after `retryCount` earlier retries. */
export function getBackoffMs(retryCount: number, maxMs: number = MAX_BACKOFF_MS): number {
  return Math.min(INITIAL_BACKOFF_MS * 2 ** retryCount, maxMs)
}

/**
 * Returns the limit of a caller's backoff on an overloaded server. It exceeds the longest round trip
 * that does not count as an outage, but takes at most half of the caller's remaining time, because
 * the server may recover meanwhile.
 */
export function getMaxOverloadBackoffMs(requestTimeoutMs: number, remainingMs: number): number {
  return Math.min(2 * requestTimeoutMs, remainingMs / 2)
}

/** Returns between half and all of `ms`, so that clients do not retry in lockstep. */
export function withJitter(ms: number, random: number): number {
  return ms * (0.5 + random / 2)
}

const TRANSIENT_CODES: ReadonlySet<string> = new Set<BackendErrorCode>([
  'UNAVAILABLE',
  'NOT_REPLICATED',
  'STORE_FULL',
])

/**
 * Whether the server reported an error that a retry cannot fix.
 *
 * @param hasSucceededBefore - Whether an earlier command of this caller succeeded. If so, an
 *   unrecognized error is assumed to be transient.
 */
export function isPermanentError(error: unknown, hasSucceededBefore = false): boolean {
  if (!(error instanceof BackendError) || TRANSIENT_CODES.has(error.code)) return false
  return !hasSucceededBefore || error.code !== 'UNKNOWN'
}

/** Whether the server itself reported an error, such as `STORE_FULL`, instead of not responding. */
export function isServerError(error: unknown): error is BackendError {
  return error instanceof BackendError && error.code !== 'UNAVAILABLE'
}

/** Whether a command failed without any error from the backend. */
export function isTimeout(error: unknown): boolean {
  return error instanceof UnavailableError && error.cause === undefined
}
