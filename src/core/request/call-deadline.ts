/**
 * When a call stops waiting for its locks. The names of a multi-lock share one deadline.
 *
 * If all callers of an overloaded lock have the same `wait`, the first waiter is always about to
 * time out. It leaves before it can claim its grant, and so does the next, so the lock stays idle.
 * With jitter on the timeouts, the waiters that reach the front are those that have time left.
 */

import { MAX_PENDING_EVIDENCE_MS } from '../../contract.ts'
import { addMs, type TimeoutInstant } from '../../runtime/instant.ts'

const MAX_JITTER_MS = 500
const MAX_JITTER_SHARE_OF_WAIT = 0.1
/**
 * Skews the jitter, so that the few waiters that outlast the others time out far apart, and rarely
 * during a claim. It also leaves most multi-locks enough of the maximum for their later names.
 */
const JITTER_EXPONENT = 3

interface CallLimits {
  readonly waitMs: number
  readonly isTry: boolean
  readonly signal: AbortSignal | undefined
}

export class CallDeadline {
  readonly startedAt: TimeoutInstant
  /** When `wait` ends. The call never times out before that. */
  waitEndsAt: TimeoutInstant
  /** When the whole call ends at the latest: at `waitEndsAt`, or after the maximum jitter. */
  endsAt: TimeoutInstant
  /** Until this time, a try outlasts its `wait` unless it is contended. */
  readonly answerDueAt: TimeoutInstant
  /** Whether the server has made the call wait for another caller, for any of its names. */
  isContended = false
  /** The application's signal. The names of a multi-lock get an internal one in any case. */
  readonly signal: AbortSignal | undefined

  readonly #maxJitterMs: number
  #jitterMs: number | undefined
  #isExtended = false

  constructor(
    startedAt: TimeoutInstant,
    { waitMs, isTry, signal }: CallLimits,
    requestTimeoutMs: number,
  ) {
    this.startedAt = startedAt
    this.waitEndsAt = addMs(startedAt, waitMs)
    this.endsAt = this.waitEndsAt
    this.answerDueAt = addMs(startedAt, isTry ? requestTimeoutMs : 0)
    this.signal = signal
    this.#maxJitterMs = Math.min(MAX_JITTER_MS, waitMs * MAX_JITTER_SHARE_OF_WAIT)
  }

  /** Gives the call back the time in which the backend has examined a new server. Idempotent. */
  extendForNewServer(): void {
    if (this.#isExtended) return
    this.#isExtended = true
    this.waitEndsAt = addMs(this.waitEndsAt, MAX_PENDING_EVIDENCE_MS)
    this.endsAt = addMs(this.endsAt, MAX_PENDING_EVIDENCE_MS)
  }

  /**
   * Returns when the call leaves a crowded queue, and postpones `endsAt`, so that a multi-lock that
   * is granted this name still has time for the others. Idempotent.
   *
   * @param random - From 0 up to, but not including, 1.
   */
  addJitter(random: number): TimeoutInstant {
    this.#jitterMs ??= random ** JITTER_EXPONENT * this.#maxJitterMs
    this.endsAt = addMs(this.waitEndsAt, this.#maxJitterMs)
    return addMs(this.waitEndsAt, this.#jitterMs)
  }
}
