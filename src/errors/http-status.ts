/** Maps errors to HTTP status codes. */

import { type HoldfastErrorCode, isHoldfastError } from './errors.ts'

/** An outage, a shutdown or an operator has ended the call, which may succeed later or elsewhere. */
const UNAVAILABLE_CODES: ReadonlySet<HoldfastErrorCode> = new Set([
  'UNAVAILABLE',
  'NOT_REPLICATED',
  'STORE_FULL',
  'FORCE_RELEASED',
  'STOPPED',
  'CLOSED',
])

/**
 * Returns the HTTP status for an error. Do not send the error's message, which names hosts.
 *
 * @param error - Any thrown value. Unless it is one of holdfast's errors, its `cause` decides, as in
 *   the `AbortError` of a call that `lease.signal` has interrupted.
 * @returns 409 for `LOCK_BUSY`: the work has not started, and the client can retry.
 *
 *   503 for an outage, a shutdown or a waiter that an operator has removed: `UNAVAILABLE`,
 *   `NOT_REPLICATED`, `STORE_FULL`, `FORCE_RELEASED`, `STOPPED` and `CLOSED`. The last two can
 *   interrupt the work.
 *
 *   500 for everything else. That includes a self-deadlock, which is a bug, and `LEASE_LOST` and
 *   `STALE_FENCING_TOKEN`, after which a blind retry could repeat a part of the work.
 *
 * @example
 * ```ts
 * import { connect, httpStatus } from 'holdfast'
 *
 * const locks = connect()
 *
 * export async function POST(): Promise<Response> {
 *   try {
 *     return await locks.run('report', { wait: '2s' }, () => new Response('done'))
 *   } catch (error) {
 *     console.error(error)
 *     return new Response(null, { status: httpStatus(error) })
 *   }
 * }
 * ```
 */
export function httpStatus(error: unknown): 409 | 500 | 503 {
  const failure = [error, (error as Error | null | undefined)?.cause].find(isHoldfastError)
  if (!failure) return 500
  if (failure.code === 'LOCK_BUSY') return failure.isSelfDeadlock ? 500 : 409
  return UNAVAILABLE_CODES.has(failure.code) ? 503 : 500
}
