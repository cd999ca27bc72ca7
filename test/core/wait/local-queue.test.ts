/** A client keeps at most 32 waiters per name on the server, and the rest in a local FIFO queue. */

import { getEventListeners } from 'node:events'
import { expect, test } from 'vitest'
import { BackendError } from '../../../src/errors/errors.ts'
import { TIMED_OUT } from '../../harness/helpers/busy-errors.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'
import {
  collectEvents,
  trackOutcome,
  collectWarnings,
  createWorld,
} from '../../harness/helpers/world.ts'
import { createSlowServer, countOutcomes } from '../slow-server.ts'

test('callers are served in call order, with at most 32 waiting on the server', async () => {
  const { time, locks, peer } = createWorld()
  const holder = await peer.locks.acquire('a')
  const order: number[] = []
  let peakWaiters = 0
  const calls = Array.from({ length: 200 }, (_, index) =>
    locks.run('a', async () => {
      order.push(index)
      await new Promise<void>((resolve) => void time.runtime().after(1, resolve))
      peakWaiters = Math.max(peakWaiters, (await peer.locks.admin.inspect('a'))!.waiterCount)
    }),
  )
  await time.flush()
  await holder.release()
  await time.runUntilSettled(Promise.all(calls))
  expect(order).toEqual(calls.map((_, index) => index))
  expect(peakWaiters).toBe(32)
})

test('a caller of another client waits behind at most 32 callers of a busy one', async () => {
  const { time, locks, peer } = createWorld()
  const holder = await peer.locks.acquire('a')
  let served = 0
  const counts = countOutcomes(200, () => locks.run('a', () => void (served += 1)))
  await time.flush()
  const late = peer.locks.run('a', () => served)
  await time.flush()
  await holder.release()
  expect(await time.runUntilSettled(late)).toBe(32)
  await time.advance(1000)
  expect(counts).toEqual({ ok: 200 })
})

test('inspect counts its own local waiters, and flags those of other clients', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a')
  countOutcomes(31, () => locks.acquire('a'))
  await time.flush()
  expect(await peer.locks.admin.inspect('a')).toMatchObject({
    waiterCount: 31,
    mayHaveMoreWaiters: false,
  })
  countOutcomes(169, () => locks.acquire('a'))
  await time.flush()
  expect(await locks.admin.inspect('a')).toMatchObject({
    waiterCount: 200,
    mayHaveMoreWaiters: false,
  })
  expect(await peer.locks.admin.inspect('a')).toMatchObject({
    waiterCount: 32,
    mayHaveMoreWaiters: true,
  })
})

test('the end of a run makes no waiter poll that is not next in the queue', async () => {
  const { time, locks, peer, calls } = createWorld()
  await locks.run('a', async () => {
    for (const client of [peer.locks, locks]) {
      trackOutcome(client.acquire('a'))
      await time.flush()
    }
  })
  await time.flush()
  expect(calls).not.toContain('renew')
})

test('semaphores and readers fill their capacity', async () => {
  const { time, locks, peer } = createWorld()
  const writer = await peer.locks.acquire('file')
  const permits = countOutcomes(150, () => locks.semaphore('pool', 100).acquire())
  const readers = countOutcomes(500, () => locks.readWriteLock('file').readLock().acquire())
  await time.advance(100)
  expect((await peer.locks.admin.inspect('file'))?.waiterCount).toBe(32)
  await writer.release()
  await time.advance(100)
  expect([permits, readers]).toEqual([{ ok: 100 }, { ok: 500 }])
})

test('a try behind local waiters is refused without a command', async () => {
  const { time, locks, peer, calls } = createWorld()
  await peer.locks.acquire('a')
  countOutcomes(40, () => locks.acquire('a'))
  await time.flush()
  const sentCount = calls.length
  expect(await locks.tryAcquire('a')).toBeUndefined()
  expect(calls).toHaveLength(sentCount)
})

test('readers that pass through the local queue of a free lock do not make a try fail', async () => {
  const { time, locks } = createSlowServer(1)
  const readLock = locks.readWriteLock('a').readLock()
  countOutcomes(100, () => readLock.acquire())
  expect(await time.runUntilSettled(readLock.tryAcquire())).toBeDefined()
})

test('local waiters time out, abort and end on close like any other', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('a', { label: 'backup' })
  const controller = new AbortController()
  const first = countOutcomes(40, () => locks.acquire('a'))
  const timed = trackOutcome(locks.acquire('a', { wait: '1s' }))
  const aborted = countOutcomes(50, () => locks.acquire('a', { signal: controller.signal }))
  await time.advance(999)
  expect(timed.settled).toBe(false)
  // Behind 41 others, the timeout has a jitter of up to a tenth.
  await time.advance(101)
  expect(timed.error).toMatchObject({ ...TIMED_OUT, ahead: 41, holder: /backup/ })
  expect(getEventListeners(controller.signal, 'abort')).toHaveLength(1)
  controller.abort()
  await time.flush()
  expect(aborted).toEqual({ AbortError: 50 })
  expect(getEventListeners(controller.signal, 'abort')).toHaveLength(0)
  expect((await locks.admin.inspect('a'))?.waiterCount).toBe(40)
  await time.runUntilSettled(locks.close())
  expect(first).toEqual({ CLOSED: 40 })
  expect((await peer.locks.admin.inspect('a'))?.waiterCount).toBe(0)
})

test('local waiters share an outage, instead of each group needing its own timeout', async () => {
  const server = createSlowServer(0)
  server.getDelayMs = () => Infinity
  const longWait = countOutcomes(500, () => server.locks.acquire('a'))
  const shortWait = countOutcomes(10, () => server.locks.acquire('a', { wait: '1s' }))
  await server.time.advance(5001)
  expect([longWait, shortWait]).toEqual([{ UNAVAILABLE: 500 }, { UNAVAILABLE: 10 }])
})

test('a local waiter does not take the time between two polls for an outage', async () => {
  const { time, locks, peer } = createWorld({ waiterSlotsPerName: 1, requestTimeoutMs: 100 })
  await peer.locks.acquire('a')
  countOutcomes(1, () => locks.acquire('a'))
  const counts = countOutcomes(1, () => locks.acquire('a', { wait: 700 }))
  await time.advance(1000)
  expect(counts).toEqual({ LOCK_BUSY: 1 })
})

test('a local waiter without a wait reports an outage, even behind callers that wait forever', async () => {
  const server = createSlowServer(0)
  await server.peer.acquire('a')
  countOutcomes(32, () => server.locks.acquire('a', { wait: Infinity }))
  await server.time.advance(100)
  server.getDelayMs = () => Infinity
  const counts = countOutcomes(1, () => server.locks.acquire('a'))
  await server.time.advance(5100)
  expect(counts).toEqual({ UNAVAILABLE: 1 })
})

test.each(['UNKNOWN', 'UNAVAILABLE'] as const)(
  'local waiters outlast polls that fail with %s, also if a slot becomes free meanwhile',
  async (code) => {
    collectWarnings()
    let isFailing = false
    const { time, locks, peer } = createWorld({
      wrap: (backend) =>
        interceptCommands(backend, {
          renew: (_, next) =>
            isFailing ? Promise.reject(new BackendError(code, 'failed')) : next(),
        }),
    })
    const holder = await peer.locks.acquire('a')
    const controller = new AbortController()
    countOutcomes(1, () => locks.acquire('a', { signal: controller.signal }))
    const counts = countOutcomes(99, () => locks.run('a', () => {}))
    await time.advance(3000)
    isFailing = true
    await time.advance(8000)
    controller.abort()
    await time.flush()
    isFailing = false
    await holder.release()
    await time.advance(5000)
    expect(counts).toEqual({ ok: 99 })
  },
)

test('a try in the same tick sees that the local waiters were aborted', async () => {
  const { time, locks } = createWorld()
  const holder = await locks.acquire('a')
  const controller = new AbortController()
  countOutcomes(40, () => locks.acquire('a', { signal: controller.signal }))
  await time.flush()
  controller.abort()
  void holder.release()
  expect(await time.runUntilSettled(locks.tryAcquire('a'))).toBeDefined()
})

test.each([0, 1, 2, 3, 4])(
  'a caller that arrives %i microtasks after an admission does not overtake it',
  async (microtasks) => {
    const { time, locks, peer } = createWorld({ waiterSlotsPerName: 2 })
    const holder = await peer.locks.acquire('a')
    const controller = new AbortController()
    const order: string[] = []
    countOutcomes(2, () => locks.acquire('a', { signal: controller.signal }))
    countOutcomes(1, () => locks.run('a', () => void order.push('earlier')))
    await time.flush()
    controller.abort()
    for (let count = 0; count < microtasks; count += 1) await Promise.resolve()
    countOutcomes(1, () => locks.run('a', () => void order.push('later')))
    await time.flush()
    await holder.release()
    await time.advance(100)
    expect(order).toEqual(['earlier', 'later'])
  },
)

test('a try does not overtake a local waiter that has just been admitted', async () => {
  const { time, locks } = createWorld({ waiterSlotsPerName: 1 })
  const holder = await locks.acquire('a')
  const controller = new AbortController()
  countOutcomes(1, () => locks.acquire('a', { signal: controller.signal }))
  const next = trackOutcome(locks.acquire('a'))
  await time.flush()
  controller.abort()
  void holder.release()
  expect(await time.runUntilSettled(locks.tryAcquire('a'))).toBeUndefined()
  await time.flush()
  expect(next.value).toBeDefined()
})

test('callers that reach the server just before their deadline get LOCK_BUSY', async () => {
  const { time, locks, peer } = createSlowServer(3)
  await peer.acquire('a')
  const counts: Record<string, number>[] = []
  for (let index = 0; index < 300; index += 1) {
    counts.push(countOutcomes(1, () => locks.acquire('a', { wait: 300 })))
    await time.advance(1)
  }
  await time.advance(1000)
  expect(counts.filter((outcomes) => outcomes['LOCK_BUSY'] !== 1)).toEqual([])
})

test('each caller emits one queued event and its slow-acquire reports', async () => {
  const { time, locks, peer, calls } = createWorld()
  const [queued, slow] = [collectEvents('holdfast:queued'), collectEvents('holdfast:slow-acquire')]
  const holder = await peer.locks.acquire('a')
  const counts = countOutcomes(50, () => locks.run('a', () => {}))
  await time.advance(5001)
  expect(slow.map(({ position, waiters }) => `${position} of ${waiters}`).sort()).toEqual(
    Array.from({ length: 50 }, (_, index) => `${index + 1} of 50`).sort(),
  )
  expect(calls.filter((op) => op === 'inspect')).toHaveLength(1)
  await holder.release()
  await time.advance(1000)
  expect(counts).toEqual({ ok: 50 })
  expect(queued).toHaveLength(50)
  expect(queued.filter(({ fencingToken }) => fencingToken === undefined)).toHaveLength(18)
})

test('a deadlock between two local waiters is reported', async () => {
  const warnings = collectWarnings()
  const { time, locks } = createWorld({ waiterSlotsPerName: 1 })
  const sleep = (): Promise<void> =>
    new Promise((resolve) => void time.runtime().after(100, resolve))
  countOutcomes(1, () => locks.run('a', () => sleep().then(() => locks.acquire('b'))))
  countOutcomes(1, () => locks.run('b', () => sleep().then(() => locks.acquire('a'))))
  countOutcomes(2, (index) => locks.acquire(index === 0 ? 'a' : 'b'))
  await time.advance(6000)
  expect(warnings.filter((text) => text.startsWith('HOLDFAST_DEADLOCK'))).toHaveLength(2)
})
