/** Clients of a store with slow polls, a clock of whole seconds, or much clock skew. */

import { describe, expect, test } from 'vitest'
import { connect, type ConnectOptions, type Store } from '../../src/entry-points/store.ts'
import { sleepFor } from '../../src/runtime/runtime.ts'
import { StoreFixture, type StoreOptions } from '../harness/helpers/store-fixture.ts'
import { trackOutcome } from '../harness/helpers/world.ts'

/** Adds a client with its own store clock, and records its requests and warnings. */
function addClient(fixture: StoreFixture, storeOptions: StoreOptions, options?: ConnectOptions) {
  const runtime = fixture.time.runtime()
  const store = fixture.createStore({ latencyMs: 2, ...storeOptions }, runtime)
  const counts = { requests: 0 }
  const warnings: string[] = []
  const countRequest = <T>(reply: T): T => {
    counts.requests += 1
    return reply
  }
  const counted: Store = {
    ...store,
    read: (name) => countRequest(store.read(name)),
    compareAndSet: (request) => countRequest(store.compareAndSet(request)),
  }
  const logger = { warn: (...args: unknown[]) => warnings.push(JSON.stringify(args)), debug() {} }
  return { locks: connect(counted, { runtime, logger, ...options }), runtime, counts, warnings }
}

describe('minPollIntervalMs', () => {
  test.each([
    { minPollIntervalMs: 250, ttl: '30s', requestsPerPoll: 1 },
    { minPollIntervalMs: 500, ttl: '30s', requestsPerPoll: 1 },
    { minPollIntervalMs: 1000, ttl: '30s', requestsPerPoll: 1 },
    { minPollIntervalMs: 5000, ttl: '30s', requestsPerPoll: 1 },
    // The holder's lease is always within a claim timeout of its end, so each poll is recorded.
    { minPollIntervalMs: 5000, ttl: '2s', requestsPerPoll: 3 },
    { minPollIntervalMs: 60_000, ttl: '30s', requestsPerPoll: 3 },
  ] as const)(
    'a waiter sends $requestsPerPoll request(s) in $minPollIntervalMs ms with a TTL of $ttl',
    async ({ minPollIntervalMs, ttl, requestsPerPoll }) => {
      const fixture = new StoreFixture()
      const options = { minPollIntervalMs, hasCoarseClock: true }
      const holder = addClient(fixture, options, { ttl })
      const waiter = addClient(fixture, options, { ttl })
      const lease = await fixture.runUntilSettled(holder.locks.acquire('a'))
      const outcome = trackOutcome(waiter.locks.acquire('a', { wait: '1h' }))
      await fixture.time.advance(100)
      const queued = await fixture.runUntilSettled(holder.locks.admin.inspect('a'))
      const pollCount = 20
      const waitMs = pollCount * minPollIntervalMs
      waiter.counts.requests = 0
      await fixture.time.advance(waitMs)
      // A slow wait is reported once. Every 30 s, a waiter extends its request with two more.
      const limit = requestsPerPoll * pollCount + 2 + 2 * Math.floor(waitMs / 30_000)
      expect(waiter.counts.requests).toBeLessThanOrEqual(limit)
      await fixture.runUntilSettled(lease.release())
      await fixture.time.advance(minPollIntervalMs + 100)
      expect(outcome.value?.fencingToken).toBe(queued?.waiters[0]?.fencingToken)
      expect(outcome.value?.state).toBe('held')
    },
  )

  test('a promoted waiter has three polls plus the skew to claim, even with a short TTL', async () => {
    const fixture = new StoreFixture()
    const options = { minPollIntervalMs: 5000, hasCoarseClock: true }
    const holder = addClient(fixture, options)
    const waiter = addClient(fixture, options, { ttl: '1s' })
    const lease = await fixture.runUntilSettled(holder.locks.acquire('a'))
    void waiter.locks.acquire('a', { wait: '1h' })
    await fixture.time.advance(100)
    waiter.runtime.kill()
    await fixture.runUntilSettled(lease.release())
    await fixture.time.advance(16_000)
    expect(await fixture.runUntilSettled(holder.locks.tryAcquire('a'))).toBeUndefined()
    await fixture.time.advance(3000)
    expect(await fixture.runUntilSettled(holder.locks.tryAcquire('a'))).toBeDefined()
  })
})

describe('a clock of whole seconds', () => {
  test('fencing tokens increase across a data loss within one second', async () => {
    const fixture = new StoreFixture()
    const { locks } = addClient(fixture, { hasCoarseClock: true })
    const takeToken = () => fixture.runUntilSettled(locks.run('a', (lease) => lease.fencingToken))
    const tokens = [await takeToken()]
    await fixture.time.advance(1000 - (fixture.clock.wallMs() % 1000))
    tokens.push(await takeToken(), await takeToken())
    fixture.documents.byName.clear()
    tokens.push(await takeToken(), await takeToken())
    await fixture.time.advance(1000)
    tokens.push(await takeToken())
    expect(tokens).toEqual([...new Set(tokens)].sort((a, b) => Number(a - b)))
  })

  test('the error for a missing time names the Date header', async () => {
    const fixture = new StoreFixture()
    const backend = fixture.createBackend({}, () => ({
      read: async () => ({ version: '', value: '', nowMs: Date.parse('') }),
    }))
    await expect(fixture.acquire(backend)).rejects.toThrow(/Date header.*proxy/)
  })
})

describe.each<StoreOptions & { maxClockSkewMs: number; minPollIntervalMs: number }>([
  { hasCoarseClock: true, maxClockSkewMs: 1000, minPollIntervalMs: 250 },
  { hasCoarseClock: true, maxClockSkewMs: 60_000, minPollIntervalMs: 5000 },
  { maxClockSkewMs: 600_000, minPollIntervalMs: 60_000 },
])('with $maxClockSkewMs ms of skew, and polls every $minPollIntervalMs ms', (options) => {
  const { maxClockSkewMs, minPollIntervalMs } = options

  test('live waiters keep their order behind a crashed holder and crashed waiters', async () => {
    const fixture = new StoreFixture()
    const dead = addClient(fixture, options)
    await fixture.runUntilSettled(dead.locks.acquire('a', { ttl: '30s' }))
    for (let count = 0; count < 3; count += 1) void dead.locks.acquire('a', { wait: '1d' })
    const order: number[] = []
    for (let index = 0; index < 4; index += 1) {
      await fixture.time.advance(330)
      void addClient(fixture, options).locks.run('a', { wait: '1d' }, () => order.push(index))
    }
    dead.runtime.kill()
    await fixture.time.advance(29_000)
    expect(order).toEqual([])
    // The lease, at most one claim timeout for all crashed waiters, and a poll for each handover.
    await fixture.time.advance(5000 + 4.2 * maxClockSkewMs + 8 * minPollIntervalMs)
    expect(order).toEqual([0, 1, 2, 3])
  })

  test('a distant client gets turns among nearby ones, and no two hold the lock', async () => {
    const fixture = new StoreFixture()
    let holderCount = 0
    let maxHolderCount = 0
    const clients = [2, 2, 75].map((latencyMs) => {
      const client = { ...addClient(fixture, { ...options, latencyMs }), grantCount: 0 }
      const hold = async (): Promise<void> => {
        client.grantCount += 1
        maxHolderCount = Math.max(maxHolderCount, (holderCount += 1))
        await sleepFor(client.runtime, 60)
        holderCount -= 1
      }
      void (async () => {
        for (;;) await client.locks.run('a', { wait: '1d' }, hold)
      })()
      return client
    })
    await fixture.time.advance(40 * minPollIntervalMs)
    expect(maxHolderCount).toBe(1)
    for (const { grantCount } of clients) expect(grantCount).toBeGreaterThanOrEqual(4)
  })

  test('a holder keeps its lease, and notices a data loss within about a second', async () => {
    const fixture = new StoreFixture()
    const lease = await fixture.runUntilSettled(addClient(fixture, options).locks.acquire('a'))
    void addClient(fixture, options).locks.acquire('a', { wait: '1d' })
    await fixture.time.advance(45_000)
    expect(lease.state).toBe('held')
    fixture.documents.byName.clear()
    await fixture.time.advance(1100)
    expect(lease.state).toBe('lost')
  })

  test('three replicas run each occurrence of a job once, without a warning', async () => {
    const fixture = new StoreFixture()
    const runs: number[] = []
    const clients = Array.from({ length: 3 }, () => addClient(fixture, options))
    // The fastest clock decides. Its first run would skip the occurrences within the skew.
    const periodMs = Math.max(60_000, maxClockSkewMs)
    const cron = `*/${periodMs / 60_000} * * * *`
    for (const { locks } of clients)
      locks.job('a', { cron }, ({ scheduledAt }) => runs.push(scheduledAt.getTime())).start()
    await fixture.time.advance(12 * periodMs)
    expect(runs.length).toBeGreaterThanOrEqual(11)
    expect(runs).toEqual(runs.map((_, index) => runs[0]! + index * periodMs))
    expect(clients.flatMap(({ warnings }) => warnings)).toEqual([])
  })
})
