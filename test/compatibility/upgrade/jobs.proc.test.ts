/** Jobs of an earlier version beside those of the present version, on one log. */

import { basename } from 'node:path'
import { afterAll, beforeAll, expect, test } from 'vitest'
import { connect, type JobContext, type Locks } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DAILY, NOON_TIME_ZONE } from '../../harness/helpers/jobs.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { checkOutBaseline, checkOutFirstRelease, loadConnect } from './versions.ts'

const DAY_MS = 86_400_000
const PATIENCE = { timeout: 60_000 }
const baseline = checkOutBaseline()
const firstRelease = checkOutFirstRelease()
let redis: RedisServer

beforeAll(async () => void (redis = await RedisServer.start()))
afterAll(() => redis.end())

async function connectBoth(root: string): Promise<{ old: Locks; present: Locks }> {
  const release = (await loadConnect(root)) as { connect: typeof connect }
  const options = { prefix: `${basename(root)}:`, logger: { warn() {}, debug() {} } }
  const old = closeAfterTest(release.connect(redis.url, options))
  const present = closeAfterTest(connect(redis.url, options))
  // The first call loads the backend, which Vitest must compile. That can outlast a request.
  for (const client of [old, present]) await client.run('warm-up', { wait: '2m' }, () => {})
  return { old, present }
}

test('old and new replicas take over from each other, and repeat no occurrence', async () => {
  const { old, present } = await connectBoth(baseline)
  const runs: { at: number; client: Locks }[] = []
  const [oldJob, presentJob] = [old, present].map((client) =>
    client.job('shared', { cron: '* * * * * *' }, ({ scheduledAt }) =>
      runs.push({ at: scheduledAt.getTime(), client }),
    ),
  )
  const untilMoreRuns = async (accepts: (client: Locks) => boolean): Promise<void> => {
    const { length } = runs
    const count = () => runs.slice(length).filter(({ client }) => accepts(client)).length
    await expect.poll(count, PATIENCE).toBeGreaterThanOrEqual(2)
  }
  oldJob!.start()
  await untilMoreRuns((client) => client === old)
  presentJob!.start()
  await untilMoreRuns(() => true)
  await oldJob!.stop()
  await untilMoreRuns((client) => client === present)
  oldJob!.start()
  await presentJob!.stop()
  await untilMoreRuns((client) => client === old)
  await oldJob!.stop()
  const times = runs.map(({ at }) => at)
  expect(times).toEqual([...new Set(times)].toSorted((a, b) => a - b))
})

test.each([
  ['the baseline', baseline],
  ['the first release', firstRelease],
])('a success of %s counts in a new zone, and its records stay whole', async (_, root) => {
  const { old, present } = await connectBoth(root)
  const { scheduledAt } = await old.job('moved', DAILY, () => {}).run()
  await old.admin.pauseJob('moved', { reason: 'outage' })
  const { attempts, pause } = (await old.admin.inspectJob('moved'))!
  await present.admin.resumeJob('moved')
  expect(pause).toMatchObject({ reason: 'outage' })
  // One hour to the west, it is still the same day.
  const timeZone = NOON_TIME_ZONE.replace(/[+-]\d+/, (hours) =>
    (Number(hours) + 1).toLocaleString('en', { signDisplay: 'always' }),
  )
  expect(await present.job('moved', { ...DAILY, timeZone }, () => {}).run()).toMatchObject({
    status: 'done',
  })
  for (const { admin } of [old, present])
    expect(await admin.inspectJob('moved')).toMatchObject({
      lastSuccess: { scheduledAt },
      attempts: attempts.map(({ startedAt, finishedAt }) => ({ startedAt, finishedAt })),
    })
})

test('the first release leaves a rerun to a new replica, and ignores the record of a removal', async () => {
  const { old, present } = await connectBoth(firstRelease)
  const runs: string[] = []
  const define = (client: Locks, who: string) =>
    client.job('rerun', DAILY, ({ scheduledAt }: JobContext) => runs.push(`${who} ${+scheduledAt}`))
  const [oldJob, presentJob] = [define(old, 'old'), define(present, 'new')]
  const today = +(await oldJob.run()).scheduledAt
  await present.admin.triggerJob('rerun', { scheduledAt: new Date(today - DAY_MS) })
  await present.admin.triggerJob('rerun')
  for (const job of [oldJob, oldJob, presentJob, oldJob, presentJob]) await job.run()
  expect(runs).toEqual([`old ${today}`, `old ${today}`, `new ${today - DAY_MS}`])
  await present.admin.removeJob('rerun')
  expect(await old.admin.inspectJob('rerun')).toBeUndefined()
  expect(await oldJob.run()).toMatchObject({ status: 'ran' })
  expect(await presentJob.run()).toMatchObject({ status: 'done' })
})

test('the baseline reads a success and a pause that a new process has written back', async () => {
  const { old, present } = await connectBoth(baseline)
  const [oldJob, presentJob] = [old, present].map((client) => client.job('lost', DAILY, () => {}))
  await oldJob!.run()
  await old.admin.pauseJob('lost', { reason: 'outage' })
  await presentJob!.run()
  const { lastSuccess, pause } = (await old.admin.inspectJob('lost'))!
  await redis.kill()
  await redis.start()
  expect(await old.admin.inspectJob('lost')).toBeUndefined()
  expect(await presentJob!.run()).toMatchObject({ status: 'paused' })
  expect(await old.admin.inspectJob('lost')).toMatchObject({ lastSuccess, pause })
  expect(await old.admin.resumeJob('lost')).toBe(true)
  for (const job of [oldJob, presentJob]) expect(await job!.run()).toMatchObject({ status: 'done' })
})

test('the baseline reads the attempts that follow a shutdown', async () => {
  const closing = (await connectBoth(baseline)).present
  const { old, present } = await connectBoth(baseline)
  const interrupted = closing.job('deployed', DAILY, () => void closing.close()).run()
  await expect(interrupted).rejects.toMatchObject({ code: 'CLOSED' })
  await present.job('deployed', DAILY, () => {}).run({ wait: '1m' })
  expect(await old.admin.inspectJob('deployed')).toMatchObject({
    lastFailure: { attempt: 1, error: { code: 'CLOSED' } },
    lastSuccess: { attempt: 2 },
    isFailing: false,
  })
})
