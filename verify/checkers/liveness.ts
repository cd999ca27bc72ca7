/**
 * Liveness: once the last fault is over, every waiter gets an answer, every grant reaches its caller with its whole ttl, and requests that
 * were given up do not block others.
 *
 * So there is no lost notification, no ghost in the queue and no stuck waiter. The caller derives the time limits from ttls and
 * timeouts. They count from the end of the last fault; nothing is checked before that.
 */
import type { Event, History, Violation } from '../history.ts'
import { entryKey, evidence } from '../history.ts'

export interface LivenessOptions {
  /** From the request to its answer, in milliseconds. If the last fault is later, the time starts there. */
  readonly answerMs: number
  /** From the coordinator's grant to its arrival in user code. If the last fault is later, the time starts there. */
  readonly noticeMs: number
  /** From the release, or from giving up, until the entry is gone or lingers. Only for requests after the last fault. */
  readonly leaveMs: number
  /** How long one request may take when no fault strikes. A caller that waited for less may have had no answer. Default 0. */
  readonly requestMs?: number
  /** How much of a lease may be over when its grant arrives in user code, and no fault strikes. Default 0. */
  readonly spentMs?: number
}

/** How much shorter a lease may be because clocks run differently. */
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
      object(`${hold.id} waited for an answer beyond ${limit}`, evidence(hold))
    if (granted?.wholeMs !== undefined && granted.at > healedAt) {
      const leastMs = granted.wholeMs * CLOCKS_AGREE - spentMs
      if (granted.until - granted.at < leastMs)
        object(
          `${hold.id} began with ${granted.until - granted.at} ms of its lease, not ${leastMs}`,
          evidence(hold),
        )
    }
    if (gaveUp?.code === 'UNAVAILABLE' && ask.at > healedAt && gaveUp.at - ask.at >= requestMs)
      object(
        `${hold.id} asked when all was well, and was told that the coordinator is silent`,
        evidence(hold),
      )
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
    if (event.kind !== 'left' && event.kind !== 'lingers') continue
    const key = entryKey(event)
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
        object(`${hold.id} heard of its grant ${hold.granted.at - event.at} ms late`, [
          event,
          ...evidence(hold),
        ])
    }
    // A hold may have tried more than once. The release ends the entry that was granted. Giving up ends all its entries.
    const done = hold.granted
      ? hold.granted.fencingToken === event.fencingToken
        ? hold.released
        : undefined
      : hold.gaveUp
    // During a fault, the release itself may be lost. Then the entry ends with its lease. `owned.ts` looks for one that comes after its release.
    if (event.kind !== 'entered' || !done || !hold.ask || hold.ask.at < healedAt) continue
    const limit = Math.max(done.at, event.at) + options.leaveMs
    if (history.endedAt > limit && (gone.get(entryKey(event)) ?? Infinity) > limit)
      object(`the entry of ${hold.id} stood in the queue beyond ${limit}`, [
        event,
        ...evidence(hold),
      ])
  }
}
