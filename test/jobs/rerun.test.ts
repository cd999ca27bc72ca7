/** What a triggered attempt is told, and the trigger of a chosen occurrence. */

import { expect, test } from 'vitest'
import type { JobContext } from '../../src/index.ts'
import { createCluster, fail, kill } from './cluster.ts'
import { DAY, hang } from './helpers.ts'

const night = (day: number) => new Date(Date.UTC(2026, 0, day, 2, 30))

/** Notes each attempt as its day, with a `t` if it is triggered. */
function record(runs: string[], work?: (context: JobContext) => unknown) {
  return (context: JobContext) => {
    runs.push(`${context.scheduledAt.getUTCDate()}${context.isTriggered ? 't' : ''}`)
    return work?.(context)
  }
}

test('the retries of a triggered attempt are triggered, and the next night is not', async () => {
  const { deploy, until, locks, inspect } = await createCluster()
  const runs: string[] = []
  deploy({ work: record(runs, ({ attempt, isTriggered }) => isTriggered && attempt < 3 && fail()) })
  await until(1, '16:00')
  await locks.admin.triggerJob('report')
  await until(1, '17:00')
  expect(await inspect()).toMatchObject({ isFailing: false, lastSuccess: { isTriggered: true } })
  await until(2, '12:00')
  expect(runs).toEqual(['1t', '1t', '1t', '2'])
})

test("reruns go in order, and leave tonight's failure and its retry as they are", async () => {
  const { deployThree, until, locks, inspect } = await createCluster()
  const runs: string[] = []
  const work = record(
    runs,
    ({ scheduledAt, attempt }) => +scheduledAt === +night(6) && attempt === 1 && fail(),
  )
  deployThree({ work, start: { backoff: '1h' } })
  await until(6, '02:40')
  runs.length = 0
  for (const day of [3, 1, 5, 2])
    await locks.admin.triggerJob('report', { scheduledAt: night(day) })
  await until(6, '03:00')
  expect(await inspect()).toMatchObject({
    isFailing: true,
    dueAt: night(6),
    pendingTrigger: undefined,
    nextRetry: { at: new Date('2026-01-06T03:30Z') },
  })
  await until(7, '12:00')
  expect(runs).toEqual(['3t', '1t', '5t', '2t', '6', '7'])
})

test('a rerun that fails or crashes gets no retry, and shows as a failure', async () => {
  const { deploy, until, locks, inspect } = await createCluster()
  const runs: string[] = []
  const first = deploy({ work: record(runs, ({ isTriggered }) => isTriggered && hang()) })
  await until(3, '12:00')
  await locks.admin.triggerJob('report', { scheduledAt: night(1) })
  await until(3, '12:01')
  kill([first])
  deploy({ work: record(runs, ({ isTriggered }) => isTriggered && fail()) })
  await locks.admin.triggerJob('report', { scheduledAt: night(2) })
  await until(3, '23:00')
  expect(await inspect()).toMatchObject({
    isFailing: true,
    nextRetry: undefined,
    lastFailure: { scheduledAt: night(2), attempt: 2 },
  })
  expect(runs).toEqual(['2', '3', '1t', '2t'])
})

test('a pending trigger keeps its night, and follows the occurrence that is due', async () => {
  const { deploy, until, locks, inspect } = await createCluster()
  const runs: string[] = []
  const { job } = deploy({ work: record(runs) })
  await until(2, '12:00')
  await job.stop()
  for (const day of [2, 2]) await locks.admin.triggerJob('report', { scheduledAt: night(day) })
  expect(await inspect()).toMatchObject({ pendingTrigger: expect.anything() })
  await until(3, '12:00')
  expect(await job.run()).toMatchObject({ status: 'ran', scheduledAt: night(3) })
  expect(await job.run()).toMatchObject({ status: 'ran', scheduledAt: night(2) })
  expect(await job.run()).toMatchObject({ status: 'done' })
  expect(runs).toEqual(['2', '3', '2t'])
})

test('a pause cancels a pending rerun, and a later one runs in spite of it', async () => {
  const { deploy, until, locks } = await createCluster()
  const runs: string[] = []
  const { job } = deploy({ work: record(runs) })
  await until(3, '12:00')
  await job.stop()
  await locks.admin.triggerJob('report', { scheduledAt: night(1) })
  await locks.admin.pauseJob('report')
  await locks.admin.triggerJob('report', { scheduledAt: night(2) })
  job.start()
  await until(4, '12:00')
  expect(runs).toEqual(['2', '3', '2t'])
})

test('after a change of the zone, the time that the status shows names its night', async () => {
  const { deploy, until, locks, inspect } = await createCluster()
  const times: Date[] = []
  const work = ({ scheduledAt }: JobContext) => times.push(scheduledAt)
  const { job } = deploy({ work })
  await until(2, '12:00')
  await job.stop()
  deploy({ work, timeZone: 'Africa/Lagos' })
  await until(3, '12:00')
  const { scheduledAt } = (await inspect())!.attempts.at(-1)!
  await locks.admin.triggerJob('report', { scheduledAt })
  await until(3, '13:00')
  expect(times).toEqual([night(2), new Date('2026-01-03T01:30Z'), night(2)])
})

test.each([
  [
    new Date('2026-01-01T12:00Z'),
    /nearest are 2026-01-01T02:30:00.000Z and 2026-01-02T02:30:00.000Z/,
  ],
  [new Date(+night(1) + 1), /is 2026-01-01T02:30:00.001Z, which is no past occurrence of "report"/],
  [night(4), /the latest is 2026-01-03T02:30:00.000Z/],
  [new Date(8e15), /the latest is 2026-01-03/],
  [new Date(-8e15), /no past occurrence/],
  [new Date(Number.NaN), /an invalid Date; pass a Date/],
  ['2026-01-01T02:30Z', /pass a Date/],
  [null, /pass a Date/],
])('scheduledAt %s is refused', async (scheduledAt, message) => {
  const { deploy, until, locks, inspect } = await createCluster()
  const { job } = deploy()
  await until(3, '12:00')
  await job.stop()
  await expect(locks.admin.triggerJob('report', { scheduledAt } as never)).rejects.toMatchObject({
    code: 'INVALID_ARGUMENT',
    message: expect.stringMatching(message),
  })
  expect(await inspect()).toMatchObject({ pendingTrigger: undefined })
})

test('a hundred reruns can be pending, and each runs once', async () => {
  const { deploy, until, locks, starts } = await createCluster()
  const { job } = deploy()
  await until(1, '16:00')
  await job.stop()
  const rerun = (age: number) =>
    locks.admin.triggerJob('report', { scheduledAt: new Date(+night(1) - age * DAY) })
  for (let age = 1; age <= 100; age += 1) await rerun(age)
  await expect(rerun(101)).rejects.toThrow(/100 pending triggers/)
  job.start()
  await until(1, '17:00')
  expect(starts).toHaveLength(100)
})

test('only the success of its own night mends a failed rerun, and that lasts', async () => {
  const { deploy, until, time, locks, inspect } = await createCluster()
  let isBroken = false
  deploy({ work: () => isBroken && fail() })
  await until(9, '12:00')
  const states: unknown[] = []
  for (const [index, day] of [3, 4, 3, 5, 6, 7, 8].entries()) {
    isBroken = index === 0
    await locks.admin.triggerJob('report', { scheduledAt: night(day) })
    await time.advance(600_000)
    states.push((await inspect())!.isFailing)
  }
  expect(states).toEqual([true, true, false, false, false, false, false])
})

test('the outcomes of a burst of reruns stay until a later run', async () => {
  const { deploy, until, locks, inspect } = await createCluster()
  deploy()
  await until(9, '12:00')
  for (let day = 1; day <= 7; day += 1)
    await locks.admin.triggerJob('report', { scheduledAt: night(day) })
  await until(9, '13:00')
  expect((await inspect())!.attempts.filter(({ isTriggered }) => isTriggered)).toHaveLength(7)
  await until(10, '12:00')
  expect((await inspect())!.attempts.length).toBeLessThanOrEqual(4)
})

test('a rerun gets the time that it names, whether the zone changes before or after', async () => {
  const { deploy, until, locks } = await createCluster()
  const times: Date[] = []
  const { job } = deploy()
  await until(9, '12:00')
  await job.stop()
  await locks.admin.triggerJob('report', { scheduledAt: night(2) })
  deploy({ work: ({ scheduledAt }) => times.push(scheduledAt), timeZone: 'America/New_York' })
  await until(9, '13:00')
  await locks.admin.triggerJob('report', { scheduledAt: night(3) })
  await until(9, '14:00')
  expect(times).toEqual([night(2), night(3)])
})

test('a Date in place of the options is refused', async () => {
  const { locks } = await createCluster()
  await expect(locks.admin.triggerJob('report', night(1) as never)).rejects.toThrow(
    /pass an object/,
  )
})
