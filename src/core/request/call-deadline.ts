/**
 * When the `wait` of a call ends. The names of a multi-lock share one deadline.
 *
 * If all callers of an overloaded lock have the same `wait`, the first waiter is always about to
 * time out. It leaves before it can claim its grant, and so does the next, so the lock stays idle.
 * With jitter on the timeouts, the waiters that reach the front are those that have time left.
 */

import { MAX_PENDING_EVIDENCE_MS } from '../../contract.ts'
import { addMs, type TimeoutInstant } from '../../runtime/instant.ts'
import type { Runtime } from '../../runtime/runtime.ts'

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

interface DeadlineDeps {
  readonly limits: { readonly requestTimeoutMs: number }
  readonly lockDelay: { wasUnconfirmedSince(time: TimeoutInstant): boolean }
}

export class CallDeadline {
  readonly startedAt: TimeoutInstant
  /** Until this time, a try outlasts its `wait` unless it is contended. */
  readonly answerDueAt: TimeoutInstant
  /** The application's signal. The names of a multi-lock get an internal one in any case. */
  readonly signal: AbortSignal | undefined

  readonly #waitMs: number
  readonly #lockDelay: DeadlineDeps['lockDelay']
  #isContended = false
  #jitterMs: number | undefined

  constructor(startedAt: TimeoutInstant, call: CallLimits, { limits, lockDelay }: DeadlineDeps) {
    this.startedAt = startedAt
    this.answerDueAt = addMs(startedAt, call.isTry ? limits.requestTimeoutMs : 0)
    this.signal = call.signal
    this.#waitMs = call.waitMs
    this.#lockDelay = lockDelay
  }

  /** The call never times out before this. It gets back the time spent on examining a new server. */
  get waitEndsAt(): TimeoutInstant {
    const isExtended = this.#lockDelay.wasUnconfirmedSince(this.startedAt)
    return addMs(addMs(this.startedAt, this.#waitMs), isExtended ? MAX_PENDING_EVIDENCE_MS : 0)
  }

  /** The time after `wait` that a multi-lock has for its other names, once one has had jitter. */
  get overtimeMs(): number {
    return this.#jitterMs === undefined ? 0 : this.#maxJitterMs
  }

  /** Whether the server has made the call wait for another caller, for any of its names. */
  get isContended(): boolean {
    return this.#isContended
  }

  recordContention(): void {
    this.#isContended = true
  }

  /** Returns how long the call stays in a crowded queue after its `wait`. It is drawn only once. */
  drawJitterMs(runtime: Pick<Runtime, 'random'>): number {
    return (this.#jitterMs ??= runtime.random() ** JITTER_EXPONENT * this.#maxJitterMs)
  }

  get #maxJitterMs(): number {
    return Math.min(MAX_JITTER_MS, this.#waitMs * MAX_JITTER_SHARE_OF_WAIT)
  }
}
