/**
 * Checks liveness after the last fault: every acquisition completes, every grant reaches its caller
 * with its full TTL, and cancelled requests do not block others.
 *
 * This rules out lost wakeups, orphaned requests and stuck waiters. The caller derives the limits
 * from TTLs and timeouts. Nothing is checked before the last fault has ended.
 */
import type { Event, History, Violation } from '../history.ts'
import { requestKey, evidence } from '../history.ts'

export interface LivenessOptions {
  /** The limit from the start of an acquisition, or the last fault if later, to its outcome. */
  readonly answerMs: number
  /** The limit from the server's grant, or the last fault if later, to its arrival in user code. */
  readonly noticeMs: number
  /**
   * The limit from a release or cancellation until the request is removed or retained. Applies only
   * to requests that start after the last fault.
   */
  readonly releaseMs: number
  /**
   * The fault-free round-trip limit. An acquisition that waited less may get no reply. Default 0.
   */
  readonly requestMs?: number
  /** How much of a lease may have elapsed when a fault-free grant reaches user code. Default 0. */
  readonly spentMs?: number
}

/** The fraction of a lease that remains after allowing for clock drift. */
const CLOCKS_AGREE = 0.98

export function liveness(history: History, options: LivenessOptions): Violation[] {
  const violations: Violation[] = []
  const healedAt = history.events.findLast(({ kind }) => kind === 'healed')?.at ?? 0
  const object = (text: string, events: readonly Event[]): void =>
    void violations.push({ checker: 'liveness', text, events })
  answers(history, healedAt, options, object)
  entries(history, healedAt, options, object)
  return violations
}

type Object = (text: string, events: readonly Event[]) => void

function answers(
  history: History,
  healedAt: number,
  { answerMs, requestMs = 0, spentMs = 0 }: LivenessOptions,
  object: Object,
): void {
  for (const hold of history.holds.values()) {
    const { ask, granted, gaveUp } = hold
    if (!ask || history.crashes.has(hold.process)) continue
    const limit = Math.max(ask.at, healedAt) + answerMs
    const answer = granted ?? gaveUp
    if (answer ? answer.at > limit : history.endedAt > limit)
      object(`${hold.id} waited for a result beyond ${limit}`, evidence(hold))
    if (granted?.wholeMs !== undefined && granted.at > healedAt) {
      const leastMs = granted.wholeMs * CLOCKS_AGREE - spentMs
      if (granted.until - granted.at < leastMs)
        object(
          `${hold.id} began with ${granted.until - granted.at} ms of its lease, not ${leastMs}`,
          evidence(hold),
        )
    }
    // No renewal follows the grant of a detached lease, so it must not start partly used up.
    if (granted?.isDetached && granted.wholeMs !== undefined && ask.at > healedAt) {
      const leastUntil = ask.at + granted.wholeMs * CLOCKS_AGREE
      if (granted.until < leastUntil)
        object(`${hold.id} lasts until ${granted.until}, not ${leastUntil}`, evidence(hold))
    }
    if (gaveUp?.code === 'UNAVAILABLE' && ask.at > healedAt && gaveUp.at - ask.at >= requestMs)
      object(`${hold.id} failed with UNAVAILABLE after the last fault had ended`, evidence(hold))
  }
}

function entries(
  history: History,
  healedAt: number,
  options: LivenessOptions,
  object: Object,
): void {
  const gone = new Map<string, number>()
  for (const event of history.events) {
    if (event.kind !== 'left' && event.kind !== 'retained') continue
    const key = requestKey(event)
    if (!gone.has(key)) gone.set(key, event.at)
  }
  for (const event of history.events) {
    if (event.kind !== 'holds' && event.kind !== 'entered') continue
    const hold = event.hold === undefined ? undefined : history.holds.get(event.hold)
    if (!hold || history.crashes.has(hold.process)) continue
    if (
      event.kind === 'holds' &&
      event.at > healedAt &&
      hold.granted?.fencingToken === event.fencingToken
    ) {
      if (hold.granted.at > event.at + options.noticeMs)
        object(`${hold.id} received its grant ${hold.granted.at - event.at} ms late`, [
          event,
          ...evidence(hold),
        ])
    }
    // A hold may have several requests. A release ends the granted one; a cancellation ends all.
    // The process that releases a detached lease may first have to replace an idle, dead connection.
    const release = hold.granted?.isDetached ? hold.answered : hold.released
    const done = hold.granted
      ? hold.granted.fencingToken === event.fencingToken
        ? release
        : undefined
      : hold.gaveUp
    // A release can be lost during a fault, and its request then expires instead. `owned.ts` checks
    // for requests that appear after their release.
    if (event.kind !== 'entered' || !done || !hold.ask || hold.ask.at < healedAt) continue
    const limit = Math.max(done.at, event.at) + options.releaseMs
    if (history.endedAt > limit && (gone.get(requestKey(event)) ?? Infinity) > limit)
      object(`the request of ${hold.id} stayed in the queue beyond ${limit}`, [
        event,
        ...evidence(hold),
      ])
  }
}
