/**
 * Checks the fenced register: no lost update, no stale access accepted, no current access rejected.
 *
 * This shows that a resource that compares fencing tokens, on reads as well as writes, is safe
 * under any clock, network or server fault. The register logs accesses in execution order, so one
 * pass is enough. Each accepted write must be based on the version that it replaces. The checker
 * also re-evaluates the fencing rule, and must agree with the register on every access.
 */

import { type Access, groupBy, type History, type Violation } from '../history.ts'

export function fencedRegister(history: History, registers: ReadonlySet<string>): Violation[] {
  const violations: Violation[] = []
  const accesses = history.events.filter(
    (event): event is Access => event.kind === 'access' && registers.has(event.register),
  )
  for (const [register, events] of groupBy(accesses, (event) => event.register)) {
    const report = (text: string, ...shown: readonly Access[]): void =>
      void violations.push({
        checker: 'fenced-register',
        text: `"${register}": ${text}`,
        events: shown,
      })
    let exclusiveFencingToken = -1
    let anyFencingToken = -1
    let largest: Access | undefined
    let written: Access | undefined
    for (const event of events) {
      const { fencingToken, mode } = event
      const isCurrent =
        fencingToken >= (mode === 'exclusive' ? anyFencingToken : exclusiveFencingToken)
      const before = largest ? [largest] : []
      if (event.accepted && !isCurrent)
        report(
          `a stale ${event.op} of ${event.hold} with token ${fencingToken} was accepted`,
          ...before,
          event,
        )
      if (!event.accepted && isCurrent)
        report(
          `a live ${event.op} of ${event.hold} with token ${fencingToken} was rejected`,
          ...before,
          event,
        )
      if (event.accepted && event.op === 'write') {
        if (event.baseVersion !== (written?.newVersion ?? 0))
          report(
            `the update of ${written?.hold} was lost to ${event.hold}`,
            ...(written ? [written] : []),
            event,
          )
        written = event
      }
      if (!event.accepted) continue
      if (fencingToken >= anyFencingToken) largest = event
      anyFencingToken = Math.max(anyFencingToken, fencingToken)
      if (mode === 'exclusive')
        exclusiveFencingToken = Math.max(exclusiveFencingToken, fencingToken)
    }
  }
  return violations
}
