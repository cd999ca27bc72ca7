/**
 * Checks the guarantee "After `maxHold`, the next holder does not start until the function has ended
 * or has had its `grace`".
 *
 * The lock has to be renewed for that, so during faults, only the time is checked in which it cannot
 * have expired.
 */

import type { CaseCounter } from '../exemptions.ts'
import {
  type Event,
  evidence,
  type History,
  type Hold,
  type HoldInterval,
  requestKey,
  type Violation,
} from '../history.ts'
import { exclusion } from './exclusion.ts'

export interface GraceOptions {
  /** The `grace` of all clients. Defaults to the documented 5 s. */
  readonly graceMs?: number
  /** No fault affects a call that begins at this time or later. By default, there is no such time. */
  readonly timedFrom?: number
  /** Whether the clients' clocks, which differ, decide when a retained request ends, as on etcd. */
  readonly hasClientTimedRetention?: boolean
}

/** The fraction of a duration that remains after allowing for clock drift. */
const MIN_CLOCK_RATE = 0.98
/** The largest error of the log's clock, plus rounding, in milliseconds. */
const SLACK_MS = 5

export function grace(history: History, options: GraceOptions, cases: CaseCounter): Violation[] {
  const periods = [...history.holds.values()].flatMap(
    (hold) => findGracePeriod(history, hold, options, cases) ?? [],
  )
  if (periods.length === 0) return []
  const losses = new Set<unknown>(periods.map(({ hold }) => hold.lost))
  const overlaps = exclusion({ ...history, intervals: [...history.intervals, ...periods] })
    .filter(({ events }) => events.some((event) => losses.has(event)))
    .map(({ text, events }) => ({ checker: 'grace', text: `${text}, after maxHold`, events }))
  // A server's log also shows a lock that was free too early, although no other client wanted it.
  const removals = new Map(
    history.events.flatMap((event) =>
      event.kind === 'removed' ? [[requestKey(event), event] as const] : [],
    ),
  )
  const earlyRemovals = periods.flatMap(({ hold, until }) => {
    const removed = removals.get(requestKey(hold.granted!))
    if (!removed || removed.at >= until) return []
    const text = `${hold.id} had its grace until ${until}, but its request was removed at ${removed.at}`
    return { checker: 'grace', text, events: [...evidence(hold), removed] }
  })
  return [...overlaps, ...earlyRemovals]
}

/** Whether the server's clock jumps forward. */
function isJump(event: Event): boolean {
  return event.kind === 'fault' && /^clock jumps by \d/.test(event.description)
}

/** Returns the time after `maxHold` in which a hold must keep other holders out. */
function findGracePeriod(
  history: History,
  hold: Hold,
  { graceMs = 5000, timedFrom = Infinity, hasClientTimedRetention }: GraceOptions,
  cases: CaseCounter,
): HoldInterval | undefined {
  const { invoked, granted, lost, released, deadlines } = hold
  if (!invoked || !granted || lost?.reason !== 'max-hold') return undefined
  const from = Math.min(lost.at, (deadlines.at(-1) ?? granted).until)
  // A grant leaves at least half of the TTL.
  const mayExpireAt =
    invoked.at >= timedFrom ? Infinity : invoked.at + (granted.initialTtlMs ?? 0) / 2
  const retained = history.events.find(
    (event) => event.kind === 'retained' && requestKey(event) === requestKey(granted),
  )
  // The server times the end of the grace, from the start of the retention.
  const jump = retained && history.events.find((event) => event.at >= retained.at && isJump(event))
  const until =
    Math.min(
      from + graceMs * MIN_CLOCK_RATE,
      released?.at ?? Infinity,
      history.crashes.get(hold.process)?.at ?? Infinity,
      mayExpireAt,
      (hasClientTimedRetention ? retained : jump)?.at ?? Infinity,
    ) - SLACK_MS
  const isSkipped = cases.skips('grace', {
    expiry: mayExpireAt <= from,
    'force-release': history.forceReleases.has(requestKey(granted)),
    'data-loss': history.dataLosses.some(
      (each) => each.name === granted.name && each.at <= until && each.until >= invoked.at,
    ),
    'clock-jump': history.tooSlowProcesses.size > 0,
  })
  const { mode, weight } = granted
  return isSkipped || until <= from ? undefined : { hold, mode, weight, from, until }
}
