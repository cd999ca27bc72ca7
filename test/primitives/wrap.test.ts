import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { faulty } from '../helpers/faults.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { warnings } from '../core/helpers.ts'

/** Replicas with one backend, and the warnings of all of them. */
function replicas(count: number): {
  time: ReturnType<typeof simulatedTime>
  all: Locks[]
  warned: string[]
} {
  const time = simulatedTime()
  const store = memoryBackend({ clocks: time.runtime() })
  const warned = warnings()
  return {
    time,
    all: Array.from({ length: count }, () => connect(store, { runtime: time.runtime() })),
    warned,
  }
}

/** The next run may follow at once. */
const SOON = { every: 1 }

test('a server that is away costs a turn and brings a warning, and no rejection', async () => {
  const { time, warned } = replicas(0)
  const locks = connect(faulty(memoryBackend(), 'broken', time.runtime()), {
    runtime: time.runtime(),
  })
  const job = locks.wrap('report', { every: '1h' }, () => 'ran')
  expect(await time.runUntilSettled(job())).toBeUndefined()
  expect(warned).toEqual([
    expect.stringContaining('HOLDFAST_JOB_SKIPPED: "report" was skipped: the server ('),
  ])
})

test('a lease that was lost brings a warning, and no rejection; what the function throws is rejected with', async () => {
  const { all, warned } = replicas(2)
  const [locks, operator] = all as [Locks, Locks]
  const evicted = locks.wrap('report', SOON, (lease) =>
    operator.forceRelease('report', lease.fencingToken),
  )
  expect(await evicted()).toBeUndefined()
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "report"')])
  const failing = locks.wrap('report', SOON, () => Promise.reject(new Error('no paper')))
  await expect(failing()).rejects.toThrow('no paper')
})

test('a lost lease brings one warning, also if the function throws a text', async () => {
  const { all, warned } = replicas(2)
  const [locks, operator] = all as [Locks, Locks]
  const job = locks.wrap('report', SOON, async ({ signal, fencingToken }) => {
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
  const job = locks.wrap(
    'report',
    SOON,
    async ({ signal, fencingToken }, stop: (fencingToken: bigint) => Promise<unknown>) => {
      const told = new Promise((resolve) => {
        signal.addEventListener('abort', resolve)
      })
      void stop(fencingToken)
      await told
      throw new Error('the money was taken, and the order could not be saved')
    },
  )
  await expect(
    time.runUntilSettled(job((fencingToken) => operator.forceRelease('report', fencingToken))),
  ).rejects.toThrow('the money was taken')
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST')])
  await expect(time.runUntilSettled(job(() => locks.close()))).rejects.toThrow(
    'the money was taken',
  )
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
  const job = locks.wrap(
    'report',
    SOON,
    async ({ signal, fencingToken }, stop: (fencingToken: bigint) => Promise<unknown>) => {
      const stopped = new Promise((_, reject) => {
        signal.addEventListener('abort', () => reject(errorOf(signal.reason as Error)))
      })
      void stop(fencingToken)
      await stopped
    },
  )
  expect(
    await time.runUntilSettled(
      job((fencingToken) => operator.forceRelease('report', fencingToken)),
    ),
  ).toBeUndefined()
  expect(warned).toEqual([expect.stringContaining('HOLDFAST_LEASE_LOST: the lease on "report"')])
  expect(await time.runUntilSettled(job(() => locks.close()))).toBeUndefined()
  expect(warned.slice(1)).toEqual([
    'HOLDFAST_JOB_INTERRUPTED: "report" was interrupted, because the client was closed; the next call runs it again.',
  ])
})

test('an error that is its own cause reaches the caller', async () => {
  const { time, all } = replicas(1)
  const [locks] = all as [Locks]
  const circle = new Error('a circle')
  circle.cause = circle
  const job = locks.wrap('report', SOON, async () => {
    void locks.close()
    throw circle
  })
  await expect(time.runUntilSettled(job())).rejects.toBe(circle)
})

test('a mistake in the options is an error at once', () => {
  const [locks] = replicas(1).all as [Locks]
  expect(() => locks.wrap('report', { every: 'often' as '1s' }, () => {})).toThrow('every')
  expect(() => locks.wrap('report', { ...SOON, waits: 0 } as never, () => {})).toThrow(
    "unknown option 'waits'",
  )
  expect(() => locks.wrap('', SOON, () => {})).toThrow('a name is empty')
  expect(() => locks.wrap('report', SOON, 'report' as never)).toThrow('needs a function')
})

test('current is the innermost lease around the running code', async () => {
  const [locks, others] = replicas(2).all as [Locks, Locks]
  expect(locks.current()).toBeUndefined()
  await locks.run('a', async (outer) => {
    expect(locks.current()).toBe(outer)
    expect(others.current()).toBeUndefined()
    await locks.run('b', async (inner) => expect(locks.current()).toBe(inner))
    expect(locks.current()).toBe(outer)
  })
})
