/** Jitter on the timeouts of a crowded queue keeps an overloaded lock working. */

import { expect, test } from 'vitest'
import type { LockBusyError } from '../../../src/errors/errors.ts'
import type { Locks } from '../../../src/locks.ts'
import { createWorld, trackOutcome } from '../../harness/helpers/world.ts'
import { type LockCall, overload, WAIT_MS } from '../../harness/overload.ts'
import { countOutcomes, createSlowServer } from '../slow-server.ts'

/** The rounding error of a sum of simulated times. */
const EPSILON_MS = 1e-3

const createNames = (count: number): string[] =>
  Array.from({ length: count }, (_, index) => `name:${index}`)
const runMutex: LockCall = (locks, options, work) => locks.run('a', options, work)

const CALLS: Record<string, LockCall> = {
  'a mutex': runMutex,
  'a semaphore': (locks, options, work) => locks.semaphore('a', 2).run(options, work),
  'a read-write lock': (locks, options, work, index) => {
    const lock = locks.readWriteLock('a')
    return (index % 4 === 0 ? lock.writeLock() : lock.readLock()).run(options, work)
  },
  'a multi-lock of 3 names': (locks, options, work) => locks.run(createNames(3), options, work),
  'a multi-lock of 20 names': (locks, options, work) => locks.run(createNames(20), options, work),
  'a busy name in the middle of three': (locks, options, work, index) =>
    locks.run([`a:${index}`, 'b', `c:${index}`], options, work),
}

test.each(Object.entries(CALLS))(
  '%s keeps 85 percent of its capacity at 12 times overload, in order and on time',
  async (_, call) => {
    const result = await overload(call, { timesCapacity: 12, givesUpBy: 'wait' })
    expect(result.goodputShare).toBeGreaterThanOrEqual(0.85)
    expect(result.overtakenCount).toBe(0)
    expect(Math.min(...result.failedAfterMs)).toBeGreaterThan(WAIT_MS - EPSILON_MS)
    expect(Math.max(...result.failedAfterMs)).toBeLessThan(1.1 * WAIT_MS + EPSILON_MS)
  },
)

test('multi-locks keep a busy name working if their first names keep its queue short', async () => {
  const { goodputShare } = await overload(
    (locks, options, work, index) =>
      locks.run([`a:${index % 8}`, 'b', `c:${index}`], options, work),
    { timesCapacity: 5, givesUpBy: 'wait' },
  )
  expect(goodputShare).toBeGreaterThanOrEqual(0.85)
})

test('local waiters that get a slot during the jitter still report an outage', async () => {
  const server = createSlowServer(0)
  await server.peer.acquire('a')
  const counts = countOutcomes(200, () => server.locks.acquire('a', { wait: '20s' }))
  await server.time.advance(300)
  server.getDelayMs = () => Infinity
  await server.time.advance(20_200)
  expect(counts).toEqual({ UNAVAILABLE: 200 })
})

test('a short wait does not name a holder that had left before the call', async () => {
  const { time, locks, peer } = createWorld()
  const first = await peer.locks.acquire('a', { label: 'first' })
  trackOutcome(peer.locks.acquire('a', { label: 'second' }))
  await time.flush()
  countOutcomes(2, (index) => locks.acquire('a', { wait: 20 + 1000 * index }))
  await time.advance(15)
  await first.release()
  const call = trackOutcome(locks.acquire('a', { wait: 150 }))
  await time.advance(150)
  expect((call.error as LockBusyError).holder).toContain('second')
})

test('the timeouts of an overloaded lock share ten look-ups of the holder a second', async () => {
  const { inspectsPerSecond } = await overload(runMutex, { timesCapacity: 6, givesUpBy: 'wait' })
  expect(inspectsPerSecond).toBeLessThanOrEqual(10)
})

test.each([
  { wait: 1000, maxJitterMs: 100 },
  { wait: 20_000, maxJitterMs: 500 },
])('a wait of $wait ms ends at most $maxJitterMs ms late', async ({ wait, maxJitterMs }) => {
  const { time, locks, peer } = createSlowServer(0.5)
  await peer.acquire('a', { label: 'backup' })
  const calls = Array.from({ length: 300 }, () => trackOutcome(locks.acquire('a', { wait })))
  await time.advance(wait + maxJitterMs)
  const errors = calls.map(({ error }) => error as LockBusyError)
  const lateMs = errors.map(({ waitedMs }) => waitedMs - wait)
  // The first callers have not joined a crowd, although one has formed behind them.
  expect(lateMs.slice(0, 7)).toEqual([0, 0, 0, 0, 0, 0, 0])
  expect(Math.min(...lateMs.slice(8))).toBeGreaterThan(0)
  expect(Math.max(...lateMs)).toBeGreaterThan(maxJitterMs / 2)
  for (const { holder } of errors) expect(holder).toContain('backup')
})

test('the waiters of other clients are a crowd too, and a signal ends the jitter at once', async () => {
  const { time, locks, peer } = createWorld()
  countOutcomes(10, () => peer.locks.acquire('a'))
  await time.flush()
  const controller = new AbortController()
  const call = trackOutcome(locks.acquire('a', { wait: '4s', signal: controller.signal }))
  await time.advance(4000)
  expect(call.settled).toBe(false)
  controller.abort('gone')
  await time.flush()
  expect(call.error).toBe('gone')
})

const getSemaphore = (locks: Locks) => locks.semaphore('a', 50)
const getMutex = (locks: Locks) => locks.mutex('a')
const getReadLock = (locks: Locks) => locks.readWriteLock('a').readLock()

test.each([
  { holders: 'one holder', count: 1, held: getMutex, wanted: getMutex },
  { holders: '50 permits', count: 50, held: getSemaphore, wanted: getSemaphore },
  { holders: '50 readers', count: 50, held: getReadLock, wanted: getMutex },
])('the only waiter behind $holders times out exactly', async ({ count, held, wanted }) => {
  const { time, locks } = createWorld()
  countOutcomes(count, () => held(locks).acquire())
  await time.flush()
  const call = trackOutcome(wanted(locks).acquire({ wait: '1s' }))
  await time.advance(1000)
  expect(call.error).toMatchObject({ code: 'LOCK_BUSY', waitedMs: 1000 })
})

test.each([1, 20])(
  'the jitter is bounded for a whole multi-lock whose second name has %i requests',
  async (requestCount) => {
    const { time, locks, peer } = createWorld()
    const first = await peer.locks.acquire('a')
    countOutcomes(requestCount, () => peer.locks.acquire('b'))
    const calls = Array.from({ length: 30 }, () =>
      trackOutcome(locks.acquire(['a', 'b'], { wait: '1s' })),
    )
    await time.advance(1020)
    await first.release()
    await time.advance(80)
    const errors = calls.map(({ error }) => error as LockBusyError)
    expect(errors.map(({ lockName }) => lockName)).toContain('b')
    for (const { waitedMs } of errors) expect(waitedMs).toBeGreaterThanOrEqual(1000)
  },
)
