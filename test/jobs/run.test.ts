/** `Job.run`, and what each kind of outcome leaves on the server. */

import { expect, test } from 'vitest'
import { LOCAL_POLICY } from '../../src/backends/file/policy.ts'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { LeaseHandle } from '../../src/core/lease/lease-handle.ts'
import { BackendError } from '../../src/errors/errors.ts'
import type { JobContext, JobOptions, JobResult, JobRunOptions, Locks } from '../../src/index.ts'
import { JobCoordinator } from '../../src/jobs/coordinator.ts'
import { getDependencies } from '../../src/locks.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { connect } from '../harness/connect.ts'
import { executeSingle } from '../harness/helpers/commands.ts'
import { trackOutcome, collectWarnings, createWorld } from '../harness/helpers/world.ts'
import { createFaultyBackend, type FaultPlan } from '../harness/proxies/faulty-backend.ts'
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

/** Calls the job `report` once. It is hourly by default. */
function runJob(
  locks: Locks,
  fn: (context: JobContext) => unknown = () => {},
  { wait, ...options }: Partial<JobOptions> & JobRunOptions = {},
): Promise<JobResult<unknown>> {
  return locks.job('report', { cron: '@hourly', ...options }, fn).run({ wait })
}

const getStatus = async (...args: Parameters<typeof runJob>): Promise<string> =>
  (await runJob(...args)).status

test('of many concurrent calls one runs, and the job is done until the next occurrence', async () => {
  const { time, createProcess, locks } = createWorld()
  await time.advance(40 * MINUTE)
  const results = await Promise.all(
    [0, 1, 2, 3].map((index) => runJob(createProcess().locks, () => index)),
  )
  expect(results.filter(({ status }) => status === 'ran')).toEqual([
    { status: 'ran', scheduledAt: new Date('2026-01-01T00:00Z'), value: 0 },
  ])
  const dueAt = new Date('2026-01-01T01:00Z')
  await time.advance(20 * MINUTE - 6000)
  expect(await runJob(locks)).toMatchObject({ status: 'done', dueAt })
  await time.advance(6000)
  expect(await runJob(locks, ({ scheduledAt }) => scheduledAt)).toMatchObject({ value: dueAt })
})

test.for([
  ['2 s early', 2000, 0],
  ['on time by a clock that is 40 s ahead', 40_000, 40_000],
] as const)('a trigger that is %s waits for its occurrence', async ([, earlyMs, skewMs]) => {
  const { time, locks, runtime } = createWorld()
  await runJob(locks)
  await time.advance(HOUR - earlyMs)
  runtime.shiftWallClock(skewMs)
  const result = await time.runUntilSettled(runJob(locks, () => time.now))
  expect(result).toEqual({ status: 'ran', scheduledAt: new Date('2026-01-01T01:00Z'), value: HOUR })
})

test.for([
  ['* * * * * *', HOUR, 50],
  ['* * * * * *', MINUTE, 50],
  ['@daily', HOUR, 50],
  ['@daily', MINUTE, MINUTE + 50],
] as const)(
  "an early trigger of %s does not wait in vain if the server's clock is set back by %d ms",
  async ([cron, stepMs, waitMs]) => {
    const { time, locks, serverRuntime } = createWorld()
    await time.advance(DAY - 50)
    const run = getStatus(locks, () => {}, { cron })
    await time.flush()
    serverRuntime.shiftWallClock(-stepMs)
    expect(await time.runUntilSettled(run)).toBe('ran')
    expect(time.now - (DAY - 50)).toBe(waitMs)
  },
)

test('close() ends the wait of an early trigger', async () => {
  const { time, locks } = createWorld()
  await time.advance(HOUR - 4000)
  const run = trackOutcome(runJob(locks))
  await time.flush()
  await locks.close()
  await time.flush()
  expect(run.error).toMatchObject({ code: 'CLOSED' })
})

test('the signal of the CLI ends the wait of an early trigger', async () => {
  const { time, locks } = createWorld()
  await time.advance(HOUR - 4000)
  const schedule = { cron: '@hourly', timeZone: 'UTC' }
  const job = new JobCoordinator(getDependencies(locks), 'report', schedule, () => {})
  const controller = new AbortController()
  const attempt = trackOutcome(job.beginAttempt(undefined, controller.signal))
  await time.flush()
  controller.abort('SIGTERM')
  await time.flush()
  expect(attempt.error).toBe('SIGTERM')
})

test('a skip says whether the job is running or done, by whom and since when', async () => {
  const { time, locks, peer, runtime } = createWorld()
  await time.advance(MINUTE)
  const run = runJob(locks, () => sleep(runtime, 2 * MINUTE), { label: 'blue' })
  await time.advance(MINUTE)
  const startedAt = new Date('2026-01-01T00:01Z')
  const owner = { host: runtime.identity.host, label: 'blue' }
  const currentRun = { owner, startedAt, isOverdue: false }
  expect(await runJob(peer.locks)).toMatchObject({ status: 'running', ...currentRun })
  expect(await peer.locks.admin.inspectJob('report')).toMatchObject({
    lastSuccess: undefined,
    currentRun,
  })
  await time.runUntilSettled(run)
  const lastSuccess = { owner, startedAt, finishedAt: new Date('2026-01-01T00:03Z') }
  expect(await runJob(peer.locks)).toMatchObject({ status: 'done', ...lastSuccess })
  expect(await peer.locks.admin.inspectJob('report')).toMatchObject({
    lastSuccess,
    currentRun: undefined,
  })
})

test('the last success outlives its process and its period', async () => {
  const { time, locks, runtime, peer } = createWorld()
  await runJob(peer.locks)
  await time.advance(HOUR)
  await runJob(locks)
  await time.flush()
  runtime.kill()
  expect(await getStatus(peer.locks)).toBe('done')
  await time.advance(7 * DAY)
  expect(await Array.fromAsync(peer.locks.admin.listJobs('rep'))).toMatchObject([
    { name: 'report', lastSuccess: { startedAt: new Date('2026-01-01T01:00Z') } },
  ])
  await time.advance(3 * HOUR)
  expect(await peer.locks.admin.inspectJob('report')).toBeUndefined()
})

test('a call reports the gap before its run once, but no first call and no pause', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  await time.advance(5 * HOUR + MINUTE)
  await runJob(locks)
  await locks.admin.pauseJob('report')
  await time.advance(3 * HOUR)
  await locks.admin.resumeJob('report')
  await runJob(locks)
  await time.advance(HOUR)
  await runJob(locks)
  expect(warnings).toEqual([])
  await time.advance(3 * HOUR)
  await expect(runJob(locks, () => Promise.reject(new Error('no paper')))).rejects.toThrow('paper')
  await runJob(peer.locks)
  expect(warnings).toEqual([expect.stringMatching(/JOB_MISSED: .* 2026-01-01T11:00/)])
})

test('the log does not grow, whatever the outcomes', async () => {
  const { time, locks, sharedBackend } = createWorld()
  for (let hour = 0; hour < 30; hour += 1) {
    await runJob(locks, () => Promise.reject(new Error('no paper'))).catch(() => {})
    if (hour < 10) await runJob(locks)
    await time.advance(HOUR)
  }
  const [records] = sharedBackend.execute([{ op: 'inspect', name: 'job:report' }])
  expect((await records)?.holders).toHaveLength(6)
  expect(await locks.admin.inspectJob('report')).toMatchObject({
    lastSuccess: { scheduledAt: new Date('2026-01-01T09:00Z'), attempt: 2 },
    lastFailure: { scheduledAt: new Date('2026-01-02T05:00Z'), attempt: 1 },
    dueAt: new Date('2026-01-01T10:00Z'),
  })
})

test('an external trigger runs a failed job at once, however often it has failed', async () => {
  const { locks } = createWorld()
  const attempts: number[] = []
  const fail = ({ attempt }: JobContext): never => {
    attempts.push(attempt)
    throw new Error('no paper')
  }
  for (let count = 0; count < 5; count += 1)
    await expect(runJob(locks, fail)).rejects.toThrow('paper')
  expect(attempts).toEqual([1, 2, 3, 4, 5])
  expect(await getStatus(locks)).toBe('ran')
})

test('a run whose function has returned counts, even if the client is closed right after', async () => {
  const { time, locks, runtime, peer } = createWorld({ plan: () => ({ replyMs: 5 }) })
  const run = getStatus(locks, () => void runtime.after(1, () => void locks.close()))
  expect(await time.runUntilSettled(run)).toBe('ran')
  expect(await getStatus(peer.locks)).toBe('done')
})

test('the function does not start unless its attempt is recorded, and that then does not count', async () => {
  let isLosing = true
  const { time, locks, peer } = createWorld({
    plan: (op, { name }) =>
      isLosing && op === 'acquire' && name === 'job:report' ? { lose: 'reply' } : undefined,
  })
  await runJob(peer.locks)
  await time.advance(HOUR)
  let hasStarted = false
  const run = runJob(locks, () => (hasStarted = true))
  await expect(time.runUntilSettled(run)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  isLosing = false
  await time.advance(1000)
  expect(hasStarted).toBe(false)
  expect(await peer.locks.admin.inspectJob('report')).toMatchObject({ lastFailure: undefined })
  expect(await runJob(locks, ({ attempt }) => attempt)).toMatchObject({ value: 1 })
})

test('removeJob lets the job run again for the same occurrence, and only under its own prefix', async () => {
  const { locks, createProcess } = createWorld()
  const tenant = createProcess({ prefix: 'tenant:' }).locks
  await expect(locks.admin.removeJob('report')).rejects.toMatchObject({ code: 'JOB_NOT_FOUND' })
  expect([await getStatus(locks), await getStatus(tenant)]).toEqual(['ran', 'ran'])
  expect(await Array.fromAsync(tenant.admin.listJobs())).toMatchObject([{ name: 'report' }])
  await locks.admin.removeJob('report')
  expect([await getStatus(locks), await getStatus(tenant)]).toEqual(['ran', 'done'])
  expect(await getStatus(locks)).toBe('done')
})

test.for<[how: string, message: string, run: (locks: Locks) => Promise<unknown>]>([
  ['throws', 'no paper', (locks) => runJob(locks, () => Promise.reject(new Error('no paper')))],
  [
    'stops because its client is closed',
    'close() was called',
    (locks) => runJob(locks, (context) => Promise.all([untilAborted(context), locks.close()])),
  ],
  [
    'returns after it was told to stop',
    'close() was called',
    (locks) =>
      runJob(locks, (context) => Promise.allSettled([untilAborted(context), locks.close()])),
  ],
  ['hangs until its maxHold', 'maxHold', (locks) => runJob(locks, hang, { maxHold: '1m' })],
  [
    'loses its lock, and returns as if nothing had happened',
    'operator',
    (locks) => runJob(locks, ({ lease }) => locks.admin.forceRelease('report', lease.fencingToken)),
  ],
  [
    'releases its own lease',
    'was released',
    (locks) => runJob(locks, ({ lease }) => lease.release()),
  ],
])('a run that %s rejects, and is not a success', async ([how, message, run]) => {
  const { time, locks, peer } = createWorld()
  await expect(time.runUntilSettled(run(locks))).rejects.toThrow(message)
  await time.advance(10_000)
  const { lastFailure } = (await peer.locks.admin.inspectJob('report'))!
  expect(lastFailure).toMatchObject({
    attempt: 1,
    error: {
      name: expect.stringMatching(/throws|releases/.test(how) ? /Error$/ : /^Interrupted$/),
    },
  })
  expect(await getStatus(peer.locks)).toBe('ran')
})

test.for([
  ['exceeds maxHold', 'it exceeded maxHold', () => {}],
  [
    'is force-released',
    'an operator forced its release',
    ({ admin }: Locks, { lease }: JobContext) => admin.forceRelease('report', lease.fencingToken),
  ],
] as const)('a hung run that %s is no crash to the next call', async ([, message, interfere]) => {
  const warnings = collectWarnings()
  const { time, locks, peer, createProcess } = createWorld()
  let context: JobContext | undefined
  trackOutcome(runJob(locks, (given) => ((context = given), hang()), { maxHold: '1m' }))
  await time.advance(1000)
  await interfere(peer.locks, context!)
  await time.advance(1000)
  const next = getStatus(createProcess().locks, undefined, { wait: '5m' })
  expect(await time.runUntilSettled(next)).toBe('ran')
  expect(warnings.filter((text) => text.includes('JOB_FAILED'))).toEqual([])
  expect((await peer.locks.admin.inspectJob('report'))?.lastFailure?.error).toMatchObject({
    message,
  })
})

test('a run is not a success if its lock was removed without a notification', async () => {
  const { time, locks, peer } = createWorld({ plan: 'no-events' })
  const run = runJob(locks, ({ lease }) =>
    peer.locks.admin.forceRelease('report', lease.fencingToken),
  )
  await expect(time.runUntilSettled(run)).rejects.toMatchObject({
    reason: 'force-released',
    hasResult: true,
    result: true,
  })
  expect(await getStatus(peer.locks)).toBe('ran')
})

test('a run that was killed keeps others out until its lease expires', async () => {
  const warnings = collectWarnings()
  const { time, locks, runtime, peer } = createWorld()
  void runJob(locks, hang).catch(() => {})
  await time.flush()
  runtime.kill()
  expect(await getStatus(peer.locks)).toBe('running')
  await time.advance(31_000)
  expect(await runJob(peer.locks, ({ attempt }) => attempt)).toMatchObject({ value: 2 })
  expect(warnings).toEqual([expect.stringMatching(/JOB_FAILED: .* attempt 1 .* has crashed/)])
})

test('a caller that has waited reads the record again', async () => {
  const { time, locks, runtime, peer } = createWorld()
  void runJob(locks, () => sleep(runtime, 2000))
  await time.flush()
  const waiting = getStatus(peer.locks, undefined, { wait: '1m' })
  expect(await time.runUntilSettled(waiting)).toBe('done')
})

test.for([
  { lock: 'free', status: 'ran' },
  { lock: 'held', status: 'running' },
])('any short wait on a slow server ends with $status if the lock is $lock', async (row) => {
  for (let wait = 5; wait < 200; wait += 5) {
    const { time, locks, peer } = createWorld({ plan: () => ({ replyMs: 20 }) })
    if (row.lock === 'held') await time.runUntilSettled(peer.locks.acquire('report'))
    const status = await time.runUntilSettled(getStatus(locks, undefined, { wait }))
    expect(status, `wait: ${wait}`).toBe(row.status)
  }
})

test('wait also covers an outage', async () => {
  let isDown = true
  const { time, locks, runtime } = createWorld({
    plan: () => (isDown ? { lose: 'request' } : undefined),
  })
  runtime.after(2 * MINUTE, () => (isDown = false))
  const impatient = trackOutcome(runJob(locks, undefined, { wait: '1m' }))
  expect(await time.runUntilSettled(getStatus(locks, undefined, { wait: '5m' }))).toBe('ran')
  expect(impatient.error).toMatchObject({ code: 'UNAVAILABLE', lockName: 'report' })
})

test('close() waits beyond its grace period until a success is recorded', async () => {
  const warnings = collectWarnings()
  let isDown = false
  const { time, locks, peer } = createWorld({
    plan: () => (isDown ? { lose: 'request' } : undefined),
  })
  const run = trackOutcome(runJob(locks, () => (isDown = true)))
  await time.advance(100)
  const closing = locks.close()
  await time.advance(12_000)
  isDown = false
  await time.runUntilSettled(closing)
  expect(run.value).toMatchObject({ status: 'ran' })
  expect(await getStatus(peer.locks)).toBe('done')
  expect(warnings).toEqual([])
})

test('close() waits for a record only during its grace period if outages are not transient', async () => {
  collectWarnings()
  const time = simulatedTime()
  const runtime = time.runtime()
  let isDown = false
  const plan: FaultPlan = () => (isDown ? { lose: 'request' } : undefined)
  const backend = createFaultyBackend(memoryBackend({ clocks: runtime }), plan, runtime)
  const policy = { hasTransientOutages: false }
  const locks = connect(Object.assign(backend, { policy }), { runtime, ttl: '10m' })
  trackOutcome(runJob(locks, () => (isDown = true)))
  await time.advance(100)
  await time.runUntilSettled(locks.close())
  expect(time.now).toBeLessThan(MINUTE)
})

test('a server that renews the lease but refuses the record does not block a shutdown', async () => {
  const warnings = collectWarnings()
  let fail: BackendError | undefined
  const { time, locks } = createWorld({
    plan: (op, { name }) =>
      fail && op === 'acquire' && name === 'job:report' ? { fail } : undefined,
  })
  const run = trackOutcome(
    runJob(locks, () => (fail = new BackendError('STORE_FULL', 'out of memory'))),
  )
  await time.advance(100)
  await time.runUntilSettled(locks.close())
  expect(run.value).toMatchObject({ status: 'ran' })
  expect(warnings).toEqual([expect.stringMatching(/UNCONFIRMED: .*out of memory/)])
})

test('a lost connection does not hide why the server has refused the record', async () => {
  const warnings = collectWarnings()
  let fail: BackendError | undefined
  const { time, locks } = createWorld({
    plan: (op, { name }) =>
      fail && op === 'acquire' && name === 'job:report' ? { fail } : undefined,
  })
  const running = runJob(
    locks,
    () => (fail = new BackendError('NOT_REPLICATED', 'only 0 of 1 replicas')),
  )
  await time.advance(1000)
  fail = new BackendError('UNAVAILABLE', 'the connection was lost')
  expect(await time.runUntilSettled(running)).toMatchObject({ status: 'ran' })
  expect(warnings).toEqual([expect.stringMatching(/UNCONFIRMED: .*only 0 of 1 replicas/)])
})

// The lock is granted after 400 ms, and the function would start after 600 ms.
test.for([450, 550])('close() %i ms after the call is not reported as a lost lease', async (ms) => {
  const { time, locks, peer } = createWorld({ plan: () => ({ replyMs: 100 }) })
  const run = trackOutcome(runJob(locks))
  await time.advance(ms)
  expect(await peer.locks.admin.inspect('report')).toBeDefined()
  await time.runUntilSettled(locks.close())
  expect(run.error).toMatchObject({ code: 'CLOSED' })
  expect(await peer.locks.admin.inspectJob('report')).toMatchObject({ lastFailure: undefined })
})

test('a release request stops a run that hangs', async () => {
  const { time, locks, peer } = createWorld()
  const run = trackOutcome(runJob(locks, untilAborted))
  await time.flush()
  expect(await time.runUntilSettled(peer.locks.admin.requestRelease('report'))).toBe(true)
  expect(run.error).toMatchObject({
    code: 'STOPPED',
    message: expect.stringContaining('has requested the release'),
  })
  expect(await getStatus(peer.locks)).toBe('ran')
})

test('after an outage at the end of a run, the success is recorded, with a warning if that is late', async () => {
  const warnings = collectWarnings()
  const outcomes = new Set<string>()
  for (let outageSeconds = 1; outageSeconds < 40; outageSeconds += 2) {
    warnings.length = 0
    let isDown = false
    const { time, locks, peer, runtime } = createWorld({
      plan: () => (isDown ? { lose: 'request' } : undefined),
    })
    // The last renewal is almost nine seconds old when the outage begins.
    const run = getStatus(locks, () => sleep(runtime, 8900).then(() => (isDown = true)))
    await time.advance(8900 + outageSeconds * 1000)
    isDown = false
    expect(await time.runUntilSettled(run)).toBe('ran')
    await time.advance(40_000)
    const wasWarned = warnings.some((text) => text.includes('JOB_COMPLETION_UNCONFIRMED'))
    outcomes.add(`${await getStatus(peer.locks)}, ${wasWarned ? 'warned' : 'silent'}`)
  }
  expect([...outcomes]).toEqual(['done, silent', 'done, warned'])
})

test('a run that ends in a restart without data is a success, with a warning', async () => {
  const warnings = collectWarnings()
  let isDown = false
  const { time, locks, peer, runtime, sharedBackend } = createWorld({
    plan: () => (isDown ? { lose: 'request' } : undefined),
  })
  const run = getStatus(locks, async ({ lease }) => {
    isDown = true
    const { ref } = (lease as LeaseHandle).heldLock
    await executeSingle(sharedBackend, { op: 'release', ref, retainMs: 0 })
    await peer.locks.admin.removeJob('report')
    runtime.after(1500, () => (isDown = false))
  })
  expect(await time.runUntilSettled(run)).toBe('ran')
  await time.advance(MINUTE)
  expect(await getStatus(peer.locks)).toBe('done')
  expect(warnings).toEqual([expect.stringMatching(/LEASE_LOST: "report" has succeeded, and/)])
})

test('a success that arrives after that of the next holder refutes the presumed crash', async () => {
  collectWarnings()
  let isPartitioned = false
  const { time, locks, peer } = createWorld({
    plan: () => (isPartitioned ? { requestMs: 5 * MINUTE } : undefined),
  })
  await time.runUntilSettled(runJob(locks, () => (isPartitioned = true)))
  await time.advance(MINUTE)
  expect(await getStatus(peer.locks)).toBe('ran')
  expect(await peer.locks.admin.inspectJob('report')).toMatchObject({ lastFailure: { attempt: 1 } })
  await time.advance(10 * MINUTE)
  expect(await peer.locks.admin.inspectJob('report')).toMatchObject({
    lastSuccess: { attempt: 2, owner: { host: peer.runtime.identity.host } },
    lastFailure: undefined,
  })
})

test('an overdue run is reported once per period, by its own process and by callers', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  void runJob(locks, hang).catch(() => {})
  const job = peer.locks.job('report', { cron: '@hourly' }, () => {})
  await time.advance(50 * MINUTE)
  expect(await job.run()).toMatchObject({ status: 'running', isOverdue: false })
  expect(warnings).toEqual([])
  await time.advance(5 * MINUTE)
  expect(warnings.splice(0)).toEqual([
    expect.stringMatching(
      /^HOLDFAST_JOB_OVERDUE: "report" is overdue: this process .* 54m 00s.* maxHold/,
    ),
  ])
  for (let count = 0; count < 6; count += 1) {
    expect(await job.run()).toMatchObject({ status: 'running', isOverdue: true })
    await time.advance(15 * MINUTE)
  }
  expect(warnings).toEqual(Array(3).fill(expect.stringMatching(/JOB_OVERDUE: .*host-\d+ pid/)))
  expect((await peer.locks.admin.inspectJob('report'))?.currentRun?.isOverdue).toBe(true)
})

test.for([
  ['3h', undefined, 0],
  [undefined, '3h', 2],
  [Infinity, '3h', 2],
] as const)(
  'a run with the maxHold %s, seen by a caller with %s, is logged as overdue %i times',
  async ([maxHold, callerMaxHold, count]) => {
    const warnings = collectWarnings()
    // The default of a client does not apply to jobs.
    const { time, locks, peer } = createWorld({ maxHold: '5h' })
    const running = locks.job('report', { cron: '@hourly', maxHold }, hang).run()
    running.catch(() => {})
    await time.advance(55 * MINUTE)
    const job = peer.locks.job('report', { cron: '@hourly', maxHold: callerMaxHold }, () => {})
    expect(await job.run()).toMatchObject({ status: 'running', isOverdue: true })
    expect(warnings).toEqual(Array(count).fill(expect.stringMatching(/^HOLDFAST_JOB_OVERDUE/)))
  },
)

test('a call that a long run has made skip is not logged as missed by the next one', async () => {
  const warnings = collectWarnings()
  const { time, locks, runtime } = createWorld()
  const job = locks.job('report', { cron: '@hourly', maxHold: '2h' }, () =>
    sleep(runtime, 70 * MINUTE),
  )
  for (let hour = 0; hour < 4; hour += 1) {
    void job.run()
    await time.advance(HOUR)
  }
  expect(warnings).toEqual([])
})

test.for([3 * DAY, -3 * DAY])('a clock that is %i ms ahead has no effect', async (skewMs) => {
  const { time, locks, peer } = createWorld()
  peer.runtime.shiftWallClock(skewMs)
  const scheduledAt = new Date('2026-01-01T00:00Z')
  expect(await runJob(peer.locks)).toMatchObject({ status: 'ran', scheduledAt })
  expect(await runJob(locks)).toMatchObject({ status: 'done', finishedAt: scheduledAt })
  await time.advance(HOUR)
  expect(await getStatus(locks)).toBe('ran')
})

test('without a server clock, a success in the distant future does not stop the job', async () => {
  const warnings = collectWarnings()
  const { time, locks, createProcess } = createWorld({ wrap: withoutServerClock })
  const wrong = createProcess({ wrap: withoutServerClock })
  wrong.runtime.shiftWallClock(3 * DAY)
  await runJob(wrong.locks)
  for (let hour = 0; hour < 3; hour += 1) {
    expect([await getStatus(locks), await getStatus(locks)]).toEqual(['ran', 'done'])
    await time.advance(HOUR)
  }
  expect(warnings).toEqual([expect.stringMatching(/JOB_CLOCK_SKEW: .* is 3d 0h ahead/)])
})

test('without a server clock, a clock that is four minutes ahead repeats no occurrence', async () => {
  collectWarnings()
  const { time, locks, createProcess } = createWorld({ wrap: withoutServerClock })
  const ahead = createProcess({ wrap: withoutServerClock })
  ahead.runtime.shiftWallClock(4 * MINUTE)
  await time.advance(57 * MINUTE)
  await runJob(ahead.locks)
  expect(await getStatus(locks)).toBe('done')
})

test('a laptop that slept during a run does the job again the next day', async () => {
  const time = simulatedTime()
  const runtime = time.runtime()
  const backend = Object.assign(memoryBackend({ clocks: runtime }), { policy: LOCAL_POLICY })
  const job = connect(backend, { runtime }).job('report', { cron: '@daily' }, () =>
    sleep(runtime, 1000),
  )
  const first = job.run()
  await time.flush()
  runtime.suspend(9 * HOUR)
  await time.advance(10 * HOUR)
  await first
  await time.advance(14 * HOUR)
  expect(await time.runUntilSettled(job.run())).toMatchObject({ status: 'ran' })
})

test('a job under its own lock fails, so the enclosing run is not a success', async () => {
  const { locks } = createWorld()
  await expect(runJob(locks, () => runJob(locks))).rejects.toThrow(/Acquire the lock only once/)
  expect(await locks.run('other', () => getStatus(locks))).toBe('ran')
  expect(await locks.run('other', () => getStatus(locks))).toBe('done')
})

test('a job is the lock of its name, and ignores the default wait', async () => {
  const { locks, peer, isFree } = createWorld({ wait: '1h' })
  const lease = await peer.locks.acquire('report')
  expect(await getStatus(locks)).toBe('running')
  expect(await locks.admin.inspectJob('report')).toMatchObject({ currentRun: undefined })
  await lease.release()
  expect(await runJob(locks, () => isFree('report'))).toMatchObject({ value: false })
  expect(await isFree('report')).toBe(true)
})

test('events carry the last success and the due time, also in a process without a success', async () => {
  const events = collectJobEvents()
  const { time, locks, peer } = createWorld()
  await runJob(peer.locks)
  await runJob(locks)
  await time.advance(HOUR)
  await expect(runJob(locks, () => Promise.reject(new Error('no paper')))).rejects.toThrow(
    'no paper',
  )
  const [lastSuccessAt, dueAt] = [new Date('2026-01-01T00:00Z'), new Date('2026-01-01T01:00Z')]
  expect(events).toEqual([
    { lockName: 'report', type: 'started', lastSuccessAt: undefined, dueAt: lastSuccessAt },
    { lockName: 'report', type: 'succeeded', lastSuccessAt, dueAt },
    { lockName: 'report', type: 'skipped', lastSuccessAt, dueAt },
    { lockName: 'report', type: 'started', lastSuccessAt, dueAt },
    { lockName: 'report', type: 'failed', lastSuccessAt, dueAt },
  ])
})

test.for<[options: object, message: string]>([
  [{}, "cron is undefined; pass a cron expression, such as '30 2 * * 1-5'"],
  [{ cron: '15m' }, "such as '30 2 * * 1-5'"],
  [{ cron: '@daily', timeZone: 'Europe/Atlantis' }, "unknown time zone 'Europe/Atlantis'"],
  [{ cron: '@daily', timeZone: null }, 'timeZone is null'],
  [{ cron: '@daily', storeErrorMessage: 'no' }, 'pass true or false'],
  [{ cron: '@daily', wait: 0 }, "unknown option 'wait'"],
  [{ every: '1d' }, "unknown option 'every'"],
])('%j is rejected when the job is defined', ([options, message]) => {
  expect(() => createWorld().locks.job('report', options as never, () => {})).toThrow(
    expect.objectContaining({
      code: 'INVALID_ARGUMENT',
      message: expect.stringContaining(message),
    }),
  )
})

test('an invalid name, function or wait is rejected', async () => {
  const { locks } = createWorld()
  expect(() => locks.job('', { cron: '@daily' }, () => {})).toThrow('a name is empty')
  expect(() => locks.job('a', { cron: '@daily' }, 'a' as never)).toThrow('pass a function')
  const { run } = locks.job('a', { cron: '@daily' }, () => {})
  await expect(run({ waits: 0 } as never)).rejects.toThrow("unknown option 'waits'")
  await expect(run({ wait: 'long' as never })).rejects.toThrow('wait')
})
