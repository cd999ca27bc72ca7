/**
 * Works out the local dates of a job that runs at most daily. It uses only `Intl`, so a bug in the
 * library's calendar cannot excuse itself. A date is a number of days since 1970.
 */

import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../../src/util/time-units.ts'

/** Each offset of a zone and each time of day in a plan is a multiple of this. */
export const QUARTER_HOUR_MS: number = 15 * MINUTE_MS
const MAX_OFFSET_MS = 14 * HOUR_MS

export interface DailySchedule {
  readonly timeOfDayMs: number
  /** Sunday is 0. */
  readonly weekdays: readonly number[]
}

export class LocalCalendar {
  readonly cron: string
  readonly #schedule: DailySchedule
  readonly #times = new Map<string, number>()

  constructor(schedule: DailySchedule) {
    const time = new Date(schedule.timeOfDayMs)
    const weekdays = schedule.weekdays.length === 7 ? '*' : schedule.weekdays.join(',')
    this.cron = `${time.getUTCMinutes()} ${time.getUTCHours()} * * ${weekdays}`
    this.#schedule = schedule
  }

  /** Returns the first instant at which a zone's clocks show the job's time on a date, or later. */
  getTime(date: number, zone: string): number {
    const key = `${date} ${zone}`
    const localMs = date * DAY_MS + this.#schedule.timeOfDayMs
    let at = this.#times.get(key) ?? localMs - MAX_OFFSET_MS
    if (!this.#times.has(key)) while (readLocalClock(at, zone) < localMs) at += QUARTER_HOUR_MS
    this.#times.set(key, at)
    return at
  }

  /** Returns the date whose occurrence is at this instant in one of the zones. */
  findDate(at: number, zones: readonly string[]): number | undefined {
    return this.listDates(at - 2 * DAY_MS, at + DAY_MS).find((date) =>
      zones.some((zone) => this.getTime(date, zone) === at),
    )
  }

  getNextDate(date: number): number {
    return this.listDates((date + 1) * DAY_MS, (date + 7) * DAY_MS)[0]!
  }

  /** Returns the dates with an occurrence, from the UTC date of one instant to that of another. */
  listDates(from: number, until: number): number[] {
    const dates: number[] = []
    for (let date = Math.floor(from / DAY_MS); date * DAY_MS <= until; date += 1)
      if (this.#schedule.weekdays.includes(new Date(date * DAY_MS).getUTCDay())) dates.push(date)
    return dates
  }
}

export function formatDate(date: number): string {
  return new Date(date * DAY_MS).toISOString().slice(0, 10)
}

const formats = new Map<string, Intl.DateTimeFormat>()

/** Returns what a zone's clocks show, as the instant at which those of UTC show the same. */
function readLocalClock(at: number, timeZone: string): number {
  const format =
    formats.get(timeZone) ??
    // Swedish has the format of ISO 8601.
    new Intl.DateTimeFormat('sv-SE', { timeZone, dateStyle: 'short', timeStyle: 'short' })
  formats.set(timeZone, format)
  return Date.parse(`${format.format(at).replace(' ', 'T')}Z`)
}
