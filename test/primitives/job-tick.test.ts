import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { createFaultyBackend } from '../../harness/proxies/faulty-backend.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { collectWarnings } from '../core/helpers.ts'

/** Replicas with one backend, and the warnings of all of them. */
function replicas(count: number): {
  time: ReturnType<typeof simulatedTime>
  all: Locks[]
  warned: string[]
} {
  const time = simulatedTime()
  const store = memoryBackend({ clocks: time.runtime() })
  const warned = collectWarnings()
  return {
    time,
    all: Array.from({ length: count }, () => connect(store, { runtime: time.runtime() })),
    warned,
  }
}

const HOURLY = { every: '1h' } as const

/** Returns the callback detached from its job, as a scheduler receives it. */
function createTick(locks: Locks, ...definition: Parameters<Locks['job']>): () => Promise<void> {
  return locks.job(...definition).tick
}

test('a server that is away costs a turn and brings a warning, and no rejection', async () => {
  const { time, warned } = replicas(0)
  const locks = connect(createFaultyBackend(memoryBackend(), 'broken', time.runtime()), {
    runtime: time.runtime(),
  })
  const job = createTick(locks, 'report', { every: '1h' }, () => 'ran')
  expect(await time.runUntilSettled(job())).toBeUndefined()
  expect(warned).toEqual([
    expect.stringContaining('HOLDFAST_JOB_SKIPPED: "report" was skipped: the server ('),
  ])
})

test('a lease that was lost brings a warning, and no rejection; what the function throws is rejected with', async () => {
  const { all, warned } = replicas(2)
  const [locks, operator] = all as [Locks, Locks]
  const evicted = createTick(locks, 'report', HOURLY, ({ lease }) =>
    operator.forceRelease('report', lease.fencingToken),
  )
  expect(await evicted()).toBeUndefined()
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "report"')])
  const failing = createTick(locks, 'report', HOURLY, () => Promise.reject(new Error('no paper')))
  await expect(failing()).rejects.toThrow('no paper')
})

test('a lost lease brings one warning, also if the function throws a text', async () => {
  const { all, warned } = replicas(2)
  const [locks, operator] = all as [Locks, Locks]
  const job = createTick(locks, 'report', HOURLY, async ({ signal, lease: { fencingToken } }) => {
    await operator.forceRelease('report', fencingToken)
    while (!signal.aborted) await new Promise(setImmediate)
    throw 'no paper'
  })
  await expect(job()).rejects.toBe('no paper')
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "report"')])
})

test('an error of the function is not taken for an answer to its signal', async () => {
  const { time, all, warned } = replicas(2)
  const [locks, operator] = all as [Locks, Locks]
  let stop = (fencingToken: bigint): Promise<unknown> =>
    operator.forceRelease('report', fencingToken)
  const job = createTick(locks, 'report', HOURLY, async ({ signal, lease: { fencingToken } }) => {
    const told = new Promise((resolve) => {
      signal.addEventListener('abort', resolve)
    })
    void stop(fencingToken)
    await told
    throw new Error('the money was taken, and the order could not be saved')
  })
  await expect(time.runUntilSettled(job())).rejects.toThrow('the money was taken')
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST')])
  stop = () => locks.close()
  await expect(time.runUntilSettled(job())).rejects.toThrow('the money was taken')
})

/** What clients throw when their signal aborts. */
const stops: readonly (readonly [string, (reason: Error) => Error])[] = [
  ['an AbortError', () => new DOMException('stopped', 'AbortError')],
  [
    'the error of axios',
    () => Object.assign(new Error('canceled'), { name: 'CanceledError', code: 'ERR_CANCELED' }),
  ],
  ['an error whose cause is the reason', (reason) => new Error('stopped', { cause: reason })],
]
test.each(stops)('a function that was told to stop may throw %s', async (_, errorOf) => {
  const { time, all, warned } = replicas(2)
  const [locks, operator] = all as [Locks, Locks]
  let stop = (fencingToken: bigint): Promise<unknown> =>
    operator.forceRelease('report', fencingToken)
  const job = createTick(locks, 'report', HOURLY, async ({ signal, lease: { fencingToken } }) => {
    const stopped = new Promise((_, reject) => {
      signal.addEventListener('abort', () => reject(errorOf(signal.reason as Error)))
    })
    void stop(fencingToken)
    await stopped
  })
  expect(await time.runUntilSettled(job())).toBeUndefined()
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "report"')])
  stop = () => locks.close()
  expect(await time.runUntilSettled(job())).toBeUndefined()
  expect(warned.slice(1)).toEqual([
    'HOLDFAST_JOB_INTERRUPTED: "report" was interrupted, because the client was closed; the next call runs it again.',
  ])
})

test('an error that is its own cause reaches the caller', async () => {
  const { time, all } = replicas(1)
  const [locks] = all as [Locks]
  const circle = new Error('a circle')
  circle.cause = circle
  const job = createTick(locks, 'report', HOURLY, async () => {
    void locks.close()
    throw circle
  })
  await expect(time.runUntilSettled(job())).rejects.toBe(circle)
})

test('a mistake in the options is an error at once', () => {
  const [locks] = replicas(1).all as [Locks]
  expect(() => createTick(locks, 'report', { every: 'often' as '1s' }, () => {})).toThrow('every')
  expect(() => createTick(locks, 'report', { ...HOURLY, waits: 0 } as never, () => {})).toThrow(
    "unknown option 'waits'",
  )
  expect(() => createTick(locks, '', HOURLY, () => {})).toThrow('a name is empty')
  expect(() => createTick(locks, 'report', HOURLY, 'report' as never)).toThrow('needs a function')
})

test('waitUntilIdle waits for the success to be recorded, even if a later tick was skipped', async () => {
  const { time, all, warned } = replicas(2)
  const [locks, observer] = all as [Locks, Locks]
  let finish = (): void => {}
  const job = locks.job('report', HOURLY, () => new Promise<void>((resolve) => (finish = resolve)))
  await job.waitUntilIdle()
  void job.tick()
  const statusWhenIdle = job.waitUntilIdle().then(() => observer.inspectJob('report'))
  await time.advance(1000)
  expect(await job.run()).toMatchObject({ status: 'running' })
  await time.advance(60_000)
  finish()
  expect(await time.runUntilSettled(statusWhenIdle)).toMatchObject({
    lastSuccess: expect.anything(),
    currentRun: undefined,
  })
  expect(warned).toEqual([])
})

test('waitUntilIdle resolves if the run fails', async () => {
  const { all } = replicas(1)
  const job = all[0]!.job('report', HOURLY, () => Promise.reject(new Error('no paper')))
  const failure = job.run().catch((error: unknown) => error)
  await job.waitUntilIdle()
  expect(await failure).toMatchObject({ message: 'no paper' })
})
