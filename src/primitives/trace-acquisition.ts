/** Reports one call, on one or several names, to a tracer. Only runs if a tracer has subscribed. */

import type { InternalLease } from '../core/lease/lease-handle.ts'
import { type LockTrace, traceChannel, type TracedCall } from '../core/request/lock-trace.ts'
import type { ResolvedOptions } from '../core/request/options.ts'
import { classifyFailure } from '../core/wait/wait-reporter.ts'
import { formatError } from '../errors/format-error.ts'
import type { Log } from '../log/log.ts'

/**
 * Traces an acquisition, and then its lease.
 *
 * @param requests - At least one, sorted by name.
 * @param acquire - Must set the trace that it receives in the options of each request.
 */
export async function traceAcquisition<L extends InternalLease>(
  log: Log,
  requests: readonly ResolvedOptions[],
  acquire: (trace: LockTrace | undefined) => Promise<L>,
): Promise<L> {
  const { kind, mode, isDetached } = requests[0]!
  const lockNames = requests.map(({ name }) => name)
  const call: TracedCall = { lockNames, kind, mode, isDetached, trace: undefined }
  traceChannel.publish(call)
  const { trace } = call
  if ('startError' in call) warnOfTracerError(log, call.startError)
  if (!trace) return acquire(undefined)
  let lease: L
  try {
    lease = await acquire(trace)
  } catch (error) {
    notify(log, () => trace.onFailed(classifyFailure(error)))
    throw error
  }
  const fencingTokens = lease.parts.map(({ fencingToken }) => fencingToken)
  const hasWaited = lease.parts.some(({ waited }) => waited)
  notify(log, () => trace.onGranted(fencingTokens, hasWaited))
  if (!isDetached) reportEnd(log, lease, trace)
  return lease
}

/** Reports the first loss of any name, or else the completed release of all names. */
function reportEnd(log: Log, lease: InternalLease, trace: LockTrace): void {
  let heldCount = lease.parts.length
  let outcome = 'released'
  let hasEnded = false
  const endIfOver = (): void => {
    const { loss } = lease
    if (hasEnded || (!loss && heldCount > 0)) return
    hasEnded = true
    notify(log, () => trace.onEnded(loss ? 'lost' : outcome, loss?.reason))
  }
  for (const part of lease.parts) {
    part.addInternalListener('lost', endIfOver)
    part.addInternalListener('release-completed', (partOutcome) => {
      heldCount -= 1
      if (partOutcome === 'unconfirmed') outcome = partOutcome
      // Reading `loss` visits all names, so only do that for the last one.
      if (heldCount === 0) endIfOver()
    })
  }
  // The lease may have been lost between the grant and this continuation.
  endIfOver()
}

/** Calls the tracer, which runs the application's span processors. */
function notify(log: Log, callTracer: () => void): void {
  try {
    callTracer()
  } catch (error) {
    // Throwing here would leak a granted lock, or interrupt its release.
    warnOfTracerError(log, error)
  }
}

function warnOfTracerError(log: Log, error: unknown): void {
  const reason = formatError(error)
  log.warnHourly('TRACING_FAILED', `the tracer has thrown, so a span is missing: ${reason}`, reason)
}
