/**
 * Owned: each entry in a queue has an owner who knows of it. Nobody stands there after a release that the coordinator has answered.
 *
 * Otherwise: 1. a join was late, and its sender asked again, worked and released;  2. the late join arrives;  3. a lock has no owner, and
 * everybody waits until its lease ends. Only somebody who looks at the queues sees this.
 */
import type { Event, History, Violation } from '../history.ts'
import { evidence } from '../history.ts'

/** PostgreSQL writes a release to its disk 600 ms after the answer at most. If it is killed before, the entry stays until its lease ends. */
const WRITTEN_MS = 1000
/** Whoever gets the answer to a join that it has given up gives the entry back at once. */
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
    // A coordinator that loses data may also forget a release.
    if (
      history.forgettings.some(
        (each) => each.name === name && answered.at <= each.until && each.at <= event.at,
      )
    )
      continue
    if (
      history.events.some((each) => isRestart(each) && Math.abs(each.at - answered.at) < WRITTEN_MS)
    )
      continue
    const isBrief = history.events.some(
      (each) =>
        each.kind === 'left' &&
        each.fencingToken === fencingToken &&
        each.at - event.at < GIVEN_BACK_MS,
    )
    if (isBrief) continue
    known.add(hold.id)
    const text = `"${name}": ${hold.id} released at ${answered.at}, and stood in the queue at ${event.at} with ticket ${fencingToken}`
    violations.push({ checker: 'owned', text, events: [...evidence(hold), event] })
  }
  return violations
}

function isRestart(event: Event): boolean {
  return event.kind === 'fault' && event.what === 'restart'
}
