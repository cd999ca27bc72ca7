/** Renders the holds and events around a violation as text. */

import type { Event, History, Violation } from '../harness/history/history.ts'

/** The length of a bar, in characters. */
const WIDTH = 60
/** The maximum number of faults to show. Those nearest to the violation are kept. */
const FAULTS_MAX = 6
/**
 * A lease longer than this is a placeholder from a library that exposes no TTL. Such libraries have
 * no fencing tokens either, and record 0.
 */
const ENDLESS_MS = 1e8

type What = 'holds' | 'waits' | 'paused'

interface Mark {
  readonly what: What
  readonly from: number
  readonly until: number
}

/** Renders a timeline with times relative to the violation. It is empty if there are no events. */
export function formatTimeline({ events }: Pick<Violation, 'events'>, history: History): string[] {
  if (events.length === 0) return []
  const ids = new Set(events.flatMap((event) => ('hold' in event ? [event.hold] : [])))
  const holds = [...history.holds.values()].filter(({ id, granted }) => ids.has(id) && granted)
  const beliefs = history.intervals.filter(({ hold }) => ids.has(hold.id))
  const start = Math.min(...events.map(({ at }) => at))
  const end = Math.max(
    ...events.map(({ at }) => at),
    ...beliefs.map((each) => Math.min(each.until, history.endedAt)),
  )
  // The violation begins with the last grant, if there are several.
  const zero = Math.max(
    ...(holds.length > 1 ? holds.map(({ granted }) => granted!.at) : events.map(({ at }) => at)),
  )
  const faults = history.events
    .filter(
      ({ kind, at }) => ['fault', 'crash', 'pause'].includes(kind) && at >= start && at <= end,
    )
    .sort((a, b) => Math.abs(a.at - zero) - Math.abs(b.at - zero))
    .slice(0, FAULTS_MAX)
  const bars = holds.map((hold) => {
    const marks: Mark[] = [
      ...(hold.invoked
        ? [{ what: 'waits' as const, from: hold.invoked.at, until: hold.granted!.at }]
        : []),
      ...beliefs
        .filter((each) => each.hold === hold)
        .map(({ from, until }) => ({ what: 'holds' as const, from, until })),
      ...(history.pauses.get(hold.process) ?? []).map(({ at, until }) => {
        return { what: 'paused' as const, from: at, until }
      }),
    ]
    return `${hold.process.padEnd(8)} ${drawBar(marks, start, end)}`.trimEnd()
  })
  return [
    ...bars,
    `█ holding (in its own view), ${bars.join().includes('░') ? '░ paused, ' : ''}· waiting`,
    ...[...new Set([...events, ...faults])]
      .sort((a, b) => a.at - b.at)
      .map(
        (event) =>
          `${offset(event.at - zero).padStart(12)}  ${event.process.padEnd(8)} ${describeEvent(event, zero)}`,
      ),
  ]
}

function drawBar(marks: readonly Mark[], start: number, end: number): string {
  const cells = Array.from({ length: WIDTH }, (_, index) => {
    const [from, until] = [index, index + 1].map(
      (cell) => start + (cell * (end - start)) / WIDTH,
    ) as [number, number]
    const seen = new Set(
      marks.filter((each) => each.from < until && each.until > from).map(({ what }) => what),
    )
    if (seen.has('holds')) return seen.has('paused') ? '░' : '█'
    return seen.has('waits') ? '·' : ' '
  })
  return cells.join('')
}

/** A time on the axis: `-9.4 ms`, `+1.2 s` */
function offset(ms: number): string {
  const time = Math.abs(ms) < 1000 ? `${ms.toFixed(1)} ms` : `${(ms / 1000).toFixed(1)} s`
  return `${ms < 0 ? '' : '+'}${time}`
}

function describeEvent(event: Event, zero: number): string {
  switch (event.kind) {
    case 'invoked':
      return `requests "${event.name}"`
    case 'granted':
      return `holds "${event.name}"${withFencingToken(event)}${event.until > event.at + ENDLESS_MS ? '' : `, until ${offset(event.until - zero)}`}`
    case 'deadline':
      return `renews, until ${offset(event.until - zero)}`
    case 'released':
      return 'releases'
    case 'lost':
      return `detects the loss of its lease: ${event.reason}`
    case 'acquire-failed':
      return `fails to acquire: ${event.code}`
    case 'access':
      return `${event.accepted ? `${event.op}s` : `is refused a ${event.op} of`} "${event.register}"${withFencingToken(event)}`
    case 'crash':
      return 'exits'
    case 'pause':
      return `is paused until ${offset(event.until - zero)}`
    case 'overload':
      return `starts ${event.calls} calls, which last until ${offset(event.until - zero)}`
    case 'handover':
      return `is granted a lock ${event.latencyMs.toFixed(0)} ms after its release; a round trip takes ${event.roundTripMs.toFixed(0)} ms`
    case 'new-server':
      return `is dead, and has no successor before ${offset(event.until - zero)}`
    case 'fault':
      return event.description
    default:
      return `${event.kind}${'fencingToken' in event ? `, fencing token ${event.fencingToken}` : ''}`
  }
}

function withFencingToken({ fencingToken }: { readonly fencingToken: number }): string {
  return fencingToken === 0 ? '' : ` with fencing token ${fencingToken}`
}
