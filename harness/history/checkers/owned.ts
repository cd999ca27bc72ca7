/**
 * Checks that no request is in a queue after its release was acknowledged.
 *
 * The hazard is a delayed `acquire` that arrives after its retry was granted and released. It
 * creates an orphaned holder that blocks the queue until it expires, which only a snapshot of the
 * queue reveals.
 */
import type { History, Violation } from '../history.ts'
import { evidence } from '../history.ts'

/**
 * PostgreSQL flushes a release up to 600 ms after acknowledging it. If the server crashes before
 * then, the request stays until it expires.
 */
const WRITTEN_MS = 1000
/** The time allowed for a client to release a request whose `acquire` it had already cancelled. */
const GIVEN_BACK_MS = 100

export function owned(history: History): Violation[] {
  const violations: Violation[] = []
  const known = new Set<string>()
  for (const event of history.events) {
    if ((event.kind !== 'seen' && event.kind !== 'entered') || event.hold === undefined) continue
    const { name, fencingToken } = event
    const hold = history.holds.get(event.hold)
    const { answered } = hold ?? {}
    if (!hold || answered?.outcome !== 'released' || answered.at >= event.at || known.has(hold.id))
      continue
    // Data loss can also undo a release.
    if (
      history.forgettings.some(
        (each) => each.name === name && answered.at <= each.until && each.at <= event.at,
      )
    )
      continue
    if (isNearRestart(history, answered.at)) continue
    const isBrief = history.events.some(
      (each) =>
        each.kind === 'left' &&
        each.fencingToken === fencingToken &&
        each.at - event.at < GIVEN_BACK_MS,
    )
    if (isBrief) continue
    known.add(hold.id)
    const text = `"${name}": ${hold.id} released at ${answered.at}, and was still queued at ${event.at} with token ${fencingToken}`
    violations.push({ checker: 'owned', text, events: [...evidence(hold), event] })
  }
  return violations
}

/** Whether a crash of the server may have undone a release that was acknowledged at this time. */
export function isNearRestart({ events }: History, releasedAt: number): boolean {
  return events.some(
    (event) =>
      event.kind === 'fault' &&
      event.what === 'restart' &&
      Math.abs(event.at - releasedAt) < WRITTEN_MS,
  )
}
