/** With the same `cron`, the run for 02:00 on the 5th is one occurrence in every time zone. */

import { DAY_MS } from '../util/time-units.ts'
import { createCachedCalendar, type Schedule } from './cron.ts'
import { getOffsetMs } from './utc-offset.ts'

/**
 * Returns the time that an occurrence of `from` has in `to`, or `undefined` if it has none. A job
 * that runs more often than daily keeps its rhythm, so only an instant that both share is the same.
 */
export function moveOccurrence(at: number, from: Schedule, to: Schedule): number | undefined {
  if (from.cron !== to.cron) return undefined
  if (from.timeZone === to.timeZone) return at
  try {
    if (createCachedCalendar(from)(at).start !== at) return undefined
    const calendar = createCachedCalendar(to)
    if (!isAtMostDaily(to.cron)) return calendar(at).start === at ? at : undefined
    // Near a change of summer time, this is off by its step.
    const estimate = at + getOffsetMs(from.timeZone, at) - getOffsetMs(to.timeZone, at)
    const { start, end } = calendar(estimate)
    return estimate - start <= end - estimate ? start : end
  } catch {
    // A stored zone may be unknown to this runtime, and a stored time beyond every calendar.
    return undefined
  }
}

/** With several times of day, one of any two successive periods lies within a day. */
function isAtMostDaily(cron: string): boolean {
  const calendar = createCachedCalendar({ cron, timeZone: 'UTC' })
  const first = calendar(Date.UTC(2026, 0))
  return [first, calendar(first.end)].every(({ start, end }) => end - start >= DAY_MS)
}
