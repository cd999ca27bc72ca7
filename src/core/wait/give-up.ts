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
 * The error is `LOCK_BUSY` if the server has told the call to wait, and no outage or lock delay is
 * in force. Otherwise it is `UNAVAILABLE`, or the server's own error. `choose-error.ts` words it.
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
import type { CallDeadline } from '../request/call-deadline.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { chooseError } from './choose-error.ts'
import { describeBlockers, type HolderLookup } from './holder-lookup.ts'
import type { WaiterState } from './waiter-state.ts'

export type GiveUpReason = 'aborted' | 'closed' | 'timeout' | 'expired' | 'outage' | 'no-reply'

export interface GiveUp {
  /** If this is in the future, the waiter asks again then, because the facts may have changed. */
  readonly at: TimeoutInstant
  readonly reason: GiveUpReason
}

/** The facts about a call that decide when it gives up, and with which error. */
export interface WaitingCall {
  readonly options: ResolvedOptions
  readonly state: WaiterState
  readonly startedAt: TimeoutInstant
  readonly callDeadline: CallDeadline
  /** When its `wait` ends, before any jitter for this name. */
  readonly timeoutAt: TimeoutInstant
  /** The outage of its own commands or, while it sends none, of the other callers of its name. */
  readonly outage: Outage | undefined
  /** The last reply to any caller of its name in this client. */
  readonly nameRepliedAt: TimeoutInstant
  /** Whether its previous attempt has ended without a reply. */
  readonly isRetrying: boolean
  /** Whether replies are so slow that a grant would expire before it reaches the caller. */
  readonly hasSlowReplies: boolean
  /**
   * Whether the server has told this call to wait or, before it answered this call, a concurrent
   * call of this client for the same lock. Only then does a timeout give `LOCK_BUSY`.
   */
  readonly isContended: boolean
  /** Whether it has joined a long queue that still has many waiters. */
  readonly isCrowded: boolean
  /** Whether a lock delay is in force, and not merely a search for evidence of one. */
  readonly isDelayConfirmed: boolean
  /** Whether `AdmissionControl` has preferred a later caller with more time left. */
  readonly isSkipped: boolean
  /** The fencing token of its last request, or 0 if the server has queued none. */
  readonly fencingToken: number
  /** The number of holders and waiters ahead of it. */
  readonly ahead: number
  /** A lower bound for the number of waiters when its `wait` ends. */
  readonly waiterCount: number
  /** The look-up of the holders shortly before its `wait` ends. */
  readonly lastLookup: HolderLookup
}

interface GiveUpDeps {
  readonly timing: Timing
  readonly dispatcher: Dispatcher
  readonly backend: { readonly kind: string; readonly policy: BackendPolicy }
  readonly shutdown: { readonly isClosed: boolean }
  readonly limits: { readonly requestTimeoutMs: number; readonly waiterTtlMs: number }
}

const KEEP_WAITING: GiveUp = { at: NEVER, reason: 'timeout' }

/** Returns when and why a call gives up, unless something happens before. */
export function findGiveUp(deps: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): GiveUp {
  const { state, options } = call
  if (options.signal?.aborted) return { at: now, reason: 'aborted' }
  if (deps.shutdown.isClosed) return { at: now, reason: 'closed' }
  // A queued caller tolerates an unknown error of its polls only while its request lasts.
  if (state.type === 'queued' && state.attempt.isOverdue && isPermanentError(call.outage?.cause))
    return { at: now, reason: 'outage' }
  if (options.waitMs === 0) return findEndOfTry(deps, call)
  // An explicit `wait` also covers outages.
  return options.hasExplicitTimeout
    ? findEndOfWait(deps, call, now)
    : findEndOfOutage(deps, call, now)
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

  if (now < callDeadline.answerDueAt && !hasAnswer(call)) {
    // No reply wakes a try in the local queue, so it asks again each time that its wait has doubled.
    const doubledAt = addMs(now, msBetween(callDeadline.startedAt, now))
    return { at: earliest(callDeadline.answerDueAt, doubledAt), reason: 'timeout' }
  }

  if (state.type === 'sending') {
    const isServed = call.isContended || deps.dispatcher.isProgressing(state.attempt.call)
    if (call.outage || !isServed) return { at: now, reason: 'no-reply' }
  }

  if (!call.isCrowded) return { at: timeoutAt, reason: 'timeout' }
  const jitterMs = callDeadline.drawJitterMs(deps.timing.runtime)
  return { at: addMs(callDeadline.waitEndsAt, jitterMs), reason: 'timeout' }
}

/** Whether the server has said anything about the lock, or has failed to. */
function hasAnswer(call: WaitingCall): boolean {
  if (call.callDeadline.isContended || call.isDelayConfirmed) return true
  if (call.state.type === 'local') return call.isContended
  return call.isRetrying || call.outage !== undefined
}

/**
 * A call without a `wait` gives up after one request timeout of an outage. But while the server
 * keeps its request, or would if the caller had sent one, the call waits on.
 */
function findEndOfOutage({ limits }: GiveUpDeps, call: WaitingCall, now: TimeoutInstant): GiveUp {
  const { state, outage, nameRepliedAt } = call
  const endsAt = outage ? addMs(outage.since, limits.requestTimeoutMs) : NEVER
  if (state.type === 'local') {
    // The client sends nothing for a skipped caller, which must not look like an outage.
    if (call.isSkipped) return KEEP_WAITING
    const wasReplied = nameRepliedAt >= call.startedAt
    const expiresAt = wasReplied ? addMs(nameRepliedAt, limits.waiterTtlMs) : DISTANT_PAST
    const isOver = now >= latest(expiresAt, endsAt)
    const checkAt = latest(expiresAt, addMs(now, limits.requestTimeoutMs))
    return { at: isOver ? now : checkAt, reason: 'outage' }
  }
  if (!outage) return KEEP_WAITING
  if (state.type === 'queued' && !(state.attempt.isOverdue && now >= endsAt)) return KEEP_WAITING
  return { at: endsAt, reason: state.type === 'sending' ? 'no-reply' : 'outage' }
}

/** Returns the error of a call that gives up now. */
export function createGiveUpError(
  deps: GiveUpDeps,
  call: WaitingCall,
  reason: GiveUpReason,
): unknown {
  const { options, callDeadline, outage, state, isContended } = call
  if (reason === 'aborted') return options.signal?.reason
  if (reason === 'closed') return new ClosedError(options.name)
  const { dispatcher, backend, limits } = deps
  const now = deps.timing.timeouts.now()
  const waitedMs = msBetween(callDeadline.startedAt, now)
  const wait = { waitedMs, isContended, isDelayed: call.isDelayConfirmed, load: dispatcher.load }
  if (reason === 'expired') return chooseError(options, { ...wait, hasExpired: true })

  const { fencingToken, isSkipped, waiterCount } = call
  const isInLine = state.type === 'local' || state.type === 'queued'
  const ahead = isInLine ? call.ahead : undefined
  const blocked = {
    fencingToken,
    ahead,
    isSkipped,
    waiterCount,
    callStartedAt: callDeadline.startedAt,
    now,
  }
  return chooseError(options, {
    ...wait,
    hasExpired: call.hasSlowReplies,
    blockers: describeBlockers(call.lastLookup, blocked, backend.policy),
    outage: outage && {
      backendKind: backend.kind,
      cause: outage.cause,
      timeoutDetail: dispatcher.outage.timeoutDetail || outage.timeoutDetail,
      durationMs: msBetween(outage.since, now),
      requestTimeoutMs: limits.requestTimeoutMs,
    },
  })
}
