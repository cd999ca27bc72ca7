/** Divides time into periods that are aligned to the calendar. Time zones come from `Intl`. */
import { ArgumentRangeError, ArgumentTypeError } from '../errors.ts'
import type { Duration } from './duration.ts'
import { parseDuration } from './duration.ts'
import { describeValue } from './format.ts'
import { DAY_MS } from './time-units.ts'

/** 5 January 1970, the first Monday of Unix time. */
const FIRST_MONDAY_MS = 4 * DAY_MS
const ALIGNMENT_ADVICE =
  "use a duration that divides a day, such as '15m', '6h' or '1d', or use '1w' or '1mo'"

/**
 * The length of a period: a duration that divides a day, such as `'15m'`, `'6h'` or `'1d'`, a week
 * from Monday (`'1w'`), or a calendar month (`'1mo'`).
 */
export type PeriodLength = Duration | '1w' | '1mo'

/** A span of time. Each instant belongs to exactly one period. */
export interface Period {
  /** The first instant of the period. It is the same on all replicas. */
  readonly start: Date
  /** The start of the next period. */
  readonly end: Date
}

/** Returns the period that contains an instant, which is given in Unix milliseconds. */
export type Calendar = (at: number) => Period

/** Numbers the periods on a wall clock. Local times are written as if they were in UTC. */
interface PeriodUnit {
  toIndex(localMs: number): number
  toStartMs(index: number): number
}

const MONTH_UNIT: PeriodUnit = {
  toIndex(localMs) {
    const date = new Date(localMs)
    return 12 * (date.getUTCFullYear() - 1970) + date.getUTCMonth()
  },
  toStartMs: (index) => Date.UTC(1970, index),
}

/**
 * Validates a period length and a time zone, and returns their calendar.
 *
 * @throws `ArgumentRangeError` if the periods cannot be aligned, or the time zone is unknown.
 */
export function createCalendar(every: PeriodLength, timeZone: string = 'UTC'): Calendar {
  const lengthMs = every === '1mo' ? undefined : parsePeriodLength(every)
  const unit = lengthMs === undefined ? MONTH_UNIT : createFixedUnit(lengthMs)
  if (timeZone === 'UTC') return alignToTimeZone(unit, () => 0)
  const getOffsetMs = createOffsetLookup(timeZone)
  // A change of summer time would skip or repeat a shorter period.
  if (lengthMs !== undefined && lengthMs < DAY_MS)
    throw new ArgumentRangeError(
      `timeZone is only for '1d', '1w' and '1mo'; omit it, because periods of ${describeValue(every)} are aligned to UTC`,
    )
  return alignToTimeZone(unit, getOffsetMs)
}

function parsePeriodLength(every: Exclude<PeriodLength, '1mo'>): number {
  if (every === '1w') return 7 * DAY_MS
  const isWeeksOrMonths = typeof every === 'string' && /^[\d.]+(?:w|mo|y)$/.test(every)
  const lengthMs = isWeeksOrMonths ? Infinity : parseDuration(every, 'every')
  if (!Number.isInteger(lengthMs) || DAY_MS % lengthMs !== 0)
    throw new ArgumentRangeError(
      `every is ${describeValue(every)}, which cannot be aligned to the calendar; ${ALIGNMENT_ADVICE}`,
    )
  return lengthMs
}

function createFixedUnit(lengthMs: number): PeriodUnit {
  return {
    toIndex: (localMs) => Math.floor((localMs - FIRST_MONDAY_MS) / lengthMs),
    toStartMs: (index) => FIRST_MONDAY_MS + index * lengthMs,
  }
}

function alignToTimeZone(unit: PeriodUnit, getOffsetMs: (at: number) => number): Calendar {
  const getIndex = (at: number): number => unit.toIndex(at + getOffsetMs(at))
  const getStartAt = (index: number): number => {
    // A change of offset may skip or repeat local midnight. Like `Temporal`, try the offsets of the
    // day before and the day after, and take the first instant that is in the period.
    const localMs = unit.toStartMs(index)
    const candidates = [-DAY_MS, DAY_MS].map((shiftMs) => localMs - getOffsetMs(localMs + shiftMs))
    return Math.min(...candidates.filter((at) => getIndex(at) >= index))
  }
  return (at) => {
    let index = getIndex(at)
    // Clocks that are set back across midnight show the previous day again.
    if (getStartAt(index + 1) <= at) index += 1
    return { start: new Date(getStartAt(index)), end: new Date(getStartAt(index + 1)) }
  }
}

/** Returns a function that gives the UTC offset of a time zone at an instant. */
function createOffsetLookup(timeZone: unknown): (at: number) => number {
  const advice = "pass an IANA time zone, such as 'Europe/Berlin'"
  if (typeof timeZone !== 'string')
    throw new ArgumentTypeError(`timeZone is ${describeValue(timeZone)}; ${advice}`)
  let format: Intl.DateTimeFormat
  try {
    format = new Intl.DateTimeFormat('en-US', { timeZone, timeZoneName: 'longOffset' })
  } catch (cause) {
    throw new ArgumentRangeError(`unknown time zone ${describeValue(timeZone)}; ${advice}`, {
      cause,
    })
  }
  return (at) => {
    // For example `1/1/2026, GMT+05:45`. An offset of zero may be just `GMT`.
    const [, sign, hours = 0, minutes = 0] = /GMT([+-])(\d\d):(\d\d)/.exec(format.format(at)) ?? []
    return (sign === '-' ? -60_000 : 60_000) * (60 * Number(hours) + Number(minutes))
  }
}
