/**
 * The acquisition loop, shared by all backends.
 *
 * An uncontended lock takes one `acquire` command. If a request is lost, or the outcome of its
 * command stays unknown, the loop starts a new attempt with a new owner token. Within an attempt,
 * the dispatcher may resend the command once with the same token.
 */
import { getErrorCode } from '../util/error-info.ts'
import { AcquireAttempt } from './acquire-attempt.ts'
import type { HeldLock } from './held-lock.ts'
import { emit } from './events.ts'
import type { ResolvedOptions } from './options.ts'
import type { ClientContext } from './client-context.ts'
import { AcquireRetry } from './acquire-retry.ts'
import type { Caller } from '../observability/slow-acquire.ts'
import type { OwnerInfo } from './owner-info.ts'

/**
 * Queues a request, and waits until the lock is granted. See `Locks.acquire` for the errors.
 *
 * @param owner - Metadata to add to the default description of this process.
 */
export async function acquire(
  context: ClientContext,
  request: ResolvedOptions,
  caller: Caller,
  owner?: Partial<OwnerInfo>,
): Promise<HeldLock> {
  const retry = new AcquireRetry(context, request, caller)
  try {
    if (context.closed) await context.rejectClosed(request.name)
    // A later attempt is a new request, so its metadata records the time already spent waiting.
    for (let metadata = owner; ; metadata = { ...owner, waitedMs: Math.round(retry.waitedMs) }) {
      retry.checkBeforeAttempt()
      const attempt = new AcquireAttempt(
        context,
        request,
        context.encodeMetadata(request, metadata),
        retry,
      )
      const outcome = await attempt.start()
      if (outcome === 'silent') {
        await retry.backOff(attempt.released)
        continue
      }
      if (typeof outcome === 'object') {
        if (!outcome.loss) return outcome
        // The lease was lost between the grant and now, because the process was paused or the
        // client was closed. Release it instead of returning it to the caller.
        void outcome.release()
      }
      if (outcome === 'gone') await retry.awaitGracePeriod()
      retry.waited = true
      retry.checkAfterExpiry()
    }
  } catch (error) {
    const { name, kind } = request
    // An `AbortError` has a numeric code, so report its name instead.
    const code = (): string =>
      getErrorCode(error) ?? (error instanceof Error ? error.name : 'ABORTED')
    emit('holdfast:acquire-failed', () => ({ name, kind, waitedMs: retry.waitedMs, code: code() }))
    throw error
  } finally {
    retry.end()
  }
}
