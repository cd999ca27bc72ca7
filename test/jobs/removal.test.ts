/** A replica that has a job started never begins an occurrence from before its removal. */

import { expect, test } from 'vitest'
import { createCluster, fail } from './cluster.ts'
import { HOUR, sleep, withoutServerClock } from './helpers.ts'

test.each([false, true])(
  'a replica that still has the job does not repeat its run (immediately: %s)',
  async (immediately) => {
    const { deploy, until, starts, locks, warnings } = await createCluster()
    deploy({ start: { immediately } })
    await until(2, '03:00')
    starts.length = 0
    await locks.admin.removeJob('report')
    await until(3, '12:00')
    expect([starts, warnings]).toEqual([['03 02:30'], []])
  },
)

test('a removal ends the retries of a failure, and of a run that fails later', async () => {
  const { deploy, until, starts, locks, inspect } = await createCluster()
  deploy({ work: (_, { runtime }) => sleep(runtime, 10_000).then(fail) })
  await until(2, '02:30:30')
  await locks.admin.removeJob('report')
  await until(3, '02:30:05')
  await locks.admin.removeJob('report')
  await until(3, '02:30:30')
  expect(await inspect()).toMatchObject({ isFailing: true, nextRetry: undefined })
  await until(3, '12:00')
  expect(starts).toEqual(['02 02:30', '03 02:30'])
})

test('a removal cancels a pending trigger, and a later one runs with its retries', async () => {
  const { deploy, until, starts, locks } = await createCluster()
  const { job } = deploy({ work: ({ attempt }) => attempt === 1 && fail() })
  await until(1, '16:00')
  await job.stop()
  await locks.admin.triggerJob('report')
  await locks.admin.removeJob('report')
  job.start()
  await until(1, '17:00')
  await locks.admin.triggerJob('report')
  await until(1, '18:00')
  expect(starts).toEqual(['01 17:00', '01 17:01 #2'])
})

test('a job that is started with immediately after a removal is a new one', async () => {
  const { deploy, until, starts, locks } = await createCluster()
  const { job } = deploy()
  await until(2, '03:00')
  await job.stop()
  await locks.admin.removeJob('report')
  deploy({ start: { immediately: true } })
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 03:00'])
})

test('a replica that first reaches the server after a removal is no new job', async () => {
  const { deploy, until, starts, locks, server } = await createCluster()
  await until(2, '03:00')
  await locks.job('report', { cron: '30 2 * * *' }, () => {}).run()
  server.isDown = true
  deploy({ start: { immediately: true } })
  await until(2, '03:01')
  await locks.admin.removeJob('report')
  server.isDown = false
  await until(2, '12:00')
  expect(starts).toEqual([])
})

test('a second removal also covers a replica that was started since the first', async () => {
  const { deploy, until, starts, locks, server } = await createCluster()
  await until(2, '03:00')
  await locks.job('report', { cron: '30 2 * * *' }, () => {}).run()
  await locks.admin.removeJob('report')
  await until(2, '04:00')
  server.isDown = true
  deploy({ start: { immediately: true } })
  await until(2, '05:00')
  await locks.admin.removeJob('report')
  server.isDown = false
  await until(3, '03:00')
  expect(starts).toEqual(['03 02:30'])
})

test('without a server clock, an operator whose clock is behind causes no repeat', async () => {
  const { deploy, until, starts, createProcess } = await createCluster()
  const process = { wrap: withoutServerClock }
  const [first, operator] = [deploy({ process }), createProcess(process)]
  deploy({ process, skewMs: -HOUR / 30 })
  operator.runtime.shiftWallClock(-HOUR / 30)
  await until(2, '02:31')
  await first.job.stop()
  await operator.locks.admin.removeJob('report')
  await until(2, '02:31:30')
  // The job has come back, so this removal replaces the record of the first.
  await operator.locks.admin.removeJob('report')
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30'])
})

test('every replica can remove a job, which is then unknown to everything else', async () => {
  const { deployThree, until, locks, inspect } = await createCluster()
  const replicas = deployThree()
  await until(2, '03:00')
  for (const replica of replicas) await replica.job.stop()
  await Promise.all(replicas.map((replica) => replica.locks.admin.removeJob('report')))
  await until(8, '03:00')
  await locks.admin.removeJob('report')
  expect([await inspect(), await Array.fromAsync(locks.admin.listJobs())]).toEqual([undefined, []])
  await expect(locks.admin.pauseJob('report')).rejects.toMatchObject({ code: 'JOB_NOT_FOUND' })
  await expect(locks.admin.removeJob('reprot')).rejects.toMatchObject({
    code: 'JOB_NOT_FOUND',
    message: expect.not.stringContaining('did you mean'),
  })
  // The record of the last removal expires too.
  await until(18, '03:00')
  await expect(locks.admin.removeJob('report')).rejects.toMatchObject({ code: 'JOB_NOT_FOUND' })
})

test('the outcome of a run does not bring back a job that was removed during it', async () => {
  const { deploy, until, locks, inspect } = await createCluster()
  const { job } = deploy({
    work: (_, replica): Promise<void> =>
      job.stop().then(() => replica.locks.admin.removeJob('report')),
  })
  await until(4, '12:00')
  expect([await inspect(), await Array.fromAsync(locks.admin.listJobs())]).toEqual([undefined, []])
})
