/** A started job whose server's clock is set back. */

import { expect, test } from 'vitest'
import { createCluster, fail } from './cluster.ts'
import { HOUR, MINUTE } from './helpers.ts'

/** Fixed times of day, unlike `@hourly`. */
const EACH_HOUR = '0 0-23 * * *'

test.for([
  [2.5, ['01 16:00', '01 17:00', '01 18:00', '01 21:30']],
  [24, ['01 16:00', '01 17:00', '01 18:00', '01 18:10', '01 19:00', '01 20:00', '01 21:00']],
] as const)("the server's clock is set back by %d hours", async ([hours, wanted]) => {
  const { deploy, until, starts, serverRuntime } = await createCluster()
  await until(1, '15:10')
  deploy({ cron: EACH_HOUR })
  await until(1, '18:08')
  serverRuntime.shiftWallClock(-hours * HOUR)
  await until(1, '21:50')
  expect(starts).toEqual(wanted)
})

test.for([
  ['successful', 2, () => {}, ['01 21:00']],
  ['failed', 1, fail, ['01 20:00', '01 21:00']],
] as const)(
  'triggers repeat no %s run after a setback of %d h',
  async ([, hours, work, wanted]) => {
    const { deploy, until, starts, serverRuntime, locks } = await createCluster()
    await until(1, '15:10')
    deploy({ cron: EACH_HOUR, work, start: { attempts: 1 } })
    await until(1, '18:10')
    serverRuntime.shiftWallClock(-hours * HOUR)
    for (const clock of ['18:15', '18:20', '18:25', '18:30']) {
      await locks.admin.triggerJob('report')
      await until(1, clock)
    }
    expect(starts).toHaveLength(3 + 4)
    await until(1, '21:50')
    expect(starts.slice(3 + 4)).toEqual(wanted)
  },
)

test.for([
  ['* * * * *', 60],
  ['@every 1m', 60],
  ['*/10 * * * *', 6],
] as const)('%j follows a clock that was two hours ahead', async ([cron, count]) => {
  const { deployThree, until, starts, serverRuntime, inspect } = await createCluster()
  deployThree({ cron })
  serverRuntime.shiftWallClock(2 * HOUR)
  await until(1, '17:20:30')
  serverRuntime.shiftWallClock(-2 * HOUR)
  await until(1, '17:35:30')
  starts.length = 0
  await until(1, '18:35:30')
  expect(starts).toHaveLength(count)
  expect(await inspect()).toMatchObject({ isMissed: false, isFailing: false })
})

test('an hourly job follows the clock too, and skips only what its log still shows as done', async () => {
  const { deploy, until, serverRuntime } = await createCluster()
  const hours: number[] = []
  deploy({ cron: '@hourly', work: ({ scheduledAt }) => hours.push(scheduledAt.getUTCHours()) })
  await until(1, '23:20')
  hours.length = 0
  serverRuntime.shiftWallClock(-2 * HOUR)
  await until(2, '02:10')
  expect(hours).toEqual([0])
})

test('a frequent job repeats nothing if the clock is set back by a few minutes', async () => {
  const { deployThree, until, serverRuntime } = await createCluster()
  const minutes: number[] = []
  deployThree({
    cron: '* * * * *',
    work: ({ scheduledAt }) => minutes.push(scheduledAt.getUTCMinutes()),
  })
  await until(1, '15:04:30')
  serverRuntime.shiftWallClock(-4 * MINUTE)
  await until(1, '15:10:30')
  expect(minutes).toEqual([0, 1, 2, 3, 4, 5, 6])
})

test.for(['resumeJob', 'removeJob'] as const)(
  '%s under a clock that is ahead does not stop a frequent job after the correction',
  async (operation) => {
    const { deploy, until, starts, serverRuntime, locks } = await createCluster()
    deploy({ cron: '* * * * *' })
    serverRuntime.shiftWallClock(2 * HOUR)
    await until(1, '15:10:30')
    if (operation === 'resumeJob') await locks.admin.pauseJob('report')
    await locks.admin[operation]('report')
    await until(1, '15:15:30')
    serverRuntime.shiftWallClock(-2 * HOUR)
    await until(1, '15:20:30')
    starts.length = 0
    await until(1, '15:30:30')
    expect(starts).toHaveLength(10)
  },
)
