/**
 * Decides when to replace a silent connection, and whether to resend its commands.
 *
 * **The life of a silent command**, with the default request timeout:
 *
 * ```text
 * 0 s     The command is sent. Any progress (`progress-tracker.ts`) restarts this clock.
 * 1.25 s  `resetIfDead` starts a race: the backend opens a new connection, and keeps using the
 *         silent one (`ConnectionManager.replaceIfDead`). Either of these events ends the race:
 *         - The oldest request is answered. The server was slow, so the set-up is aborted.
 *         - The set-up opens. The silent connection is closed, and only then does the dispatcher
 *           resend its commands.
 *         A set-up that fails is repeated: the silent connection may be the last one on offer.
 * 5 s     The command times out with `UNAVAILABLE`: "did not respond within 5.0 s", and what the
 *         backend knows about the silence. Renewals, releases, and acquisitions with `wait` left
 *         are retried. All other callers get the error.
 * 5.75 s  A second reset closes the silent connection if the race is still undecided, because it
 *         may itself use up a connection limit. The next command starts another set-up, and gets
 *         its error. A set-up that hangs is repeated every 4.5 s.
 * ```
 *
 * The race starts sooner for a short `ttl` or `wait`. It starts later, at up to 4.5 s, after slow
 * replies and on a connection that has had no reply yet. While the client holds a lock, a set-up that
 * hangs also gets a rival each second (`HolderNeeds`).
 */

import { isTry } from '../../command.ts'
import type { Backend, ConnectionActivity } from '../../contract.ts'
import {
  addMs,
  DISTANT_PAST,
  latest,
  msBetween,
  NEVER,
  type TimeoutInstant,
} from '../../runtime/instant.ts'
import {
  type CallRecord,
  isOvertaken,
  MIN_SILENCE_MS,
  type ProgressTracker,
} from './progress-tracker.ts'

/** Connections are reset after this share of a command's time has passed without progress. */
const RESET_FRACTION = 1 / 4
/** The same for a new connection, whose set-up takes several round trips. */
const NEW_CONNECTION_RESET_FRACTION = 0.9
/**
 * A resend after this share of a command's time is the last one. If all copies take equally long to
 * fail, the caller then gets the error of the last copy, which says more than a timeout. A try uses all
 * of its time, because it has no second attempt, and an election may end at any moment.
 */
const LAST_RESEND_FRACTION = 1 / 3
/** A backend's silence may be this much shorter than a command's, which was issued a bit earlier. */
const BACKEND_SILENCE_FRACTION = 0.9

/**
 * Whether new connections may help a command that has seen no progress for `idleMs`. The command
 * alone does not show that: it may be retrying write conflicts, or be queued in the backend.
 */
export function isConnectionDead(
  activity: ConnectionActivity | undefined,
  idleMs: number,
): boolean {
  if (!activity) return true
  const { silentMs, overtakenByMs = -Infinity, requests, setup } = activity
  // A reset would only repeat the set-up.
  if (setup && setup.elapsedMs < setup.expectedMs) return false
  const minSilentMs = idleMs * BACKEND_SILENCE_FRACTION
  if (requests?.every(({ elapsedMs, expectedMs }) => elapsedMs < Math.max(minSilentMs, expectedMs)))
    return false
  return silentMs >= minSilentMs || isOvertaken(overtakenByMs, idleMs)
}

/**
 * Returns the earliest time at which a command that is resent now may be resent again. A copy
 * that fails at once was refused, as the next one would be. A copy that fails after a silence was
 * lost, for example in a failover that had not finished yet.
 */
export function getNextResendAt(
  call: CallRecord,
  withinMs: number,
  now: TimeoutInstant,
): TimeoutInstant {
  const fraction = call.command && isTry(call.command) ? 1 : LAST_RESEND_FRACTION
  const isLast = msBetween(call.submittedAt, now) >= withinMs * fraction
  return isLast ? NEVER : addMs(now, MIN_SILENCE_MS)
}

type ResettableBackend = Pick<Backend, 'getActivity' | 'resetConnections'>

export class ResetPolicy {
  readonly #backend: ResettableBackend
  readonly #progress: ProgressTracker
  readonly #maxDelayMs: number
  #resetAt: TimeoutInstant = DISTANT_PAST
  /** The command that caused the last reset, until it has been answered. */
  #cause: CallRecord | undefined
  /** Whether the connection is new, and has had no reply yet. */
  #isUnproven = true

  constructor(backend: ResettableBackend, progress: ProgressTracker, requestTimeoutMs: number) {
    this.#backend = backend
    this.#progress = progress
    this.#maxDelayMs = requestTimeoutMs * NEW_CONNECTION_RESET_FRACTION
  }

  recordReply(call: CallRecord): void {
    if (call.transmittedAt >= this.#resetAt || call === this.#cause) this.#isUnproven = false
    if (call === this.#cause) this.#cause = undefined
  }

  /** Returns the silence that justifies a reset, for a caller that needs a result in `withinMs`. */
  getDelayMs(withinMs: number, now: TimeoutInstant): number {
    // A slow write can lose the race, so a silence that latency explains must not start one.
    const explainedMs = this.#isUnproven ? Infinity : 2 * this.#progress.getPeakLatencyMs(now)
    const slowReplyMs = Math.min(explainedMs, this.#maxDelayMs)
    return Math.max(withinMs * RESET_FRACTION, slowReplyMs, MIN_SILENCE_MS)
  }

  /** Returns when to call `resetIfDead` if this command sees no further progress. */
  getResetAt(call: CallRecord, delayMs: number): TimeoutInstant {
    const progressAt = this.#progress.getProgressWithin(call, delayMs)
    const resetAt = addMs(latest(progressAt, call.transmittedAt, this.#resetAt), delayMs)
    // A reset interrupts healthy names too. If the last one has not helped, the cause is probably a
    // hung shard or a slow write, so wait as long as for a new connection.
    const isLimited = this.#cause !== undefined && this.#progress.isOvertaken(call, delayMs)
    return isLimited ? latest(resetAt, addMs(this.#resetAt, this.#maxDelayMs)) : resetAt
  }

  /**
   * Resets the connections, unless their activity explains why `cause` is idle for `idleMs`.
   *
   * @returns What the backend knows about the silence, if it was reset.
   */
  resetIfDead(cause: CallRecord, idleMs: number, now: TimeoutInstant): Error | void {
    if (!isConnectionDead(this.#backend.getActivity?.(), idleMs)) return
    const isPartial = now < addMs(this.#progress.repliedAt, idleMs)
    this.#cause = cause
    this.#resetAt = now
    this.#isUnproven = true
    return this.#backend.resetConnections?.(isPartial)
  }
}
