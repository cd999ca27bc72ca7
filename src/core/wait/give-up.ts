/**
 * When and why a waiting call gives up. `findGiveUp` is the only place that decides it. A waiter
 * asks in each new state, on an abort or a `close()`, and again at the time that it was told.
 *
 * | Reason     | When                                                       | Error                |
 * | ---------- | ---------------------------------------------------------- | -------------------- |
 * | `aborted`  | the signal aborts                                          | the signal's reason  |
 * | `closed`   | the client is closed                                       | `CLOSED`             |
 * | `timeout`  | `wait` ends, plus some jitter in a crowded queue           | see below            |
 * | `expired`  | `wait` has ended, and its last request or grant was lost   | see below            |
 * | `outage`   | without a `wait`, the server has failed for too long       | `UNAVAILABLE`        |
 * | `no-reply` | as `timeout` or `outage`, but its `acquire` is still open  | see below            |
 *
 * The error is `LOCK_BUSY` if the server has told the call to wait, and there is no outage, lock
 * delay or recent data loss. Otherwise it is `UNAVAILABLE`, or the server's own error. `choose-error.ts` words it.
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
import { describeBlockers, type HolderLookup, NO_LOOKUP } from './holder-lookup.ts'
import type { LocalQueue, QueueMember } from './local-queue.ts'
import type { LockDelay } from './lock-delay.ts'
import type { RetryBackoff } from './retry-backoff.ts'
import type { WaiterState } from './waiter-state.ts'

/** In a shorter queue, the timeouts are far enough apart to need no jitter. */
export const CROWDED_QUEUE_LENGTH = 8
/** Many multi-locks can compete for a name with a short queue, while they wait for earlier names. */
const CROWDED_MULTI_LOCK_QUEUE_LENGTH = 2

type GiveUpReason = 'aborted' | 'closed' | 'timeout' | 'expired' | 'outage' | 'no-reply'

interface GiveUp {
  /** If this is in the future, the waiter asks again then, because the facts may have changed. */
  readonly at: TimeoutInstant
  readonly reason: GiveUpReason
}

/** The facts about a call that decide when it gives up, and with which error. */
export interface WaitingCall extends QueueMember {
  readonly options: ResolvedOptions
  readonly state: WaiterState
  /** The callers of its client for the same name. A try is not among them, and has none. */
  readonly queue: LocalQueue | undefined
  readonly backoff: RetryBackoff
  readonly startedAt: TimeoutInstant
  /** When its `wait` ends, before any jitter for this name. */
  readonly timeoutAt: TimeoutInstant
  /** The outage of its own commands. */
  readonly outage: Outage | undefined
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
  const { state, options } = call
  if (options.signal?.aborted) return { at: now, reason: 'aborted' }
  if (deps.shutdown.isClosed) return { at: now, reason: 'closed' }
  if (options.waitMs === 0) return findEndOfTry(deps, call)
  if (!options.hasExplicitTimeout) return findEndOfOutage(deps, call, now)
  // A `wait` also covers outages, except an unknown error that has outlasted the caller's request.
  const endOfWait = findEndOfWait(deps, call, now)
  if (state.type !== 'queued' || !isPermanentError(call.outage?.cause)) return endOfWait
  const endOfOutage = findEndOfOutage(deps, call, now)
  return endOfOutage.at < endOfWait.at ? endOfOutage : endOfWait
}

/** A call with `wait: 0` waits for one answer, and for the end of a lock delay. */
function findEndOfTry({ limits }: GiveUpDeps, { state, outage }: WaitingCall): GiveUp {
  // It is queued only while it renews a grant that was slow.
  if (state.type === 'queued')
    return { at: addMs(state.since, limits.requestTimeoutMs), reason: 'timeout' }
  if (outage) return { at: outage.since, reason: 'outage' }
  const hasLostGrant = state.type === 'backing-off' && state.after === 'lost-place'
  return hasLostGrant ? { at: DISTANT_PAST, reason: 'expired' } : KEEP_WAITING
}

function findEndOfWait(deps: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): GiveUp {
  const { state, callDeadline, timeoutAt } = call
  if (state.type === 'backing-off' && state.after === 'lost-place')
    return { at: timeoutAt, reason: 'expired' }
  if (state.type === 'backing-off' || state.type === 'delayed')
    return { at: timeoutAt, reason: 'timeout' }

  const endsAt = state.type === 'sending' ? timeoutAt : callDeadline.waitEndsAt
  if (now < endsAt) return { at: endsAt, reason: 'timeout' }

  if (now < callDeadline.answerDueAt && !hasAnswer(deps, call)) {
    // No reply wakes a try in the local queue, so it asks again each time that its wait has doubled.
    const doubledAt = addMs(now, msBetween(callDeadline.startedAt, now))
    return { at: earliest(callDeadline.answerDueAt, doubledAt), reason: 'timeout' }
  }

  if (state.type === 'sending') {
    const isServed = call.isContended || deps.dispatcher.isProgressing(state.attempt.call)
    if (call.outage || !isServed) return { at: now, reason: 'no-reply' }
  }

  if (!isCrowded(call)) return { at: timeoutAt, reason: 'timeout' }
  const jitterMs = callDeadline.drawJitterMs(deps.timing.runtime)
  return { at: addMs(callDeadline.waitEndsAt, jitterMs), reason: 'timeout' }
}

/** Whether the server has said anything about the lock, or has failed to. */
function hasAnswer(deps: GiveUpDeps, call: WaitingCall): boolean {
  if (call.callDeadline.isContended || isDelayed(deps, call)) return true
  if (call.state.type === 'local') return call.isContended
  return call.backoff.isRetrying || call.outage !== undefined
}

/** A call without a `wait` gives up after one request timeout of an outage. */
function findEndOfOutage(deps: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): GiveUp {
  const { requestTimeoutMs, waiterTtlMs } = deps.limits
  const { type } = call.state
  const outage = getOutage(deps, call, now)
  // A local waiter is not told of failures, so it asks again whenever an outage could be too long.
  if (!outage && type !== 'local') return KEEP_WAITING
  const endsAt = addMs(outage?.since ?? now, requestTimeoutMs)
  if (type === 'sending') return { at: endsAt, reason: 'no-reply' }
  // Once the server has replied, the call waits for as long as the server keeps a request.
  const repliedAt = call.queue?.outage.repliedAt ?? DISTANT_PAST
  const hasPlace = (type === 'local' || type === 'queued') && repliedAt >= call.startedAt
  const expiresAt = hasPlace ? addMs(repliedAt, waiterTtlMs + requestTimeoutMs) : DISTANT_PAST
  return { at: latest(endsAt, expiresAt), reason: 'outage' }
}

/** A caller that sends nothing relies on what the other callers of its name have seen. */
function getOutage(deps: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): Outage | undefined {
  if (call.state.type !== 'local') return call.outage
  const { dispatcher, limits } = deps
  const isSilent =
    msBetween(dispatcher.progressAt, now) >= limits.requestTimeoutMs &&
    dispatcher.load.inFlightCount > 0
  return call.queue?.outage.getForCaller(
    call.startedAt,
    isSilent ? dispatcher.progressAt : undefined,
  )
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
  return Math.min(call.joinedBehind, countWaiters(call)) >= crowd
}

/** A lower bound for the number of waiters when `wait` ends. */
function countWaiters(call: WaitingCall): number {
  return Math.max(getLastLookup(call).snapshot?.omittedWaiters ?? 0, call.queue?.size ?? 0)
}

function getLastLookup({ queue, options, callDeadline }: WaitingCall): HolderLookup {
  return queue?.lookups.getAtTimeout(options.waitMs, callDeadline.waitEndsAt) ?? NO_LOOKUP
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
  const wait = {
    waitedMs: msBetween(callDeadline.startedAt, now),
    isContended: call.isContended,
    isDelayed: isDelayed(deps, call),
    isAfterDataLoss: queue?.isAfterDataLoss === true,
    load: dispatcher.load,
  }
  if (reason === 'expired') return chooseError(options, { ...wait, hasExpired: true })

  const outage = getOutage(deps, call, now)
  const blocked = {
    fencingToken: call.fencingToken,
    ahead: state.type === 'local' || state.type === 'queued' ? call.ahead : undefined,
    isSkipped: queue?.isSkipped(call) === true,
    waiterCount: countWaiters(call),
    callStartedAt: callDeadline.startedAt,
    now,
  }
  return chooseError(options, {
    ...wait,
    hasExpired: call.backoff.hasSlowReplies,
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
