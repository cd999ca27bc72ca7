import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { expect, onTestFinished, test } from 'vitest'
import { LOCAL_POLICY } from '../../src/backends/file/policy.ts'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { JobContext, JobEvent, JobOptions, JobResult, Locks } from '../../src/index.ts'
import { BackendError } from '../../src/index.ts'
import type { SimulatedRuntime } from '../../src/testing/simulated.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { trackOutcome, collectWarnings, createWorld } from '../core/helpers.ts'
import { connect } from '../../harness/connect.ts'

// Simulated time starts at midnight UTC on 1 January 2026.
const MINUTE = 60_000
const HOUR = 60 * MINUTE
const DAY = 24 * HOUR

const hang = (): Promise<never> => new Promise(() => {})
const sleep = (runtime: SimulatedRuntime, ms: number): Promise<void> =>
  new Promise((resolve) => runtime.after(ms, resolve))
/** Rejects when the job is told to stop. */
const untilAborted = ({ signal }: JobContext): Promise<never> =>
  new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason as Error)))

/** Calls the job `report` once. It is hourly by default. */
function runJob(
  locks: Locks,
  fn: (context: JobContext) => unknown = () => {},
  options: Partial<JobOptions> = {},
): Promise<JobResult<unknown>> {
  return locks.job('report', { every: '1h', ...options }, fn).run()
}

const getStatus = async (...args: Parameters<typeof runJob>): Promise<string> =>
  (await runJob(...args)).status

test('of many concurrent calls one runs, and the job is done until the next period', async () => {
  const { time, createProcess, locks } = createWorld()
  await time.advance(40 * MINUTE)
  const results = await Promise.all(
    [0, 1, 2, 3].map((index) => runJob(createProcess().locks, () => index)),
  )
  const period = { start: new Date('2026-01-01T00:00Z'), end: new Date('2026-01-01T01:00Z') }
  expect(results.filter(({ status }) => status === 'ran')).toEqual([
    { status: 'ran', period, value: 0 },
  ])
  await time.advance(20 * MINUTE - 3000)
  expect(await getStatus(locks)).toBe('done')
  await time.advance(3000)
  expect(await runJob(locks, (context) => context.period.start)).toMatchObject({
    value: period.end,
  })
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
  expect(await peer.locks.inspectJob('report')).toMatchObject({
    lastSuccess: undefined,
    currentRun,
  })
  await time.runUntilSettled(run)
  const lastSuccess = { owner, startedAt, finishedAt: new Date('2026-01-01T00:03Z') }
  expect(await runJob(peer.locks)).toMatchObject({ status: 'done', ...lastSuccess })
  expect(await peer.locks.inspectJob('report')).toMatchObject({
    lastSuccess,
    currentRun: undefined,
  })
})

test('the last success outlives its process and its period, and only one record is kept', async () => {
  const { time, locks, runtime, peer, sharedBackend } = createWorld()
  await runJob(peer.locks)
  await time.advance(HOUR)
  await runJob(locks)
  await time.flush()
  runtime.kill()
  expect(await getStatus(peer.locks)).toBe('done')
  const [records] = sharedBackend.execute([{ op: 'inspect', name: 'job:report' }])
  expect((await records)?.holders).toHaveLength(1)
  await time.advance(7 * DAY)
  expect(await Array.fromAsync(peer.locks.listJobs('rep'))).toMatchObject([
    { name: 'report', lastSuccess: { startedAt: new Date('2026-01-01T01:00Z') } },
  ])
  await time.advance(3 * HOUR)
  expect(await peer.locks.inspectJob('report')).toBeUndefined()
})

test('a reset lets the job run again in the same period, and only under its own prefix', async () => {
  const { locks, createProcess } = createWorld()
  const tenant = createProcess({ prefix: 'tenant:' }).locks
  expect(await locks.resetJob('report')).toBe(false)
  expect([await getStatus(locks), await getStatus(tenant)]).toEqual(['ran', 'ran'])
  expect(await Array.fromAsync(tenant.listJobs())).toMatchObject([{ name: 'report' }])
  expect(await locks.resetJob('report')).toBe(true)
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
    (locks) => runJob(locks, ({ lease }) => locks.forceRelease('report', lease.fencingToken)),
  ],
  [
    'releases its own lease',
    'was released',
    (locks) => runJob(locks, ({ lease }) => lease.release()),
  ],
])('a run that %s rejects, and is not a success', async ([, message, run]) => {
  const { time, locks, peer } = createWorld()
  await expect(time.runUntilSettled(run(locks))).rejects.toThrow(message)
  await time.advance(10_000)
  expect(await getStatus(peer.locks)).toBe('ran')
})

test('a run is not a success if its lock was removed without a notification', async () => {
  const { time, locks, peer } = createWorld({ plan: 'no-events' })
  const run = runJob(locks, ({ lease }) => peer.locks.forceRelease('report', lease.fencingToken))
  await expect(time.runUntilSettled(run)).rejects.toMatchObject({
    reason: 'force-released',
    hasResult: true,
    result: true,
  })
  expect(await getStatus(peer.locks)).toBe('ran')
})

test('a run that was killed keeps others out until its lease expires', async () => {
  const { time, locks, runtime, peer } = createWorld()
  void runJob(locks, hang).catch(() => {})
  await time.flush()
  runtime.kill()
  expect(await getStatus(peer.locks)).toBe('running')
  await time.advance(31_000)
  expect(await getStatus(peer.locks)).toBe('ran')
})

test('a caller that has waited reads the record again', async () => {
  const { time, locks, runtime, peer } = createWorld()
  void runJob(locks, () => sleep(runtime, 2000))
  await time.flush()
  const waiting = getStatus(peer.locks, undefined, { wait: '1m' })
  expect(await time.runUntilSettled(waiting)).toBe('done')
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

test('a server that renews the lease but refuses the record does not block a shutdown', async () => {
  const warnings = collectWarnings()
  const fail = new BackendError('STORE_FULL', 'out of memory')
  const { time, locks } = createWorld({
    plan: (op, { name }) => (op === 'acquire' && name === 'job:report' ? { fail } : undefined),
  })
  const run = trackOutcome(runJob(locks))
  await time.advance(100)
  await time.runUntilSettled(locks.close())
  expect(run.value).toMatchObject({ status: 'ran' })
  expect(warnings).toEqual([expect.stringMatching(/UNCONFIRMED: .*out of memory/)])
})

test('a lost connection does not hide why the server has refused the record', async () => {
  const warnings = collectWarnings()
  let fail = new BackendError('NOT_REPLICATED', 'only 0 of 1 replicas')
  const { time, locks } = createWorld({
    plan: (op, { name }) => (op === 'acquire' && name === 'job:report' ? { fail } : undefined),
  })
  const running = runJob(locks)
  await time.advance(1000)
  fail = new BackendError('UNAVAILABLE', 'the connection was lost')
  expect(await time.runUntilSettled(running)).toMatchObject({ status: 'ran' })
  expect(warnings).toEqual([expect.stringMatching(/UNCONFIRMED: .*only 0 of 1 replicas/)])
})

test('close() before the function has started is not reported as a lost lease', async () => {
  const { time, locks, peer } = createWorld({ plan: () => ({ replyMs: 100 }) })
  const run = trackOutcome(runJob(locks))
  await time.advance(250)
  expect(await peer.locks.inspect('report')).toBeDefined()
  await time.runUntilSettled(locks.close())
  expect(run.error).toMatchObject({ code: 'CLOSED' })
})

test('a release request stops a run that hangs', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  const tick = trackOutcome(locks.job('report', { every: '1h' }, untilAborted).tick())
  await time.flush()
  expect(await time.runUntilSettled(peer.locks.requestRelease('report'))).toBe(true)
  expect(tick).toEqual({ settled: true, value: undefined })
  expect(warnings).toEqual([expect.stringMatching(/INTERRUPTED: .* its release was requested/)])
  expect(await getStatus(peer.locks)).toBe('ran')
})

test('after an outage at the end of a run, the job runs again only if there was a warning', async () => {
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
  expect([...outcomes]).toEqual(['done, silent', 'ran, warned'])
})

test('a record that arrives after that of the next holder does not become a second one', async () => {
  collectWarnings()
  let isPartitioned = false
  const { time, locks, peer, sharedBackend } = createWorld({
    plan: () => (isPartitioned ? { requestMs: 5 * MINUTE } : undefined),
  })
  await time.runUntilSettled(runJob(locks, () => (isPartitioned = true)))
  await time.advance(MINUTE)
  expect(await getStatus(peer.locks)).toBe('ran')
  await time.advance(10 * MINUTE)
  const [records] = sharedBackend.execute([{ op: 'inspect', name: 'job:report' }])
  expect((await records)?.holders).toHaveLength(1)
  const { lastSuccess } = (await peer.locks.inspectJob('report'))!
  expect(lastSuccess?.owner.host).toBe(peer.runtime.identity.host)
})

test('an overdue run is reported once per period, by its own process and by callers', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  void runJob(locks, hang).catch(() => {})
  const job = peer.locks.job('report', { every: '1h' }, () => {})
  await time.advance(50 * MINUTE)
  expect(await job.run()).toMatchObject({ status: 'running', isOverdue: false })
  expect(warnings).toEqual([])
  await time.advance(5 * MINUTE)
  expect(warnings.splice(0)).toEqual([
    expect.stringMatching(/^HOLDFAST_JOB_OVERDUE: "report" is overdue: this process .* 54:00/),
  ])
  for (let count = 0; count < 6; count += 1) {
    expect(await job.run()).toMatchObject({ status: 'running', isOverdue: true })
    await time.advance(15 * MINUTE)
  }
  expect(warnings).toEqual(Array(3).fill(expect.stringMatching(/JOB_OVERDUE: .*host-\d+ pid/)))
  expect((await peer.locks.inspectJob('report'))?.currentRun?.isOverdue).toBe(true)
})

test('a success in a future period is an error until the job is reset', async () => {
  const { locks, peer } = createWorld()
  peer.runtime.shiftWallClock(3 * DAY)
  await runJob(peer.locks)
  await expect(runJob(locks)).rejects.toMatchObject({
    code: 'CLOCK_SKEW',
    message: expect.stringContaining('3d 0h in the future'),
  })
  await locks.resetJob('report')
  expect(await getStatus(locks)).toBe('ran')
})

test('a clock that is ahead within the period, or by less than five minutes, is tolerated', async () => {
  const { time, locks, peer } = createWorld()
  peer.runtime.shiftWallClock(4 * MINUTE)
  await time.advance(57 * MINUTE)
  await runJob(peer.locks)
  expect(await getStatus(locks)).toBe('done')
  await locks.resetJob('report')
  peer.runtime.shiftWallClock(HOUR)
  await runJob(peer.locks, undefined, { every: '1d' })
  expect(await getStatus(locks, undefined, { every: '1d' })).toBe('done')
})

test('a laptop that slept during a run does the job again the next day', async () => {
  const time = simulatedTime()
  const runtime = time.runtime()
  const backend = Object.assign(memoryBackend({ clocks: runtime }), { policy: LOCAL_POLICY })
  const job = connect(backend, { runtime }).job('report', { every: '1d' }, () =>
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
  expect(await locks.inspectJob('report')).toBeUndefined()
  await lease.release()
  expect(await runJob(locks, () => isFree('report'))).toMatchObject({ value: false })
  expect(await isFree('report')).toBe(true)
})

test('events carry the last success, also in a process that has never succeeded', async () => {
  const events: JobEvent[] = []
  const listener = (event: unknown): void => void events.push(event as JobEvent)
  subscribe('holdfast:job', listener)
  onTestFinished(() => void unsubscribe('holdfast:job', listener))
  const { time, locks, peer } = createWorld()
  await runJob(peer.locks)
  await runJob(locks)
  await time.advance(HOUR)
  await expect(runJob(locks, () => Promise.reject(new Error('no paper')))).rejects.toThrow(
    'no paper',
  )
  const lastSuccessAt = new Date('2026-01-01T00:00Z')
  expect(events).toEqual([
    { lockName: 'report', type: 'started', lastSuccessAt: undefined },
    { lockName: 'report', type: 'succeeded', lastSuccessAt },
    { lockName: 'report', type: 'skipped', lastSuccessAt },
    { lockName: 'report', type: 'started', lastSuccessAt },
  ])
})

test.for<[options: object, message: string]>([
  [{}, 'every is undefined'],
  [{ every: '7h' }, 'cannot be aligned'],
  [{ every: '7d' }, "or use '1w'"],
  [{ every: '30d' }, 'cannot be aligned'],
  [{ every: '2w' }, 'cannot be aligned'],
  [{ every: 0 }, 'cannot be aligned'],
  [{ every: 0.5 }, 'cannot be aligned'],
  [{ every: Infinity }, 'cannot be aligned'],
  [{ every: '1d', timeZone: 'Europe/Atlantis' }, "unknown time zone 'Europe/Atlantis'"],
  [{ every: '1d', timeZone: '' }, 'unknown time zone'],
  [{ every: '1d', timeZone: null }, 'timeZone is null'],
  [{ every: '1h', timeZone: 'Europe/Berlin' }, "timeZone is only for '1d', '1w' and '1mo'"],
])('%j is rejected when the job is defined', ([options, message]) => {
  expect(() => createWorld().locks.job('report', options as never, () => {})).toThrow(
    expect.objectContaining({
      code: 'INVALID_ARGUMENT',
      message: expect.stringContaining(message),
    }),
  )
})
