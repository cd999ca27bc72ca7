/** With the same `cron`, the run for 02:30 on the 5th is one occurrence in any time zone. */

import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import type { JobContext } from '../../src/index.ts'
import { createCalendar } from '../../src/jobs/cron.ts'
import { moveOccurrence } from '../../src/jobs/zones.ts'
import { createCluster, fail, kill } from './cluster.ts'
import { hang } from './helpers.ts'

/** An hour ahead of UTC, so its night is at 01:30. */
const EAST = 'Africa/Lagos'

test('a move east runs the night that has passed there at once', async () => {
  const { deploy, until, starts, warnings } = await createCluster()
  const { job } = deploy()
  await until(3, '02:00')
  await job.stop()
  deploy({ timeZone: EAST })
  await until(4, '12:00')
  expect([starts, warnings]).toEqual([['02 02:30', '03 02:00', '04 01:30'], []])
})

test('a night that is too late in the new zone is reported as missed', async () => {
  const { deploy, until, starts, warnings, inspect } = await createCluster()
  const { job } = deploy()
  await until(2, '02:00')
  await job.stop()
  deploy({ timeZone: EAST, start: { startWithin: '5m' } })
  await until(2, '12:00')
  expect([starts, warnings]).toEqual([[], [expect.stringMatching(/JOB_MISSED.*02T01:30/)]])
  expect(await inspect()).toMatchObject({ isMissed: true })
})

test.each([false, true])(
  'a move west does not repeat a night (immediately: %s)',
  async (immediately) => {
    const { deploy, until, starts, inspect } = await createCluster()
    const { job } = deploy({ timeZone: EAST })
    await until(2, '02:00')
    await job.stop()
    const moved = deploy({ start: { immediately } })
    await until(2, '02:10')
    expect(await inspect()).toMatchObject({
      schedule: '30 2 * * * (UTC)',
      nextAt: new Date('2026-01-03T02:30Z'),
      lastSuccess: { scheduledAt: new Date('2026-01-02T01:30Z') },
    })
    await until(2, '03:00')
    expect(await moved.job.run()).toMatchObject({ status: 'done' })
    await until(3, '12:00')
    expect(starts).toEqual(['02 01:30', '03 02:30'])
  },
)

test.each([
  [EAST, 'Pacific/Honolulu', '01'],
  ['UTC', EAST, '02'],
])(
  'a move from %s to %s keeps the retries, their limit and scheduledAt',
  async (from, to, hour) => {
    const { deploy, until, starts, inspect } = await createCluster()
    const keys: string[] = []
    const work = ({ scheduledAt }: JobContext) => (keys.push(scheduledAt.toISOString()), fail())
    const { job } = deploy({ timeZone: from, work })
    await until(2, `${hour}:30:30`)
    await job.stop()
    deploy({ timeZone: to, work })
    await until(2, `${hour}:30:40`)
    expect(await inspect()).toMatchObject({ nextRetry: { attempt: 2 } })
    await until(2, '23:00')
    expect(starts).toEqual([`02 ${hour}:30`, `02 ${hour}:31 #2`, `02 ${hour}:33 #3`])
    expect(keys).toEqual(Array(3).fill(`2026-01-02T${hour}:30:00.000Z`))
  },
)

test('a replica in the new zone retries a crash in the old one as the same night', async () => {
  const { deploy, until, starts } = await createCluster()
  const old = deploy({ timeZone: EAST, work: hang })
  await until(2, '01:31')
  kill([old])
  deploy()
  await until(2, '23:00')
  expect(starts).toEqual(['02 01:30', expect.stringMatching(/^02 01:3\d #2$/)])
})

test('replicas that disagree on the zone run each night once, and take over from each other', async () => {
  const { deploy, until, starts, warnings } = await createCluster()
  const east = deploy({ timeZone: 'Asia/Kolkata' })
  deploy({ timeZone: 'America/New_York' })
  await until(3, '12:00')
  await east.job.stop()
  await until(4, '12:00')
  east.job.start()
  await until(5, '12:00')
  expect([starts, warnings]).toEqual([['01 21:00', '02 21:00', '04 07:30', '04 21:00'], []])
})

test.each(['removeJob', 'resumeJob'] as const)(
  'a night before %s stays skipped after a move west',
  async (operation) => {
    const { deploy, until, starts, locks, inspect } = await createCluster()
    const { job } = deploy({ timeZone: EAST })
    await until(1, '16:00')
    await locks.admin.pauseJob('report')
    await until(2, '02:00')
    await job.stop()
    await locks.admin[operation]('report')
    deploy()
    await until(2, '02:10')
    expect(await inspect()).toMatchObject({ nextAt: new Date('2026-01-03T02:30Z') })
    await until(3, '12:00')
    expect(starts).toEqual(['03 02:30'])
  },
)

test('a frequent job keeps its rhythm', async () => {
  const { deploy, until, starts } = await createCluster()
  const { job } = deploy({ cron: '@hourly', timeZone: 'Asia/Tokyo' })
  await until(1, '16:30')
  await job.stop()
  deploy({ cron: '@hourly' })
  await until(1, '18:30')
  expect(starts).toEqual(['01 15:00', '01 16:00', '01 17:00', '01 18:00'])
})

test('a new cron applies from the change on', async () => {
  const { deploy, until, starts } = await createCluster()
  const { job } = deploy()
  await until(2, '02:45')
  await job.stop()
  deploy({ cron: '0 3 * * *' })
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 03:00'])
})

test('an occurrence keeps its local date in every zone, also around summer time', async () => {
  const zones = fc.constantFrom(...Intl.supportedValuesOf('timeZone'), 'UTC')
  const crons = fc.constantFrom('30 2 * * *', '0 0 * * *', '0 12 * * 0', '30 1 * * 1-5', '@monthly')
  const changes = ['03-08', '03-29', '04-05', '09-06', '10-25', '11-01', '12-31']
  const days = fc.constantFrom(...changes.map((day) => Date.parse(`2026-${day}T12:00Z`)))
  const getDate = (at: number | undefined, timeZone: string) =>
    new Date(at!).toLocaleDateString('en-CA', { timeZone })
  await fc.assert(
    fc.property(crons, zones, zones, days, (cron, from, to, day) => {
      const { start } = createCalendar({ cron, timeZone: from })(day)
      const moved = moveOccurrence(start, { cron, timeZone: from }, { cron, timeZone: to })
      expect(getDate(moved, to)).toBe(getDate(start, from))
    }),
  )
})

test('startWithin counts from the time at which the first attempt was due', async () => {
  const { deploy, until, starts } = await createCluster()
  const options = { work: fail, start: { attempts: 2, startWithin: '30m' } } as const
  const { job } = deploy(options)
  await until(2, '02:30:30')
  await job.stop()
  deploy({ ...options, timeZone: EAST })
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 02:31 #2'])
})
