/** Which commands a job sends, and what it still notices with so few of them. */

import { expect, test } from 'vitest'
import { getQueueName } from '../../src/command.ts'
import type { Backend } from '../../src/contract.ts'
import { connect } from '../../src/index.ts'
import { memoryBackend } from '../../src/testing/index.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { createFaultyBackend } from '../harness/proxies/faulty-backend.ts'
import { createCluster } from './cluster.ts'
import { HOUR, sleep } from './helpers.ts'

/** Collects the batches of commands for the job's lock and log, as in `release log, release lock`. */
function recordBatches(backend: Backend, batches: string[]): Backend {
  const execute = backend.execute.bind(backend)
  backend.execute = (commands) => {
    const texts = commands
      .filter((command) => /^(job|lock):/.test(getQueueName(command)))
      .map((command) => `${command.op} ${getQueueName(command) === 'job:report' ? 'log' : 'lock'}`)
    if (texts.length > 0) batches.push(texts.join(', '))
    return execute(commands)
  }
  return backend
}

/** Without it, one replica finishes its run before the next one wakes up. */
const LATENCY = { requestMs: 2, replyMs: 2 }

const RUN = [
  'inspect log',
  'acquire lock',
  'inspect log',
  'acquire log',
  'renew lock',
  'acquire log',
  'release log, release log, release lock',
]

test('a run takes seven batches, the last of which also shortens the log', async () => {
  const time = simulatedTime()
  const runtime = time.runtime()
  const batches: string[] = []
  const locks = connect(recordBatches(memoryBackend({ clocks: runtime }), batches), { runtime })
  const job = locks.job('report', { cron: '@hourly' }, () => {})
  for (let count = 0; count < 5; count += 1) {
    await time.advance(HOUR)
    batches.length = 0
    expect((await job.run()).status).toBe('ran')
  }
  expect(batches).toEqual(RUN)
})

test('the replicas that lose the race for an occurrence try the lock, and read the log later', async () => {
  const { deploy, until, starts, runtime } = await createCluster()
  const batches: string[][] = [[], [], []]
  for (const each of batches) {
    const wrap = (backend: Backend) =>
      recordBatches(
        createFaultyBackend(backend, () => LATENCY, runtime),
        each,
      )
    deploy({ process: { wrap } })
  }
  await until(6, '02:29:59')
  for (const each of batches) each.length = 0
  await until(6, '02:34')
  expect(starts).toHaveLength(5)
  const [first, second, winner] = batches.toSorted((a, b) => a.length - b.length)
  expect(first).toEqual(['inspect log', 'acquire lock', 'inspect log'])
  expect(second).toEqual(first)
  expect(winner!.join(', ').split(', ').toSorted()).toEqual(RUN.join(', ').split(', ').toSorted())
})

test('a run that ends in a data loss is not repeated by a replica that never saw its start', async () => {
  const { deploy, until, starts, runtime, inspect, loseData } = await createCluster()
  const cutOff = new Set<number>()
  for (const index of [0, 1, 2])
    deploy({
      process: {
        wrap: (backend) =>
          createFaultyBackend(
            backend,
            () => (cutOff.has(index) ? { lose: 'request' } : LATENCY),
            runtime,
          ),
      },
      async work() {
        await sleep(runtime, 100)
        if (starts.length < 2) return
        cutOff.add(index)
        await loseData()
        // The other replicas read the empty log first.
        runtime.after(7000, () => cutOff.clear())
      },
    })
  await until(3, '12:00')
  expect(starts).toEqual(['02 02:30', '03 02:30'])
  expect(await inspect()).toMatchObject({ lastSuccess: { attempt: 1 }, lastFailure: undefined })
})

test.for(['@every 2s', '@hourly'])(
  'a lock that blocks a healthy job (%s) is reported as overdue',
  async (cron) => {
    const { deploy, until, starts, warnings, peer } = await createCluster()
    deploy({ cron })
    await until(1, cron === '@hourly' ? '16:30' : '15:00:05')
    const runCount = starts.length
    expect(runCount).toBeGreaterThan(0)
    await peer.locks.acquire('report', { label: 'backup', maxHold: Infinity })
    await until(1, cron === '@hourly' ? '19:00' : '15:00:15')
    expect(starts).toHaveLength(runCount)
    expect(warnings).toContainEqual(expect.stringMatching(/JOB_OVERDUE: .*backup/))
  },
)

test('a trigger during a run gets its attempt as soon as that run has succeeded', async () => {
  const { deploy, until, starts, locks, runtime } = await createCluster()
  deploy({ work: () => sleep(runtime, 120_000) })
  await until(2, '02:31')
  await locks.admin.triggerJob('report')
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 02:32 #2'])
})
