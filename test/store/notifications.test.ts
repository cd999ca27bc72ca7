/** How a waiter learns of a change: by polling the store, or by watching it. */

import { expect, test } from 'vitest'
import { recordBackendEvents } from '../harness/helpers/commands.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

test('a waiter reads 50 times a second at first, and twice a second while the same holder stays', async () => {
  const fixture = new StoreFixture()
  let reads = 0
  const waiter = fixture.createBackend({}, (store) => ({
    read: (name) => {
      reads += 1
      return store.read(name)
    },
  }))
  const longLease = { ttlMs: 3_600_000, waiterTtlMs: 3_600_000, blocking: true }
  const [holder, request] = [fixture.createRequest(longLease), fixture.createRequest(longLease)]
  const holderClient = fixture.createBackend()
  await fixture.acquire(holderClient, holder)
  expect(await fixture.acquire(waiter, request)).toMatchObject({ status: 'waiting' })
  const readsWithin = async (ms: number): Promise<number> => {
    const readsBefore = reads
    await fixture.time.advance(ms)
    return reads - readsBefore
  }
  expect(await readsWithin(1000)).toBeGreaterThan(40)
  await readsWithin(60_000)
  expect(await readsWithin(10_000)).toBeLessThan(25)
  let isNotified = false
  waiter.subscribe(() => (isNotified = true))
  await fixture.release(holderClient, holder)
  await fixture.time.advance(500)
  expect(isNotified).toBe(true)
})

test('a waiter polls until its watch has reported, each time that it opens one', async () => {
  const fixture = new StoreFixture()
  let reads = 0
  let report: (() => void) | undefined
  const waiter = fixture.createBackend({}, (store) => ({
    read: (name) => {
      reads += 1
      return store.read(name)
    },
    watch: (_name, onChange) => {
      report = onChange
      return () => {}
    },
  }))
  const longLease = { ttlMs: 3_600_000, waiterTtlMs: 3_600_000, blocking: true }
  await fixture.acquire(fixture.createBackend(), fixture.createRequest(longLease))
  const readsWithinSecond = async (): Promise<number> => {
    reads = 0
    await fixture.time.advance(1000)
    return reads
  }
  for (const request of [fixture.createRequest(longLease), fixture.createRequest(longLease)]) {
    await fixture.acquire(waiter, request)
    expect(await readsWithinSecond()).toBeGreaterThan(10)
    report!()
    expect(await readsWithinSecond()).toBe(1)
    await fixture.release(waiter, request)
  }
})

test('a waiter behind another one reads less than once a second while the same holder stays', async () => {
  const fixture = new StoreFixture()
  let reads = 0
  const waiter = fixture.createBackend({}, (store) => ({
    read: (name) => {
      reads += 1
      return store.read(name)
    },
  }))
  const longLease = { ttlMs: 3_600_000, waiterTtlMs: 3_600_000, blocking: true }
  for (const client of [fixture.createBackend(), fixture.createBackend(), waiter])
    await fixture.acquire(client, fixture.createRequest(longLease))
  await fixture.time.advance(60_000)
  const readsBefore = reads
  await fixture.time.advance(10_000)
  expect(reads - readsBefore).toBeLessThan(10)
})

test('the first waiter behind 100 holders watches the store, and a waiter behind 100 waiters does not', async () => {
  const fixture = new StoreFixture()
  const watchedNames: string[] = []
  const addWaiter = async (name: string, capacity: number): Promise<void> => {
    const earlierClient = fixture.createBackend()
    const permit = { name, capacity, weight: 1, blocking: true }
    for (let count = 0; count < 100; count += 1)
      await fixture.acquire(earlierClient, fixture.createRequest(permit))
    const waiter = fixture.createBackend({}, () => ({
      watch: () => {
        watchedNames.push(name)
        return () => {}
      },
    }))
    expect(await fixture.acquire(waiter, fixture.createRequest(permit))).toMatchObject({
      status: 'waiting',
    })
  }
  await addWaiter('holders', 100)
  await addWaiter('waiters', 1)
  expect(watchedNames).toEqual(['holders'])
})

test('a waiter is notified of a release that happens while its client reads an older document', async () => {
  const fixture = new StoreFixture()
  const waiter = fixture.createBackend({ hasWatch: true }, (store) => ({
    read: async (name) => {
      const snapshot = await store.read(name)
      return new Promise((resolve) => void fixture.clock.after(10, () => resolve(snapshot)))
    },
  }))
  const longLease = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  const [holderClient, holder] = [fixture.createBackend(), fixture.createRequest(longLease)]
  await fixture.acquire(holderClient, holder)
  expect(await fixture.acquire(waiter, fixture.createRequest(longLease))).toMatchObject({
    status: 'waiting',
  })
  await fixture.time.advance(100)
  let isNotified = false
  waiter.subscribe(() => (isNotified = true))
  const concurrentTry = fixture.sendAcquire(waiter)
  await fixture.time.advance(5)
  await fixture.release(holderClient, holder)
  await fixture.time.advance(100)
  expect(await concurrentTry).toMatchObject({ status: 'rejected' })
  expect(isNotified).toBe(true)
})

test('a waiter is notified at once when the document is deleted', async () => {
  const fixture = new StoreFixture()
  const waiter = fixture.createBackend({}, () => ({
    readSummary: async (name) => fixture.documents.byName.get(name)?.summary ?? '',
  }))
  const longLease = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  await fixture.acquire(fixture.createBackend(), fixture.createRequest(longLease))
  await fixture.acquire(waiter, fixture.createRequest(longLease))
  let isNotified = false
  waiter.subscribe(() => (isNotified = true))
  await fixture.time.advance(1000)
  expect(isNotified).toBe(false)
  fixture.documents.byName.clear()
  await fixture.time.advance(1000)
  expect(isNotified).toBe(true)
})

test('a disconnect asks for a resync, and is a failover only if writes may be lost', () => {
  let disconnect = (_mayHaveLostWrites?: boolean): void => {}
  const backend = new StoreFixture().createBackend({}, () => ({
    onDisconnect: (listener) => (disconnect = listener),
  }))
  const events = recordBackendEvents(backend)
  disconnect()
  disconnect(true)
  expect(events.map(({ type }) => type)).toEqual(['resync', 'resync', 'failover'])
})
