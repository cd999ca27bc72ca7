import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { createCalendar, resolveSchedule } from '../../src/jobs/cron.ts'
import { SEED } from '../harness/helpers/settings.ts'

const format = (at: number): string => new Date(at).toISOString().slice(0, 16)

/** Lists `count` successive occurrences, from the one at or before `from`. */
function listOccurrences(cron: string, timeZone: string, from: string, count: number): string[] {
  const calendar = createCalendar({ cron, timeZone })
  const occurrences = [calendar(Date.parse(from)).start]
  while (occurrences.length < count) occurrences.push(calendar(occurrences.at(-1)!).end)
  return occurrences.map(format)
}

test.for<[what: string, cron: string, timeZone: string, occurrences: string[]]>([
  ['a weekend', '30 2 * * 1-5', 'UTC', ['2026-01-02T02:30', '2026-01-05T02:30']],
  ['a step with a start', '7/20 * * * *', 'UTC', ['2026-01-02T02:47', '2026-01-02T03:07']],
  ['a step from the 2nd', '0 0 0 2/14 * *', 'UTC', ['2026-01-30T00:00', '2026-02-02T00:00']],
  ['a step over all weekdays', '0 0/12 * * */2', 'UTC', ['2026-01-04T12:00', '2026-01-06T00:00']],
  ['a step in a list', '0 0 1 2,JUN/6 *', 'UTC', ['2026-12-01T00:00', '2027-02-01T00:00']],
  ['a step in a range', '0 0 * * MON-FRI/2', 'UTC', ['2026-01-02T00:00', '2026-01-05T00:00']],
  ['a leap day', '0 0 29 2 *', 'UTC', ['2024-02-29T00:00', '2028-02-29T00:00']],
  ['the end of a year', '@monthly', 'Asia/Kathmandu', ['2025-11-30T18:15', '2025-12-31T18:15']],
  [
    'a time that is skipped',
    '30 2 * * *',
    'Europe/Berlin',
    ['2026-03-28T01:30', '2026-03-29T01:00', '2026-03-30T00:30'],
  ],
  [
    'a time that is repeated',
    '30 2 * * *',
    'Europe/Berlin',
    ['2026-10-24T00:30', '2026-10-25T00:30', '2026-10-26T01:30'],
  ],
  [
    'an hour that is repeated',
    '@hourly',
    'Europe/Berlin',
    ['2026-10-24T23:00', '2026-10-25T00:00', '2026-10-25T01:00', '2026-10-25T02:00'],
  ],
  [
    'a midnight that is skipped',
    '@daily',
    'America/Santiago',
    ['2026-09-05T04:00', '2026-09-06T04:00', '2026-09-07T03:00'],
  ],
])('occurrences around %s', ([, cron, timeZone, occurrences]) => {
  const from = `${occurrences[0]}Z`
  expect(listOccurrences(cron, timeZone, from, occurrences.length)).toEqual(occurrences)
})

test('every instant around a clock change is in one period, whichever instant is asked for', async () => {
  const changes = [
    ['Europe/Berlin', '2026-03-29T01:00Z'],
    ['Europe/Berlin', '2026-10-25T01:00Z'],
    ['America/Santiago', '2026-04-05T03:00Z'],
    ['America/Santiago', '2026-09-06T04:00Z'],
    ['America/Havana', '2026-11-01T05:00Z'],
    ['Australia/Lord_Howe', '2026-04-04T15:00Z'],
    ['Australia/Lord_Howe', '2026-10-03T15:30Z'],
  ] as const
  const crons = [
    '@daily',
    '@hourly',
    '30 2 * * *',
    '0,30 0-3 * * *',
    '*/20 * * * *',
    '0 */6 * * *',
    '7/20 2/12 * * *',
    '15 * * * * *',
    '30 23 * * *',
    '* 2 * * *',
  ]
  const offsetMs = fc.integer({ min: -2 * 3_600_000, max: 2 * 3_600_000 })
  const property = fc.property(
    fc.constantFrom(...changes),
    fc.constantFrom(...crons),
    offsetMs,
    ([timeZone, change], cron, ms) => {
      const getPeriod = (at: number) => createCalendar({ cron, timeZone })(at)
      const at = Date.parse(change) + ms
      const period = getPeriod(at)
      expect(at).toSatisfy(() => period.start <= at && at < period.end)
      expect([getPeriod(period.start), getPeriod(period.end - 1)]).toEqual([period, period])
      expect(getPeriod(period.end).start).toBe(period.end)
    },
  )
  await fc.assert(property, { seed: SEED, numRuns: 300 })
})

test.for<[cron: unknown, message: string]>([
  ['', "cron is ''"],
  ['* * *', 'five or six fields'],
  ['@dialy', 'a known name'],
  ['61 * * * *', '61'],
  ['0 0 0 1 1 * 2030', 'five or six fields'],
  ['0 0 31 2 *', 'it never occurs'],
  ['60/5 * * * *', 'larger'],
  ['0 1,24/2 * * *', 'larger'],
  ['0 0 * * 1/2', 'or range (min-max/step)'],
  ['0 0 0 * * MON/2 ', 'or range (min-max/step)'],
  ['0 0 * * 2,3/2,4', 'or range (min-max/step)'],
  ['0 0 1-7 * +1/2', 'or range (min-max/step)'],
  ['2030-01-01T00:00:00', 'it is a time'],
  ['@reboot', 'cron is'],
  ['0 9 * * 1–5', "it contains '–'"],
  ['* * \u001B* * *', "it contains '⟨1b⟩'"],
  [3_600_000, 'cron is 3600000'],
])('%j is rejected, with an example that works', ([cron, message]) => {
  const create = () => createCalendar({ cron: cron as string, timeZone: 'UTC' })
  expect(create).toThrow(message)
  expect(create).toThrow(/such as '30 2 \* \* 1-5'/)
  expect(create).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT' }))
})

test.for<[foreign: string, advised: string, occurrences: string[]]>([
  ['0 12 * * ? *', '0 12 * * *', ['2026-01-01T12:00', '2026-01-02T12:00']],
  ['0 0 9 ? * 2', '0 0 9 * * MON', ['2026-01-05T09:00', '2026-01-12T09:00']],
  ['0 0 9 ? * 6#3 *', '0 0 9 * * FRI#3', ['2026-01-16T09:00', '2026-02-20T09:00']],
  ['0 9 ? * 6L *', '0 9 * * FRIL', ['2026-01-30T09:00', '2026-02-27T09:00']],
])('%j of AWS or Quartz is rejected, and the advice gives %j', ([cron, advised, occurrences]) => {
  const resolve = () => resolveSchedule({ cron })
  expect(resolve).toThrow(/replace \? with \*, write weekdays as names .* remove the year/)
  expect(resolve).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT' }))
  expect(listOccurrences(advised, 'UTC', `${occurrences[0]}Z`, 2)).toEqual(occurrences)
})

test.for(['Europe/Atlantis', '', 2])(
  'the time zone %j is rejected, with an example',
  (timeZone) => {
    expect(() => createCalendar({ cron: '@daily', timeZone: timeZone as string })).toThrow(
      "such as 'Europe/Berlin'",
    )
  },
)

test.for<[cron: string, timeZone: string, at: string, start: string, end: string]>([
  ['*/15 * * * *', 'UTC', '2026-05-05T10:29:59.999Z', '2026-05-05T10:15Z', '2026-05-05T10:30Z'],
  ['0 0 * * 1', 'America/New_York', '2026-03-08T12:00Z', '2026-03-02T05:00Z', '2026-03-09T04:00Z'],
  ['@monthly', 'Asia/Tokyo', '2026-12-31T15:00Z', '2026-12-31T15:00Z', '2027-01-31T15:00Z'],
  // Midnight occurs twice.
  ['@daily', 'America/Havana', '2026-11-01T05:30Z', '2026-11-01T04:00Z', '2026-11-02T05:00Z'],
  // The clocks go back from 00:01 to 23:01 of the previous day.
  ['@daily', 'America/St_Johns', '2010-11-07T03:00Z', '2010-11-07T02:30Z', '2010-11-08T03:30Z'],
  // The clocks go forward from 23:00 to midnight, which is 01:00 UTC.
  ['30 23 * * *', 'America/Nuuk', '2026-03-29T00:59Z', '2026-03-28T01:30Z', '2026-03-29T01:00Z'],
  ['30 23 * * *', 'America/Nuuk', '2026-03-29T01:00Z', '2026-03-29T01:00Z', '2026-03-30T00:30Z'],
  [
    '0,30 22,23 * * *',
    'America/Nuuk',
    '2026-03-29T01:00Z',
    '2026-03-29T01:00Z',
    '2026-03-29T23:00Z',
  ],
  ['30 23 * 3 6L', 'America/Nuuk', '2026-06-01T00:00Z', '2026-03-29T01:00Z', '2027-03-28T01:00Z'],
  ['30 * * * *', 'America/Nuuk', '2026-03-29T01:00Z', '2026-03-29T00:30Z', '2026-03-29T01:30Z'],
  // The clocks go forward from midnight to 01:00.
  ['0 0 * * *', 'America/Santiago', '2026-09-06T03:30Z', '2026-09-05T04:00Z', '2026-09-06T04:00Z'],
  // The next day is skipped.
  ['@daily', 'Pacific/Apia', '2011-12-29T12:00Z', '2011-12-29T10:00Z', '2011-12-30T10:00Z'],
])('the period of %s in %s at %s', ([cron, timeZone, at, start, end]) => {
  expect(createCalendar({ cron, timeZone })(Date.parse(at))).toEqual({
    start: Date.parse(start),
    end: Date.parse(end),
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
])('@daily in %s is due whenever the date changes in a leap year', (timeZone) => {
  const calendar = createCalendar({ cron: '@daily', timeZone })
  const dateFormat = new Intl.DateTimeFormat('en-CA', { timeZone })
  let at = calendar(Date.UTC(2028, 0, 1)).start
  for (let day = 0; day < 366; day += 1) {
    const { start, end } = calendar(at)
    expect(start).toBe(at)
    expect(dateFormat.format(at - 1)).not.toBe(dateFormat.format(at))
    expect(dateFormat.format(end - 1)).toBe(dateFormat.format(at))
    at = end
  }
})

test.for([
  ['@every 35m', 2_100_000],
  ['@every 1s', 1000],
  [' @EVERY  1.1h ', 3_960_000],
  ['@every 366d', 31_622_400_000],
] as const)('%j counts from the Unix epoch', ([cron, ms]) => {
  const calendar = createCalendar({ cron, timeZone: 'UTC' })
  expect(calendar(50 * ms - 1)).toEqual({ start: 49 * ms, end: 50 * ms })
  expect(calendar(50 * ms)).toEqual({ start: 50 * ms, end: 51 * ms })
})

test.for(['', '35', '0s', '999ms', '-1m', '367d', '1h30m', '5 minutes', `${'0'.repeat(400)}1s`])(
  'the interval %j is rejected, with the range and an example',
  (interval) => {
    expect(() => createCalendar({ cron: `@every ${interval}`, timeZone: 'UTC' })).toThrow(
      "from 1s to 366d, such as '@every 90m'",
    )
  },
)

test.for([`${'1,'.repeat(300)}1 * * * *`, `@every ${'0'.repeat(512)}1s`])(
  'a long expression is rejected, with the limit',
  (cron) => {
    const message = `cron has ${cron.length} characters; the limit is 512`
    expect(() => resolveSchedule({ cron })).toThrow(message)
    expect(() => createCalendar({ cron, timeZone: 'UTC' })).toThrow(message)
  },
)

test.for([
  ['15 22-2 * * *', '15 22-23,0-2 * * *'],
  ['0 7 * * fri-mon', '0 7 * * FRI,SAT,SUN,MON'],
  ['0 7 * * 6-1', '0 7 * * SAT,SUN,MON'],
  ['50-10/7 0 12,21-3/2 * NOV-2 *', '50,57,4 0 12,21,23,1,3 * NOV,DEC,JAN,FEB *'],
  ['0 0 28-3 * +SAT-MON', '0 0 28-31,1-3 * +SAT,SUN,MON'],
])('the error for the wrapping range in %j shows %j', ([cron, advised]) => {
  expect(() => createCalendar({ cron: cron!, timeZone: 'UTC' })).toThrow(
    expect.objectContaining({
      code: 'INVALID_ARGUMENT',
      message: `cron is '${cron}', but a range cannot wrap around; write '${advised}'`,
    }),
  )
})

test('the advice for a wrapping range is one line', () => {
  expect(() => createCalendar({ cron: '0\t22-2 *\n* *\n', timeZone: 'UTC' })).toThrow(
    /write '0 22-23,0-2 \* \* \*'$/,
  )
})

test.for([
  ['ART', 'America/Argentina/Buenos_Aires'],
  ['AST', 'America/Halifax'],
  ['bst', 'Europe/London'],
  ['CST', 'America/Chicago'],
  ['ECT', 'America/Guayaquil'],
  ['EST', 'America/New_York'],
  ['IST', 'Asia/Kolkata'],
  ['MST', 'America/Denver'],
  ['NST', 'America/St_Johns'],
  ['SST', 'Asia/Singapore'],
] as const)(
  'the zone %s is refused with the advice %s, but a stored one is read',
  ([zone, meant]) => {
    const resolve = (timeZone: string) => resolveSchedule({ cron: '0 9 * * *', timeZone })
    expect(() => resolve(zone)).toThrow(
      expect.objectContaining({
        code: 'INVALID_ARGUMENT',
        message: expect.stringContaining(meant),
      }),
    )
    for (const timeZone of [resolve(meant).timeZone, zone]) {
      const { end } = createCalendar({ cron: '0 9 * * *', timeZone })(Date.UTC(2027, 6))
      expect(new Date(end).toLocaleTimeString('en-GB', { timeZone })).toBe('09:00:00')
    }
  },
)
