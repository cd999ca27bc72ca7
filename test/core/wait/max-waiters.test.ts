/** `maxWaiters` refuses a call at once if too many of its client's calls wait for the name. */

import { describe, expect, test } from 'vitest'
import { BackendError } from '../../../src/errors/errors.ts'
import type { Locks } from '../../../src/locks.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'
import { collectEvents, createWorld, trackOutcome } from '../../harness/helpers/world.ts'
import { overload } from '../../harness/overload.ts'
import { countOutcomes, createSlowServer } from '../slow-server.ts'

const work = (): void => {}
const LIMIT = { maxWaiters: 8 }

test('a call beyond the limit is refused without a request, and says why', async () => {
  const { time, locks, peer, calls } = createWorld()
  const failures = collectEvents('holdfast:acquire-failed')
  countOutcomes(20, () => peer.locks.acquire('a'))
  await time.flush()
  const waiting = countOutcomes(8, () => locks.acquire('a', LIMIT))
  await time.flush()
  const sentCount = calls.length
  await expect(locks.acquire('a', LIMIT)).rejects.toMatchObject({
    code: 'LOCK_BUSY',
    maxWaiters: 8,
    waitedMs: 0,
    message: `"a" has too many waiters: this client has reached the call's maxWaiters of 8. Try again later, or see docs/production.md#overload.`,
  })
  await time.flush()
  expect(calls).toHaveLength(sentCount)
  expect(waiting).toEqual({})
  expect(failures).toMatchObject([{ lockName: 'a', code: 'LOCK_BUSY', outcome: 'shed' }])
  await locks.run('b', LIMIT, work)
})

test.each<[string, number, (locks: Locks, index: number) => Promise<void>]>([
  ['a mutex', 9, (locks) => locks.run('a', LIMIT, work)],
  ['a mutex with a limit of 50', 51, (locks) => locks.run('a', { maxWaiters: 50 }, work)],
  ['100 permits', 108, (locks) => locks.semaphore('a', 100, LIMIT).run(work)],
  [
    '50 pairs of permits',
    58,
    (locks) => locks.semaphore('a', 100, LIMIT).run({ permits: 2 }, work),
  ],
  ['a read lock', 200, (locks) => locks.readWriteLock('a', LIMIT).readLock().run(work)],
  [
    'a read lock with a writer after 20 readers',
    28,
    (locks, index) => {
      const lock = locks.readWriteLock('a', LIMIT)
      return (index === 20 ? lock.writeLock() : lock.readLock()).run(work)
    },
  ],
])('a burst of 200 calls on %s admits %i', async (_, admittedCount, call) => {
  const { time, locks } = createSlowServer(1)
  const counts = countOutcomes(200, (index) => call(locks, index))
  await time.advance(2000)
  expect({ LOCK_BUSY: 0, ...counts }).toEqual({ ok: admittedCount, LOCK_BUSY: 200 - admittedCount })
})

test('readers count once the server has queued one, until they leave', async () => {
  const { time, locks, peer } = createWorld({ maxWaiters: 2 })
  await peer.locks.acquire('a')
  const readLock = locks.readWriteLock('a').readLock()
  countOutcomes(2, (index) => readLock.acquire({ wait: 100 + 1000 * index }))
  await time.flush()
  await expect(readLock.acquire()).rejects.toMatchObject({ maxWaiters: 2 })
  await time.advance(100)
  const counts = countOutcomes(2, () => readLock.acquire())
  await time.flush()
  expect(counts).toEqual({ LOCK_BUSY: 1 })
})

test('a nested reader that is refused behind other readers is no self-deadlock', async () => {
  const { time, locks, peer } = createSlowServer(1)
  const writer = await peer.acquire('a')
  const readLock = locks.readWriteLock('a', LIMIT).readLock()
  const first = trackOutcome(readLock.run(() => readLock.run(work)))
  countOutcomes(20, () => readLock.run(work))
  await time.advance(100)
  await writer.release()
  await time.advance(100)
  expect(first.error).toMatchObject({ maxWaiters: 8, isSelfDeadlock: false })
})

test('a call overrides its primitive, which overrides the client', async () => {
  const { time, locks } = createWorld({ maxWaiters: 1 })
  countOutcomes(5, () => locks.acquire('a', { maxWaiters: Infinity }))
  await time.flush()
  const mutex = locks.mutex('a', { maxWaiters: 2 })
  const detached = { detached: true, ttl: '1m', maxWaiters: 4 } as const
  await expect(locks.acquire('a')).rejects.toMatchObject({ maxWaiters: 1 })
  await expect(mutex.acquire({ maxWaiters: undefined })).rejects.toMatchObject({ maxWaiters: 2 })
  await expect(mutex.acquire({ maxWaiters: 3 })).rejects.toMatchObject({ maxWaiters: 3 })
  await expect(locks.acquire('a', detached)).rejects.toMatchObject({ maxWaiters: 4 })
})

test('tryAcquire, elections and jobs ignore the limit', async () => {
  const { time, locks } = createWorld({ maxWaiters: 1 })
  const holder = await locks.acquire('a')
  const failures = collectEvents('holdfast:acquire-failed')
  const terms = countOutcomes(5, () => locks.election('e').run({ maxWaiters: 1 }, work))
  const job = locks.job('a', { cron: '@daily' }, work)
  const runs = Array.from({ length: 5 }, () => job.run({ wait: '10s' }))
  await time.advance(100)
  expect(await locks.tryAcquire('a', { maxWaiters: 1 })).toBeUndefined()
  await holder.release()
  const results = await time.runUntilSettled(Promise.all(runs))
  expect(results.map(({ status }) => status)).toEqual(['ran', 'done', 'done', 'done', 'done'])
  expect(terms).toEqual({ ok: 5 })
  expect(failures.map(({ outcome }) => outcome)).not.toContain('shed')
})

test('an admitted call is not refused after an outage, which a refusal names', async () => {
  let isDown = true
  const { time, locks } = createWorld({
    wait: '1m',
    wrap: (backend) =>
      interceptCommands(backend, {
        acquire: (_, next) =>
          isDown ? Promise.reject(new BackendError('UNAVAILABLE', 'down')) : next(),
      }),
  })
  const counts = countOutcomes(10, (index) =>
    locks.run('a', { maxWaiters: index < 3 ? 1 : Infinity }, work),
  )
  await time.advance(2000)
  await expect(locks.acquire('a', LIMIT)).rejects.toThrow(/too many waiters.*is unavailable: down/)
  isDown = false
  await time.advance(10_000)
  expect(counts).toEqual({ ok: 9, LOCK_BUSY: 1 })
})

test('a multi-lock that is refused at a later name releases the earlier ones', async () => {
  const { time, locks, isFree } = createWorld({ maxWaiters: 1 })
  countOutcomes(2, () => locks.acquire('e'))
  await time.flush()
  const call = trackOutcome(locks.acquire(['a', 'b', 'c', 'd', 'e', 'f']))
  await time.flush()
  expect(call.error).toMatchObject({ lockName: 'e', maxWaiters: 1 })
  for (const name of ['a', 'b', 'c', 'd', 'f']) expect(await isFree(name)).toBe(true)
})

test('a multi-lock that starts over after a lost lease is not refused', async () => {
  const { time, locks, peer, runtime } = createWorld()
  const holder = await peer.locks.acquire('b')
  const call = trackOutcome(locks.run(['a', 'b'], { maxWaiters: 1, ttl: '1s' }, () => 'ran'))
  await time.flush()
  countOutcomes(3, () => locks.run('b', work))
  await time.flush()
  runtime.pause()
  await time.advance(1200)
  runtime.resume()
  await time.advance(1000)
  await holder.release()
  await time.advance(1000)
  expect(call).toEqual({ settled: true, value: 'ran' })
})

test.each([0, -1, 1.5, NaN, -Infinity, '8', null])('a limit of %s is invalid', async (value) => {
  const options = { maxWaiters: value as number }
  const { locks, createProcess } = createWorld()
  expect(() => createProcess(options)).toThrow(/^maxWaiters is .*; pass an integer/)
  expect(() => locks.semaphore('a', 2, options)).toThrow(/^maxWaiters is /)
  await expect(locks.acquire('a', options)).rejects.toThrow(/^maxWaiters is /)
})

test('the limit keeps an overloaded lock working for callers that give up by a signal', async () => {
  const result = await overload((locks, options, fn) => locks.run('a', options, fn), {
    timesCapacity: 12,
    givesUpBy: 'signal',
    options: LIMIT,
  })
  expect(result.goodputShare).toBeGreaterThanOrEqual(0.95)
  expect(Math.max(...result.failedAfterMs)).toBe(0)
})

describe.each(['wait', 'signal'] as const)('callers give up by %s under overload', (givesUpBy) => {
  /** Returns each replica's share of the served calls. The first one gets twice the calls. */
  async function measureShares(maxWaiters: number): Promise<number[]> {
    const { servedCounts } = await overload((locks, options, fn) => locks.run('a', options, fn), {
      timesCapacity: 6,
      givesUpBy,
      options: { maxWaiters },
      turns: [0, 1, 0, 2],
    })
    const totalCount = servedCounts.reduce((sum, count) => sum + count)
    return servedCounts.map((count) => count / totalCount)
  }

  test.each([8, 32])('with a limit of %i, no replica starves', async (maxWaiters) => {
    expect(Math.min(...(await measureShares(maxWaiters)))).toBeGreaterThan(0.2)
  })
})
