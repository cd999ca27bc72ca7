/**
 * Checks that handovers are prompt again after each fault. A client whose notifications stay broken
 * still gets every lock by polling, so no other checker sees it.
 *
 * The limit grows with a round trip that the same client made at the same time, and single slow
 * handovers are ignored. A busy machine can therefore hide a violation, but does not cause one.
 */

import { groupBy, type History, type TimedHandover, type Violation } from '../history.ts'

/**
 * The allowance beyond the round trips. It is longer than the poll interval on a backend without
 * notifications, and far shorter than that of the fallback poll on the others.
 */
const BASE_LIMIT_MS = 100
/** A notification, a read and a write, and one to spare. */
const ROUND_TRIPS = 4
/** A client has recovered when most of this many latest handovers were prompt. */
const WINDOW = 5
/** The time that a client has to reconnect and subscribe again. */
const RECOVERY_MS = 15_000

/** Classifies the handovers to one client after one fault, which must be ordered by time. */
export function classifyHandovers(
  handovers: readonly TimedHandover[],
): 'recovered' | 'slow' | 'undecided' {
  const latest = handovers.slice(-WINDOW)
  const promptCount = latest.filter(
    ({ latencyMs, roundTripMs }) => latencyMs <= BASE_LIMIT_MS + ROUND_TRIPS * roundTripMs,
  ).length
  if (promptCount > latest.length / 2) return 'recovered'
  if (latest.length < WINDOW) return 'undecided'
  return handovers.at(-1)!.at - handovers[0]!.at >= RECOVERY_MS ? 'slow' : 'undecided'
}

export function handover({ events }: History): Violation[] {
  const all = events.filter((event) => event.kind === 'handover')
  const series = groupBy(all, ({ process, faultCount }) => `${faultCount} ${process}`)
  return [...series.values()]
    .filter((handovers) => classifyHandovers(handovers) === 'slow')
    .map((handovers) => {
      const { process, faultCount } = handovers[0]!
      const latest = handovers.slice(-WINDOW)
      const latencies = latest.map(({ latencyMs }) => Math.round(latencyMs)).join(', ')
      const when = faultCount === 0 ? 'before the first fault' : `after fault ${faultCount}`
      const text = `handovers to ${process} stayed slow ${when}, as if it only polled: ${latencies} ms`
      return { checker: 'handover', text, events: latest }
    })
}
