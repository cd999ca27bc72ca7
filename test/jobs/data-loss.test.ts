/** A process writes back the success or the pause that it knows, if the server has lost it. */

import { expect, test } from 'vitest'
import { createFaultyBackend } from '../harness/proxies/faulty-backend.ts'
import { createCluster, kill } from './cluster.ts'
import { untilAborted, withoutServerClock } from './helpers.ts'

const NIGHTLY = { cron: '30 2 * * *' }
const SERVERS = [
  ['with a clock', {}],
  ['without a clock', { wrap: withoutServerClock }],
] as const

test.for(SERVERS)('a pause outlasts a loss on a server %s', async ([, process]) => {
  const { deployThree, launch, until, starts, loseData, inspect, warnings } = await createCluster()
  deployThree({ cron: '* * * * *', process })
  await until(1, '15:00:30')
  const { admin } = launch(process).locks
  await admin.pauseJob('report', { reason: 'provider outage' })
  await until(1, '15:01:30')
  const { pause } = (await inspect())!
  await loseData()
  await until(1, '15:10:30')
  expect([starts, (await inspect())?.pause]).toEqual([['01 15:00'], pause])
  expect(await admin.resumeJob('report')).toBe(true)
  await until(1, '15:11:30')
  expect([starts, warnings]).toEqual([['01 15:00', '01 15:11'], []])
})

test('the only replica restores a pause from the middle of its run', async () => {
  const { deploy, launch, until, starts, loseData, inspect } = await createCluster()
  deploy({ work: untilAborted })
  await until(2, '02:31')
  await launch().locks.admin.pauseJob('report', { reason: 'provider outage' })
  await until(2, '02:32')
  await loseData()
  await until(3, '12:00')
  expect([starts, (await inspect())?.pause?.reason]).toEqual([['02 02:30'], 'provider outage'])
})

test.for(SERVERS)('a success outlasts two losses on a server %s', async ([, process]) => {
  const { deploy, launch, until, starts, loseData, inspect } = await createCluster()
  const runner = deploy({ process })
  await until(2, '03:00')
  // This one has only read the success.
  deploy({ process })
  await until(2, '03:01')
  kill([runner])
  const { lastSuccess } = (await inspect())!
  for (const clock of ['03:10', '03:20']) {
    await loseData()
    await until(2, clock)
  }
  expect((await inspect())?.lastSuccess).toEqual(lastSuccess)
  deploy({ process, start: { immediately: true } })
  const job = launch(process).locks.job('report', NIGHTLY, () => starts.push('run'))
  expect(await job.run()).toMatchObject({ status: 'done' })
  await until(3, '12:00')
  expect(starts).toEqual(['02 02:30', '03 02:30'])
})

test.for(['done', 'paused'])('run finds a job %s again, even one defined anew', async (status) => {
  const { launch, loseData, starts } = await createCluster()
  const { locks } = launch()
  const run = () => locks.job('report', NIGHTLY, () => starts.push('run')).run()
  await run()
  if (status === 'paused') await launch().locks.admin.pauseJob('report')
  const before = await run()
  await loseData()
  expect([await run(), starts]).toEqual([before, ['run']])
  expect(before.status).toBe(status)
})

test('a success is written back only while it is the current one', async () => {
  const { launch, loseData, starts, until, inspect } = await createCluster()
  const { locks } = launch()
  const job = locks.job('report', NIGHTLY, () => starts.push('run'))
  await job.run()
  await loseData()
  await until(2, '03:00')
  await job.run()
  expect([starts.length, (await inspect())?.attempts.length]).toEqual([2, 1])
})

test.for([
  ['resumeJob', 2],
  ['removeJob', 2],
  // By then, the record of the resume has expired.
  ['resumeJob', 40],
] as const)(
  'a process that comes back after %s, on day %i, restores no pause',
  async ([operation, day]) => {
    const { launch, until, inspect } = await createCluster()
    const job = launch().locks.job('report', NIGHTLY, () => {})
    const { admin } = launch().locks
    await job.run()
    await admin.pauseJob('report')
    expect(await job.run()).toMatchObject({ status: 'paused' })
    await admin[operation]('report')
    await until(day, '12:00')
    expect(await job.run()).toMatchObject({ status: 'ran' })
    expect(await inspect()).toMatchObject({ pause: undefined })
  },
)

test('a resume that the replicas have seen holds after a loss', async () => {
  const { deployThree, launch, until, starts, loseData } = await createCluster()
  deployThree()
  const { admin } = launch().locks
  await until(1, '15:01')
  await admin.pauseJob('report')
  await until(1, '15:02')
  await admin.resumeJob('report')
  await until(1, '15:03')
  await loseData()
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30'])
})

test('a slow read from before a pause does not make its process forget the pause', async () => {
  const { launch, loseData, time } = await createCluster()
  let replyMs = 0
  const { locks } = launch({
    wrap: (backend) => createFaultyBackend(backend, () => ({ replyMs }), time.runtime()),
  })
  const job = locks.job('report', NIGHTLY, () => {})
  await time.runUntilSettled(job.run())
  replyMs = 1000
  const slow = job.run()
  await time.advance(10)
  replyMs = 0
  await launch().locks.admin.pauseJob('report')
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'paused' })
  expect(await time.runUntilSettled(slow)).toMatchObject({ status: 'done' })
  await loseData()
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'paused' })
})

test('a removal is not undone by a replica that knows the success', async () => {
  const { deployThree, launch, until, inspect } = await createCluster()
  deployThree()
  await until(2, '03:00')
  await launch().locks.admin.removeJob('report')
  await until(2, '12:00')
  expect(await inspect()).toMatchObject({ lastSuccess: undefined })
})

test('a replica that knows a success and a pause only reads while they are stored', async () => {
  const { deploy, launch, until } = await createCluster()
  const { calls } = deploy()
  await until(2, '03:00')
  await launch().locks.admin.pauseJob('report')
  await until(2, '03:01')
  calls.length = 0
  await until(2, '04:01')
  expect(calls.filter((call) => call !== 'event')).toEqual(Array(12).fill('inspect'))
})
