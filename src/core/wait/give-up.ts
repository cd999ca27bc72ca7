/**
 * When and why a waiting call gives up. `findGiveUp` is the only place that decides it. A waiter
 * asks in each new state, after a failure, an abort or a `close()`, and at the time that it was told.
 *
 * 1. **Its signal aborts, or its client is closed.** It fails at once, with the signal's reason or
 *    with `CLOSED`.
 * 2. **Its `wait` ends.** Three things make that later:
 *    - In a crowded queue, jitter adds up to a tenth of the `wait`, and at most 500 ms.
 *    - If the backend has examined a new server during the call, it gets 500 ms more.
 *    - `tryRun` and `tryAcquire` wait for the server's first answer, for up to one request timeout.
 * 3. **An outage lasts too long,** unless a `wait` covers it. With `wait: 0`, that is at once.
 *    Without a `wait`, it is after one request timeout (5 s). If such a call was already in
 *    line, it first waits for as long as the server keeps a silent waiter (2 min).
 *
 * In cases 2 and 3, the error is `LOCK_BUSY` if the server has told the call to wait, and there is no
 * outage, lock delay or recent data loss. `tryRun` and `tryAcquire` return that as a value. Otherwise
 * it is `UNAVAILABLE`, or the server's own error. `choose-error.ts` words it.
 *
 * A call also fails, without waiting, if it is refused (`refusals.ts`), if an operator removes its
 * request, or if the server reports an error that no retry can fix.
 */

import type { BackendPolicy } from '../../contract.ts'
import { isPermanentError } from '../../errors/backoff.ts'
import { ClosedError } from '../../errors/errors.ts'
import {
  addMs,
  DISTANT_PAST,
  earliest,
  latest,
  msBetween,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'
import type { Outage } from '../dispatch/outages.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { chooseError } from './choose-error.ts'
import { describeBlockers, type HolderLookup } from './holder-lookup.ts'
import type { LocalQueue, QueueMember } from './local-queue.ts'
import type { LockDelay } from './lock-delay.ts'
import type { RetryBackoff } from './retry-backoff.ts'
import { isInLine, type WaiterState } from './waiter-state.ts'

/** In a shorter queue, the timeouts are far enough apart to need no jitter. */
export const CROWDED_QUEUE_LENGTH = 8
/** Many multi-locks can compete for a name with a short queue, while they wait for earlier names. */
const CROWDED_MULTI_LOCK_QUEUE_LENGTH = 2

type GiveUpReason = 'aborted' | 'closed' | 'timeout' | 'outage'

interface GiveUp {
  /** If this is in the future, the waiter asks again then, because the facts may have changed. */
  readonly at: TimeoutInstant
  readonly reason: GiveUpReason
}

/** The facts about a call that decide when it gives up, and with which error. */
export interface WaitingCall extends QueueMember {
  readonly options: ResolvedOptions
  readonly state: WaiterState
  /** The callers of its client for the same name, with what they have seen of the server. */
  readonly queue: LocalQueue
  readonly backoff: RetryBackoff
  readonly startedAt: TimeoutInstant
  /** The end of its `wait`, plus the overtime that a multi-lock has got for an earlier name. */
  readonly timeoutAt: TimeoutInstant
  /** Whether it has been in line behind other callers. */
  readonly waited: boolean
  /** The length of the queue that it joined, in this client or on the server. */
  readonly joinedBehind: number
  /**
   * Whether the server has told this call to wait or, before it answered this call, a concurrent
   * call of this client for the same lock. Only then does a timeout give `LOCK_BUSY`.
   */
  readonly isContended: boolean
}

interface GiveUpDeps {
  readonly timing: Timing
  readonly dispatcher: Dispatcher
  readonly backend: { readonly kind: string; readonly policy: BackendPolicy }
  readonly lockDelay: LockDelay
  readonly shutdown: { readonly isClosed: boolean }
  readonly limits: { readonly requestTimeoutMs: number; readonly waiterTtlMs: number }
}

const KEEP_WAITING: GiveUp = { at: NEVER, reason: 'timeout' }

/** Returns when and why a call gives up, unless something happens before. */
export function findGiveUp(deps: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): GiveUp {
  if (call.options.signal?.aborted) return { at: now, reason: 'aborted' }
  if (deps.shutdown.isClosed) return { at: now, reason: 'closed' }
  const endOfWait = findEndOfWait(deps, call, now)
  const endOfOutage = findEndOfOutage(deps, call, now)
  return endOfOutage.at < endOfWait.at ? endOfOutage : endOfWait
}

function findEndOfWait(deps: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): GiveUp {
  const { state, callDeadline, timeoutAt } = call
  if (timeoutAt === NEVER) return KEEP_WAITING
  // A call with `wait: 0` waits for one answer, and for the end of a lock delay.
  if (call.options.waitMs === 0 && !hasLostPlace(state)) return KEEP_WAITING
  if (state.type === 'backing-off' || state.type === 'delayed')
    return { at: timeoutAt, reason: 'timeout' }

  const endsAt = state.type === 'sending' ? timeoutAt : callDeadline.waitEndsAt
  if (now < endsAt) return { at: endsAt, reason: 'timeout' }

  if (now < callDeadline.answerDueAt && !hasAnswer(deps, call)) {
    // No reply wakes a local waiter, so it asks again each time that its wait has doubled.
    const doubledAt = addMs(now, msBetween(callDeadline.startedAt, now))
    return { at: earliest(callDeadline.answerDueAt, doubledAt), reason: 'timeout' }
  }

  if (!isCrowded(call)) return { at: timeoutAt, reason: 'timeout' }
  const jitterMs = callDeadline.drawJitterMs(deps.timing.runtime)
  return { at: addMs(callDeadline.waitEndsAt, jitterMs), reason: 'timeout' }
}

function findEndOfOutage(deps: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): GiveUp {
  const { state, options, queue, startedAt } = call
  const { requestTimeoutMs, waiterTtlMs } = deps.limits
  const outage = getOutage(deps, call, now)
  // A local waiter is not told of failures, so it asks again whenever an outage could be too long.
  if (!outage && state.type !== 'local') return KEEP_WAITING
  const since = outage?.since ?? now
  if (options.waitMs === 0) return { at: since, reason: 'outage' }
  // Polls tolerate an unknown error, but no `wait` covers it for longer than a request lasts.
  if (options.hasExplicitTimeout && !isPermanentError(outage?.cause)) return KEEP_WAITING
  const { repliedAt } = queue.outage
  // A caller that rejoins in its client's order is still in line.
  const hasPlace = call.isQueued || (call.waited && call.isOrdered)
  const keptUntil =
    hasPlace && repliedAt >= startedAt ? addMs(repliedAt, waiterTtlMs) : DISTANT_PAST
  return { at: addMs(latest(since, keptUntil), requestTimeoutMs), reason: 'outage' }
}

/** For a local waiter, a long silence is an outage even before a command of its name times out. */
function getOutage(deps: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): Outage | undefined {
  const { dispatcher, limits } = deps
  const outage = call.queue.outage.getSince(call.startedAt)
  if (outage || call.state.type !== 'local') return outage
  const isSilent =
    msBetween(dispatcher.progressAt, now) >= limits.requestTimeoutMs &&
    dispatcher.load.inFlightCount > 0
  const since = latest(dispatcher.progressAt, call.startedAt)
  return isSilent ? { since, cause: undefined, timeoutDetail: '' } : undefined
}

/** Whether the server has said anything about the lock, or has failed to. */
function hasAnswer(deps: GiveUpDeps, call: WaitingCall): boolean {
  // A call that has sent a request waits for its own answer.
  const { isContended } = call.state.type === 'local' ? call : call.callDeadline
  return isContended || isDelayed(deps, call) || call.queue.outage.current !== undefined
}

function hasLostPlace(state: WaiterState): boolean {
  return state.type === 'backing-off' && state.after === 'lost-place'
}

function isDelayed({ lockDelay }: GiveUpDeps, { options }: WaitingCall): boolean {
  return lockDelay.find(options.queueName)?.isConfirmed === true
}

/**
 * Whether the caller has joined a long queue that still has many waiters. Its position alone cannot
 * tell, because that includes the holders, of which a semaphore may have thousands.
 */
function isCrowded(call: WaitingCall): boolean {
  const crowd = call.options.callDeadline ? CROWDED_MULTI_LOCK_QUEUE_LENGTH : CROWDED_QUEUE_LENGTH
  return call.queue.isOverloaded || Math.min(call.joinedBehind, countWaiters(call)) >= crowd
}

/** A lower bound for the number of waiters when `wait` ends. */
function countWaiters(call: WaitingCall): number {
  return Math.max(getLastLookup(call).snapshot?.omittedWaiters ?? 0, call.queue.size)
}

function getLastLookup({ queue, options, callDeadline }: WaitingCall): HolderLookup {
  return queue.lookups.getAtTimeout(options.waitMs, callDeadline.waitEndsAt)
}

/** Returns the error of a call that gives up now. */
export function createGiveUpError(
  deps: GiveUpDeps,
  call: WaitingCall,
  reason: GiveUpReason,
): unknown {
  const { options, callDeadline, state, queue } = call
  if (reason === 'aborted') return options.signal?.reason
  if (reason === 'closed') return new ClosedError(options.name)
  const { dispatcher, backend, limits } = deps
  const now = deps.timing.timeouts.now()
  const outage = getOutage(deps, call, now)
  const blocked = {
    fencingToken: call.fencingToken,
    ahead: isInLine(state) ? call.ahead : undefined,
    isSkipped: queue.isSkipped(call),
    isOverloaded: queue.isOverloaded,
    waiterCount: countWaiters(call),
    callStartedAt: callDeadline.startedAt,
    now,
  }
  return chooseError(options, {
    waitedMs: msBetween(callDeadline.startedAt, now),
    isContended: call.isContended,
    isDelayed: isDelayed(deps, call),
    isAfterDataLoss: queue.isAfterDataLoss,
    load: dispatcher.load,
    hasExpired: hasLostPlace(state) || call.backoff.hasSlowReplies,
    blockers: describeBlockers(getLastLookup(call), blocked, backend.policy),
    outage: outage && {
      backendKind: backend.kind,
      cause: outage.cause,
      timeoutDetail: dispatcher.outage.timeoutDetail || outage.timeoutDetail,
      durationMs: msBetween(outage.since, now),
      requestTimeoutMs: limits.requestTimeoutMs,
    },
  })
}
