import { expect, test } from 'vitest'
import type { PeriodLength } from '../../src/util/calendar.ts'
import { createCalendar } from '../../src/util/calendar.ts'

test.for<[every: PeriodLength, timeZone: string, at: string, start: string, end: string]>([
  ['15m', 'UTC', '2026-05-05T10:29:59.999Z', '2026-05-05T10:15Z', '2026-05-05T10:30Z'],
  ['6h', 'UTC', '2026-05-05T06:00Z', '2026-05-05T06:00Z', '2026-05-05T12:00Z'],
  ['24h', 'Asia/Kathmandu', '2026-05-05T12:00Z', '2026-05-04T18:15Z', '2026-05-05T18:15Z'],
  ['1w', 'UTC', '2026-01-04T23:00Z', '2025-12-29T00:00Z', '2026-01-05T00:00Z'],
  ['1w', 'America/New_York', '2026-03-08T12:00Z', '2026-03-02T05:00Z', '2026-03-09T04:00Z'],
  ['1mo', 'UTC', '2028-02-29T23:00Z', '2028-02-01T00:00Z', '2028-03-01T00:00Z'],
  ['1mo', 'Asia/Tokyo', '2026-12-31T15:00Z', '2026-12-31T15:00Z', '2027-01-31T15:00Z'],
  // Midnight is skipped.
  ['1d', 'America/Havana', '2026-03-08T12:00Z', '2026-03-08T05:00Z', '2026-03-09T04:00Z'],
  // Midnight occurs twice.
  ['1d', 'America/Havana', '2026-11-01T05:30Z', '2026-11-01T04:00Z', '2026-11-02T05:00Z'],
  // The clocks go back from 00:01 to 23:01 of the previous day.
  ['1d', 'America/St_Johns', '2010-11-07T03:00Z', '2010-11-07T02:30Z', '2010-11-08T03:30Z'],
  // The next day is skipped.
  ['1d', 'Pacific/Apia', '2011-12-29T12:00Z', '2011-12-29T10:00Z', '2011-12-30T10:00Z'],
])('%s in %s at %s', ([every, timeZone, at, start, end]) => {
  expect(createCalendar(every, timeZone)(Date.parse(at))).toEqual({
    start: new Date(start),
    end: new Date(end),
  })
})

test.for([
  'Europe/Berlin',
  'America/Santiago',
  'America/Nuuk',
  'Africa/Cairo',
  'Asia/Beirut',
  'Australia/Lord_Howe',
  'Pacific/Kiritimati',
])('the days of a leap year in %s have no gaps, and start when the date changes', (timeZone) => {
  const calendar = createCalendar('1d', timeZone)
  const format = new Intl.DateTimeFormat('en-CA', { timeZone })
  const dates = new Set<string>()
  let at = calendar(Date.UTC(2028, 0, 1)).start.getTime()
  for (let day = 0; day < 366; day += 1) {
    const { start, end } = calendar(at)
    expect(start.getTime()).toBe(at)
    expect(format.format(at - 1)).not.toBe(format.format(at))
    expect(format.format(end.getTime() - 1)).toBe(format.format(at))
    dates.add(format.format(at))
    at = end.getTime()
  }
  expect(dates.size).toBe(366)
})
