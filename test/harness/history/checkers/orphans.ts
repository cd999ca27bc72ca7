/**
 * Checks that no request is in a queue after its release was acknowledged.
 *
 * The hazard is a delayed `acquire` that arrives after its retry was granted and released. It
 * creates an orphaned holder that blocks the queue until it expires, which only a snapshot of the
 * queue reveals.
 */

import type { CaseCounter } from '../exemptions.ts'
import { evidence, type History, type Violation } from '../history.ts'

/**
 * PostgreSQL flushes a release up to 600 ms after acknowledging it. If the server crashes before
 * then, the request stays until it expires.
 */
const FLUSH_MS = 1000
/** The time allowed for a client to release a request whose `acquire` it had already cancelled. */
const CLEANUP_MS = 100

export function orphans(history: History, cases: CaseCounter): Violation[] {
  const violations: Violation[] = []
  const known = new Set<string>()
  for (const event of history.events) {
    if ((event.kind !== 'observed' && event.kind !== 'enqueued') || event.hold === undefined)
      continue
    cases.count('orphans')
    const { name, fencingToken } = event
    const hold = history.holds.get(event.hold)
    const { releaseResult } = hold ?? {}
    if (
      !hold ||
      releaseResult?.outcome !== 'released' ||
      releaseResult.at >= event.at ||
      known.has(hold.id)
    )
      continue
    // Data loss can also undo a release, even while an `inspect` is in flight.
    const seenBy = event.kind === 'observed' ? event.until : event.at
    const mayBeUndone =
      history.dataLosses.some(
        (each) => each.name === name && releaseResult.at <= each.until && each.at <= seenBy,
      ) || isNearRestart(history, releaseResult.at)
    if (cases.excuses('orphans', { 'lost-release': mayBeUndone })) continue
    const isBrief = history.events.some(
      (each) =>
        each.kind === 'removed' &&
        each.fencingToken === fencingToken &&
        each.at - event.at < CLEANUP_MS,
    )
    if (isBrief) continue
    known.add(hold.id)
    const text = `"${name}": ${hold.id} released at ${releaseResult.at}, and was still queued at ${event.at} with token ${fencingToken}`
    violations.push({ checker: 'orphans', text, events: [...evidence(hold), event] })
  }
  return violations
}

/** Whether a crash of the server may have undone a release that was acknowledged at this time. */
export function isNearRestart({ events }: History, releasedAt: number): boolean {
  return events.some(
    (event) =>
      event.kind === 'fault' &&
      event.description === 'restart' &&
      Math.abs(event.at - releasedAt) < FLUSH_MS,
  )
}
