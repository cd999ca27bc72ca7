/** What crashed and slow waiters cost the other callers, on simulated time. */

import { expect, test } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import { TIMED_OUT } from '../../harness/helpers/busy-errors.ts'
import {
  collectEvents,
  collectWarnings,
  createWorld,
  type Process,
  trackOutcome,
  type World,
} from '../../harness/helpers/world.ts'
import type { FaultPlan } from '../../harness/proxies/faulty-backend.ts'

const MAX_STALL_MS = 2000
/** Delivers events by a timer of their process, so that they wait while it is paused or dead. */
const TIMED_EVENTS: FaultPlan = (op) => (op === 'event' ? { requestMs: 1 } : undefined)

/** Queues callers in a new process, which then crashes. */
async function addDeadWaiters(
  { createProcess, time }: World,
  count: number,
  acquire: (locks: Locks) => Promise<unknown> = (locks) => locks.acquire('a'),
): Promise<void> {
  const { locks, runtime } = createProcess({ plan: TIMED_EVENTS })
  for (let index = 0; index < count; index += 1) void acquire(locks)
  await time.advance(10)
  runtime.kill()
}

/** Stalls the event loop of a process. */
async function stall({ time }: World, { runtime }: Process, ms: number): Promise<void> {
  runtime.pause()
  await time.advance(ms)
  runtime.resume()
}

test.each([1, 32])(
  'three processes with %i dead waiters each cost one short stall',
  async (count) => {
    const world = createWorld()
    const holder = await world.peer.locks.acquire('a')
    for (let index = 0; index < 3; index += 1) await addDeadWaiters(world, count)
    const waiter = trackOutcome(world.locks.acquire('a'))
    await world.time.advance(700)
    await holder.release()
    await world.time.advance(MAX_STALL_MS)
    expect(waiter.value?.state).toBe('held')
  },
)

test('a standby that has died with its leader is neither reported as the leader nor listed', async () => {
  const world = createWorld()
  await addDeadWaiters(world, 1, (locks) => locks.election('a').acquire())
  await addDeadWaiters(world, 1, (locks) => locks.election('a').acquire())
  const { locks, time } = world
  expect(await Array.fromAsync(locks.admin.list())).toMatchObject([{ waiterCount: 1 }])
  await time.advance(16_000)
  expect(await locks.election('a').leader()).toBeUndefined()
  expect(await Array.fromAsync(locks.admin.list())).toEqual([])
})

test('dead waiters stall a semaphore once, even if its newest holders are the dead ones', async () => {
  const world = createWorld()
  const acquire = (locks: Locks) => locks.semaphore('a', 20).acquire()
  const holders = await Promise.all(Array.from({ length: 20 }, () => acquire(world.peer.locks)))
  await addDeadWaiters(world, 30, acquire)
  const waiters = [1, 2].map(() => trackOutcome(acquire(world.locks)))
  await world.time.advance(700)
  await Promise.all(holders.slice(-2).map((holder) => holder.release()))
  await world.time.advance(MAX_STALL_MS)
  expect(waiters.map(({ value }) => value?.state)).toEqual(['held', 'held'])
})

test('waiters that crash with the holder add nothing to its TTL', async () => {
  collectWarnings()
  const world = createWorld()
  await world.peer.locks.acquire('a', { ttl: '10s' })
  await addDeadWaiters(world, 5)
  world.peer.runtime.kill()
  const waiter = trackOutcome(world.locks.acquire('a'))
  await world.time.advance(10_010)
  expect(waiter.value?.state).toBe('held')
})

test('a try is not refused because of waiters that died long ago', async () => {
  const world = createWorld()
  const holder = await world.peer.locks.acquire('a')
  await addDeadWaiters(world, 5)
  await holder.release()
  await world.time.advance(10_000)
  expect(await world.locks.tryAcquire('a')).toBeDefined()
})

test('callers with a short wait fail only once behind many dead waiters', async () => {
  const world = createWorld()
  const holder = await world.peer.locks.acquire('a')
  await addDeadWaiters(world, 5)
  await holder.release()
  const outcomes = []
  for (let count = 0; count < 2; count += 1) {
    await world.time.advance(10_000)
    outcomes.push(trackOutcome(world.locks.acquire('a', { wait: '500ms' })))
  }
  await world.time.advance(1000)
  expect(outcomes).toMatchObject([{ error: TIMED_OUT }, { value: { state: 'held' } }])
})

test.each([0, 100, 200, 300, 400, 490, 700, 1200])(
  'a waiter 150 ms away keeps its place through a stall of 1 s, %i ms into a roll call',
  async (offsetMs) => {
    collectWarnings()
    const world = createWorld({ plan: () => ({ requestMs: 75, replyMs: 75 }) })
    const holder = await world.peer.locks.acquire('a')
    await addDeadWaiters(world, 1)
    const distant = trackOutcome(world.locks.acquire('a'))
    await world.time.advance(200)
    const behind = trackOutcome(world.peer.locks.acquire('a'))
    await world.time.advance(1000)
    await holder.release()
    await world.time.advance(offsetMs)
    await stall(world, world, 1000)
    await world.time.advance(MAX_STALL_MS)
    expect([distant.value?.state, behind.settled]).toEqual(['held', false])
  },
)

test.each([
  ['promoted', 0],
  ['behind a dead waiter', 1],
])('a waiter that was passed over while %s rejoins at once', async (_, deadCount) => {
  const world = createWorld({ plan: TIMED_EVENTS })
  const holder = await world.peer.locks.acquire('a')
  await addDeadWaiters(world, deadCount)
  const paused = trackOutcome(world.locks.acquire('a'))
  await world.time.advance(10)
  const next = world.peer.locks.run('a', () => {})
  await world.time.advance(10)
  world.runtime.pause()
  await holder.release()
  await world.time.runUntilSettled(next)
  world.runtime.resume()
  await world.time.advance(10)
  expect(paused.value?.state).toBe('held')
})

test('a process that stalls for 4 s at each turn does not starve', async () => {
  collectWarnings()
  const world = createWorld({ plan: TIMED_EVENTS })
  const queued = collectEvents('holdfast:queued')
  let holder = await world.peer.locks.acquire('a')
  const slow = trackOutcome(world.locks.acquire('a'))
  for (let round = 0; round < 3; round += 1) {
    await world.time.advance(10)
    const next = trackOutcome(world.peer.locks.acquire('a'))
    await world.time.advance(10)
    world.runtime.pause()
    await holder.release()
    await stall(world, world, 4000)
    holder = next.value!
  }
  await world.time.advance(10)
  expect(slow.value?.state).toBe('held')
  expect(queued).toHaveLength(6)
})

test('waiters keep their order through an outage in which a holder expires', async () => {
  collectWarnings()
  let isDown = false
  const plan = () => (isDown ? ({ lose: 'request' } as const) : undefined)
  const world = createWorld({ plan })
  await world.peer.locks.acquire('a', { ttl: '3s' })
  const order: number[] = []
  const runs = []
  for (const index of [0, 1, 2, 3]) {
    runs.push(world.createProcess({ plan }).locks.run('a', () => order.push(index)))
    await world.time.advance(130)
  }
  world.peer.runtime.kill()
  isDown = true
  await world.time.advance(20_000)
  isDown = false
  await world.time.runUntilSettled(Promise.all(runs))
  expect(order).toEqual([0, 1, 2, 3])
})

test('a client with thousands of waiters polls each once a second', async () => {
  collectWarnings()
  const { locks, peer, time, calls } = createWorld()
  const names = Array.from({ length: 1100 }, (_, index) => `name ${index}`)
  await Promise.all(names.map((name) => peer.locks.acquire(name, { ttl: '10m' })))
  for (const name of names) void locks.acquire(name)
  await time.advance(1000)
  calls.length = 0
  await time.advance(3000)
  const pollsPerWaiter = calls.filter((op) => op === 'renew').length / names.length
  expect(Math.round(pollsPerWaiter)).toBe(3)
})
