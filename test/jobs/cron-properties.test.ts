import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { type Calendar, createCalendar, resolveSchedule } from '../../src/jobs/cron.ts'
import { RUN_MULTIPLIER } from '../harness/helpers/settings.ts'

const parse = (cron: string, timeZone?: string): Calendar =>
  createCalendar(resolveSchedule({ cron, timeZone }))

const WEEKDAYS = ['SUN', 'MON', 'TUE', 'WED', 'THU', 'FRI', 'SAT']
const MONTHS = 'JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC'.split(' ')

/** Each schedule repeats with its field, so `size` occurrences show all of its values. */
const FIELDS = [
  { cron: 'X * * * *', first: 0, size: 60, read: (at: Date) => at.getUTCMinutes() },
  { cron: '0 X * * *', first: 0, size: 24, read: (at: Date) => at.getUTCHours() },
  { cron: '0 0 X 1 *', first: 1, size: 31, read: (at: Date) => at.getUTCDate() },
  {
    cron: '0 0 1 X *',
    first: 1,
    size: 12,
    read: (at: Date) => at.getUTCMonth() + 1,
    names: MONTHS,
  },
  { cron: '0 0 * * X', first: 0, size: 7, read: (at: Date) => at.getUTCDay(), names: WEEKDAYS },
]

function parseOrFollowAdvice(cron: string): Calendar {
  try {
    return parse(cron)
  } catch (error) {
    return parse(/; write '(.*)'$/.exec((error as Error).message)?.[1] ?? cron)
  }
}

test('every range runs as it reads, after following the advice for one that wraps', async () => {
  const property = fc.property(
    fc.constantFrom(...FIELDS),
    fc.tuple(fc.nat(), fc.nat(), fc.constantFrom(1, 1, 2, 3, 5)),
    fc.boolean(),
    ({ cron, first, size, read, names }, [from, length, step], hasNames) => {
      const covered = Array.from({ length: 1 + (length % size) }, (_, i) => (from + i) % size)
      const format = (index: number) => (hasNames && names?.[index]) || first + index
      const range = `${format(covered[0]!)}-${format(covered.at(-1)!)}${step > 1 ? `/${step}` : ''}`
      const expected = covered.filter((_, i) => i % step === 0).map((index) => first + index)

      const calendar = parseOrFollowAdvice(cron.replace('X', range))
      const seen = new Set<number>()
      for (let count = 0, at = Date.UTC(2027, 0); count <= expected.length; count += 1)
        seen.add(read(new Date((at = calendar(at).end))))
      expect(seen, range).toEqual(new Set(expected))
    },
  )
  await fc.assert(property, { numRuns: 80 * RUN_MULTIPLIER })
})

const PASSWORD = 'tulip7'
const symbols = fc.constantFrom(
  ...'* * * , - / # L W + ? @ : . 0 1 2 5 7 12 29 31 60 1e3 -1 H é \u001B \n'.split(' '),
  ...['MON', 'sun', 'FEB', '@every', '@daily', '9'.repeat(30), `redis://:${PASSWORD}@host`],
)
const field = fc.oneof(
  { weight: 3, arbitrary: fc.constantFrom('*', '*', '1', '2', '5') },
  fc.array(symbols, { minLength: 1, maxLength: 5 }).map((parts) => parts.join('')),
)
const expression = fc.oneof(
  { weight: 8, arbitrary: fc.array(field, { minLength: 5, maxLength: 6 }) },
  fc.array(field, { maxLength: 8 }),
  fc.array(fc.string({ unit: 'binary' })),
)
const timeZone = fc.oneof(
  { weight: 8, arbitrary: fc.constantFrom(undefined, 'Europe/Berlin', 'America/Nuuk', '+05:45') },
  field,
)

test('any schedule yields a period, or one short line of error without a password', async () => {
  const at = Date.UTC(2027, 2, 28)
  const property = fc.property(expression, timeZone, (fields, zone) => {
    let calendar: Calendar
    try {
      calendar = parse(fields.join(' '), zone)
    } catch (error) {
      expect(error).toMatchObject({
        code: 'INVALID_ARGUMENT',
        message: expect.stringMatching(/^\P{Cc}{1,1000}$/u),
      })
      expect((error as Error).message.toLowerCase()).not.toContain(PASSWORD)
      return
    }
    expect(calendar(at)).toSatisfy(({ start, end }) => start <= at && at < end)
  })
  await fc.assert(property, { numRuns: 400 * RUN_MULTIPLIER })
})
