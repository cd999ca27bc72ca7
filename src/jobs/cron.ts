/** Divides time into periods, each from one occurrence of a schedule to the next. */

import { Cron } from 'croner'
import { getErrorMessage } from '../errors/error-info.ts'
import { ArgumentRangeError, ArgumentTypeError } from '../errors/errors.ts'
import { describeValue } from '../util/describe-value.ts'
import { DAY_MS } from '../util/time-units.ts'
import type { Duration } from '../validation/duration.ts'
import { checkLength, checkType, parseFiniteDuration } from '../validation/validate.ts'
import { checkTimeZone, refuseMisleadingZone } from './check-time-zone.ts'
import { refuseOtherDialects } from './other-dialects.ts'
import { unwrapRanges } from './unwrap-ranges.ts'
import { getOffsetMs } from './utc-offset.ts'

/** Enough to list every second and minute. Each record of a job stores the expression. */
const MAX_CRON_LENGTH = 512
const EXPECTED_CRON = "a cron expression, such as '30 2 * * 1-5', '@daily' or '@every 35m'"
/** The last second, minute, hour, day and month. */
const FIELD_MAXIMUMS = [59, 59, 23, 31, 12]
const INTERVAL_PREFIX = /^\s*@every\b/i
/** The resolution of a cron expression, and of the times that operators see. */
const MIN_INTERVAL_MS = 1000
const INTERVAL_ADVICE =
  "an interval is one number with a unit (s, m, h or d), from 1s to 366d, such as '@every 90m'"

/**
 * A cron expression and the IANA time zone in which it is read. An interval has the zone `UTC`,
 * because readers ignore a job's record without a zone.
 */
export interface Schedule {
  readonly cron: string
  readonly timeZone: string
}

/** Two successive occurrences, in Unix milliseconds. Each instant is in exactly one period. */
export interface Period {
  readonly start: number
  readonly end: number
}

/** Returns the period that contains an instant, which is given in Unix milliseconds. */
export type Calendar = (at: number) => Period

/** A schedule as a user gives it. */
export interface ScheduleOptions {
  readonly cron: string
  readonly timeZone?: string | undefined
}

/**
 * Applies the default time zone to a user's schedule. Stored schedules skip these checks, so a job
 * that another version has started is still listed.
 *
 * @throws `TypeError` if an interval has a time zone.
 * @throws `RangeError` if the expression is in another dialect, or the zone is a misleading
 *   abbreviation.
 */
export function resolveSchedule(options: ScheduleOptions): Schedule {
  const { cron, timeZone = 'UTC' } = options
  checkCronText(cron)
  if (isInterval(cron) && options.timeZone !== undefined)
    throw new ArgumentTypeError(
      `timeZone does not apply to ${describeValue(cron)}, which counts from the Unix epoch; remove the time zone, or use a cron expression for a local time`,
    )
  refuseOtherDialects(cron)
  refuseMisleadingZone(timeZone)
  return { cron, timeZone }
}

function checkCronText(cron: unknown): void {
  checkType(cron, 'string', 'cron', EXPECTED_CRON)
  checkLength(cron, 'cron', MAX_CRON_LENGTH)
}

/** Whether an expression is meant as a fixed interval, such as `@every 35m`. It may be invalid. */
export function isInterval(cron: unknown): boolean {
  return typeof cron === 'string' && INTERVAL_PREFIX.test(cron)
}

/** Whether an expression names times of day, without a `*` or a step, as `30 2,14 * * *` does. */
export function hasFixedTimes(cron: string): boolean {
  if (cron.includes('@')) return !isInterval(cron) && !/@hourly/i.test(cron)
  return !/[*/]/.test(cron.trim().split(/\s+/).slice(0, -3).join())
}

/**
 * Validates a schedule, and returns its calendar.
 *
 * @throws `TypeError` or `RangeError` if the expression or the zone is invalid.
 */
export function createCalendar({ cron, timeZone }: Schedule): Calendar {
  checkCronText(cron)
  checkTimeZone(timeZone)
  if (isInterval(cron)) return createIntervalCalendar(parseIntervalMs(cron))
  const parsed = parseCron(cron, timeZone)
  let period: Period = { start: 0, end: 0 }
  return (at) => {
    if (at >= period.start && at < period.end) return period
    const next = parsed.nextRun(new Date(at))
    const [previous] = next ? parsed.previousRuns(1, next) : []
    if (!next || !previous)
      throw new ArgumentRangeError(`cron ${describeValue(cron)} has no occurrence near that time`)
    period = { start: previous.getTime(), end: next.getTime() }
    const skipped = findSkippedOccurrences({ cron, timeZone }, period)
    period = {
      start: skipped.findLast((each) => each <= at) ?? period.start,
      end: skipped.find((each) => each > at) ?? period.end,
    }
    return period
  }
}

/**
 * Returns the occurrences that croner has left out of a period. It moves a fixed time to the end of
 * a skipped hour, unless that hour ends at midnight, as in Greenland.
 */
function findSkippedOccurrences({ cron, timeZone }: Schedule, { start, end }: Period): number[] {
  if (cron.includes('@') || !hasFixedTimes(cron)) return []
  const toLocal = (at: number): number => at + getOffsetMs(timeZone, at)
  // In UTC, the expression yields the local times without any gap.
  const localSchedule = parseCron(cron, 'UTC')
  const skipped: number[] = []
  for (;;) {
    const at = skipped.at(-1) ?? start
    const localTime = localSchedule.nextRun(new Date(toLocal(at)))?.getTime() ?? Infinity
    if (localTime >= toLocal(end)) return skipped
    const localMidnight = (Math.floor(localTime / DAY_MS) + 1) * DAY_MS
    const midnight = localMidnight - getOffsetMs(timeZone, localMidnight + DAY_MS)
    const isInGap = toLocal(midnight - 1) < localTime
    if (!isInGap || midnight <= at || midnight >= end) return skipped
    skipped.push(midnight)
  }
}

/** Counts from the Unix epoch, so that replicas agree without any stored state. */
function createIntervalCalendar(intervalMs: number): Calendar {
  return (at) => {
    const start = Math.floor(at / intervalMs) * intervalMs
    return { start, end: start + intervalMs }
  }
}

function parseIntervalMs(cron: string): number {
  try {
    const duration = cron.replace(INTERVAL_PREFIX, '').trim() as Duration
    // In floating point, 1.1h is not a whole number of milliseconds.
    const intervalMs = Math.round(parseFiniteDuration(duration, 'the interval'))
    if (intervalMs >= MIN_INTERVAL_MS) return intervalMs
  } catch {
    // The advice for other durations, such as '250ms' or a bare number, is wrong for an interval.
  }
  throw new ArgumentRangeError(`cron is ${describeValue(cron)}; ${INTERVAL_ADVICE}`)
}

/** Twice the jobs that the dashboard lists, each of which may have its own schedule. */
const MAX_CACHED_SCHEDULES = 2000
/** A job needs the current period, those around it, and those of the records in its log. */
const CACHED_PERIOD_COUNT = 8
/** Holds periods and not calendars, because a parsed expression takes 84 KB. */
const recentPeriodsBySchedule = new Map<string, readonly Period[]>()

/**
 * Like {@link createCalendar}, but keeps no parsed expression. It shares recent results with all
 * callers, and parses the schedule again on a cache miss, which takes 0.6 ms.
 */
export function createCachedCalendar(schedule: Schedule): Calendar {
  const isText = [schedule.cron, schedule.timeZone].every((each) => typeof each === 'string')
  const key = isText ? JSON.stringify([schedule.cron, schedule.timeZone]) : ''
  // A schedule with a cached period is valid.
  if (!recentPeriodsBySchedule.has(key)) createCalendar(schedule)
  return (at) => {
    const recent = recentPeriodsBySchedule.get(key) ?? []
    const cached = recent.find(({ start, end }) => at >= start && at < end)
    if (cached) return cached
    const period = createCalendar(schedule)(at)
    if (recentPeriodsBySchedule.size >= MAX_CACHED_SCHEDULES) recentPeriodsBySchedule.clear()
    recentPeriodsBySchedule.set(key, [period, ...recent].slice(0, CACHED_PERIOD_COUNT))
    return period
  }
}

function parseCron(cron: string, timezone: string): Cron {
  try {
    // croner would take a string with a colon for a single date.
    if (cron.includes(':')) throw new Error('it is a time')
    // croner's own error would quote the whole field, with any control characters.
    const [foreign] = /[^\w\s*,/#+@?-]/u.exec(cron) ?? []
    if (foreign) throw new Error(`it contains ${describeValue(foreign)}`)
    const pattern = expandSteps(cron)
    // With this rule, a change of summer time neither skips nor repeats a run of `30 2,14 * * *`.
    const parsed = new Cron(pattern, {
      timezone,
      mode: '5-or-6-parts',
      fixedTimeRule: 'no-wildcard',
    })
    if (!parsed.nextRun(new Date(0))) throw new Error('it never occurs')
    return parsed
  } catch (cause) {
    refuseWrappingRanges(cron, timezone)
    const reason = getErrorMessage(cause)
      .replace(/.*\bparts\b.*/, 'it needs five or six fields, or a known name')
      .replaceAll(/^CronPattern: |\.$/g, '')
    const message = `cron is ${describeValue(cron)} (${reason}); pass ${EXPECTED_CRON}`
    throw new ArgumentRangeError(message, { cause })
  }
}

/**
 * Schedulers disagree on a range such as `22-2`: Quartz wraps it around, and older versions of cron
 * skip it. The error shows the list to write, unless that has an error of its own.
 */
function refuseWrappingRanges(cron: string, timeZone: string): void {
  const unwrapped = unwrapRanges(cron)
  if (unwrapped === cron) return
  parseCron(unwrapped, timeZone)
  throw new ArgumentRangeError(
    `cron is ${describeValue(cron)}, but a range cannot wrap around; write '${unwrapped.trim().replaceAll(/\s+/g, ' ')}'`,
  )
}

/**
 * Rewrites each step with a start as a range, such as `0/5` as `0-59/5`. croner refuses those that
 * remain in the weekday field, where schedulers disagree on whether `1/2` includes Sunday (7).
 *
 * croner's `sloppyRanges` does not check the start, and blocks the event loop for over 10 s on
 * `60/5`.
 */
function expandSteps(cron: string): string {
  const fields = cron.trim().split(/\s+/)
  // With five fields, there are no seconds.
  const maximums = FIELD_MAXIMUMS.slice(6 - fields.length)
  const expanded = maximums.map((maximum, index) =>
    fields[index]!.replaceAll(/(?<=^|,)(\w+)\//g, `$1-${maximum}/`),
  )
  return [...expanded, ...fields.slice(expanded.length)].join(' ')
}
