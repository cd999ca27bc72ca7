/** A client keeps at most 32 waiters per name on the server, and the rest in a local FIFO queue. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { getEventListeners } from 'node:events'
import { expect, onTestFinished, test } from 'vitest'
import type { HoldfastEvents } from '../../src/index.ts'
import { outcomeOf, warnings, world } from './helpers.ts'
import { createSlowServer, tally } from './slow-server.ts'

function collect<K extends keyof HoldfastEvents>(channel: K): HoldfastEvents[K][] {
  const events: HoldfastEvents[K][] = []
  const listener = (event: unknown): void => void events.push(event as HoldfastEvents[K])
  subscribe(channel, listener)
  onTestFinished(() => void unsubscribe(channel, listener))
  return events
}

test('callers are served in call order, with at most 32 waiting on the server', async () => {
  const { time, locks, other } = world()
  const holder = await other.locks.acquire('a')
  const order: number[] = []
  let peakWaiters = 0
  const calls = Array.from({ length: 200 }, (_, index) =>
    locks.run('a', async () => {
      order.push(index)
      await new Promise<void>((resolve) => void time.runtime().after(1, resolve))
      peakWaiters = Math.max(peakWaiters, (await other.locks.inspect('a'))!.waiterCount)
    }),
  )
  await time.flush()
  await holder.release()
  await time.runUntilSettled(Promise.all(calls))
  expect(order).toEqual(calls.map((_, index) => index))
  expect(peakWaiters).toBe(32)
})

test('a caller of another client waits behind at most 32 callers of a busy one', async () => {
  const { time, locks, other } = world()
  const holder = await other.locks.acquire('a')
  let served = 0
  const counts = tally(200, () => locks.run('a', () => void (served += 1)))
  await time.flush()
  const late = other.locks.run('a', () => served)
  await time.flush()
  await holder.release()
  expect(await time.runUntilSettled(late)).toBe(32)
  await time.advance(1000)
  expect(counts).toEqual({ ok: 200 })
})

test('inspect counts its own local waiters, and flags those of other clients', async () => {
  const { time, locks, other } = world()
  await other.locks.acquire('a')
  tally(31, () => locks.acquire('a'))
  await time.flush()
  expect(await other.locks.inspect('a')).toMatchObject({
    waiterCount: 31,
    mayHaveMoreWaiters: false,
  })
  tally(169, () => locks.acquire('a'))
  await time.flush()
  expect(await locks.inspect('a')).toMatchObject({ waiterCount: 200, mayHaveMoreWaiters: false })
  expect(await other.locks.inspect('a')).toMatchObject({
    waiterCount: 32,
    mayHaveMoreWaiters: true,
  })
})

test('semaphores and readers fill their capacity', async () => {
  const { time, locks, other } = world()
  const writer = await other.locks.acquire('file')
  const permits = tally(150, () => locks.semaphore('pool', 100).acquire())
  const readers = tally(500, () => locks.readWriteLock('file').readLock().acquire())
  await time.advance(100)
  expect((await other.locks.inspect('file'))?.waiterCount).toBe(32)
  await writer.release()
  await time.advance(100)
  expect([permits, readers]).toEqual([{ ok: 100 }, { ok: 500 }])
})

test('a try behind local waiters is refused without a command', async () => {
  const { time, locks, other, calls } = world()
  await other.locks.acquire('a')
  tally(40, () => locks.acquire('a'))
  await time.flush()
  const sentCount = calls.length
  expect(await locks.tryAcquire('a')).toBeUndefined()
  expect(calls).toHaveLength(sentCount)
})

test('readers that pass through the local queue of a free lock do not make a try fail', async () => {
  const { time, locks } = createSlowServer(1)
  const readLock = locks.readWriteLock('a').readLock()
  tally(100, () => readLock.acquire())
  expect(await time.runUntilSettled(readLock.tryAcquire())).toBeDefined()
})

test('local waiters time out, abort and end on close like any other', async () => {
  const { time, locks, other } = world()
  await other.locks.acquire('a', { label: 'backup' })
  const controller = new AbortController()
  const first = tally(40, () => locks.acquire('a'))
  const timed = outcomeOf(locks.acquire('a', { wait: '1s' }))
  const aborted = tally(50, () => locks.acquire('a', { signal: controller.signal }))
  await time.advance(1001)
  expect(timed.error).toMatchObject({ code: 'WAIT_TIMEOUT', ahead: 41, holder: /backup/ })
  expect(getEventListeners(controller.signal, 'abort')).toHaveLength(1)
  controller.abort()
  await time.flush()
  expect(aborted).toEqual({ AbortError: 50 })
  expect(getEventListeners(controller.signal, 'abort')).toHaveLength(0)
  expect((await locks.inspect('a'))?.waiterCount).toBe(40)
  await time.runUntilSettled(locks.close())
  expect(first).toEqual({ CLOSED: 40 })
  expect((await other.locks.inspect('a'))?.waiterCount).toBe(0)
})

test('local waiters share an outage, instead of each group needing its own timeout', async () => {
  const server = createSlowServer(0)
  server.getDelayMs = () => Infinity
  const patient = tally(500, () => server.locks.acquire('a'))
  const hurried = tally(10, () => server.locks.acquire('a', { wait: '1s' }))
  await server.time.advance(5001)
  expect([patient, hurried]).toEqual([{ UNAVAILABLE: 500 }, { UNAVAILABLE: 10 }])
})

test('callers that reach the server just before their deadline get WAIT_TIMEOUT', async () => {
  const { time, locks, other } = createSlowServer(3)
  await other.acquire('a')
  const counts: Record<string, number>[] = []
  for (let index = 0; index < 300; index += 1) {
    counts.push(tally(1, () => locks.acquire('a', { wait: 300 })))
    await time.advance(1)
  }
  await time.advance(1000)
  expect(counts.filter((each) => each['WAIT_TIMEOUT'] !== 1)).toEqual([])
})

test('each caller emits one queued event and its slow-acquire reports', async () => {
  const { time, locks, other, calls } = world()
  const [queued, slow] = [collect('holdfast:queued'), collect('holdfast:slow-acquire')]
  const holder = await other.locks.acquire('a')
  const counts = tally(50, () => locks.run('a', () => {}))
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
  const warned = warnings()
  const { time, locks } = world({ maxWaitersPerName: 1 })
  const sleep = (): Promise<void> => new Promise((done) => void time.runtime().after(100, done))
  tally(1, () => locks.run('a', () => sleep().then(() => locks.acquire('b'))))
  tally(1, () => locks.run('b', () => sleep().then(() => locks.acquire('a'))))
  tally(2, (index) => locks.acquire(index === 0 ? 'a' : 'b'))
  await time.advance(6000)
  expect(warned.filter((text) => text.startsWith('HOLDFAST_DEADLOCK'))).toHaveLength(2)
})
