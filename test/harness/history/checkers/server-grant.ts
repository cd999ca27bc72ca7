/**
 * Checks that every lease is backed by a request in the server's log, and that the holder stops
 * relying on the lease before that request is removed.
 *
 * This rules out a grant that rests on a misrouted or invented reply, and a lease that outlives its
 * request. It checks nothing without a server log, and skips requests that the server lost or an
 * operator force-released.
 */

import type { CaseCounter } from '../exemptions.ts'
import {
  type Event,
  evidence,
  getDataLossesAt,
  type History,
  type Hold,
  requestKey,
  type Violation,
} from '../history.ts'

/** The largest error of the log's clock, plus rounding, in milliseconds. */
const SLACK_MS = 5

export function serverGrant(history: History, cases: CaseCounter): Violation[] {
  const violations: Violation[] = []
  const holding = new Set<string>()
  const removals = new Map<string, Event>()
  for (const event of history.events) {
    if (event.kind === 'server-granted') holding.add(requestKey(event))
    if (event.kind === 'removed') removals.set(requestKey(event), event)
  }
  if (holding.size === 0) return []
  const report = (text: string, hold: Hold, ...more: readonly Event[]): void =>
    void violations.push({
      checker: 'server-grant',
      text: `${hold.id}: ${text}`,
      events: [...evidence(hold), ...more],
    })
  for (const hold of history.holds.values()) {
    const { granted } = hold
    if (!granted) continue
    const removed = removals.get(requestKey(granted))
    const isLost = removed && getDataLossesAt(history, granted.name, removed.at).length > 0
    if (cases.skips('server-grant', { 'data-loss': isLost })) continue
    if (!holding.has(requestKey(granted)))
      report(`was granted ${granted.fencingToken}, but the server never granted that token`, hold)
  }
  for (const { hold, until } of history.intervals) {
    const { name } = hold.granted!
    const removed = removals.get(requestKey(hold.granted!))
    if (
      !removed ||
      until <= removed.at + SLACK_MS ||
      getDataLossesAt(history, name, removed.at).length > 0
    )
      continue
    report(
      `assumed that it held the lock until ${until}, but its request was removed at ${removed.at}`,
      hold,
      removed,
    )
  }
  return violations
}
