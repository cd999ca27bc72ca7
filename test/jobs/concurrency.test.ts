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
  expect(log.filter((entry) => entry !== 'end')).toEqual(['a', 'b', 'c', 'a #2'])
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
