import { expect, test } from 'vitest'
import { createCachedCalendar, createCalendar } from '../../src/jobs/cron.ts'

test('a cached calendar agrees with an uncached one, whatever other callers have asked', () => {
  const schedules = ['@hourly', '30 2 * * 1-5'].flatMap((cron) =>
    ['UTC', 'Europe/Berlin'].map((timeZone) => ({ cron, timeZone })),
  )
  for (const hour of [0, 1, 0, 50, 1, 200, 2.5, 2.49, 0]) {
    const at = Date.parse('2026-01-02T00:00Z') + hour * 3_600_000
    for (const schedule of schedules)
      expect(createCachedCalendar(schedule)(at)).toEqual(createCalendar(schedule)(at))
  }
})

test('a cached calendar rejects an invalid schedule when it is created', () => {
  expect(() => createCachedCalendar({ cron: 'daily', timeZone: 'UTC' })).toThrow(RangeError)
})
