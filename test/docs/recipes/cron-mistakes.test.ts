/** Checks cron expressions that are easy to get wrong, and their corrections. */

import { expect, test } from 'vitest'
import { createCalendar } from '../../../src/jobs/cron.ts'

/** Lists the first three occurrences of 2027, which starts on a Friday. */
function listOccurrences(cron: string): string {
  const calendar = createCalendar({ cron, timeZone: 'UTC' })
  let at = Date.parse('2027-01-01T00:00Z')
  const next = (): string => new Date((at = calendar(at).end)).toISOString().slice(5, 16)
  return [next(), next(), next()].join(' ')
}

test.for<[cron: string, occurrences: string]>([
  ['* 3 * * *', '01-01T03:00 01-01T03:01 01-01T03:02'],
  ['0 3 * * *', '01-01T03:00 01-02T03:00 01-03T03:00'],
  ['0 3 1-7 * 1', '01-01T03:00 01-02T03:00 01-03T03:00'],
  ['0 3 1-7 * +1', '01-04T03:00 02-01T03:00 03-01T03:00'],
  ['*/35 * * * *', '01-01T00:35 01-01T01:00 01-01T01:35'],
  ['@every 35m', '01-01T00:30 01-01T01:05 01-01T01:40'],
])('%j is due at %s', ([cron, occurrences]) => {
  expect(listOccurrences(cron)).toBe(occurrences)
})
