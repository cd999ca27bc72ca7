import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { createFaultyBackend } from '../../harness/proxies/faulty-backend.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { collectWarnings } from '../core/helpers.ts'

/** Replicas with one backend, and the warnings of all of them. */
function createReplicas(count: number): {
  time: ReturnType<typeof simulatedTime>
  clients: Locks[]
  warned: string[]
} {
  const time = simulatedTime()
  const store = memoryBackend({ clocks: time.runtime() })
  const warnings = collectWarnings()
  return {
    time,
    clients: Array.from({ length: count }, () => connect(store, { runtime: time.runtime() })),
    warned: warnings,
  }
}

const HOURLY = { every: '1h' } as const

/** Returns the callback detached from its job, as a scheduler receives it. */
function createTick(locks: Locks, ...definition: Parameters<Locks['job']>): () => Promise<void> {
  return locks.job(...definition).tick
}

test('an outage skips the tick with a warning, and does not reject', async () => {
  const { time, warned: warnings } = createReplicas(0)
  const locks = connect(createFaultyBackend(memoryBackend(), 'broken', time.runtime()), {
    runtime: time.runtime(),
  })
  const job = createTick(locks, 'report', { every: '1h' }, () => 'ran')
  expect(await time.runUntilSettled(job())).toBeUndefined()
  expect(warnings).toEqual([
    expect.stringContaining('HOLDFAST_JOB_SKIPPED: "report" was skipped: the server ('),
  ])
})

test('a lost lease causes a warning and no rejection, but an error of the function rejects', async () => {
  const { clients, warned: warnings } = createReplicas(2)
  const [locks, operator] = clients as [Locks, Locks]
  const forceReleased = createTick(locks, 'report', HOURLY, ({ lease }) =>
    operator.forceRelease('report', lease.fencingToken),
  )
  expect(await forceReleased()).toBeUndefined()
  expect(warnings).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "report"')])
  const failing = createTick(locks, 'report', HOURLY, () => Promise.reject(new Error('no paper')))
  await expect(failing()).rejects.toThrow('no paper')
})

test('a lost lease causes one warning, even if the function throws a string', async () => {
  const { clients, warned: warnings } = createReplicas(2)
  const [locks, operator] = clients as [Locks, Locks]
  const job = createTick(locks, 'report', HOURLY, async ({ signal, lease: { fencingToken } }) => {
    await operator.forceRelease('report', fencingToken)
    while (!signal.aborted) await new Promise(setImmediate)
    throw 'no paper'
  })
  await expect(job()).rejects.toBe('no paper')
  expect(warnings).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "report"')])
})

test('an error of the function is not mistaken for a reaction to its signal', async () => {
  const { time, clients, warned: warnings } = createReplicas(2)
  const [locks, operator] = clients as [Locks, Locks]
  let stop = (fencingToken: bigint): Promise<unknown> =>
    operator.forceRelease('report', fencingToken)
  const job = createTick(locks, 'report', HOURLY, async ({ signal, lease: { fencingToken } }) => {
    const aborted = new Promise((resolve) => {
      signal.addEventListener('abort', resolve)
    })
    void stop(fencingToken)
    await aborted
    throw new Error('the money was taken, and the order could not be saved')
  })
  await expect(time.runUntilSettled(job())).rejects.toThrow('the money was taken')
  expect(warnings).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST')])
  stop = () => locks.close()
  await expect(time.runUntilSettled(job())).rejects.toThrow('the money was taken')
})

/** What clients throw when their signal aborts. */
const ABORT_ERRORS: readonly (readonly [string, (reason: Error) => Error])[] = [
  ['an AbortError', () => new DOMException('stopped', 'AbortError')],
  [
    'the error of axios',
    () => Object.assign(new Error('canceled'), { name: 'CanceledError', code: 'ERR_CANCELED' }),
  ],
  ['an error whose cause is the reason', (reason) => new Error('stopped', { cause: reason })],
]
test.each(ABORT_ERRORS)(
  'a function whose signal has aborted may throw %s',
  async (_, createError) => {
    const { time, clients, warned: warnings } = createReplicas(2)
    const [locks, operator] = clients as [Locks, Locks]
    let stop = (fencingToken: bigint): Promise<unknown> =>
      operator.forceRelease('report', fencingToken)
    const job = createTick(locks, 'report', HOURLY, async ({ signal, lease: { fencingToken } }) => {
      const stopped = new Promise((_, reject) => {
        signal.addEventListener('abort', () => reject(createError(signal.reason as Error)))
      })
      void stop(fencingToken)
      await stopped
    })
    expect(await time.runUntilSettled(job())).toBeUndefined()
    expect(warnings).toEqual([
      expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "report"'),
    ])
    stop = () => locks.close()
    expect(await time.runUntilSettled(job())).toBeUndefined()
    expect(warnings.slice(1)).toEqual([
      'HOLDFAST_JOB_INTERRUPTED: "report" was interrupted, because the client was closed; the next call runs it again.',
    ])
  },
)

test('an error that is its own cause reaches the caller', async () => {
  const { time, clients } = createReplicas(1)
  const [locks] = clients as [Locks]
  const cyclicError = new Error('a circle')
  cyclicError.cause = cyclicError
  const job = createTick(locks, 'report', HOURLY, async () => {
    void locks.close()
    throw cyclicError
  })
  await expect(time.runUntilSettled(job())).rejects.toBe(cyclicError)
})

test('invalid options throw synchronously', () => {
  const [locks] = createReplicas(1).clients as [Locks]
  expect(() => createTick(locks, 'report', { every: 'often' as '1s' }, () => {})).toThrow('every')
  expect(() => createTick(locks, 'report', { ...HOURLY, waits: 0 } as never, () => {})).toThrow(
    "unknown option 'waits'",
  )
  expect(() => createTick(locks, '', HOURLY, () => {})).toThrow('a name is empty')
  expect(() => createTick(locks, 'report', HOURLY, 'report' as never)).toThrow('needs a function')
})

test('waitUntilIdle waits for the success to be recorded, even if a later tick was skipped', async () => {
  const { time, clients, warned: warnings } = createReplicas(2)
  const [locks, observer] = clients as [Locks, Locks]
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
  expect(warnings).toEqual([])
})

test('waitUntilIdle resolves if the run fails', async () => {
  const { clients } = createReplicas(1)
  const job = clients[0]!.job('report', HOURLY, () => Promise.reject(new Error('no paper')))
  const failure = job.run().catch((error: unknown) => error)
  await job.waitUntilIdle()
  expect(await failure).toMatchObject({ message: 'no paper' })
})
