/** Describes a job in words, for its row and for its panel. */

import { formatDuration, formatElapsed } from '../../util/format.ts'
import { MINUTE_MS } from '../../util/time-units.ts'
import type { PageJobAttempt, PageJobOperation } from '../api-types.ts'
import { page } from './state.ts'

const getReadAt = (): number => page.snapshot?.readAt ?? 0

/** Formats the time of a past event. It is in the future if a clock is wrong. */
export function formatAge(at: number): string {
  const ageMs = getReadAt() - at
  return ageMs > -MINUTE_MS
    ? `${formatElapsed(ageMs)} ago`
    : `${formatElapsed(-ageMs)} in the future`
}

/**
 * Formats a time in the browser's time zone, as `14:05`, or on another day as `Mar 2, 14:05`. It is
 * not adjusted to the browser's clock, which could turn an occurrence at 15:00 into 14:59.
 */
export function formatDayAndTime(at: number): string {
  const date = new Date(at)
  const time = date.toTimeString().slice(0, 5)
  if (date.toDateString() === new Date(getReadAt()).toDateString()) return time
  return `${date.toLocaleDateString('en', { month: 'short', day: 'numeric' })}, ${time}`
}

/** Formats the length of an attempt, as `300 ms`, `1.2 s` or `2m 10s`. */
export function formatRunTime({ startedAt, finishedAt }: PageJobAttempt): string {
  const ms = Math.max(0, finishedAt - startedAt)
  return ms < MINUTE_MS ? formatDuration(ms) : formatElapsed(ms)
}

/** Says when, by whom and why, as in `2m 10s ago by web-1 pid 7 (ann): provider outage`. */
export function describeOperation({ requestedAt, owner, reason }: PageJobOperation): string {
  return [`${formatAge(requestedAt)} by ${owner}`, reason].filter(Boolean).join(': ')
}

/** Formats the time until a planned event. */
export function formatPlanned(at: number): string {
  return at > getReadAt() ? `in ${formatElapsed(at - getReadAt())}` : 'now'
}
