/** Writes that arrive late, and writes whose reply is lost. */

import { expect, test } from 'vitest'
import type { Backend } from '../../src/contract.ts'
import type { WriteRequest } from '../../src/store/index.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

/** A client whose write reaches the store only when the test calls `deliverWrite`. */
function createDelayedClient(
  fixture: StoreFixture,
  hasReply = true,
): { readonly backend: Backend; readonly deliverWrite: () => Promise<boolean> } {
  let deliver = async (): Promise<boolean> => false
  const backend = fixture.createBackend(
    {},
    (store) => ({
      compareAndSet: (write: WriteRequest) =>
        new Promise((resolve, reject) => {
          if (!hasReply) reject(new Error('no answer'))
          deliver = async () => {
            const isWritten = await store.compareAndSet(write)
            resolve(isWritten)
            return isWritten
          }
        }),
    }),
    { timeoutMs: 1e6 },
  )
  return { backend, deliverWrite: () => deliver() }
}

test('a process that is paused between its read and its write grants nothing', async () => {
  const fixture = new StoreFixture()
  const paused = createDelayedClient(fixture)
  // The client has read an empty document, and is now paused.
  const pendingAcquire = fixture.sendAcquire(paused.backend)
  await fixture.time.advance(10)
  expect(
    await fixture.acquire(fixture.createBackend(), fixture.createRequest({ ttlMs: 60_000 })),
  ).toMatchObject({
    status: 'held',
  })
  await fixture.time.advance(30_000)
  expect(await paused.deliverWrite()).toBe(false)
  expect(await fixture.runUntilSettled(pendingAcquire)).toMatchObject({
    status: 'rejected',
    reason: 'busy',
  })
})

test('an acquire that arrives after its cancellation does not block the lock', async () => {
  const fixture = new StoreFixture()
  const { backend, deliverWrite } = createDelayedClient(fixture, false)
  const request = fixture.createRequest({ ttlMs: 60_000 })
  await expect(fixture.acquire(backend, request)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  // The release finds nothing to remove, and leaves a tombstone that rejects the delayed acquire.
  const release = { op: 'release', ref: request, retainMs: 0, tombstone: true } as const
  expect(await fixture.runUntilSettled(fixture.createBackend().execute([release])[0]!)).toBe(false)
  expect(await deliverWrite()).toBe(false)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'held' })
})

test('a release without a tombstone also stops an interrupted write of the same client', async () => {
  const fixture = new StoreFixture()
  const writes: (() => Promise<boolean>)[] = []
  const backend = fixture.createBackend({}, (store) => ({
    compareAndSet: async (write) => {
      if (writes.push(() => store.compareAndSet(write)) === 1) throw new Error('no reply')
      return store.compareAndSet(write)
    },
  }))
  const request = fixture.createRequest({ ttlMs: 60_000 })
  await expect(fixture.acquire(backend, request)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  expect(await fixture.release(backend, request)).toBe(false)
  expect(await writes[0]!()).toBe(false)
})

test('a release that was written but lost its reply succeeds on retry', async () => {
  const fixture = new StoreFixture()
  let isReplyLost = false
  const backend = fixture.createBackend({}, (store) => ({
    compareAndSet: async (write) => {
      const isWritten = await store.compareAndSet(write)
      if (isReplyLost) throw new Error('no answer')
      return isWritten
    },
  }))
  const request = fixture.createRequest()
  await fixture.acquire(backend, request)
  isReplyLost = true
  const release = { op: 'release', ref: request, retainMs: 0 } as const
  await expect(fixture.runUntilSettled(backend.execute([release])[0]!)).rejects.toMatchObject({
    code: 'UNAVAILABLE',
  })
  isReplyLost = false
  expect(await fixture.runUntilSettled(backend.execute([release])[0]!)).toBe(true)
})

test('a release of a detached lease whose write got no reply does not claim the release of another process', async () => {
  const fixture = new StoreFixture()
  let isReplyLost = false
  const backend = fixture.createBackend({}, (store) => ({
    compareAndSet: (write) =>
      isReplyLost ? Promise.reject(new Error('no reply')) : store.compareAndSet(write),
  }))
  const request = fixture.createRequest({ detached: true })
  await fixture.acquire(backend, request)
  expect(await fixture.release(fixture.createBackend(), request)).toBe(true)
  const release = { op: 'release', ref: request, retainMs: 0 } as const
  const send = (): Promise<boolean> => fixture.runUntilSettled(backend.execute([release])[0]!)
  isReplyLost = true
  await expect(send()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  isReplyLost = false
  await expect(send()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  expect(await send()).toBe(false)
})

test('close rejects a command whose write is in flight and conflicts, and one behind it', async () => {
  const fixture = new StoreFixture()
  const backend = fixture.createBackend({}, () => ({
    compareAndSet: () => new Promise((resolve) => fixture.clock.after(10, () => resolve(false))),
  }))
  const inFlight = fixture.sendAcquire(backend)
  await fixture.time.advance(5)
  const outcomes = Promise.allSettled([inFlight, fixture.sendAcquire(backend)])
  await backend.close()
  const closed = { reason: { code: 'CLOSED' } }
  expect(await fixture.runUntilSettled(outcomes)).toMatchObject([closed, closed])
})
