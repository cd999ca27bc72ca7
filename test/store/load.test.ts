/** The CAS backend with many lock names: its polls, its cache, and a backlog at the store. */

import { expect, test } from 'vitest'
import { LazyBackend } from '../../src/backend-kit/lazy-backend.ts'
import type { Backend, LockRequest } from '../../src/contract.ts'
import type { PooledStore } from '../../src/store/pooled-store.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

const LONG_LEASE = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }

async function acquireMany(
  fixture: StoreFixture,
  backend: Backend,
  count: number,
): Promise<LockRequest[]> {
  const requests = Array.from({ length: count }, (_, index) =>
    fixture.createRequest({ ...LONG_LEASE, name: `name-${index}` }),
  )
  await fixture.runUntilSettled(
    Promise.all(requests.map((request) => fixture.sendAcquire(backend, request))),
  )
  return requests
}

function renewAll(backend: Backend, requests: readonly LockRequest[]): Promise<unknown[]> {
  return Promise.all(
    backend.execute(requests.map((ref) => ({ op: 'renew', ref, ttlMs: 60_000 }) as const)),
  )
}

test('polls wait for the scheduler, also through a lazy backend, and only a few at a time', async () => {
  const fixture = new StoreFixture()
  const holder = fixture.createBackend()
  const heldRequests = await acquireMany(fixture, holder, 100)
  const waiter = new LazyBackend('memory-store', async () => fixture.createBackend())
  const woken: unknown[] = []
  let scheduledCount = 0
  let open = (): void => {}
  const gate = new Promise<void>((resolve) => (open = resolve))
  waiter.subscribe(
    (event) => woken.push(event),
    (task) => {
      scheduledCount += 1
      return gate.then(task)
    },
  )
  await acquireMany(fixture, waiter, 100)
  await fixture.release(holder, heldRequests[99]!)
  await fixture.time.advance(1000)
  expect({ scheduledCount, woken }).toEqual({ scheduledCount: 8, woken: [] })
  open()
  await fixture.time.advance(100)
  expect(woken).toMatchObject([{ type: 'request-changed', name: 'name-99' }])
})

test('a poll that the scheduler rejects is repeated', async () => {
  const fixture = new StoreFixture()
  const [holder, waiter] = [fixture.createBackend(), fixture.createBackend()]
  const [heldRequest] = await acquireMany(fixture, holder, 1)
  let isUnresponsive = true
  let isWoken = false
  waiter.subscribe(
    () => (isWoken = true),
    (task) => (isUnresponsive ? Promise.reject(new Error('unresponsive')) : task()),
  )
  await acquireMany(fixture, waiter, 1)
  await fixture.release(holder, heldRequest!)
  await fixture.time.advance(2000)
  expect(isWoken).toBe(false)
  isUnresponsive = false
  await fixture.time.advance(1000)
  expect(isWoken).toBe(true)
})

test('a store that can read many summaries at once is polled in batches', async () => {
  const fixture = new StoreFixture()
  const holder = fixture.createBackend()
  const heldRequests = await acquireMany(fixture, holder, 600)
  let pollCount = 0
  const waiter = fixture.createBackend({}, (): Partial<PooledStore> => ({
    async readSummaries(names) {
      pollCount += 1
      return new Map(names.map((name) => [name, fixture.documents.byName.get(name)!]))
    },
  }))
  const woken: unknown[] = []
  waiter.subscribe((event) => woken.push(event))
  await acquireMany(fixture, waiter, 600)
  await fixture.release(holder, heldRequests[599]!)
  await fixture.time.advance(100)
  expect(woken).toMatchObject([{ type: 'request-changed', name: 'name-599' }])
  expect(pollCount).toBeGreaterThan(0)
  expect(pollCount).toBeLessThan(30)
})

function recordReads() {
  const fixture = new StoreFixture()
  const reads: string[] = []
  const backend = fixture.createBackend({}, (store) => ({
    read: (name) => (reads.push(name), store.read(name)),
  }))
  const useOtherNames = async (): Promise<void> => {
    for (let index = 0; index < 1200; index += 1)
      await backend.execute([{ op: 'inspect', name: `other-${index}` } as const])[0]
  }
  return { fixture, backend, reads, useOtherNames }
}

test('held locks are renewed without a read, however many other names were used', async () => {
  const { fixture, backend, reads, useOtherNames } = recordReads()
  const heldRequests = await acquireMany(fixture, backend, 1200)
  await useOtherNames()
  reads.length = 0
  await fixture.runUntilSettled(renewAll(backend, heldRequests))
  expect(reads).toEqual([])
})

test('a holder is renewed without a read, although it has a waiter', async () => {
  const { fixture, backend, reads } = recordReads()
  const heldRequests = await acquireMany(fixture, backend, 1)
  await acquireMany(fixture, backend, 1)
  reads.length = 0
  await fixture.runUntilSettled(renewAll(backend, heldRequests))
  expect(reads).toEqual([])
})

test('a free lock leaves the cache once many other names were used', async () => {
  const { fixture, backend, reads, useOtherNames } = recordReads()
  const countReadsOfLock = async (): Promise<number> => {
    const request = fixture.createRequest()
    reads.length = 0
    await fixture.acquire(backend, request)
    await fixture.release(backend, request)
    return reads.length
  }
  // The cache serves an acquire once the client knows that it is the only writer.
  await countReadsOfLock()
  await countReadsOfLock()
  expect(await countReadsOfLock()).toBe(0)
  await useOtherNames()
  expect(await countReadsOfLock()).toBe(1)
})

test('a renewal that queues for a pooled connection takes one request, and reports a safe TTL', async () => {
  const fixture = new StoreFixture()
  let isSlow = false
  let queueTail: Promise<unknown> = Promise.resolve()
  let requestCount = 0
  const enqueue = <T>(send: () => Promise<T>): Promise<T> => {
    if (!isSlow) return send()
    requestCount += 1
    const reply = queueTail
      .then(() => new Promise<void>((resolve) => fixture.clock.after(5, resolve)))
      .then(send)
    queueTail = reply
    return reply
  }
  const backend = fixture.createBackend({}, (store) => ({
    read: (name) => enqueue(() => store.read(name)),
    compareAndSet: (request) => enqueue(() => store.compareAndSet(request)),
  }))
  const heldRequests = await acquireMany(fixture, backend, 100)
  isSlow = true
  const results = await fixture.runUntilSettled(renewAll(backend, heldRequests))
  expect(requestCount).toBe(100)
  expect(results.at(-1)).toMatchObject({ status: 'held', ttlMs: 59_000 })
})
