/**
 * The acquisition loop, shared by all backends.
 *
 * An uncontended lock takes one `acquire` command. If a request is lost, or the outcome of its
 * command stays unknown, the loop starts a new attempt with a new owner token. Within an attempt,
 * the dispatcher may resend the command with the same token.
 */

import { getErrorCode } from '../../errors/error-info.ts'
import { LockBusyError, isRefusedTry } from '../../errors/errors.ts'
import { captureContext } from '../../runtime/async-context.ts'
import { emit } from '../lease/events.ts'
import type { LeaseHandle } from '../lease/lease-handle.ts'
import type { AcquireFailure } from '../request/lock-trace.ts'
import type { ResolvedOptions } from '../request/options.ts'
import type { MetadataEncoder } from '../request/owner-metadata.ts'
import { AcquireAttempt, type AttemptDeps } from './acquire-attempt.ts'
import { Acquisition, type AcquisitionDeps, type Caller } from './acquisition.ts'

export interface AcquireDeps {
  readonly acquisition: AcquisitionDeps
  readonly attempt: AttemptDeps
  readonly metadataEncoder: MetadataEncoder
}

/** Queues a request, and waits until the lock is granted. See `Locks.acquire` for the errors. */
export async function acquire(
  deps: AcquireDeps,
  options: ResolvedOptions,
  caller: Caller,
): Promise<LeaseHandle> {
  const { name, waitMs } = options
  const { shutdown } = deps.acquisition
  const acquisition = new Acquisition(deps.acquisition, options, caller)
  try {
    if (shutdown.isClosed) await shutdown.rejectClosed(name)
    options.signal?.throwIfAborted()
    if (acquisition.delay && !acquisition.keepsPlaceInDelay) await acquisition.outlastDelay()
    if (waitMs === 0) acquisition.checkLocalWaiters()
    const admission = waitMs > 0 ? acquisition.enterLocalQueue() : undefined
    if (admission) await admission
    let lostPlaceCount = 0
    for (let isFirst = !admission; ; isFirst = false) {
      acquisition.checkBeforeAttempt()
      const metadata = encodeMetadata(deps.metadataEncoder, acquisition, isFirst)
      if (!isFirst) acquisition.progress.resetSilence()
      const attempt = new AcquireAttempt(deps.attempt, acquisition, metadata, lostPlaceCount)
      const outcome = await attempt.outcome
      if (outcome.type === 'no-reply') {
        await acquisition.backOff(outcome.cancelled)
        continue
      }
      if (outcome.type === 'delayed') {
        await acquisition.outlastDelay(outcome.cancelled)
        continue
      }
      if (outcome.type === 'granted') {
        if (!outcome.lease.loss) {
          acquisition.leaveLocalQueue('granted')
          return outcome.lease
        }
        // The lease was lost between the grant and now, because the process was paused or the
        // client was closed. Release it instead of returning it to the caller.
        void outcome.lease.release()
      }
      if (outcome.type === 'not-found') await acquisition.awaitGracePeriod()
      else lostPlaceCount += 1
      if (acquisition.progress.isOverloaded) await acquisition.backOffFromOverload()
      acquisition.checkAfterExpiry()
    }
  } catch (error) {
    if (!caller.isTentative) emitAcquireFailed(options, acquisition.waitedMs, error)
    throw error
  } finally {
    acquisition.end()
  }
}

/** Emits `holdfast:acquire-failed`. Call it in the async context of the failed call. */
export function emitAcquireFailed(
  { name, kind }: ResolvedOptions,
  waitedMs: number,
  error: unknown,
): void {
  emit('holdfast:acquire-failed', captureContext(), () => ({
    lockName: name,
    kind,
    waitedMs,
    ...classifyFailure(error),
  }))
}

/** Describes a failed acquisition for events, metrics and traces. */
export function classifyFailure(error: unknown): AcquireFailure {
  // The code of an abort reason is numeric, so use its name.
  const code = getErrorCode(error) ?? (error instanceof Error ? error.name : 'ABORTED')
  if (isRefusedTry(error)) return { code, outcome: 'busy' }
  if (error instanceof LockBusyError)
    return { code, outcome: error.maxWaiters ? 'shed' : 'timeout' }
  return { code, outcome: /^(?:abort|timeout|closed|stopped)/i.test(code) ? 'aborted' : 'error' }
}

/** A request that is not sent right away records how long its caller has already waited. */
function encodeMetadata(
  encoder: MetadataEncoder,
  acquisition: Acquisition,
  isFirst: boolean,
): string {
  const { options, caller, isAtWaiterLimit } = acquisition
  const traceparent = options.trace?.traceparent
  const waitedMs = Math.round(isFirst ? acquisition.earlierNamesWaitedMs : acquisition.callWaitedMs)
  if (waitedMs === 0 && !isAtWaiterLimit && !traceparent)
    return encoder.encode(options, caller.metadata)
  return encoder.encode(options, {
    ...caller.metadata,
    traceparent,
    ...(waitedMs > 0 && { waitedMs }),
    ...(isAtWaiterLimit && { isAtWaiterLimit }),
  })
}
