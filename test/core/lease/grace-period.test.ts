import { describe, expect, test } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import {
  createWorld,
  type ProcessOptions,
  trackOutcome,
  type World,
} from '../../harness/helpers/world.ts'

const MAX_HOLD_MS = 10_000
const HOUR_MS = 3_600_000
const limit = { maxHold: MAX_HOLD_MS }

type Work = (context: { readonly signal: AbortSignal }) => Promise<void>

/** Returns a function that ends `stoppingMs` after its signal aborts. */
function stopAfter(
  { time }: World,
  stoppingMs: number,
  onStopped = (): unknown => undefined,
): Work {
  const runtime = time.runtime()
  return async ({ signal }) => {
    await new Promise((resolve) => signal.addEventListener('abort', resolve))
    await new Promise<void>(
      (resolve) => stoppingMs < Infinity && runtime.after(stoppingMs, resolve),
    )
    onStopped()
  }
}

/** Expects a waiter to get the lock this long after `maxHold`. Call it `elapsedMs` after the grant. */
async function expectNextHolderAfter(
  { time, peer }: World,
  afterMs: number,
  { elapsedMs = 0, acquire = (locks: Locks): Promise<unknown> => locks.acquire('a') } = {},
): Promise<void> {
  await time.flush()
  const next = trackOutcome(acquire(peer.locks))
  await time.advance(MAX_HOLD_MS + afterMs - elapsedMs - 20)
  expect(next.settled, 'too early').toBe(false)
  await time.advance(100)
  expect(next.value, 'too late').toBeDefined()
}

describe('the next holder', () => {
  test.each<[string, ProcessOptions, stoppingMs: number, nextMs: number]>([
    ['waits for a function that is stopping', {}, 3000, 3000],
    ['waits for a function that ends within the last margin', {}, 4900, 5000],
    ['waits for grace if the function hangs', {}, Infinity, 5000],
    ['waits for one margin if the function ends at once', {}, 0, 1500],
    ['waits for a margin that exceeds grace', { ttl: '1m', margin: '20s' }, 0, 20_000],
    ['waits for one margin if grace is 0', { grace: 0 }, Infinity, 1500],
    ['waits for grace if the margin is 0', { margin: 0 }, Infinity, 5000],
    ['waits for a grace that exceeds the ttl', { ttl: 500 }, Infinity, 5000],
    ['waits for a very long grace', { grace: '1h' }, Infinity, HOUR_MS],
    ['waits only for the function, however long grace is', { grace: '300d' }, 60_000, 60_000],
  ])('%s', async (_, options, stoppingMs, nextMs) => {
    const world = createWorld(options)
    trackOutcome(world.locks.run('a', limit, stopAfter(world, stoppingMs)))
    await expectNextHolderAfter(world, nextMs)
  })

  test("waits for grace although the holder's wall clock jumps ahead meanwhile", async () => {
    const world = createWorld()
    trackOutcome(world.locks.run('a', limit, stopAfter(world, Infinity)))
    await world.time.advance(MAX_HOLD_MS + 100)
    world.runtime.shiftWallClock(HOUR_MS)
    await expectNextHolderAfter(world, 5000, { elapsedMs: MAX_HOLD_MS + 100 })
  })

  type Run = (locks: Locks, work: Work) => Promise<unknown>
  type Acquire = (locks: Locks) => Promise<unknown>
  const acquireMutex: Acquire = (locks) => locks.acquire('a')
  test.each<[string, Run, Acquire]>([
    ['a multi-lock', (locks, work) => locks.run(['0', 'a'], limit, work), acquireMutex],
    [
      'a read lock',
      (locks, work) => locks.readWriteLock('a').readLock().run(limit, work),
      acquireMutex,
    ],
    [
      'a semaphore',
      (locks, work) => locks.semaphore('a', 2).run({ ...limit, permits: 2 }, work),
      (locks) => locks.semaphore('a', 2).acquire(),
    ],
    [
      'a campaign',
      (locks, work) => locks.election('a').campaign({ ...limit, onStartedLeading: work }).done,
      (locks) => locks.election('a').acquire(),
    ],
    [
      'a lease from acquire',
      async (locks, work) => {
        await using lease = await locks.acquire('a', limit)
        await work(lease)
      },
      acquireMutex,
    ],
  ])('waits for the work under %s', async (_, run, acquire) => {
    for (const [stoppingMs, nextMs] of [
      [3000, 3000],
      [Infinity, 5000],
    ] as const) {
      const world = createWorld()
      trackOutcome(run(world.locks, stopAfter(world, stoppingMs)))
      await expectNextHolderAfter(world, nextMs, { acquire })
    }
  })

  test('waits for one margin if an abort listener releases the lease', async () => {
    const world = createWorld()
    const lease = await world.locks.acquire('a', limit)
    lease.signal.addEventListener('abort', () => void lease.release())
    await expectNextHolderAfter(world, 1500)
  })
})

describe('during faults', () => {
  test('a lease is renewed before maxHold, so that it covers grace in an outage', async () => {
    let isDown = false
    const world = createWorld({
      ttl: '12s',
      plan: () => (isDown ? { lose: 'request' } : undefined),
    })
    const next = trackOutcome(
      world.locks.acquire('a', limit).then(() => world.peer.locks.acquire('a')),
    )
    await world.time.advance(MAX_HOLD_MS - 1)
    isDown = true
    await world.time.advance(5000)
    expect(next.settled).toBe(false)
  })

  test('a lost renewal is repeated before a short lease expires', async () => {
    let dropCount = 0
    const world = createWorld({
      ttl: '1s',
      plan: (op) => (op === 'renew' && dropCount-- > 0 ? { lose: 'request' } : undefined),
    })
    await world.locks.acquire('a', limit)
    world.time.runtime().after(MAX_HOLD_MS + 1000, () => (dropCount = 1))
    await expectNextHolderAfter(world, 5000)
  })

  test('a stall until shortly before the expiry does not cut grace short', async () => {
    const world = createWorld({ ttl: '2s', margin: '1s' })
    await world.locks.acquire('a', limit)
    world.time.runtime().after(MAX_HOLD_MS + 100, () => world.runtime.pause())
    world.time.runtime().after(MAX_HOLD_MS + 1400, () => world.runtime.resume())
    await expectNextHolderAfter(world, 5000)
  })

  test('a crash frees the lock within the ttl, however long grace is', async () => {
    const { time, locks, runtime, isFree } = createWorld({ grace: '1h' })
    await locks.acquire('a', limit)
    await time.advance(MAX_HOLD_MS + 60_000)
    expect(await isFree('a')).toBe(false)
    runtime.pause()
    await time.advance(15_000)
    expect(await isFree('a')).toBe(true)
  })

  test('a process that ends when run rejects leaves no lock behind', async () => {
    const world = createWorld()
    world.locks.run('a', limit, stopAfter(world, Infinity)).catch(() => world.runtime.pause())
    await expectNextHolderAfter(world, 5000)
  })

  test('the renewals end after a force release', async () => {
    const { time, locks, peer, calls } = createWorld({ grace: '1h' })
    const { fencingToken } = await locks.acquire('a', limit)
    await time.advance(MAX_HOLD_MS + 1000)
    await peer.locks.admin.forceRelease('a', fencingToken)
    await time.advance(10_000)
    calls.length = 0
    await time.advance(60_000)
    expect(calls).toEqual([])
  })
})

describe('close() in the grace period', () => {
  const elapsedMs = MAX_HOLD_MS + 1000

  test('waits for the function, and then frees the lock', async () => {
    const world = createWorld({ ttl: '1s' })
    let isStopped = false
    const work = stopAfter(world, 3000, () => (isStopped = true))
    trackOutcome(world.locks.run('a', limit, work))
    await world.time.advance(elapsedMs)
    const closed = trackOutcome(world.locks.close().then(() => isStopped))
    await expectNextHolderAfter(world, 3000, { elapsedMs })
    expect(closed.value).toBe(true)
  })

  test('keeps the lock of a function that hangs', async () => {
    const world = createWorld({ ttl: '1s' })
    trackOutcome(world.locks.run('a', limit, stopAfter(world, Infinity)))
    await world.time.advance(elapsedMs)
    const closed = trackOutcome(world.locks.close())
    await expectNextHolderAfter(world, 5000, { elapsedMs })
    await world.time.advance(1000)
    expect(closed.settled).toBe(true)
  })

  test('leaves the rest of it to the server, for a lease from acquire', async () => {
    const world = createWorld({ ttl: '1s' })
    await world.locks.acquire('a', limit)
    await world.time.advance(elapsedMs)
    await world.locks.close()
    await expectNextHolderAfter(world, 5000, { elapsedMs })
  })

  test('leaves the rest of it to the server, if maxHold passes while it waits', async () => {
    const world = createWorld({ ttl: '1s' })
    trackOutcome(world.locks.run('a', limit, stopAfter(world, Infinity)))
    await world.time.advance(MAX_HOLD_MS - 3000)
    void world.locks.close()
    await expectNextHolderAfter(world, 5000, { elapsedMs: MAX_HOLD_MS - 3000 })
  })
})

describe.each([1, 2])('a job on %i replicas', (replicaCount) => {
  /** Returns the order of events, if the first run reaches its `maxHold`. */
  async function recordEvents(cron: string, stoppingMs: number, forMs: number): Promise<string[]> {
    const world = createWorld()
    const events: string[] = []
    const work = stopAfter(world, stoppingMs, () => events.push('stopped'))
    let runCount = 0
    for (let index = 0; index < replicaCount; index += 1)
      world
        .createProcess({ ttl: '2s' })
        .locks.job('a', { cron, ...limit }, (context) => {
          runCount += 1
          return runCount === 1 ? work(context) : void events.push('next')
        })
        .start({ immediately: true, backoff: '1s' })
    await world.time.advance(MAX_HOLD_MS + forMs)
    return events.slice(0, 2)
  }

  test.each([
    ['retry', '@yearly'],
    ['next occurrence', '* * * * * *'],
  ])('starts the %s when the function has stopped or has had its grace', async (_, cron) => {
    expect(await recordEvents(cron, 4900, 6000)).toEqual(['stopped', 'next'])
    expect(await recordEvents(cron, Infinity, 4990)).toEqual([])
    expect(await recordEvents(cron, Infinity, 6000)).toContain('next')
  })
})
