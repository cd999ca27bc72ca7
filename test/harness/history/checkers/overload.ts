/** Checks that overload only makes callers wait: no call fails, and no held lock is lost. */

import { evidence, type History, type Violation } from '../history.ts'

export function overload({ events, holds }: History): Violation[] {
  const violations: Violation[] = []
  for (const event of events) {
    if (event.kind !== 'overload') continue
    for (const id of event.held) {
      const hold = holds.get(id)
      if (!hold || (!hold.lost && hold.releaseResult?.outcome !== 'lost')) continue
      const text = `${id} lost its lock during an overload`
      violations.push({ checker: 'overload', text, events: [event, ...evidence(hold)] })
    }
    for (const [outcome, count] of Object.entries(event.failures)) {
      const text = `${count} of ${event.calls} calls of ${event.process} ended with ${outcome}`
      violations.push({ checker: 'overload', text, events: [event] })
    }
  }
  return violations
}
