/** `Job.start` and `Job.stop`, and what operators see of a started job. */

import { expect, test, vi } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import { listAllQueues } from '../harness/helpers/commands.ts'
import { trackOutcome } from '../harness/helpers/world.ts'
import { createFaultyBackend } from '../harness/proxies/faulty-backend.ts'
import { createCluster, fail, kill, type ReplicaOptions } from './cluster.ts'
import {
  collectJobEvents,
  DAY,
  hang,
  HOUR,
  MINUTE,
  sleep,
  untilAborted,
  withoutServerClock,
} from './helpers.ts'

test('each occurrence runs on one replica, and a first deploy runs nothing at once', async () => {
  const { deployThree, until, starts, warnings, inspect } = await createCluster()
  deployThree()
  await until(1, '16:00')
  const nextAt = new Date('2026-01-02T02:30Z')
  expect(await inspect()).toEqual({
    name: 'report',
    schedule: '30 2 * * * (UTC)',
    nextAt,
    dueAt: nextAt,
    isFailing: false,
    isMissed: false,
    lastSuccess: undefined,
    lastFailure: undefined,
    currentRun: undefined,
    pause: undefined,
    pendingTrigger: undefined,
    nextRetry: undefined,
    attempts: [],
    hasGivenUp: false,
  })
  await until(4, '12:00')
  expect(starts).toEqual(['02 02:30', '03 02:30', '04 02:30'])
  expect(warnings).toEqual([])
})

test.for([DAY, 4 * MINUTE, -DAY])('a clock that is %i ms ahead has no effect', async (skewMs) => {
  const { deploy, until, starts, warnings } = await createCluster()
  const wrong = deploy({ skewMs })
  await until(2, '12:00')
  deploy()
  await until(3, '12:00')
  kill([wrong])
  await until(4, '12:00')
  expect(starts).toEqual(['02 02:30', '03 02:30', '04 02:30'])
  expect(warnings).toEqual([])
})

test.for([
  // The warning repeats hourly, for up to three days.
  [4 * MINUTE, 70],
  [-4 * MINUTE, 58],
  [2000, 0],
] as const)(
  'without a server clock, a skew of %i ms causes %i warnings',
  async ([skewMs, count]) => {
    const { deploy, until, starts, warnings } = await createCluster()
    const process = { wrap: withoutServerClock }
    deploy({ process })
    deploy({ process, skewMs })
    await until(4, '12:00')
    expect(starts).toHaveLength(3)
    expect(warnings).toEqual(
      Array(count).fill(expect.stringMatching(/JOB_CLOCK_SKEW: .*4m 00s ahead/)),
    )
  },
)

test('a failing job is retried with backoff, and then waits for its next occurrence', async () => {
  const { deployThree, until, starts, warnings, inspect } = await createCluster()
  const onError = vi.fn<(error: unknown) => void>()
  deployThree({ work: fail, start: { attempts: 4, backoff: '2m', onError } })
  await until(3, '02:31')
  expect(starts).toEqual(['02 02:30', '02 02:32 #2', '02 02:36 #3', '02 02:44 #4', '03 02:30'])
  expect(onError.mock.calls.map(([error]) => (error as Error).name)).toEqual(
    Array(5).fill('TypeError'),
  )
  expect(warnings).toHaveLength(5)
  expect(warnings[1]).toBe(
    'HOLDFAST_JOB_FAILED: "report" failed in attempt 2 of 4 for 2026-01-02T02:30:00.000Z: the password hunter2 was refused',
  )
  expect(await inspect()).toMatchObject({
    isFailing: true,
    isMissed: false,
    dueAt: new Date('2026-01-02T02:30Z'),
    nextAt: new Date('2026-01-04T02:30Z'),
  })
})

const NO_TIME = '(no time left to retry)'

test.for([
  ['the next occurrence comes first', { backoff: DAY }, 0, [`1 ${NO_TIME}`]],
  ['the backoff has doubled', { backoff: '10h' }, 0, ['1 of 3', `2 ${NO_TIME}`]],
  ['the run has used up the time', { backoff: DAY - MINUTE }, 2 * MINUTE, [`1 ${NO_TIME}`]],
  ['startWithin ends first', { startWithin: '30s' }, 0, [`1 ${NO_TIME}`]],
  ['no attempt is left', { attempts: 2 }, 0, ['1 of 2', '2 of 2']],
] as const)('a failure promises no retry if %s', async ([, start, runMs, attempts]) => {
  const { deploy, until, warnings, time } = await createCluster()
  deploy({ work: () => sleep(time.runtime(), runMs).then(fail), start })
  await until(3, '02:29')
  expect(warnings.map((warning) => /in attempt (.*) for /.exec(warning)?.[1])).toEqual(attempts)
})

test('the server stores the name and code of an error, and its message only on request', async () => {
  const { deploy, until, inspect, sharedBackend } = await createCluster()
  const first = deploy({ work: fail })
  await until(2, '12:00')
  expect((await inspect())?.lastFailure?.error).toEqual({ name: 'TypeError', code: 'E_LOGIN' })
  expect(JSON.stringify(await listAllQueues(sharedBackend))).not.toContain('hunter2')
  kill([first])
  deploy({ work: fail, storeErrorMessage: true })
  await until(3, '12:00')
  expect((await inspect())?.lastFailure?.error?.message).toBe('the password hunter2 was refused')
})

test.for<[what: string, thrown: unknown]>([
  ['a string', 'hunter2'],
  ['undefined', undefined],
  ['an object without a prototype', Object.create(null)],
  [
    'an error that is its own cause',
    ((error) => Object.assign(error, { cause: error }))(new Error('x')),
  ],
])('a function that throws %s is retried like any other', async ([, thrown]) => {
  const { deploy, until, starts, inspect } = await createCluster()
  const onError = vi.fn<(error: unknown) => void>()
  deploy({ work: () => Promise.reject(thrown), start: { onError } })
  await until(2, '12:00')
  expect(starts).toHaveLength(3)
  expect(onError.mock.calls).toEqual([[thrown], [thrown], [thrown]])
  expect((await inspect())?.lastFailure?.error).toEqual({ name: 'Error' })
})

test('an onError that throws or hangs does not stop the job', async () => {
  const { deploy, until, starts, warnings } = await createCluster()
  const onError = vi.fn<() => unknown>().mockImplementationOnce(fail).mockImplementation(hang)
  deploy({ work: fail, start: { onError } })
  await until(2, '12:00')
  expect(starts).toHaveLength(3)
  expect(warnings[1]).toContain('onError of "report" threw')
})

test('another replica retries after the one that has failed is gone, and the job recovers', async () => {
  const { deploy, until, starts, inspect } = await createCluster()
  const first = deploy({ work: fail })
  await until(2, '02:30:30')
  kill([first])
  deploy()
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30', '02 02:31 #2'])
  expect(await inspect()).toMatchObject({ isFailing: false, lastFailure: { attempt: 1 } })
})

test.for([1, 3])('a job that crashes its process starts %i times', async (attempts) => {
  const { deploy, deployThree, until, starts, inspect, runtime } = await createCluster()
  const events = collectJobEvents()
  const onError = vi.fn<(error: unknown) => void>()
  const options: ReplicaOptions = {
    start: { attempts, onError },
    work(_, process) {
      kill([process])
      runtime.after(5000, () => deploy(options))
      return hang()
    },
  }
  deployThree(options)
  await until(2, '23:00')
  expect(starts).toHaveLength(attempts)
  expect(events.filter(({ type }) => type === 'failed')).toHaveLength(attempts)
  expect(onError).toHaveBeenCalledTimes(attempts)
  expect(onError.mock.lastCall).toMatchObject([{ code: 'HOLDFAST_JOB_FAILED' }])
  const { lastFailure, isFailing } = (await inspect())!
  expect([lastFailure?.attempt, lastFailure?.error, isFailing]).toEqual([attempts, undefined, true])
})

test.for<[string, ReplicaOptions, string[]]>([
  ['runs once', {}, ['01 15:00']],
  ['that crashes uses only its attempts', { work: hang, start: { attempts: 1 } }, ['01 15:00']],
  ['waits if startWithin has passed', { start: { startWithin: '1h' } }, []],
])('with immediately, a new job %s, despite restarts', async ([, options, expected]) => {
  const { deployThree, until, starts } = await createCluster()
  const restart = () => deployThree({ ...options, start: { ...options.start, immediately: true } })
  for (const clock of ['16:00', '17:00', '18:00']) {
    const replicas = restart()
    await until(1, clock)
    kill(replicas)
  }
  restart()
  await until(2, '03:00')
  expect(starts).toEqual([...expected, '02 02:30'])
})

test('a crash is visible although no replica is left to record it', async () => {
  const { deploy, until, inspect } = await createCluster()
  const { runtime } = deploy({ work: hang })
  await until(2, '02:31')
  expect(await inspect()).toMatchObject({ isFailing: false, currentRun: { isOverdue: false } })
  runtime.kill()
  await until(2, '02:32')
  expect(await inspect()).toMatchObject({
    isFailing: true,
    lastFailure: { attempt: 1, owner: { host: runtime.identity.host } },
  })
})

test('a run that hangs beyond maxHold and its period is not called a crash', async () => {
  const { deployThree, until, starts, warnings, inspect } = await createCluster()
  const events = collectJobEvents()
  await until(1, '15:00:01')
  const work = () => (starts.length === 1 ? hang() : undefined)
  deployThree({ cron: '* * * * *', maxHold: '87s', work })
  await until(1, '15:02:55')
  expect(starts).toEqual(['01 15:01', '01 15:02'])
  expect(warnings.filter((text) => text.includes('JOB_FAILED'))).toEqual([
    expect.stringContaining('maxHold'),
  ])
  expect(events.filter(({ type }) => type === 'failed')).toHaveLength(1)
  expect((await inspect())?.lastFailure?.error?.message).toBe('it exceeded maxHold')
})

test.for([3000, 40_000, HOUR])(
  'a run that ends in an outage of %i ms is not repeated, although its process is 8 s late',
  async (outageMs) => {
    const { deploy, until, starts, server, runtime, inspect } = await createCluster()
    let isCutOff = false
    deploy({
      process: { plan: () => (isCutOff ? { lose: 'request' } : undefined) },
      start: { backoff: 0 },
      work() {
        isCutOff = server.isDown = true
        deploy({ start: { backoff: 0 } })
        runtime.after(outageMs, () => (server.isDown = false))
        runtime.after(outageMs + 8000, () => (isCutOff = false))
      },
    })
    await until(2, '12:00')
    expect(starts).toEqual(['02 02:30'])
    expect(await inspect()).toMatchObject({ lastSuccess: { attempt: 1 }, lastFailure: undefined })
  },
)

test.for([
  [0, 1500],
  [0, 6000],
  [MINUTE, 1500],
  [MINUTE, 6000],
] as const)(
  'a run of %i ms that ends in a restart of %i ms without data is a success, and is not repeated',
  async ([runMs, outageMs]) => {
    const { deploy, until, starts, server, runtime, inspect, loseData } = await createCluster()
    const onError = vi.fn<(error: unknown) => void>()
    let isCutOff = false
    deploy({
      start: { backoff: 0, onError },
      process: {
        wrap: (backend) =>
          createFaultyBackend(backend, () => (isCutOff ? { lose: 'request' } : undefined), runtime),
      },
      async work() {
        await sleep(runtime, runMs + 100)
        isCutOff = server.isDown = true
        await loseData()
        runtime.after(outageMs, () => (server.isDown = false))
        // The other replicas reach the empty server first.
        runtime.after(outageMs + 3000, () => (isCutOff = false))
      },
    })
    deploy()
    deploy()
    await until(2, '12:00')
    expect(starts).toEqual(['02 02:30'])
    expect(onError).not.toHaveBeenCalled()
    expect(await inspect()).toMatchObject({ lastSuccess: { attempt: 1 }, lastFailure: undefined })
  },
)

test('a started job outlasts an outage that began before its start, and warns once', async () => {
  const { deploy, until, starts, server, warnings } = await createCluster()
  await until(2, '02:00')
  server.isDown = true
  const onError = vi.fn<(error: unknown) => void>()
  deploy({ start: { onError } })
  await until(2, '03:00')
  server.isDown = false
  await until(3, '12:00')
  expect(starts).toEqual(['02 03:00', '03 02:30'])
  expect(warnings).toEqual([expect.stringMatching(/JOB_FAILED: "report" cannot start, and keeps/)])
  expect(onError.mock.calls).toEqual([[expect.objectContaining({ code: 'UNAVAILABLE' })]])
})

test('a started job resumes when a permanent error of the server has been corrected', async () => {
  const { deploy, until, starts, warnings } = await createCluster()
  let denied: BackendError | undefined = new BackendError('PERMISSION_DENIED', 'no permission')
  deploy({ process: { plan: () => denied && { fail: denied } } })
  await until(1, '16:00')
  denied = undefined
  await until(2, '12:00')
  expect(starts).toEqual(['02 02:30'])
  expect(warnings).toEqual([expect.stringContaining('no permission')])
})

test('after downtime, the latest occurrence is made up once, and the others are missed', async () => {
  const { deployThree, until, starts, warnings, inspect } = await createCluster()
  const replicas = deployThree()
  await until(1, '16:00')
  kill(replicas)
  await until(2, '02:30:50')
  expect(await inspect()).toMatchObject({ isMissed: false })
  await until(5, '09:00')
  expect(await inspect()).toMatchObject({ isMissed: true, dueAt: new Date('2026-01-02T02:30Z') })
  deployThree()
  await until(5, '12:00')
  expect(starts).toEqual(['05 09:00'])
  expect(new Set(warnings)).toEqual(
    new Set([expect.stringMatching(/JOB_MISSED: .* 2026-01-04T02:30.* before the next one/)]),
  )
  expect(await inspect()).toMatchObject({ isMissed: false })
})

test('no attempt starts later than startWithin', async () => {
  const { deploy, until, starts, warnings, inspect } = await createCluster()
  const events = collectJobEvents()
  const options = { work: fail, start: { startWithin: '1h', backoff: '40m' } } as const
  const first = deploy(options)
  await until(2, '02:00')
  kill([first])
  await until(2, '03:31')
  deploy(options)
  await until(2, '12:00')
  expect(await inspect()).toMatchObject({ isMissed: true, isFailing: false })
  expect(warnings).toEqual([expect.stringMatching(/JOB_MISSED: .* 2026-01-02T02:30.* within 1/)])
  await until(3, '12:00')
  expect(starts).toEqual(['03 02:30', '03 03:10 #2'])
  expect(events.filter(({ type }) => type === 'missed')).toHaveLength(1)
})

const listMisses = (warnings: readonly string[]): string[] =>
  warnings.flatMap((text) => /JOB_MISSED: .* of 2026-01-(.{8})/.exec(text)?.[1] ?? [])

test('an occurrence that ends while the lock is being acquired is reported as missed', async () => {
  const { deploy, until, starts, warnings } = await createCluster()
  const onError = vi.fn<(error: unknown) => void>()
  await until(1, '15:00:01')
  const first = deploy({ cron: '* * * * *' })
  await until(1, '15:01:30')
  kill([first])
  await until(1, '15:02:58.500')
  deploy({ cron: '* * * * *', process: { plan: () => ({ replyMs: 1000 }) }, start: { onError } })
  await until(1, '15:03:30')
  expect([starts, listMisses(warnings)]).toEqual([['01 15:01', '01 15:03'], ['01T15:02']])
  expect(onError.mock.calls).toMatchObject([[{ code: 'HOLDFAST_JOB_MISSED' }]])
})

test('a triggered run after startWithin does not hide the gap before it', async () => {
  const { deploy, until, starts, warnings, locks } = await createCluster()
  const options = { start: { startWithin: '1h' } } as const
  const first = deploy(options)
  await until(2, '12:00')
  kill([first])
  await until(4, '12:00')
  await locks.admin.triggerJob('report')
  deploy(options)
  await until(4, '13:00')
  expect([starts, listMisses(warnings)]).toEqual([['02 02:30', '04 12:00'], ['03T02:30']])
})

test.for([
  ['reports its gap', false, [['01 15:01', '01 15:04'], ['01T15:03']]],
  ['reports no gap of a paused job', true, [['01 15:01'], []]],
] as const)('an outage with a data loss %s', async ([, isPaused, wanted]) => {
  const { deploy, until, starts, warnings, server, loseData } = await createCluster()
  await until(1, '15:00:01')
  const { locks } = deploy({ cron: '* * * * *' })
  await until(1, '15:01:10')
  if (isPaused) await locks.admin.pauseJob('report')
  await until(1, '15:01:30')
  server.isDown = true
  await loseData()
  await until(1, '15:04:10')
  server.isDown = false
  await until(1, '15:04:50')
  expect([starts, listMisses(warnings)]).toEqual(wanted)
})

test('a run that outlasts two occurrences is followed by the latest one', async () => {
  const { deployThree, until, starts, warnings } = await createCluster()
  await until(1, '15:10')
  const work: ReplicaOptions['work'] = (_, { runtime }) =>
    sleep(runtime, starts.length === 1 ? 150 * MINUTE : 1000)
  deployThree({ cron: '@hourly', work })
  await until(1, '19:30')
  expect(starts).toEqual(['01 16:00', '01 18:30', '01 19:00'])
  const codes = warnings.map((text) => text.split(':')[0])
  expect(new Set(codes)).toEqual(new Set(['HOLDFAST_JOB_OVERDUE']))
})

test('a long run within its maxHold is overdue, but no replica logs it or calls onError', async () => {
  const { deployThree, until, starts, warnings, inspect } = await createCluster()
  const events = collectJobEvents()
  const onError = vi.fn<(error: unknown) => void>()
  await until(1, '15:10')
  const work: ReplicaOptions['work'] = (_, { runtime }) =>
    sleep(runtime, starts.length === 1 ? 150 * MINUTE : 1000)
  deployThree({ cron: '@hourly', maxHold: '3h', work, start: { onError } })
  await until(1, '18:10')
  expect(await inspect()).toMatchObject({ currentRun: { isOverdue: true } })
  await until(1, '19:30')
  expect(starts).toEqual(['01 16:00', '01 18:30', '01 19:00'])
  expect([warnings, onError.mock.calls]).toEqual([[], []])
  expect(events.map(({ type }) => type)).toEqual(expect.arrayContaining(['overdue', 'missed']))
})

test('downtime that began with a crash is reported, although the run has no end', async () => {
  const { deploy, until, warnings } = await createCluster()
  await until(1, '15:10')
  const first = deploy({ cron: '@hourly', maxHold: '3h', work: hang })
  await until(1, '16:10')
  kill([first])
  await until(1, '18:10')
  deploy({ cron: '@hourly' })
  await until(1, '18:20')
  expect(listMisses(warnings)).toEqual(['01T17:00'])
})

test.for([
  [5 * MINUTE, ['02 02:30', '03 04:00']],
  [7 * HOUR, ['02 02:30', '03 02:30', '03 04:00']],
] as const)(
  'a rolling deploy of %i ms per replica changes the expression',
  async ([ms, wanted]) => {
    const { deploy, deployThree, until, starts, time, inspect, warnings } = await createCluster()
    const replicas = deployThree()
    await until(2, '15:00')
    for (const replica of replicas) {
      deploy({ cron: '0 4 * * *' })
      kill([replica])
      await time.advance(ms)
    }
    await until(3, '14:00')
    expect(starts).toEqual(wanted)
    expect(await inspect()).toMatchObject({ schedule: '0 4 * * * (UTC)', isMissed: false })
    expect(warnings).toEqual([])
  },
)

test('a changed expression runs nothing at once, even after a crash or a removal', async () => {
  const { deploy, until, starts, locks } = await createCluster()
  const first = deploy({ work: hang })
  await until(2, '02:31')
  kill([first])
  await until(2, '03:30')
  const second = deploy({ cron: '0 3 * * *' })
  await until(2, '12:00')
  kill([second])
  await locks.admin.removeJob('report')
  deploy({ cron: '@yearly' })
  await until(2, '13:00')
  expect(starts).toEqual(['02 02:30'])
})

test('an outage from before the first start reports the occurrences that it has cost', async () => {
  const { deploy, until, server, warnings } = await createCluster()
  await until(2, '02:00')
  server.isDown = true
  const onError = vi.fn<(error: unknown) => void>()
  deploy({ start: { startWithin: '5m', onError } })
  await until(2, '02:40')
  server.isDown = false
  await until(2, '03:00')
  expect(warnings.slice(1)).toEqual([expect.stringMatching(/JOB_MISSED: .* 2026-01-02T02:30/)])
  expect(onError.mock.lastCall).toMatchObject([{ code: 'HOLDFAST_JOB_MISSED' }])
})

test('a replica that has not seen a removal retries the run that follows it', async () => {
  const { deploy, until, starts, locks } = await createCluster()
  deploy()
  await until(2, '12:01')
  await locks.admin.removeJob('report')
  const other = deploy({ work: fail, start: { attempts: 1 } })
  await until(2, '12:01:01')
  await expect(other.job.run()).rejects.toThrow('refused')
  kill([other])
  await until(2, '13:00')
  expect(starts).toEqual(['02 02:30', '02 12:01', expect.stringMatching(/#2$/)])
})

test('a job does not run under the lock of the code that has started it', async () => {
  const { locks, peer, until } = await createCluster()
  const enclosingNames: unknown[] = []
  const job = locks.job('report', { cron: '@daily' }, () => enclosingNames.push(locks.current()))
  const leading = locks.run('leader', ({ fencingToken }) => {
    job.start()
    return peer.locks.admin.forceRelease('leader', fencingToken).then(hang)
  })
  trackOutcome(leading)
  await until(2, '12:00')
  expect(enclosingNames).toMatchObject([{ name: 'report' }])
})

test('a run can stop the job that has replaced it', async () => {
  const { deploy, until, inspect } = await createCluster()
  const replace: ReplicaOptions['work'] = (_, { locks }) =>
    locks.job('report', { cron: '30 2 * * *' }, hang).start().stop()
  deploy({ work: replace })
  await until(2, '02:31')
  expect(await inspect()).toMatchObject({ lastSuccess: { attempt: 1 }, currentRun: undefined })
})

test('a return to an earlier expression runs nothing at once', async () => {
  const { deploy, until, starts } = await createCluster()
  const first = deploy()
  await until(2, '12:00')
  kill([first])
  const second = deploy({ cron: '@monthly' })
  await until(4, '12:00')
  kill([second])
  deploy()
  await until(5, '12:00')
  expect(starts).toEqual(['02 02:30', '05 02:30'])
})

test('a loss of data neither repeats nor skips an occurrence', async () => {
  const { deploy, deployThree, until, starts, sharedBackend, warnings } = await createCluster()
  const wipe = async (): Promise<void> => {
    for (const { name, holders } of await listAllQueues(sharedBackend))
      for (const { fencingToken } of holders)
        await sharedBackend.execute([{ op: 'forceRelease', name, fencingToken }])[0]
  }
  deployThree()
  await until(2, '02:50')
  await wipe()
  deploy()
  await until(3, '02:29')
  await wipe()
  await until(3, '12:00')
  expect(starts).toEqual(['02 02:30', '03 02:30'])
  expect(warnings).toEqual([])
})

test('removeJob does not run a started job again, and removes a job that is gone', async () => {
  const { deployThree, until, starts, locks, inspect } = await createCluster()
  const replicas = deployThree()
  await until(2, '12:00')
  await locks.admin.removeJob('report')
  await until(2, '12:00:01')
  expect(await inspect()).toMatchObject({ lastSuccess: undefined })
  await until(2, '18:00')
  expect(starts).toHaveLength(1)
  kill(replicas)
  await locks.admin.removeJob('report')
  expect(await inspect()).toBeUndefined()
  expect(await Array.fromAsync(locks.admin.listJobs())).toEqual([])
})

test('a started job skips an occurrence that an external trigger has run', async () => {
  const { deploy, until, starts, locks } = await createCluster()
  const first = deploy()
  await until(2, '02:00')
  kill([first])
  await until(2, '03:00')
  await locks.job('report', { cron: '30 2 * * *' }, () => {}).run()
  deploy()
  await until(2, '12:00')
  expect(starts).toEqual([])
})

test('a weekday job is not due on Sunday, in its status and in the events of every replica', async () => {
  const { deployThree, until, inspect } = await createCluster()
  const events = collectJobEvents()
  deployThree({ cron: '30 2 * * 1-5' })
  await until(4, '20:00')
  const dueAt = new Date('2026-01-05T02:30Z')
  expect(await inspect()).toMatchObject({ dueAt, nextAt: dueAt, isMissed: false })
  expect(events.slice(-3)).toMatchObject([
    { type: 'succeeded', dueAt },
    { type: 'skipped', dueAt },
    { type: 'skipped', dueAt },
  ])
})

test('an idle replica reads the server once in five minutes', async () => {
  const { deploy, until } = await createCluster()
  const { calls } = deploy()
  await until(1, '15:01')
  calls.length = 0
  await until(1, '16:01')
  expect(calls).toEqual(Array(12).fill('inspect'))
})

test('stop waits for the run in progress and its record, and starts no other', async () => {
  const { deploy, until, starts, inspect } = await createCluster()
  const { job } = deploy({ work: (_, { runtime }) => sleep(runtime, 10 * MINUTE) })
  await until(2, '02:35')
  const stopped = trackOutcome(job.stop().then(inspect))
  await until(2, '02:39')
  expect(stopped.settled).toBe(false)
  await until(4, '12:00')
  expect(stopped.value).toMatchObject({ lastSuccess: { attempt: 1 }, currentRun: undefined })
  expect(starts).toEqual(['02 02:30'])
})

test('stop also waits for a call of run, even if that fails or a later one was skipped', async () => {
  const { locks, runtime, time } = await createCluster()
  const job = locks.job('report', { cron: '@daily' }, () => sleep(runtime, MINUTE).then(fail))
  await job.stop()
  const run = trackOutcome(job.run())
  const stopped = trackOutcome(job.stop())
  await time.advance(1000)
  expect(await job.run()).toMatchObject({ status: 'running' })
  expect(stopped.settled).toBe(false)
  await time.advance(MINUTE)
  expect([run.settled, stopped]).toEqual([true, { settled: true, value: undefined }])
})

test('a job can stop itself, and can be started again without a warning', async () => {
  const { deploy, until, starts, warnings } = await createCluster()
  const { job } = deploy({ work: (): Promise<void> => job.stop() })
  await until(3, '02:00')
  job.start()
  await until(5, '12:00')
  expect(starts).toEqual(['02 02:30', '03 02:30'])
  expect(warnings).toEqual([])
})

test('start replaces a job of the same name after its run, as after a hot reload', async () => {
  const { deploy, until, starts, warnings, inspect } = await createCluster()
  const old = deploy({ work: (_, { runtime }) => sleep(runtime, 10 * MINUTE) })
  await until(2, '02:35')
  const newWork = vi.fn<() => void>()
  old.locks.job('report', { cron: '30 2 * * *' }, newWork).start()
  const stopped = old.job.stop()
  await until(3, '12:00')
  await stopped
  expect(starts).toEqual(['02 02:30'])
  expect(newWork).toHaveBeenCalledTimes(1)
  expect(await inspect()).toMatchObject({ lastFailure: undefined })
  expect(warnings).toEqual([expect.stringMatching(/TASK_REPLACED: .* job "report".* stop\(\)/)])
})

test('start throws if the same synchronous code has started that name, and keeps the first job', async () => {
  const { locks, until, warnings } = await createCluster()
  const served: string[] = []
  const start = (tenant: string) =>
    locks.job('sync', { cron: '@daily' }, () => served.push(tenant)).start()
  void start('stopped').stop()
  start('first')
  expect(() => start('second')).toThrow(
    expect.objectContaining({
      code: 'INVALID_ARGUMENT',
      message: expect.stringMatching(/just started the job "sync"; give each job its own name/),
    }),
  )
  await until(2, '12:00')
  expect([served, warnings]).toEqual([['first'], []])
})

test('a started job keeps its process alive until it is stopped or its client is closed', async () => {
  const { locks, runtime, time } = await createCluster()
  let holdCount = 0
  vi.spyOn(runtime, 'stayAlive').mockImplementation(() => {
    let isHeld = true
    holdCount += 1
    return () => void (isHeld && ((isHeld = false), (holdCount -= 1)))
  })
  const [first] = ['a', 'b'].map((name) => locks.job(name, { cron: '@daily' }, () => {}).start())
  await time.advance(1000)
  expect(holdCount).toBe(2)
  await first!.stop()
  expect(holdCount).toBe(1)
  await time.runUntilSettled(locks.close())
  expect(holdCount).toBe(0)
  expect(() => first!.start()).toThrow(expect.objectContaining({ code: 'CLOSED' }))
})

test.for<[options: unknown, message: string]>([
  [{ attempts: 0 }, 'attempts is 0'],
  [{ attempts: '3' }, 'pass an integer'],
  [{ backoff: 'soon' }, 'backoff'],
  [{ immediately: 'yes' }, 'immediately'],
  [{ startWithin: 0 }, 'startWithin is 0'],
  [{ onError: 'log' }, 'onError needs a function'],
  [{ retries: 3 }, "unknown option 'retries'"],
  [null, 'options are null'],
])('start(%j) throws, and leaves the started job in place', async ([options, message]) => {
  const { deploy, until, starts } = await createCluster()
  const { job } = deploy()
  expect(() => job.start(options as never)).toThrow(message)
  await until(2, '03:00')
  expect(starts).toEqual(['02 02:30'])
})

test.for(['election', 'semaphore'] as const)(
  'stop() waits for the run, even under the %s that has the name of the job',
  async (kind) => {
    const { deploy, until } = await createCluster()
    const events: string[] = []
    const { job, locks } = deploy({
      work: (_, { runtime }) => sleep(runtime, 10 * MINUTE).then(() => events.push('ran')),
    })
    await until(2, '02:35')
    const namesake = kind === 'election' ? locks.election('report') : locks.semaphore('report', 2)
    void namesake.run(() => job.stop()).then(() => events.push('stopped'))
    await until(2, '02:45')
    expect(events).toEqual(['ran', 'stopped'])
  },
)

test('replicas that start at different times agree on an interval, which has no zone', async () => {
  const { deploy, until, starts, warnings, inspect } = await createCluster()
  const cron = '@every 90m'
  for (const clock of ['15:10', '15:50', '16:40']) {
    await until(1, clock)
    deploy({ cron })
  }
  await until(1, '20:00')
  expect([starts, warnings]).toEqual([['01 16:30', '01 18:00', '01 19:30'], []])
  expect(await inspect()).toMatchObject({ schedule: cron, nextAt: new Date('2026-01-01T21:00Z') })
  expect(() => deploy({ cron, timeZone: 'UTC' })).toThrow('remove the time zone')
})

test.for([10.5 * MINUTE, 8 * HOUR, 400 * DAY])(
  'without a server clock, a replica that is %i ms ahead neither doubles nor stops the runs',
  async (skewMs) => {
    const { deploy, until, starts } = await createCluster()
    const options = { cron: '* * * * *', process: { wrap: withoutServerClock } }
    const countRuns = async (from: string, to: string): Promise<number> => {
      await until(1, from)
      starts.length = 0
      await until(1, to)
      return starts.length
    }
    deploy(options)
    const fast = deploy({ ...options, skewMs })
    expect(await countRuns('15:02:10', '15:22:10')).toBe(20)
    kill([fast])
    expect(await countRuns('15:24:10', '15:44:10')).toBe(20)
  },
)

test('without a server clock, a trigger adds one run although a replica is far ahead', async () => {
  const { deploy, until, starts } = await createCluster()
  const options = { cron: '@every 1m', process: { wrap: withoutServerClock } }
  const { locks } = deploy(options)
  deploy({ ...options, skewMs: 10.5 * MINUTE })
  await until(1, '15:03:40')
  starts.length = 0
  await locks.admin.triggerJob('report')
  await until(1, '15:13:40')
  expect(starts).toHaveLength(11)
})

test('a run that rejects without an error after its lease was lost is reported with that loss', async () => {
  const { deploy, until, locks, warnings } = await createCluster()
  deploy({
    async work(context) {
      void locks.admin.forceRelease('report', context.lease.fencingToken)
      await untilAborted(context).catch(() => Promise.reject(undefined))
    },
  })
  await until(2, '02:31')
  expect(warnings).toContainEqual(expect.stringContaining('because an operator forced its release'))
})

test('a stopped job leaves no listener on the backend', async () => {
  const { deploy, time } = await createCluster()
  const listeners = new Set<unknown>()
  const subscribe = (listener: unknown) => (
    listeners.add(listener),
    () => listeners.delete(listener)
  )
  const { job } = deploy({ process: { wrap: (backend) => ({ ...backend, subscribe }) } })
  await time.advance(MINUTE)
  await time.runUntilSettled(job.stop())
  // The client has one of its own.
  expect(listeners.size).toBe(1)
})

test('the tabs of a crontab are shown as spaces', async () => {
  const { deploy } = await createCluster()
  const { admin } = deploy({ cron: '17 *\t* * *' }).locks
  expect(await admin.inspectJob('report')).toMatchObject({ schedule: '17 * * * * (UTC)' })
})
