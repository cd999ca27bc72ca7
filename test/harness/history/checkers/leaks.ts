/**
 * Checks for leaks: after all clients have closed and the longest TTL has passed, no request, timer
 * or subscription remains. Also checks that a retained request is extended only by a
 * forced release, each of which gives the holder its own time to stop.
 */

import { type Event, type History, requestKey, type Violation } from '../history.ts'

/** The allowance for rounding, and for drift of the server's clock over one retention period. */
const SLACK_MS = 5
/** The 2 s of a forced release, with the padding of any server, on a clock that is 1 % slow. */
const FORCED_RETENTION_MS = 2100 / 0.99

export function leaks(history: History): Violation[] {
  const violations: Violation[] = []
  const report = (text: string, ...events: readonly Event[]): void =>
    void violations.push({ checker: 'leaks', text, events })
  const retained = new Map<string, Extract<Event, { kind: 'retained' }>>()
  const forced = new Set<string>()
  for (const event of history.events) {
    switch (event.kind) {
      case 'force-released':
        forced.add(requestKey(event))
        break
      case 'leaks':
        for (const what of ['entries', 'timers', 'subscriptions'] as const)
          if (event[what] > 0) report(`${event[what]} ${what} are left`, event)
        break
      case 'retained': {
        const before = retained.get(requestKey(event))
        const isForced =
          forced.has(requestKey(event)) && event.until <= event.at + FORCED_RETENTION_MS
        if (before && !isForced && event.until > before.until + SLACK_MS)
          report(
            `retained request ${event.fencingToken} on "${event.name}" was kept longer`,
            before,
            event,
          )
        if (!before) retained.set(requestKey(event), event)
        break
      }
      case 'data-loss':
        for (const [key, before] of retained) if (before.name === event.name) retained.delete(key)
        break
      default:
        break
    }
  }
  return violations
}
