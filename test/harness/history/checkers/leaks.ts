/**
 * Checks for leaks: after all clients have closed and the longest TTL has passed, no request, timer
 * or subscription remains. Also checks that a retained request is never extended.
 */

import { type Event, type History, requestKey, type Violation } from '../history.ts'

/** The allowance for rounding, and for drift of the server's clock over one retention period. */
const SLACK_MS = 5

export function leaks(history: History): Violation[] {
  const violations: Violation[] = []
  const report = (text: string, ...events: readonly Event[]): void =>
    void violations.push({ checker: 'leaks', text, events })
  const retained = new Map<string, Extract<Event, { kind: 'retained' }>>()
  for (const event of history.events) {
    switch (event.kind) {
      case 'leaks':
        for (const what of ['entries', 'timers', 'subscriptions'] as const)
          if (event[what] > 0) report(`${event[what]} ${what} are left`, event)
        break
      case 'retained': {
        const before = retained.get(requestKey(event))
        if (before && event.until > before.until + SLACK_MS)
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
