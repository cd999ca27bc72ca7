/** Divides time into periods, each from one occurrence of a cron expression to the next. */
import { Cron } from 'croner'
import { ArgumentRangeError, ArgumentTypeError } from '../errors.ts'
import { getErrorMessage } from './error-info.ts'
import { describeValue } from './format.ts'

/** Enough to list every second and minute. Each record of a job stores the expression. */
const MAX_CRON_LENGTH = 512
const CRON_ADVICE = "pass a cron expression, such as '30 2 * * 1-5', '*/15 * * * *' or '@daily'"
const ZONE_ADVICE = "pass an IANA time zone, such as 'Europe/Berlin'"

/** A cron expression and the IANA time zone in which it is read. */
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

/**
 * Validates a schedule, and returns its calendar.
 *
 * @throws `TypeError` or `RangeError` if the expression or the zone is invalid.
 */
export function createCalendar({ cron, timeZone }: Schedule): Calendar {
  checkTimeZone(timeZone)
  const parsed = parseCron(cron, timeZone)
  let period: Period = { start: 0, end: 0 }
  return (at) => {
    if (at >= period.start && at < period.end) return period
    const next = parsed.nextRun(new Date(at))
    const [previous] = next ? parsed.previousRuns(1, next) : []
    if (!next || !previous)
      throw new ArgumentRangeError(`cron ${describeValue(cron)} has no occurrence near that time`)
    period = { start: previous.getTime(), end: next.getTime() }
    return period
  }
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

function parseCron(cron: unknown, timezone: string): Cron {
  if (typeof cron !== 'string')
    throw new ArgumentTypeError(`cron is ${describeValue(cron)}; ${CRON_ADVICE}`)
  try {
    // croner would take a string with a colon for a single date.
    if (cron.includes(':')) throw new Error('it is a time')
    if (cron.length > MAX_CRON_LENGTH) throw new Error('it is too long')
    // With this rule, a change of summer time neither skips nor repeats a run of `30 2,14 * * *`.
    const parsed = new Cron(cron, { timezone, mode: '5-or-6-parts', fixedTimeRule: 'no-wildcard' })
    if (!parsed.nextRun(new Date(0))) throw new Error('it never occurs')
    return parsed
  } catch (cause) {
    const reason = getErrorMessage(cause)
      .replace(/.*\bparts\b.*/, 'it needs five or six fields, or a known name')
      .replaceAll(/^CronPattern: |\.$/g, '')
    throw new ArgumentRangeError(`cron is ${describeValue(cron)} (${reason}); ${CRON_ADVICE}`, {
      cause,
    })
  }
}

function checkTimeZone(timeZone: unknown): void {
  if (typeof timeZone !== 'string')
    throw new ArgumentTypeError(`timeZone is ${describeValue(timeZone)}; ${ZONE_ADVICE}`)
  try {
    void new Intl.DateTimeFormat('en-US', { timeZone })
  } catch (cause) {
    throw new ArgumentRangeError(`unknown time zone ${describeValue(timeZone)}; ${ZONE_ADVICE}`, {
      cause,
    })
  }
}
