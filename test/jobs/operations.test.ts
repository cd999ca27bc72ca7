/** Pausing, resuming and triggering a job, and what its status says about the next step. */

import { setTimeout as realSleep } from 'node:timers/promises'
import { assert, describe, expect, test } from 'vitest'
import type { Backend, BackendEvent } from '../../src/contract.ts'
import type { JobContext } from '../../src/index.ts'
import { interceptCommands, listAllQueues } from '../harness/helpers/commands.ts'
import { createCluster, fail, kill } from './cluster.ts'
import { DAY, MINUTE, collectJobEvents, hang, sleep, withoutServerClock } from './helpers.ts'

const withoutNotifications = ({ watch: _watch, ...backend }: Backend): Backend => ({
  ...backend,
  kind: 'polled',
})
const findMisses = (warnings: readonly string[]) => warnings.filter((text) => /MISSED/.test(text))

describe('a pause', () => {
  test('skips occurrences without an alarm, and says who paused the job, when and why', async () => {
    const { deployThree, until, starts, warnings, locks, inspect } = await createCluster()
    deployThree({ start: { startWithin: '1h' } })
    await until(2, '12:00')
    await locks.admin.pauseJob('report', { reason: 'provider outage' })
    await until(5, '12:00')
    expect(await inspect()).toMatchObject({
      isMissed: false,
      pause: {
        reason: 'provider outage',
        requestedAt: new Date('2026-01-02T12:00Z'),
        owner: { pid: expect.any(Number) },
      },
    })
    expect(await locks.admin.resumeJob('report')).toBe(true)
    await until(5, '13:00')
    expect(await inspect()).toMatchObject({ isMissed: false, pause: undefined })
    await until(6, '12:00')
    expect([starts, warnings]).toEqual([['02 02:30', '06 02:30'], []])
  })

  test('lets a run in progress finish, and holds back a retry until it ends', async () => {
    const { deploy, until, starts, locks, inspect } = await createCluster()
    deploy({
      work: ({ attempt }, { runtime }) =>
        sleep(runtime, 10 * MINUTE).then(() => attempt === 1 && fail()),
    })
    await until(2, '02:35')
    await locks.admin.pauseJob('report')
    await until(2, '12:00')
    expect(await inspect()).toMatchObject({
      lastFailure: { error: { code: 'E_LOGIN' } },
      nextRetry: undefined,
      hasGivenUp: false,
    })
    await locks.admin.resumeJob('report')
    await until(2, '13:00')
    expect(starts).toEqual(['02 02:30', '02 12:00 #2'])
  })

  test('survives a deploy with another schedule, and months without a replica', async () => {
    const { deploy, until, starts, warnings, locks, inspect } = await createCluster()
    const first = deploy()
    await until(1, '16:00')
    await locks.admin.pauseJob('report')
    kill([first])
    await until(90, '12:00')
    expect(await Array.fromAsync(locks.admin.listJobs())).toMatchObject([
      { pause: {}, isMissed: false },
    ])
    deploy({ cron: '@hourly' })
    await until(90, '14:30')
    expect(await inspect()).toMatchObject({ schedule: '@hourly (UTC)', pause: {} })
    await locks.admin.resumeJob('report')
    await until(90, '15:30')
    expect([starts, warnings]).toEqual([['31 15:00'], []])
  })

  test('is not caught up by a replica that was cut off throughout', async () => {
    const { deploy, until, starts, warnings, locks, server } = await createCluster()
    const cron = '30 * * * *'
    await locks.job('report', { cron }, () => {}).run()
    server.isDown = true
    deploy({ cron })
    await locks.admin.pauseJob('report')
    await until(1, '16:40')
    await locks.admin.resumeJob('report')
    server.isDown = false
    await until(1, '18:00')
    expect([starts, findMisses(warnings)]).toEqual([['01 17:30'], []])
  })

  test.for([
    { cron: '@daily', skippedDay: 2, nextDay: 3 },
    { cron: '@weekly', skippedDay: 4, nextDay: 11 },
    { cron: '@monthly', skippedDay: 32, nextDay: 60 },
    { cron: '@yearly', skippedDay: 366, nextDay: 731 },
  ])('is not caught up at any time before the next occurrence of $cron', async (schedule) => {
    const { cron, skippedDay, nextDay } = schedule
    const { deploy, starts, locks, time, until, inspect } = await createCluster()
    await locks.job('report', { cron }, () => {}).run()
    await locks.admin.pauseJob('report')
    await until(skippedDay, '00:10')
    await locks.admin.resumeJob('report')
    for (let tenths = 1; tenths <= 10; tenths += 1) {
      await time.advance(((nextDay - skippedDay) * DAY) / 10)
      const replica = deploy({ cron })
      await time.advance(MINUTE)
      kill([replica])
      expect(starts, `after ${tenths} tenths of the period`).toHaveLength(tenths < 10 ? 0 : 1)
      expect(await inspect()).toMatchObject({ isMissed: false })
    }
  })

  test("ends on a server without a clock, even if the operator's is a week ahead", async () => {
    const { deploy, until, starts, createProcess } = await createCluster()
    deploy({ process: { wrap: withoutServerClock } })
    const operator = createProcess({ wrap: withoutServerClock })
    operator.runtime.shiftWallClock(7 * DAY)
    await until(1, '16:00')
    await operator.locks.admin.pauseJob('report')
    await until(2, '12:00')
    await operator.locks.admin.resumeJob('report')
    await until(3, '12:00')
    expect(starts).toEqual(['03 02:30'])
  })

  test('is not caught up after a crash that was recorded only after the resume', async () => {
    const { deploy, until, starts, warnings, locks, inspect } = await createCluster()
    const crashed = deploy({ work: hang })
    await until(2, '02:31')
    kill([crashed])
    await locks.admin.pauseJob('report')
    await until(5, '12:00')
    await locks.admin.resumeJob('report')
    for (const clock of ['12:05', '13:00']) {
      deploy()
      await until(5, clock)
    }
    expect([starts, findMisses(warnings)]).toEqual([['02 02:30'], []])
    expect(await inspect()).toMatchObject({ isMissed: false })
  })

  test('raises no alarm if a triggered run spans the skipped occurrence and the resume', async () => {
    const { deploy, until, locks, inspect } = await createCluster()
    deploy({ work: (_, { runtime }) => sleep(runtime, 20 * MINUTE) })
    await until(2, '02:20')
    await locks.admin.pauseJob('report')
    await locks.admin.triggerJob('report')
    await until(2, '02:35')
    await locks.admin.resumeJob('report')
    await until(2, '20:00')
    expect(await inspect()).toMatchObject({ isMissed: false, lastSuccess: { isTriggered: true } })
  })

  test.for([{ requestMs: MINUTE }, { duplicateAfterMs: MINUTE }])(
    'does not come back after a resume, if its write arrives late: %o',
    async (fault) => {
      const { locks, time, createProcess, inspect } = await createCluster()
      await locks.job('report', { cron: '@daily' }, () => {}).run()
      const operator = createProcess({
        plan: (op, { name }) => (op === 'acquire' && name === 'job:report' ? fault : undefined),
      })
      await time.runUntilSettled(operator.locks.admin.pauseJob('report').catch(() => {}))
      await locks.admin.pauseJob('report')
      await locks.admin.resumeJob('report')
      await time.advance(2 * MINUTE)
      expect(await inspect()).toMatchObject({ pause: undefined })
    },
  )

  test.for(['pauseJob', 'resumeJob', 'removeJob'] as const)(
    'stays if it is confirmed while a failing %s is in flight',
    async (method) => {
      const { locks, time, until, createProcess, inspect } = await createCluster()
      await locks.job('report', { cron: '@daily' }, () => {}).run()
      if (method !== 'pauseJob') {
        await locks.admin.pauseJob('report')
        // By then, the pause is the only record.
        await until(20, '12:00')
      }
      const operator = createProcess({
        plan: (op, { name }) => {
          if (name !== 'job:report') return undefined
          if (op === 'release') return { requestMs: MINUTE }
          return op === 'acquire' && method === 'pauseJob' ? { lose: 'reply' } : undefined
        },
      })
      const failing = operator.locks.admin[method]('report').catch((error: unknown) => error)
      await time.advance(100)
      expect(await locks.admin.pauseJob('report')).toBe(false)
      await time.advance(5 * MINUTE)
      expect(await failing).toMatchObject({ code: 'UNAVAILABLE' })
      expect((await inspect())?.pause).toBeDefined()
    },
  )

  test('keeps its owner and its time if it is repeated, and the log does not grow', async () => {
    const { locks, time, inspect, sharedBackend } = await createCluster()
    await locks.job('report', { cron: '@daily' }, () => {}).run()
    await locks.admin.pauseJob('report', { operator: 'ann' })
    const read = async () => {
      await time.advance(10 * MINUTE)
      const queues = await listAllQueues(sharedBackend)
      return [(await inspect())?.pause, queues.map(({ holders }) => holders.length)]
    }
    const before = await read()
    await locks.admin.pauseJob('report', { operator: 'bob' })
    expect(await read()).toEqual(before)
  })

  test('stops run(), except after a trigger', async () => {
    const { locks, until } = await createCluster()
    const job = locks.job('report', { cron: '@daily' }, ({ isTriggered }) => isTriggered)
    await job.run()
    await locks.admin.pauseJob('report', { operator: 'ann' })
    await until(2, '12:00')
    const paused = await job.run({ wait: '1m' })
    expect(paused).toMatchObject({ status: 'paused', reason: undefined })
    expect(JSON.parse(JSON.stringify(paused)).owner).toEqual({ label: 'ann' })
    await locks.admin.triggerJob('report')
    expect([await job.run(), await job.run()]).toMatchObject([
      { value: true },
      { status: 'paused' },
    ])
  })

  test('is reported to the metrics at once, and so is its end', async () => {
    const { deploy, until, locks } = await createCluster()
    const events = collectJobEvents()
    deploy()
    await until(1, '16:00')
    await locks.admin.pauseJob('report')
    await until(1, '16:00:01')
    expect(events.at(-1)?.pausedAt).toEqual(new Date('2026-01-01T16:00Z'))
    await locks.admin.resumeJob('report')
    await until(1, '16:00:02')
    expect(events.at(-1)?.pausedAt).toBeUndefined()
  })

  test('keeps its reason if another operator pauses the job without one', async () => {
    const { locks, inspect } = await createCluster()
    await locks.job('report', { cron: '@daily' }, () => {}).run()
    expect(await locks.admin.pauseJob('report', { reason: 'outage', operator: 'ann' })).toBe(true)
    expect(await locks.admin.pauseJob('report')).toBe(false)
    expect(await inspect()).toMatchObject({ pause: { reason: 'outage', owner: { label: 'ann' } } })
    await locks.admin.pauseJob('report', { reason: 'audit' })
    expect(await inspect()).toMatchObject({ pause: { reason: 'audit' } })
  })

  test('resuming a job that is not paused hides no missed occurrence', async () => {
    const { locks, until, inspect } = await createCluster()
    await locks.job('report', { cron: '@daily' }, () => {}).run()
    await until(2, '12:00')
    expect(await locks.admin.resumeJob('report')).toBe(false)
    expect(await inspect()).toMatchObject({ isMissed: true })
  })
})

describe('a trigger', () => {
  test('is one more attempt at the latest occurrence, and keeps the history and the schedule', async () => {
    const { deployThree, until, starts, locks, inspect } = await createCluster()
    const contexts: JobContext[] = []
    deployThree({
      work: (context) => void contexts.push(context),
      start: { attempts: 1, startWithin: '1m' },
    })
    await until(2, '12:00')
    await locks.admin.triggerJob('report')
    await until(2, '12:00:01')
    const scheduledAt = new Date('2026-01-02T02:30Z')
    expect(contexts).toMatchObject([
      { scheduledAt, isTriggered: false },
      { scheduledAt, isTriggered: true },
    ])
    expect(await inspect()).toMatchObject({
      pendingTrigger: undefined,
      dueAt: new Date('2026-01-03T02:30Z'),
      lastSuccess: { attempt: 2, isTriggered: true },
    })
    await until(3, '12:00')
    expect(starts).toEqual(['02 02:30', '02 12:00 #2', '03 02:30'])
  })

  test('follows a run in progress, and several of them share one attempt', async () => {
    const { deployThree, until, starts, locks } = await createCluster()
    deployThree({ work: (_, { runtime }) => sleep(runtime, 10 * MINUTE) })
    await until(2, '02:35')
    await Promise.all([1, 2, 3].map(() => locks.admin.triggerJob('report')))
    await locks.admin.triggerJob('report')
    await until(2, '12:00')
    expect(starts).toEqual(['02 02:30', '02 02:40 #2'])
  })

  test('stays pending without a replica, until a pause cancels it', async () => {
    const { deploy, until, starts, locks, inspect } = await createCluster()
    await locks.job('report', { cron: '30 2 * * *' }, () => {}).run()
    await locks.admin.triggerJob('report', { reason: 'new prices' })
    await until(1, '20:00')
    expect(await inspect()).toMatchObject({ pendingTrigger: { reason: 'new prices' } })
    const replica = deploy()
    await until(1, '21:00')
    kill([replica])
    await locks.admin.triggerJob('report')
    await locks.admin.pauseJob('report')
    deploy()
    await until(1, '22:00')
    expect(starts).toEqual(['01 20:00 #2'])
  })

  test('stays pending for a week after the last one', async () => {
    const { deploy, until, starts, locks } = await createCluster()
    await locks.job('report', { cron: '30 2 * * *' }, () => {}).run()
    await locks.admin.pauseJob('report')
    await locks.admin.triggerJob('report')
    await until(7, '12:00')
    await locks.admin.triggerJob('report')
    await until(13, '12:00')
    deploy()
    await until(13, '13:00')
    expect(starts).toEqual(['13 12:00'])
  })

  test('does not run again after a crash under a more frequent schedule', async () => {
    const { deploy, until, starts, locks } = await createCluster()
    await locks.job('report', { cron: '@monthly' }, () => {}).run()
    await locks.admin.triggerJob('report')
    const crashed = deploy({ cron: '@hourly', work: hang })
    await until(1, '15:01')
    kill([crashed])
    await until(12, '12:10')
    const triggers: boolean[] = []
    deploy({ cron: '@hourly', work: ({ isTriggered }) => triggers.push(isTriggered) })
    await until(12, '13:10')
    expect([starts[0], triggers.includes(true)]).toEqual(['01 15:00', false])
  })

  test('is used up by an attempt that crashes, which shows as a failure', async () => {
    const { deploy, until, starts, locks, inspect } = await createCluster()
    const first = deploy({ work: ({ isTriggered }) => isTriggered && hang() })
    await until(2, '12:00')
    await locks.admin.triggerJob('report')
    await until(2, '12:01')
    kill([first])
    deploy()
    await until(2, '18:00')
    expect(starts).toEqual(['02 02:30', '02 12:00 #2'])
    expect(await inspect()).toMatchObject({
      isFailing: true,
      pendingTrigger: undefined,
      nextRetry: undefined,
    })
  })

  test('does not come back when the record of its attempt expires', async () => {
    const { deploy, until, starts, locks, inspect } = await createCluster()
    // Loses the removals of obsolete records.
    const plan = (op: string, { name }: { name: string }) =>
      op === 'release' && name.startsWith('job:') ? ({ lose: 'request' } as const) : undefined
    deploy({ process: { plan } })
    await until(1, '16:00')
    await locks.admin.pauseJob('report')
    await locks.admin.triggerJob('report')
    await until(20, '12:00')
    expect([starts, (await inspect())?.lastSuccess]).toEqual([['01 16:00'], undefined])
  })

  test('starts within 15 s without notifications, for one poll of all jobs', async () => {
    const { createProcess, time, locks } = await createCluster()
    const replica = createProcess({ wrap: withoutNotifications, prefix: 'shop:' })
    const names: string[] = []
    for (let id = 0; id < 50; id += 1)
      replica.locks
        .job(`digest:${id}`, { cron: '@yearly' }, () => names.push(`digest:${id}`))
        .start()
    await time.advance(1000)
    replica.calls.length = 0
    await time.advance(4 * MINUTE)
    expect(replica.calls).toEqual(Array(16).fill('inspect'))
    await locks.admin.triggerJob('shop:digest:7')
    await time.advance(15_000)
    expect(names).toEqual(['digest:7'])
  })

  test('a client whose jobs have stopped polls no more, and wake-ups expire', async () => {
    const { deploy, time, locks, sharedBackend } = await createCluster()
    const { job, calls } = deploy({ process: { wrap: withoutNotifications } })
    await time.advance(1000)
    await locks.admin.pauseJob('report')
    await job.stop()
    await time.advance(1000)
    calls.length = 0
    await time.advance(10 * MINUTE)
    expect(calls).toEqual([])
    expect((await listAllQueues(sharedBackend)).map(({ name }) => name)).toEqual(['job:report'])
  })
})

test.for(['pauseJob', 'resumeJob', 'triggerJob', 'removeJob'] as const)(
  '%s rejects an unknown job, and names a close match',
  async (method) => {
    const { locks } = await createCluster()
    for (const name of ['invoices', 'shop:report'])
      await locks.job(name, { cron: '@daily' }, () => {}).run()
    const getError = (name: string) => locks.admin[method](name).catch((error: unknown) => error)
    expect(await Promise.all(['invoice', 'report', 'other'].map(getError))).toMatchObject([
      { code: 'JOB_NOT_FOUND', message: 'there is no job "invoice"; did you mean invoices?' },
      { code: 'JOB_NOT_FOUND', message: expect.stringContaining('did you mean shop:report?') },
      { code: 'JOB_NOT_FOUND', message: expect.stringContaining('once a program has started') },
    ])
  },
)

test.for([{ reason: 5 }, { reason: 'x'.repeat(1001) }, { operator: null }, { reasons: 'a' }])(
  'invalid options change nothing: %o',
  async (options) => {
    const { locks, inspect } = await createCluster()
    await locks.job('report', { cron: '@daily' }, () => {}).run()
    for (const method of ['pauseJob', 'triggerJob'] as const)
      await expect(locks.admin[method]('report', options as never)).rejects.toMatchObject({
        code: 'INVALID_ARGUMENT',
      })
    expect(await inspect()).toMatchObject({ pause: undefined, pendingTrigger: undefined })
  },
)

describe('the status', () => {
  test('lists a job that another version has started with a ? in its schedule', async () => {
    const { createProcess, until, locks } = await createCluster()
    const wrap = (backend: Backend): Backend =>
      interceptCommands(backend, {
        acquire(command, next) {
          const metadata = command.request.metadata!.replace('30 2 * * *', '30 2 * * ?')
          return next({ ...command, request: { ...command.request, metadata } })
        },
      })
    createProcess({ wrap })
      .locks.job('report', { cron: '30 2 * * *' }, () => {})
      .start()
    await until(1, '15:00:05')
    expect(await Array.fromAsync(locks.admin.listJobs())).toMatchObject([
      { name: 'report', schedule: '30 2 * * ? (UTC)', nextAt: new Date('2026-01-02T02:30Z') },
    ])
  })

  test('names the next retry, and then says that the job has given up', async () => {
    const { deploy, until, starts, inspect } = await createCluster()
    deploy({ work: fail, start: { backoff: '10m' } })
    await until(2, '02:35')
    expect(await inspect()).toMatchObject({
      nextRetry: { at: new Date('2026-01-02T02:40Z'), attempt: 2, maxAttempts: 3 },
      hasGivenUp: false,
    })
    await until(2, '03:01')
    expect(await inspect()).toMatchObject({ nextRetry: undefined, hasGivenUp: true })
    expect(starts).toEqual(['02 02:30', '02 02:40 #2', '02 03:00 #3'])
  })

  test('goes by the order of the runs after a schedule change', async () => {
    const { locks, inspect } = await createCluster()
    const run = (cron: string, fn: () => void) =>
      locks
        .job('report', { cron }, fn)
        .run()
        .catch(() => {})
    await run('* * * * *', fail)
    await run('@daily', () => {})
    expect(await inspect()).toMatchObject({ isFailing: false })
    await locks.admin.triggerJob('report')
    await run('@weekly', () => assert.fail())
    expect(await inspect()).toMatchObject({
      isFailing: true,
      lastFailure: { error: { name: 'AssertionError' } },
    })
  })

  test('promises no retry after the next occurrence, and none for run()', async () => {
    const { deploy, until, locks, inspect } = await createCluster()
    deploy({ work: fail, start: { backoff: '2d' } })
    await until(2, '02:35')
    expect(await inspect()).toMatchObject({ nextRetry: undefined, hasGivenUp: true })
    await expect(locks.job('external', { cron: '@daily' }, fail).run()).rejects.toThrow('refused')
    expect(await locks.admin.inspectJob('external')).toMatchObject({
      isFailing: true,
      nextRetry: undefined,
      hasGivenUp: false,
    })
  })

  test.for([
    [
      'CLOSED',
      'its client was closed, as in a shutdown',
      'interrupted because its client was closed',
    ],
    ['LEASE_LOST', 'it exceeded maxHold', 'maxHold'],
    ['STOPPED', 'an operator requested its release', 'interrupted because an operator'],
  ] as const)(
    'and the log name the cause of an interrupted run: %s',
    async ([code, message, logged]) => {
      const { deploy, until, locks, warnings, inspect } = await createCluster()
      // Node's I/O rejects with an `AbortError` of its own.
      const work = ({ signal }: JobContext) => realSleep(DAY, undefined, { signal })
      const replica = deploy({ work, maxHold: '5m', start: { attempts: 1 } })
      await until(2, '02:31')
      if (code === 'CLOSED') void replica.locks.close()
      if (code === 'STOPPED') void locks.admin.requestRelease('report')
      await until(2, '02:40')
      expect((await inspect())?.lastFailure?.error).toEqual({ name: 'Interrupted', code, message })
      expect(warnings.join()).toContain(logged)
    },
  )
})

test('a crashed run delays later occurrences only until its lease has expired', async () => {
  const { deploy, time, starts } = await createCluster()
  const options = { cron: '*/2 * * * * *', ttl: 6000 }
  const crashed = deploy({ ...options, work: hang })
  await time.advance(2500)
  kill([crashed])
  deploy(options)
  await time.advance(8000)
  expect(starts.length).toBeGreaterThan(1)
})

test('a trigger runs once, even if a copy of its write arrives after many later runs', async () => {
  const { deploy, until, createProcess } = await createCluster()
  let triggeredRuns = 0
  deploy({ cron: '* * * * * *', work: ({ isTriggered }) => (triggeredRuns += Number(isTriggered)) })
  await until(1, '15:00:05')
  const copies: (() => Promise<unknown>)[] = []
  const wrap = (backend: Backend): Backend =>
    interceptCommands(backend, {
      acquire(_, next) {
        copies.push(next)
        return next()
      },
    })
  await createProcess({ wrap }).locks.admin.triggerJob('report')
  await until(1, '15:00:20')
  await copies[0]!()
  await until(1, '15:00:30')
  expect(triggeredRuns).toBe(1)
})

describe('a restart without data', () => {
  /** Starts 50 jobs on a backend whose events and hints the test sends. */
  async function startJobs() {
    const cluster = await createCluster()
    const listeners = new Set<(event: BackendEvent) => void>()
    const signs = {
      resync: () => listeners.forEach((listener) => listener({ type: 'resync' })),
      hint: (): void => {},
    }
    const wrap = (backend: Backend): Backend => ({
      ...withoutNotifications(backend),
      subscribe: (listener) => (listeners.add(listener), () => void listeners.delete(listener)),
      watch: (_, listener) => ((signs.hint = listener), () => {}),
    })
    const { locks, calls } = cluster.deploy({ process: { wrap } })
    for (let id = 1; id < 50; id += 1) locks.job(`digest:${id}`, { cron: '@yearly' }, hang).start()
    await cluster.time.advance(1000)
    calls.length = 0
    // A watch begins with a hint.
    signs.hint()
    await cluster.time.advance(1000)
    const countRequests = () => calls.filter((call) => call !== 'event').length
    return { ...cluster, countRequests, signs }
  }

  test.for(['resync', 'hint', 'failed poll'] as const)(
    'is noticed by a %s, and all jobs are listed again within a second',
    async (sign) => {
      const { time, locks, signs, server, loseData, warnings, starts } = await startJobs()
      await loseData()
      expect(await Array.fromAsync(locks.admin.listJobs())).toEqual([])
      if (sign === 'failed poll') {
        server.isDown = true
        await time.advance(15_000)
        server.isDown = false
      } else signs[sign]()
      await time.advance(1000)
      expect(await Array.fromAsync(locks.admin.listJobs())).toHaveLength(50)
      expect(await locks.admin.pauseJob('report')).toBe(true)
      expect([starts, warnings]).toEqual([[], []])
    },
  )

  test('costs idle jobs no request as long as there is no sign of one', async () => {
    const { time, countRequests } = await startJobs()
    await time.advance(10 * MINUTE)
    // The poll after the first hint, one poll in 15 s, and one read of each job in five minutes.
    expect(countRequests()).toBe(1 + 40 + 2 * 50)
  })

  test('costs two reads for each job, however often the connection is lost', async () => {
    const { time, countRequests, signs } = await startJobs()
    for (let count = 0; count < 100; count += 1) {
      signs.resync()
      await time.advance(100)
    }
    await time.advance(50_000)
    expect(countRequests()).toBe(1 + 5 + 2 * 50)
  })

  test('soon costs nothing on a server that closes the connection after each poll', async () => {
    const { time, countRequests, signs } = await startJobs()
    for (let count = 0; count < 16; count += 1) {
      signs.resync()
      await time.advance(15_000)
    }
    expect(countRequests()).toBe(1 + 16 + 2 * 50)
  })
})

describe('right after start()', () => {
  test.for([
    ['triggerJob', ['01 15:00', '02 02:30']],
    ['pauseJob', []],
    ['resumeJob', ['02 02:30']],
    ['removeJob', ['02 02:30']],
  ] as const)('%s finds the job', async ([operation, wanted]) => {
    const { deploy, until, starts, warnings } = await createCluster()
    await deploy().locks.admin[operation]('report')
    await until(2, '12:00')
    expect([starts, warnings]).toEqual([wanted, []])
  })

  test('inspectJob and listJobs show the new schedule', async () => {
    const { deploy } = await createCluster()
    const { locks, job } = deploy({ cron: '@daily' })
    expect(await locks.admin.inspectJob('report')).toMatchObject({ schedule: '@daily (UTC)' })
    await job.stop()
    const jobs = deploy({ cron: '@weekly' }).locks.admin.listJobs()
    expect(await Array.fromAsync(jobs)).toMatchObject([{ schedule: '@weekly (UTC)' }])
  })

  test('a trigger needs neither a notification nor the next poll', async () => {
    const { deploy, until, starts } = await createCluster()
    const { locks } = deploy({ process: { wrap: withoutNotifications } })
    await until(1, '15:00:01')
    await locks.admin.triggerJob('report')
    await until(1, '15:00:02')
    expect(starts).toEqual(['01 15:00'])
  })
})
