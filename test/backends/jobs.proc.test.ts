/** Scheduled jobs on every backend, with one client per replica. */
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { createBackendForUrl } from '../../src/connect.ts'
import type { BackendServer } from '../cli/helpers/servers.ts'
import { BACKEND_SERVERS } from '../cli/helpers/servers.ts'
import { bindCommands } from '../helpers/commands.ts'
import { closeAfterTest } from '../helpers/cleanup.ts'
import { DAILY } from '../helpers/jobs.ts'

const DAY_MS = 86_400_000

describe.each(BACKEND_SERVERS)('%s', (_, start) => {
  let server: BackendServer
  beforeAll(async () => void (server = await start()))
  afterAll(() => server.end())

  /** Only the client's date is shifted. The backend has the real clock. */
  function connectReplica(dayOffset = 0): Locks {
    const runtime = { ...realRuntime, wallMs: () => Date.now() + dayOffset * DAY_MS }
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
    expect(await later.inspect('race')).toBeUndefined()
  })

  test('a call skips a run in progress, and repeats a run that has failed', async () => {
    const [first, second] = [connectReplica(), connectReplica()]
    let fail: ((error: Error) => void) | undefined
    const running = first
      .job('retry', DAILY, () => new Promise((_, reject) => (fail = reject)))
      .run()
    await expect.poll(() => fail).toBeDefined()
    expect(await callJob(second, 'retry')).toBe('running')
    expect(await second.inspectJob('retry')).toMatchObject({
      lastSuccess: undefined,
      currentRun: { owner: { pid: process.pid }, isOverdue: false },
    })
    fail?.(new Error('no paper'))
    await expect(running).rejects.toThrow('no paper')
    expect(await callJob(second, 'retry')).toBe('ran')
  })

  test('the success of the next period replaces the record', async () => {
    const [yesterday, today] = [connectReplica(-1), connectReplica()]
    expect(await callJob(yesterday, 'daily')).toBe('ran')
    const { period, status } = await today.job('daily', DAILY, () => {}).run()
    expect(status).toBe('ran')
    const { inspect } = bindCommands(closeAfterTest(createBackendForUrl(server.url)))
    await expect.poll(async () => (await inspect('job:daily'))?.holders).toHaveLength(1)
    expect((await today.inspectJob('daily'))?.lastSuccess?.period).toEqual(period)
  })

  test('resetJob lets any replica run the same period again', async () => {
    const [first, second] = [connectReplica(), connectReplica()]
    for (const locks of [first, first, second, first]) {
      expect(await callJob(locks, 'reset')).toBe('ran')
      expect(await callJob(second, 'reset')).toBe('done')
      expect(await second.resetJob('reset')).toBe(true)
    }
    expect(await first.resetJob('reset')).toBe(false)
  })

  test('listJobs returns the jobs with a prefix, and list omits their records', async () => {
    const locks = connectReplica()
    for (const name of ['listed/a', 'listed/b', 'unlisted']) await callJob(locks, name)
    const jobs = await Array.fromAsync(connectReplica().listJobs('listed/'))
    expect(jobs.map(({ name }) => name).sort()).toEqual(['listed/a', 'listed/b'])
    expect(await Array.fromAsync(locks.list('listed/'))).toEqual([])
  })
})
