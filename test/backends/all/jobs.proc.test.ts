/** Scheduled jobs on every backend, with one client per replica. */

import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import { connect, type JobContext, type Locks } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { BACKEND_SERVERS, type BackendServer } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { collectWarnings } from '../../harness/helpers/world.ts'

const DAY_MS = 86_400_000
const EVERY_SECOND = { cron: '* * * * * *' }
const KEPT_SUCCESS_COUNT = 3

describe.each(BACKEND_SERVERS)('%s', (kind, start) => {
  const hasClock = kind !== 'etcd'
  let server: BackendServer
  beforeAll(async () => void (server = await start()))
  afterAll(() => server.end())

  /** Only the client's date is shifted. The backend has the real clock. */
  function connectReplica(skewMs = 0): Locks {
    const runtime = { ...realRuntime, wallMs: () => Date.now() + skewMs }
    return closeAfterTest(connect(createBackendForUrl(server.url), { runtime }))
  }

  async function callJob(locks: Locks, name: string): Promise<string> {
    return (await locks.job(name, DAILY, () => {}).run()).status
  }

  test('one of several concurrent calls runs the job, and its record outlives the client', async () => {
    const replicas = [connectReplica(), connectReplica(), connectReplica()]
    const statuses = await Promise.all(replicas.map((locks) => callJob(locks, 'race')))
    expect(statuses.filter((status) => status === 'ran')).toHaveLength(1)
    await Promise.all(replicas.map((locks) => locks.close()))
    const later = connectReplica()
    expect(await callJob(later, 'race')).toBe('done')
    expect(await later.admin.inspect('race')).toBeUndefined()
  })

  test('a call skips a run in progress, and repeats a run that has failed', async () => {
    const [first, second] = [connectReplica(), connectReplica()]
    let fail: ((error: Error) => void) | undefined
    const running = first
      .job('retry', DAILY, () => new Promise((_, reject) => (fail = reject)))
      .run()
    await expect.poll(() => fail).toBeDefined()
    expect(await callJob(second, 'retry')).toBe('running')
    expect(await second.admin.inspectJob('retry')).toMatchObject({
      lastSuccess: undefined,
      currentRun: { owner: { pid: process.pid }, isOverdue: false },
    })
    fail?.(new Error('no paper'))
    await expect(running).rejects.toThrow('no paper')
    expect(await callJob(second, 'retry')).toBe('ran')
  })

  test('a started job runs each occurrence on one replica, retries, and prunes its log', async () => {
    collectWarnings()
    const runs: { scheduledAt: number; attempt: number; hasFailed: boolean }[] = []
    const log: string[] = []
    const work = async ({ scheduledAt, attempt }: JobContext): Promise<void> => {
      // On a busy machine, the next occurrence may come before the retry. Then fail again.
      const hasFailed = attempt === 1 && runs.every((run) => run.hasFailed)
      runs.push({ scheduledAt: scheduledAt.getTime(), attempt, hasFailed })
      log.push(scheduledAt.getTime() <= Date.now() ? 'start' : 'early start')
      await sleep(20)
      log.push('end')
      if (hasFailed) throw new RangeError('no paper')
    }
    const replicas = [connectReplica(), connectReplica(), connectReplica()]
    const jobs = replicas.map((locks) =>
      locks.job('started', EVERY_SECOND, work).start({ backoff: 10 }),
    )
    const getSuccesses = (): typeof runs => runs.filter(({ hasFailed }) => !hasFailed)
    await expect.poll(() => getSuccesses().length).toBeGreaterThan(KEPT_SUCCESS_COUNT)
    await Promise.all(jobs.map((job) => job.stop()))

    expect(log).toEqual(runs.flatMap(() => ['start', 'end']))
    const [retry, ...later] = getSuccesses()
    const failures = runs.filter(({ hasFailed }) => hasFailed)
    expect(retry).toMatchObject({ scheduledAt: failures.at(-1)?.scheduledAt, attempt: 2 })
    expect(later.map(({ attempt }) => attempt)).toEqual(later.map(() => 1))
    const occurrences = [...failures, ...later].map(({ scheduledAt }) => scheduledAt)
    expect(occurrences).toEqual([...new Set(occurrences)].sort((a, b) => a - b))
    expect(await connectReplica().admin.inspectJob('started')).toMatchObject({
      isFailing: false,
      lastFailure: { scheduledAt: new Date(retry!.scheduledAt), error: { name: 'RangeError' } },
      lastSuccess: { scheduledAt: new Date(occurrences.at(-1)!) },
    })
    const { inspect } = bindCommands(closeAfterTest(createBackendForUrl(server.url)))
    const countRecords = async (type: string): Promise<number> =>
      (await inspect('job:started'))!.holders.filter(({ metadata }) =>
        metadata?.includes(`"type":"${type}"`),
      ).length
    await expect
      .poll(() => Promise.all(['defined', 'started', 'succeeded'].map(countRecords)))
      .toEqual([0, 0, KEPT_SUCCESS_COUNT])
  })

  test.runIf(hasClock)(
    'a replica whose clock is a day ahead neither runs a job early nor stops it',
    async () => {
      collectWarnings()
      const runs: { scheduledAt: number; startedAt: number }[] = []
      const work = ({ scheduledAt }: JobContext): void =>
        void runs.push({ scheduledAt: scheduledAt.getTime(), startedAt: Date.now() })
      for (const locks of [connectReplica(DAY_MS), connectReplica()]) {
        const runCount = runs.length
        const job = locks.job('skewed', EVERY_SECOND, work).start()
        await expect.poll(() => runs.length).toBeGreaterThan(runCount)
        await job.stop()
      }
      expect(runs.filter(({ scheduledAt, startedAt }) => startedAt < scheduledAt)).toEqual([])
      expect(await callJob(connectReplica(DAY_MS), 'skewed-daily')).toBe('ran')
      expect(await callJob(connectReplica(), 'skewed-daily')).toBe('done')
    },
  )

  test.for([0, 60_000])(
    'only a server without a clock warns of a replica that is ahead: by %i ms',
    async (skewMs) => {
      const warnings = collectWarnings()
      expect(await callJob(connectReplica(skewMs), `ahead-${skewMs}`)).toBe('ran')
      expect(await callJob(connectReplica(), `ahead-${skewMs}`)).toBe('done')
      expect(
        warnings.filter((warning) => warning.includes('HOLDFAST_JOB_CLOCK_SKEW')),
      ).toHaveLength(!hasClock && skewMs > 0 ? 1 : 0)
    },
  )

  test('three replicas run each occurrence of an interval once', async () => {
    collectWarnings()
    const runs: number[] = []
    const work = ({ scheduledAt }: JobContext) => runs.push(scheduledAt.getTime())
    const jobs = [0, 1, 2].map(() =>
      connectReplica().job('interval', { cron: '@every 1.1s' }, work).start(),
    )
    await expect.poll(() => runs.length).toBeGreaterThan(KEPT_SUCCESS_COUNT)
    await Promise.all(jobs.map((job) => job.stop()))
    expect(runs).toEqual([...new Set(runs)].sort((a, b) => a - b))
    expect(runs.filter((at) => at % 1100 !== 0)).toEqual([])
  })

  test('a job can be triggered right after start()', async () => {
    const locks = connectReplica()
    const runs: JobContext[] = []
    const job = locks.job('fresh', DAILY, (context) => runs.push(context)).start()
    await locks.admin.triggerJob('fresh')
    await expect.poll(() => runs).toMatchObject([{ isTriggered: true }])
    await job.stop()
  })

  test('removeJob lets any replica run the same occurrence again', async () => {
    const [first, second] = [connectReplica(), connectReplica()]
    for (const locks of [first, first, second, first]) {
      expect(await callJob(locks, 'reset')).toBe('ran')
      expect(await callJob(second, 'reset')).toBe('done')
      await second.admin.removeJob('reset')
    }
    await first.admin.removeJob('reset')
    expect(await first.admin.inspectJob('reset')).toBeUndefined()
    await expect(first.admin.removeJob('rest')).rejects.toMatchObject({ code: 'JOB_NOT_FOUND' })
  })

  test('a paused job runs only when it is triggered, on one of its replicas', async () => {
    const runs: JobContext[] = []
    const { admin } = connectReplica()
    expect(await callJob(connectReplica(), 'operated')).toBe('ran')
    await admin.pauseJob('operated', { reason: 'provider outage' })
    for (const locks of [connectReplica(), connectReplica()])
      locks.job('operated', EVERY_SECOND, (context) => runs.push(context)).start()
    await expect
      .poll(() => admin.inspectJob('operated'))
      .toMatchObject({
        schedule: '* * * * * * (UTC)',
        pause: { reason: 'provider outage', owner: { pid: process.pid } },
      })
    await admin.triggerJob('operated')
    await expect
      .poll(() => admin.inspectJob('operated'))
      .toMatchObject({
        pendingTrigger: undefined,
        lastSuccess: { isTriggered: true },
      })
    expect(runs).toMatchObject([{ isTriggered: true }])
    expect(await admin.resumeJob('operated')).toBe(true)
    await expect.poll(() => runs[1]).toMatchObject({ isTriggered: false })
  })

  test.runIf(!/mysql|mongodb/.test(kind))(
    'a notification wakes an idle job before its next poll',
    async () => {
      // Only timers of the length of a poll never fire.
      const after: typeof realRuntime.after = (ms, ...rest) =>
        realRuntime.after(ms === 15_000 ? DAY_MS : ms, ...rest)
      const locks = closeAfterTest(
        connect(createBackendForUrl(server.url), { runtime: { ...realRuntime, after } }),
      )
      let runCount = 0
      locks.job('idle', DAILY, () => (runCount += 1)).start()
      const { admin } = connectReplica()
      await expect.poll(() => admin.inspectJob('idle')).toBeDefined()
      for (const count of [1, 2]) {
        await admin.triggerJob('idle')
        await expect
          .poll(() => admin.inspectJob('idle'))
          .toMatchObject({ lastSuccess: { attempt: count }, currentRun: undefined })
      }
      expect(runCount).toBe(2)
    },
  )

  test('listJobs returns the jobs with a prefix, and list omits their records', async () => {
    const locks = connectReplica()
    for (const name of ['listed/a', 'listed/b', 'unlisted']) await callJob(locks, name)
    const jobs = await Array.fromAsync(connectReplica().admin.listJobs('listed/'))
    expect(jobs.map(({ name }) => name).sort()).toEqual(['listed/a', 'listed/b'])
    expect(await Array.fromAsync(locks.admin.list('listed/'))).toEqual([])
  })
})
