/** A graceful shutdown during a run costs no attempt and no backoff. */

import { expect, test } from 'vitest'
import { createCluster, fail, kill, type ReplicaOptions } from './cluster.ts'
import { hang, MINUTE, sleep, untilAborted } from './helpers.ts'

const takeTenMinutes: ReplicaOptions['work'] = (context, { runtime }) =>
  Promise.race([sleep(runtime, 10 * MINUTE), untilAborted(context)])

const listAttempts = (warnings: readonly string[]) =>
  warnings.map((warning) => /in attempt (.*) for /.exec(warning)?.[1])

/** Replaces the only replica at each of the times, as a rolling deploy does. */
async function redeployAt(clocks: readonly string[], options: ReplicaOptions) {
  const cluster = await createCluster()
  let replica = cluster.deploy(options)
  for (const clock of clocks) {
    await cluster.until(2, clock)
    const old = replica
    replica = cluster.deploy(options)
    await cluster.time.advance(1000)
    await cluster.time.runUntilSettled(old.locks.close())
  }
  return { ...cluster, replica }
}

test('a run outlasts more deploys than it has attempts, and is not failing meanwhile', async () => {
  const { until, starts, warnings, inspect } = await redeployAt(
    ['02:32', '02:34', '02:36', '02:38'],
    { work: takeTenMinutes },
  )
  expect(await inspect()).toMatchObject({ isFailing: false, hasGivenUp: false })
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 02:32 #2', '02 02:34 #3', '02 02:36 #4', '02 02:38 #5'])
  expect(listAttempts(warnings)).toEqual(
    [1, 2, 3, 4].map((n) => `${n} (which does not count, and starts again)`),
  )
  expect(await inspect()).toMatchObject({ lastSuccess: { attempt: 5 }, isFailing: false })
})

test('another replica takes over without waiting for its next poll', async () => {
  const { starts, time } = await redeployAt(['02:32'], { work: takeTenMinutes })
  await time.advance(100)
  expect(starts).toEqual(['02 02:30', '02 02:32 #2'])
})

test('the failures after a shutdown have all their attempts, and the first backoff', async () => {
  const { until, starts, warnings, inspect } = await redeployAt(['02:32'], {
    work: (context) => (context.attempt === 1 ? untilAborted(context) : fail()),
  })
  await until(2, '02:32:30')
  expect(await inspect()).toMatchObject({
    isFailing: true,
    nextRetry: { attempt: 3, maxAttempts: 4 },
  })
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 02:32 #2', '02 02:33 #3', '02 02:35 #4'])
  expect(listAttempts(warnings).slice(1)).toEqual([
    '2 (failure 1 of 3)',
    '3 (failure 2 of 3)',
    '4 (failure 3 of 3)',
  ])
  expect(await inspect()).toMatchObject({ hasGivenUp: true })
})

test('a shutdown during the last attempt does not use it up', async () => {
  const { until, starts } = await redeployAt(['02:40'], {
    start: { attempts: 2 },
    work: (context) => (context.attempt === 2 ? untilAborted(context) : fail()),
  })
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 02:31 #2', '02 02:40 #3'])
})

test('attempts: 1 means at most once', async () => {
  const { until, starts, warnings, inspect } = await redeployAt(['02:32'], {
    work: takeTenMinutes,
    start: { attempts: 1 },
  })
  await until(2, '12:00')
  expect([starts, listAttempts(warnings)]).toEqual([['02 02:30'], ['1 of 1']])
  expect(await inspect()).toMatchObject({ isFailing: true, hasGivenUp: true })
})

test('a crash after a shutdown counts', async () => {
  const options = { work: takeTenMinutes, start: { attempts: 2 } }
  const { until, starts, replica, deploy } = await redeployAt(['02:32'], options)
  await until(2, '02:33')
  kill([replica])
  const third = deploy(options)
  await until(2, '02:40')
  kill([third])
  deploy(options)
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 02:32 #2', expect.stringMatching(/#3$/)])
})

test('a job that causes its own shutdown ends after ten free attempts', async () => {
  const { deploy, until, starts, inspect } = await createCluster()
  const options: ReplicaOptions = {
    work(context, { locks, runtime }) {
      runtime.after(1000, () => void locks.close().then(() => deploy(options)))
      return untilAborted(context)
    },
  }
  deploy(options)
  await until(2, '23:00')
  expect(starts).toHaveLength(10 + 3)
  expect(await inspect()).toMatchObject({ isFailing: true, hasGivenUp: true })
})

test('a shutdown is free even if the process is killed before its function ends', async () => {
  const { deploy, until, starts, time } = await createCluster()
  const start = { attempts: 2, backoff: '1h' } as const
  const first = deploy({ work: hang, start })
  await until(2, '02:32')
  deploy({ work: fail, start })
  void first.locks.close()
  await time.advance(1000)
  kill([first])
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 02:32 #2', '02 03:32 #3'])
})

test('a job is failing once shutdowns have cost it a whole occurrence', async () => {
  const { until, inspect } = await redeployAt(['01:40', '02:20'], {
    cron: '@hourly',
    work: (context) =>
      context.scheduledAt.getTime() < Date.parse('2026-01-02T01:00Z')
        ? undefined
        : untilAborted(context),
  })
  await until(2, '02:21')
  expect(await inspect()).toMatchObject({ isFailing: true, currentRun: expect.anything() })
})

test('a job is failing if no replica takes over within a minute', async () => {
  const { deploy, until, inspect, time } = await createCluster()
  const { locks } = deploy({ work: takeTenMinutes })
  await until(2, '02:32')
  await time.runUntilSettled(locks.close())
  await until(2, '02:32:50')
  expect(await inspect()).toMatchObject({ isFailing: false })
  await until(2, '02:33:10')
  expect(await inspect()).toMatchObject({ isFailing: true })
})
