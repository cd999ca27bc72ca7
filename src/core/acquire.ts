/**
 * The waiting loop for all backends.
 *
 * A caller joins the queue. If the lock is free, this one request is enough. Each attempt has its own owner token: when a place is lost, or
 * the outcome of a join stays unknown, the next attempt gets a new token. Before that, `dispatcher.ts` may have sent the join once more with
 * the old one.
 */
import { codeOf } from '../util/error-info.ts'
import { Attempt } from './acquire-attempt.ts'
import type { HeldLock } from './held-lock.ts'
import { emit } from './events.ts'
import type { Request } from './options.ts'
import type { Session } from './client-context.ts'
import { Wait } from './acquire-retry.ts'
import type { Caller } from '../observability/slow-acquire.ts'
import type { OwnerInfo } from './owner-info.ts'

/**
 * Wait in the queue until the lock is granted.
 *
 * @param who describes the owner to people who look at the queue, on top of what every entry says
 * @throws LockHeldError, WaitTimeoutError, CapacityMismatchError, ForceReleasedError, UnavailableError, ClosedError, or the reason of the caller's signal
 */
export async function acquire(
  session: Session,
  request: Request,
  caller: Caller,
  owner?: Partial<OwnerInfo>,
): Promise<HeldLock> {
  const wait = new Wait(session, request, caller)
  try {
    if (session.closed) await session.rejectClosed(request.name)
    // After the first attempt, the place in the queue is new, but the caller has been waiting all along.
    for (let about = owner; ; about = { ...owner, waitedMs: Math.round(wait.waitedMs) }) {
      wait.checkBeforeAttempt()
      const attempt = new Attempt(session, request, session.info(request, about), wait)
      const outcome = await attempt.join()
      if (outcome === 'silent') {
        await wait.forServer(attempt.left)
        continue
      }
      if (typeof outcome === 'object') {
        if (!outcome.loss) return outcome
        // Since the answer, this process was frozen, or the locks were closed. The caller must not get this lease.
        void outcome.release()
      }
      if (outcome === 'gone') await wait.awaitGracePeriod()
      wait.waited = true
      wait.checkAfterLapse()
    }
  } catch (error) {
    const { name, kind } = request
    // The code of an `AbortError` is a number, and its name says more.
    const code = (): string => codeOf(error) ?? (error instanceof Error ? error.name : 'ABORTED')
    emit('holdfast:acquire-failed', () => ({ name, kind, waitedMs: wait.waitedMs, code: code() }))
    throw error
  } finally {
    wait.end()
  }
}
