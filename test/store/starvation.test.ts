/**
 * A distant client competes with nearby ones, whose writes can defeat all of its own. The large
 * cases are in starvation-load.background.test.ts.
 */

import { expect, test } from 'vitest'
import { BASE_BACKOFF_CAP_MS } from '../../src/store/starvation.ts'
import { bindCommands } from '../harness/helpers/commands.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'
import { trackOutcome } from '../harness/helpers/world.ts'
import {
  addClient,
  addDeadWaiter,
  type Client,
  compete,
  DISTANT_MS,
  expectPlacesKept,
  expectTurnsForAll,
} from './starvation-scenarios.ts'

const LONG_LEASE = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }

async function stall(fixture: StoreFixture, { runtime }: Client, ms: number): Promise<void> {
  runtime.pause()
  await fixture.time.advance(ms)
  runtime.resume()
}

test.each([
  { rivalCount: 2, permits: 1 },
  { rivalCount: 2, permits: 3 },
])(
  'a distant client and $rivalCount nearby ones all get turns at $permits permits',
  expectTurnsForAll,
)

test.each([1, 2, 3])(
  'a distant client keeps its places through frequent stalls of 1 s (seed %i)',
  async (seed) => {
    const fixture = new StoreFixture(seed)
    for (let count = 0; count < 2; count += 1) compete(addClient(fixture, 2), 1, 60)
    const distant = addClient(fixture, DISTANT_MS)
    compete(distant, 1, 0)
    for (let count = 0; count < 20; count += 1) {
      await fixture.time.advance(500 + 1000 * fixture.clock.random())
      await stall(fixture, distant, 1000)
    }
    expect(distant.counts.grants).toBeGreaterThan(10)
    expect(distant.counts.lostPlaces).toBe(0)
  },
)

test.each([1, 2, 3])(
  'a slightly more distant holder keeps its permit of a busy semaphore (seed %i)',
  async (seed) => {
    const fixture = new StoreFixture(seed)
    // At this distance, a client counts as starving only after several conflicts in a row.
    const semaphore = addClient(fixture, 20).locks.semaphore('a', 10)
    const lease = await fixture.runUntilSettled(semaphore.acquire({ ttl: '1s' }))
    for (let count = 0; count < 4; count += 1) compete(addClient(fixture, 2), 10, 10, 1)
    await fixture.time.advance(2000)
    expect(lease.state).toBe('held')
  },
)

test.each([1, 2, 3])(
  'a holder keeps its permit while an equally distant rival writes back to back (seed %i)',
  async (seed) => {
    const fixture = new StoreFixture(seed)
    const [holder, rival] = [addClient(fixture, 14), addClient(fixture, 14)]
    const lease = await fixture.runUntilSettled(
      holder.locks.semaphore('a', 2).acquire({ ttl: 800 }),
    )
    const rivalLease = await fixture.runUntilSettled(rival.locks.semaphore('a', 2).acquire())
    while (fixture.time.now < 3000) await fixture.runUntilSettled(rivalLease.renew())
    expect(lease.state).toBe('held')
  },
)

test('the backoff of tryAcquire does not grow with the number of holders', async () => {
  const fixture = new StoreFixture()
  const [backend, permit] = [fixture.createBackend(), { ttlMs: 60_000, weight: 1 }]
  for (let count = 0; count < 150; count += 1)
    await fixture.acquire(backend, fixture.createRequest(permit))
  const writeTimes: number[] = []
  const loser = fixture.createBackend({ latencyMs: 5 }, (store) => ({
    compareAndSet: async (request) =>
      request.name === 'a' && writeTimes.push(fixture.time.now) < 15
        ? false
        : store.compareAndSet(request),
  }))
  const result = await fixture.acquire(loser, fixture.createRequest(permit))
  expect(result).toMatchObject({ status: 'held' })
  const gapsMs = writeTimes.slice(1).map((at, index) => at - writeTimes[index]!)
  expect(gapsMs).toHaveLength(14)
  expect(Math.max(...gapsMs)).toBeLessThan(1.5 * BASE_BACKOFF_CAP_MS)
})

test('a distant holder releases its permit of a busy semaphore within 1 s', async () => {
  const fixture = new StoreFixture()
  const lease = await fixture.runUntilSettled(
    addClient(fixture, DISTANT_MS).locks.semaphore('a', 3).acquire(),
  )
  for (let count = 0; count < 2; count += 1) compete(addClient(fixture, 2), 3, 20)
  await fixture.time.advance(1000)
  void lease.release()
  await fixture.time.advance(1000)
  const summaries = [...fixture.documents.byName.values()].map(({ summary }) => summary)
  expect(summaries.join()).not.toContain(lease.fencingToken)
})

test.each([{ clientCount: 30, roundTripMs: 20 }])(
  '$clientCount clients $roundTripMs ms away and a distant one all keep their places behind a crashed waiter',
  expectPlacesKept,
)

test('any number of crashed waiters cost two claim timeouts', async () => {
  const fixture = new StoreFixture()
  const promoteDeadWaiter = await addDeadWaiter(fixture)
  const dead = addClient(fixture, 2)
  for (let count = 0; count < 20; count += 1) void dead.locks.acquire('a')
  await fixture.time.advance(100)
  dead.runtime.kill()
  const waiter = trackOutcome(addClient(fixture, 20).locks.acquire('a'))
  await fixture.time.advance(100)
  await promoteDeadWaiter()
  await fixture.time.advance(5000)
  expect(waiter.value?.state).toBe('held')
})

test('a try right after the expiry of a holder does not overtake a waiter that has only read', async () => {
  const fixture = new StoreFixture()
  const [holder, waiter] = [addClient(fixture, 2), addClient(fixture, 2)]
  await fixture.runUntilSettled(holder.locks.acquire('a', { ttl: '10s' }))
  holder.runtime.kill()
  const outcome = trackOutcome(waiter.locks.acquire('a'))
  await fixture.time.advance(9900)
  waiter.runtime.pause()
  await fixture.time.advance(1000)
  expect(await fixture.runUntilSettled(addClient(fixture, 2).locks.tryAcquire('a'))).toBeUndefined()
  waiter.runtime.resume()
  await fixture.time.advance(500)
  expect([outcome.value?.state, waiter.counts.lostPlaces]).toEqual(['held', 0])
})

test('a stall during a release does not use up the claim timeout of the next waiter', async () => {
  const fixture = new StoreFixture()
  const [holder, waiter] = [addClient(fixture, 20), addClient(fixture, 2)]
  const [held, queued] = [
    fixture.createRequest(LONG_LEASE),
    fixture.createRequest({ ...LONG_LEASE, claimTimeoutMs: 2000 }),
  ]
  await fixture.acquire(holder.backend, held)
  await fixture.acquire(waiter.backend, queued)
  // The first write is from the cache and conflicts, so the read that follows is stalled.
  const released = holder.backend.execute([{ op: 'release', ref: held, retainMs: 0 } as const])[0]!
  await fixture.time.advance(25)
  await stall(fixture, holder, 3000)
  await fixture.runUntilSettled(released)
  const claim = waiter.backend.execute([{ op: 'renew', ref: queued, ttlMs: 1000 } as const])[0]!
  expect(await fixture.runUntilSettled(claim)).toMatchObject({ status: 'held' })
})

test('a claim joins the round in flight, and reports a TTL that the store honors', async () => {
  const fixture = new StoreFixture()
  const [holder, { backend }] = [fixture.createBackend(), addClient(fixture, DISTANT_MS)]
  const [held, queued] = [
    fixture.createRequest(LONG_LEASE),
    fixture.createRequest({ ...LONG_LEASE, claimTimeoutMs: 2000 }),
  ]
  await fixture.acquire(holder, held)
  await fixture.acquire(backend, queued)
  await fixture.release(holder, held)
  void fixture.sendAcquire(backend, fixture.createRequest(LONG_LEASE))
  await fixture.time.advance(140)
  const sentAt = fixture.time.now
  const claim = backend.execute([{ op: 'renew', ref: queued, ttlMs: 5000 } as const])[0]!
  const { ttlMs } = (await fixture.runUntilSettled(claim)) as { readonly ttlMs: number }
  expect(fixture.time.now - sentAt).toBeLessThan(2 * DISTANT_MS)
  const snapshot = await holder.execute([{ op: 'inspect', name: 'a' } as const])[0]
  expect(fixture.time.now + snapshot!.holders[0]!.remainingMs).toBeGreaterThanOrEqual(
    sentAt + ttlMs,
  )
})

test('a client that crashes while it starves pauses the others only once', async () => {
  const fixture = new StoreFixture()
  const rival = addClient(fixture, 2)
  compete(rival, 1, 10)
  await fixture.time.advance(500)
  const distant = addClient(fixture, DISTANT_MS)
  void distant.locks.acquire('a')
  await fixture.time.advance(200)
  distant.runtime.kill()
  await fixture.time.advance(1000)
  const grantsBefore = rival.counts.grants
  await fixture.time.advance(1000)
  expect(rival.counts.grants - grantsBefore).toBeGreaterThan(60)
})

test('renewing the waiter of a starving client does not claim the lock for it', async () => {
  const fixture = new StoreFixture()
  const [holder, starving] = [addClient(fixture, 2), addClient(fixture, 2)]
  const lease = await fixture.time.runUntilSettled(holder.locks.acquire('a'))
  void starving.locks.acquire('a')
  await fixture.time.advance(100)
  starving.runtime.kill()
  const info = await fixture.time.runUntilSettled(holder.locks.admin.inspect('a'))
  await fixture.time.runUntilSettled(lease.release())
  await fixture.time.advance(100)
  const readAt = fixture.clock.wallMs()
  const fencingTokens = info?.waiters.map(({ fencingToken }) => Number(fencingToken))
  const value = JSON.stringify({ endsAt: readAt + 1000, readAt, reservationMs: 100, fencingTokens })
  fixture.documents.byName.set('starving:lock:a', { version: 'v', value, summary: '' })
  for (let count = 0; count < 20; count += 1) {
    void holder.locks.acquire('a')
    await fixture.time.advance(40)
  }
  // A holder without a claim timeout would count as claimed, and block the waiters behind it.
  const { schedule, table } = JSON.parse(fixture.documents.byName.get('lock:a')?.value ?? '')
  expect(schedule.reservedUntil).toBeGreaterThan(readAt)
  expect(table.queues[0].entries[0]).toHaveProperty('claimTimeoutMs')
})

test.each([0, 1])(
  'one write of a rival renews the starving waiter and no crashed one, despite %i conflicts',
  async (conflictCount) => {
    const fixture = new StoreFixture()
    let isStarving = false
    let rivalWriteCount = 0
    const far = fixture.createBackend({ latencyMs: 40 }, (store) => ({
      compareAndSet: async (request) =>
        !(isStarving && request.name === 'a') && store.compareAndSet(request),
    }))
    // The rival's renewal conflicts once, because its cache is stale. The reservation comes third.
    const rival = fixture.createBackend({}, (store) => ({
      compareAndSet: async (request) =>
        ((rivalWriteCount += 1) !== 3 || conflictCount === 0) && store.compareAndSet(request),
    }))
    const waiter = { ttlMs: 2000, waiterTtlMs: 2000, claimTimeoutMs: 2000, blocking: true }
    const [held, starving] = [fixture.createRequest(LONG_LEASE), fixture.createRequest(waiter)]
    await fixture.acquire(rival, held)
    const queued = await fixture.acquire(far, starving)
    await fixture.acquire(fixture.createBackend(), fixture.createRequest(waiter))
    // A waiter's renewal needs a write only when part of its TTL has elapsed.
    await fixture.time.advance(1000)
    isStarving = true
    void bindCommands(far).renew(starving, 2000)
    await fixture.time.advance(600)
    rivalWriteCount = 0
    await fixture.runUntilSettled(bindCommands(rival).renew(held, 60_000))
    await fixture.time.advance(1000)
    const snapshot = await bindCommands(fixture.createBackend()).inspect('a')
    expect(snapshot?.waiters).toMatchObject([{ fencingToken: Object(queued).fencingToken }])
  },
)

test('a damaged marker cannot pause the clients indefinitely', async () => {
  const fixture = new StoreFixture()
  const rival = addClient(fixture, 2)
  const marker = { endsAt: 1e300, readAt: fixture.clock.wallMs(), reservationMs: 1e300 }
  fixture.documents.byName.set('starving:lock:a', {
    version: 'v',
    value: JSON.stringify(marker),
    summary: '',
  })
  compete(rival, 1, 10)
  await fixture.time.advance(1000)
  const grantsBefore = rival.counts.grants
  await fixture.time.advance(1000)
  expect(grantsBefore).toBeLessThan(20)
  expect(rival.counts.grants - grantsBefore).toBeGreaterThan(40)
})

test('an uncontended lock checks for starving clients at most every two seconds', async () => {
  const fixture = new StoreFixture()
  const { locks, counts } = addClient(fixture, 2)
  while (fixture.time.now < 5000) await fixture.runUntilSettled(locks.run('a', () => {}))
  expect(counts.reads).toBeLessThanOrEqual(4)
})

test('an inspection omits a silent waiter, which still keeps its place if it returns', async () => {
  const fixture = new StoreFixture()
  const { backend: silent, runtime } = addClient(fixture, 2)
  const waiter = fixture.createRequest({ ...LONG_LEASE, claimTimeoutMs: 500 })
  await fixture.acquire(silent)
  await fixture.acquire(silent, waiter)
  runtime.kill()
  await fixture.time.advance(10_000)
  const backend = fixture.createBackend()
  const inspect = { op: 'inspect', name: 'a' } as const
  expect(await backend.execute([inspect])[0]).toBeNull()
  const [, renewal] = backend.execute([inspect, { op: 'renew', ref: waiter, ttlMs: 1000 }])
  expect(await renewal).toMatchObject({ status: 'held' })
})

test('an inspection does not make a try fail because of waiters that died long ago', async () => {
  const fixture = new StoreFixture()
  const { backend: dead, runtime } = addClient(fixture, 2)
  await fixture.acquire(dead)
  await fixture.acquire(dead, fixture.createRequest({ ...LONG_LEASE, claimTimeoutMs: 500 }))
  runtime.kill()
  await fixture.time.advance(10_000)
  const backend = fixture.createBackend()
  await backend.execute([{ op: 'inspect', name: 'a' } as const])[0]
  expect(await fixture.acquire(backend)).toMatchObject({ status: 'held' })
})

test.each([1, 2, 3, 4, 5])(
  'a very distant client completes its write before its request times out (seed %i)',
  async (seed) => {
    const fixture = new StoreFixture(seed)
    const [near, far] = [
      fixture.createBackend({ latencyMs: 1 }),
      fixture.createBackend({ latencyMs: 40 }),
    ]
    let isOver = false
    const work = async (): Promise<void> => {
      for (let request = fixture.createRequest(); !isOver; request = fixture.createRequest()) {
        await fixture.sendAcquire(near, request)
        await near.execute([{ op: 'release', ref: request, retainMs: 0 } as const])[0]
      }
    }
    void work()
    await fixture.time.advance(300 * seed)
    void fixture
      .sendAcquire(far, fixture.createRequest({ blocking: true }))
      .then(() => (isOver = true))
    await fixture.time.advance(5000)
    expect(isOver).toBe(true)
  },
)

test('a client without contention never pauses, however long it writes continuously', async () => {
  const fixture = new StoreFixture()
  const backend = fixture.createBackend({ latencyMs: 1 })
  let longestMs = 0
  for (const endsAt = fixture.clock.monotonicMs() + 10_000; fixture.clock.monotonicMs() < endsAt;) {
    const [request, sentAt] = [fixture.createRequest(), fixture.clock.monotonicMs()]
    expect(await fixture.acquire(backend, request)).toMatchObject({ status: 'held' })
    longestMs = Math.max(longestMs, fixture.clock.monotonicMs() - sentAt)
    await fixture.release(backend, request)
  }
  // Three round trips, in simulated time.
  expect(longestMs).toBeLessThanOrEqual(12)
})
