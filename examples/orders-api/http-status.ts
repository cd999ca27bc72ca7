/** Translates the errors of holdfast for an HTTP client. */
import { type HoldfastErrorCode, LeaseLostError, isHoldfastError } from 'holdfast'

const HTTP_STATUSES: Record<HoldfastErrorCode, number> = {
  // The lock is busy, and the work has not started. The client can retry.
  LOCK_BUSY: 409,
  // An outage, a shutdown or an operator stopped the call. The client can retry later.
  UNAVAILABLE: 503,
  NOT_REPLICATED: 503,
  STORE_FULL: 503,
  CLOSED: 503,
  FORCE_RELEASED: 503,
  STOPPED: 503,
  // The lock was lost during the work, which may be partly done. Retry only idempotent requests.
  LEASE_LOST: 504,
  STALE_FENCING_TOKEN: 504,
  // A bug or a misconfiguration. A retry does not help.
  INCOMPATIBLE_VERSION: 500,
  INVALID_CONFIG: 500,
  PERMISSION_DENIED: 500,
  STORE_CORRUPT: 500,
  UNKNOWN: 500,
}

/** Returns the response for an error of holdfast. It omits the message, which names hosts. */
export function toHttpError(error: unknown): { status: number; code: string } | undefined {
  // Work that was interrupted by `lease.signal` throws an `AbortError` with the reason as its cause.
  const { code } = [error, (error as Error | undefined)?.cause].find(isHoldfastError) ?? {}
  return code && { status: HTTP_STATUSES[code], code }
}

/**
 * For `locks.run(…).catch(recoverResult)`. If the function returned before the loss of its lease
 * was noticed, its writes have been committed, and a 504 would hide them from the client. A function
 * that stops early must throw, as `signal.throwIfAborted()` does, and not return.
 */
export function recoverResult(error: unknown): unknown {
  if (error instanceof LeaseLostError && error.hasResult) return error.result
  throw error
}
