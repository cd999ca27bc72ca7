/**
 * Checks that every lease is backed by a request in the server's log, and that the holder stops
 * relying on the lease before that request is removed.
 *
 * This rules out a grant that rests on a misrouted or invented reply, and a lease that outlives its
 * request. It checks nothing without a server log, and skips requests that the server lost or an
 * operator force-released.
 */
import type { Event, Hold, History, Violation } from '../history.ts'
import { requestKey, evidence, forgettingsAt } from '../history.ts'

/** The largest error of the log's clock, plus rounding, in milliseconds. */
const SLACK_MS = 5

export function backed(history: History): Violation[] {
  const violations: Violation[] = []
  const holding = new Set<string>()
  const gone = new Map<string, Event>()
  for (const event of history.events) {
    if (event.kind === 'holds') holding.add(requestKey(event))
    if (event.kind === 'left') gone.set(requestKey(event), event)
  }
  if (holding.size === 0) return []
  const object = (text: string, hold: Hold, ...more: readonly Event[]): void =>
    void violations.push({
      checker: 'backed',
      text: `${hold.id}: ${text}`,
      events: [...evidence(hold), ...more],
    })
  for (const hold of history.holds.values()) {
    const { granted } = hold
    const left = granted && gone.get(requestKey(granted))
    if (left && forgettingsAt(history, granted.name, left.at).length > 0) continue
    if (granted && !holding.has(requestKey(granted)))
      object(`was granted ${granted.fencingToken}, but the server never granted that token`, hold)
  }
  for (const { hold, until } of history.beliefs) {
    const { name } = hold.granted!
    const left = gone.get(requestKey(hold.granted!))
    if (!left || until <= left.at + SLACK_MS || forgettingsAt(history, name, left.at).length > 0)
      continue
    object(
      `assumed that it held the lock until ${until}, but its request was removed at ${left.at}`,
      hold,
      left,
    )
  }
  return violations
}
