/** `jobConcurrency` limits the jobs that one client runs at once. */

import { expect, test } from 'vitest'
import { type Process, trackOutcome } from '../harness/helpers/world.ts'
import { createCluster, fail } from './cluster.ts'
import { MINUTE, sleep, untilAborted } from './helpers.ts'

const NIGHTLY = { cron: '30 2 * * *' }

/** Defines jobs that take a minute, and note their start and their end. */
function defineJobs({ locks, runtime }: Process, names: readonly string[], log: string[]) {
  return names.map((name) =>
    locks.job(name, NIGHTLY, async (context) => {
      log.push(context.attempt === 1 ? name : `${name} #${context.attempt}`)
      await Promise.race([sleep(runtime, MINUTE), untilAborted(context)])
      log.push('end')
    }),
  )
}

test('jobs take turns, and one that waits holds no lease', async () => {
  const { createProcess, until, isFree } = await createCluster()
  const log: string[] = []
  for (const job of defineJobs(createProcess({ jobConcurrency: 2 }), ['a', 'b', 'c'], log))
    job.start()
  await until(2, '02:30:30')
  expect([log, await isFree('b'), await isFree('c')]).toEqual([['a', 'b'], false, true])
  await until(2, '03:00')
  expect(log.slice(2).toSorted()).toEqual(['c', 'end', 'end', 'end'])
  expect(log[2]).toBe('end')
})

test('without a limit, all jobs start at once', async () => {
  const { createProcess, until } = await createCluster()
  const log: string[] = []
  for (const job of defineJobs(createProcess(), ['a', 'b', 'c'], log)) job.start()
  await until(2, '02:30:30')
  expect(log).toEqual(['a', 'b', 'c'])
})

test('another replica takes a waiting job, which then frees its turn', async () => {
  const { createProcess, until } = await createCluster()
  const [log, otherLog]: [string[], string[]] = [[], []]
  for (const job of defineJobs(createProcess({ jobConcurrency: 1 }), ['a', 'b', 'c'], log))
    job.start()
  await until(2, '02:30:30')
  defineJobs(createProcess(), ['b'], otherLog)[0]!.start()
  await until(2, '02:31:10')
  expect([log, otherLog]).toEqual([['a', 'end', 'c'], ['b']])
})

test('a waiting job delays neither stop nor close, and loses no attempt', async () => {
  const { createProcess, until, time } = await createCluster()
  const log: string[] = []
  const replica = createProcess({ jobConcurrency: 1 })
  const [a, b, c, d] = defineJobs(replica, ['a', 'b', 'c', 'd'], log)
  for (const job of [a, b, c]) job!.start()
  await until(2, '02:30:30')
  const [stopped, called] = [trackOutcome(b!.stop()), trackOutcome(d!.run())]
  await time.advance(1)
  expect([stopped.settled, called.settled]).toEqual([true, false])
  const closed = trackOutcome(replica.locks.close())
  await time.advance(1)
  expect([closed.settled, called.error, log]).toMatchObject([true, { code: 'CLOSED' }, ['a']])
  for (const job of defineJobs(createProcess(), ['a', 'b', 'c'], log)) job.start()
  await until(2, '03:00')
  expect(log.filter((entry) => entry !== 'end')).toEqual(['a', 'a #2', 'b', 'c'])
})

/** Starts ten jobs that take turns from 02:30 to 02:40. */
async function startTenJobs(cron = NIGHTLY.cron) {
  const cluster = await createCluster()
  await cluster.until(2, '02:29:30')
  const replica = cluster.createProcess({ jobConcurrency: 1 })
  for (let id = 0; id < 10; id += 1)
    replica.locks.job(`job ${id}`, { cron }, () => sleep(replica.runtime, MINUTE)).start()
  const countMissed = async () =>
    (await Array.fromAsync(cluster.locks.admin.listJobs())).filter((job) => job.isMissed).length
  return { ...cluster, replica, countMissed }
}

test('a job that waits for its turn is never listed as missed', async () => {
  const { time, locks, countMissed, warnings } = await startTenJobs()
  for (let seconds = 0; seconds < 12 * 60; seconds += 7) {
    await time.advance(7000)
    expect(await countMissed()).toBe(0)
    expect(await locks.admin.inspectJob('job 9')).toMatchObject({ isMissed: false })
  }
  expect(warnings).toEqual([])
})

test.for(['dies', 'closes'])(
  'waiting jobs are missed a minute after their replica %s',
  async (end) => {
    const { until, time, replica, countMissed } = await startTenJobs()
    await until(2, '02:33:30')
    if (end === 'dies') replica.runtime.kill()
    else await time.runUntilSettled(replica.locks.close())
    await until(2, '02:34:40')
    expect(await countMissed()).toBe(6)
  },
)

test('a job that has waited for its turn beyond its next occurrence is missed', async () => {
  const { until, countMissed } = await startTenJobs('*/5 * * * *')
  await until(2, '02:34:30')
  expect(await countMissed()).toBe(0)
  await until(2, '02:35:30')
  expect(await countMissed()).toBe(4)
})

test('the waiting jobs of a client cost two writes in 20 s, and none once they have run', async () => {
  const { until, replica } = await startTenJobs()
  const countWrites = async (from: string, to: string) => {
    await until(2, from)
    replica.calls.length = 0
    await until(2, to)
    return replica.calls.filter((call) => call === 'acquire' || call === 'release').length
  }
  expect(await countWrites('02:31:10', '02:31:50')).toBe(4)
  expect(await countWrites('02:41', '03:00')).toBe(0)
})

test('a failure and an outage both free the turn', async () => {
  const { deploy, until, server, starts } = await createCluster()
  const replica = deploy({ work: fail, process: { jobConcurrency: 1 }, start: { backoff: '1h' } })
  const log: string[] = []
  for (const job of defineJobs(replica, ['a', 'b'], log)) job.start()
  await until(2, '02:30:58')
  server.isDown = true
  await until(2, '02:31:03')
  server.isDown = false
  await until(2, '03:00')
  expect([starts, log]).toEqual([['02 02:30'], ['a', 'end', 'b', 'end']])
})

test('run takes turns too, unless a job calls it', async () => {
  const { createProcess, until } = await createCluster()
  const replica = createProcess({ jobConcurrency: 1 })
  const log: string[] = []
  const [inner, ...others] = defineJobs(replica, ['inner', 'a', 'b'], log)
  const outer = replica.locks.job('outer', NIGHTLY, () => inner!.run())
  const calls = Promise.all([outer, ...others].map((job) => job.run()))
  await until(1, '16:00')
  expect((await calls).map(({ status }) => status)).toEqual(['ran', 'ran', 'ran'])
  expect(log).toEqual(['inner', 'end', 'a', 'end', 'b', 'end'])
})

test.each([0, -1, 1.5, '10', null])('jobConcurrency %j is refused', async (jobConcurrency) => {
  const { createProcess } = await createCluster()
  expect(() => createProcess({ jobConcurrency } as never)).toThrow(/^jobConcurrency is .*integer/)
})

test('a call of run that skips, or waits for another replica, takes no turn', async () => {
  const { createProcess, until, time } = await createCluster()
  const log: string[] = []
  void defineJobs(createProcess(), ['shared'], log)[0]!.run()
  await time.advance(1000)
  const [shared, own] = defineJobs(createProcess({ jobConcurrency: 1 }), ['shared', 'own'], log)
  const waiting = shared!.run({ wait: '1h' })
  await time.advance(1000)
  void own!.run()
  await time.advance(1000)
  expect([log, await own!.run()]).toMatchObject([['shared', 'own'], { status: 'running' }])
  await until(1, '16:00')
  expect(await waiting).toMatchObject({ status: 'done' })
})

test('stop ends a call of run that waits for its turn, even from the job that has the turn', async () => {
  const { createProcess, time } = await createCluster()
  const replica = createProcess({ jobConcurrency: 1 })
  const log: string[] = []
  const [queued] = defineJobs(replica, ['queued'], log)
  const stopper = replica.locks.job('stopper', NIGHTLY, () =>
    sleep(replica.runtime, MINUTE).then(queued!.stop),
  )
  const calls = [stopper, queued!].map((job) => trackOutcome(job.run()))
  await time.advance(2 * MINUTE)
  expect(calls).toMatchObject([{ value: { status: 'ran' } }, { error: { code: 'STOPPED' } }])
  expect(log).toEqual([])
})
