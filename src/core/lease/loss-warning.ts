/**
 * Logs the loss of a lease that no rejection reports. `finally` and `await using` discard the
 * outcome of a release, and an error from there would replace the application's own error.
 */

import type { LeaseLostError } from '../../errors/errors.ts'
import type { InternalLease, LeaseHandle, LossReporter } from './lease-handle.ts'

/**
 * Makes a lease report its loss once, however many names it has: as soon as the client knows of the
 * loss, because the application may never release the lease.
 *
 * @returns The lease.
 */
export function withLossWarning<L extends InternalLease>(
  lease: L,
  warn: LossReporter = warnOfAcquiredLease,
): L {
  let hasWarned = false
  const warnOnce: LossReporter = (part, loss) => {
    if (hasWarned) return
    hasWarned = true
    // In the caller's context, a logger can add the ID of the request or the trace.
    part.runInContext(() => warn(part, loss))
  }
  for (const part of lease.parts) part.setLossReporter(warnOnce)
  return lease
}

function warnOfAcquiredLease(lease: LeaseHandle, { reason, message }: LeaseLostError): void {
  // A default `maxHold` would otherwise hide a missing `release()`.
  const mayBeForgotten = reason === 'max-hold' && !lease.releaseCalled
  let advice = ''
  if (mayBeForgotten)
    advice =
      ' release() has not been called since acquire(). If the work needs longer, raise maxHold. Otherwise, release in a finally block, or use run().'
  if (reason === 'closed') advice = ' Await release() before close(), or use run().'
  lease.log.warnSync('LEASE_LOST', message + advice, lease.callSite)
}
