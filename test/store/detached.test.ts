/** A detached lease is shared by several clients, each of which caches the lock's document. */

import { describe, expect, test } from 'vitest'
import type { WriteRequest } from '../../src/store/store.ts'
import { bindCommands, recordBackendEvents } from '../harness/helpers/commands.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

const DAY_MS = 86_400_000

/** The first client acquires a detached lease from its cache, as the only writer so far. */
async function setUp(latencyMs = 0) {
  const fixture = new StoreFixture()
  const [first, second] = [
    fixture.createBackend({ latencyMs }),
    fixture.createBackend({ latencyMs }),
  ]
  for (const earlier of [fixture.createRequest(), fixture.createRequest()]) {
    await fixture.acquire(first, earlier)
    await fixture.release(first, earlier)
  }
  const lease = fixture.createRequest({ detached: true })
  const grant = await fixture.acquire(first, lease)
  return { scene: fixture, first, second, lease, grant }
}

test('a grant and a renewal cover the full TTL, even if the client has a cached document', async () => {
  const { scene: fixture, first, lease, grant } = await setUp()
  expect(grant).toMatchObject({ status: 'held', ttlMs: 1000 })
  const renewal = await fixture.runUntilSettled(bindCommands(first).renew(lease, 5000))
  expect(renewal).toMatchObject({ status: 'held', ttlMs: 5000 })
})

describe('a client with a stale cache', () => {
  test('sees that another client has renewed the lease', async () => {
    const { scene: fixture, first, second, lease } = await setUp()
    await fixture.runUntilSettled(bindCommands(second).renew(lease, DAY_MS))
    await fixture.time.advance(2000)
    expect(await fixture.acquire(first)).toMatchObject({ status: 'rejected' })
  })

  test('does not shorten the renewal of another client', async () => {
    const { scene: fixture, first, second, lease } = await setUp()
    await fixture.runUntilSettled(bindCommands(second).renew(lease, DAY_MS))
    const renewal = await fixture.runUntilSettled(bindCommands(first).renew(lease, 1000))
    expect(renewal).toMatchObject({ status: 'held', ttlMs: DAY_MS })
  })

  test('acquires the lock after another client has released the lease', async () => {
    const { scene: fixture, first, second, lease } = await setUp()
    expect(await fixture.release(second, lease)).toBe(true)
    expect(await fixture.acquire(first)).toMatchObject({ status: 'held' })
  })

  test.each(['renew', 'release'])('cannot %s a lease that has a successor', async (op) => {
    const { scene: fixture, first, second, lease } = await setUp()
    await fixture.release(second, lease)
    const successor = fixture.createRequest()
    await fixture.acquire(second, successor)
    const { renew, release } = bindCommands(first)
    const result = await fixture.runUntilSettled<unknown>(
      op === 'renew' ? renew(lease, 1000) : release(lease),
    )
    expect(result).toEqual(op === 'renew' ? { status: 'not-found' } : false)
    expect(await fixture.release(second, successor)).toBe(true)
  })

  test('finds a lease that another client has acquired since', async () => {
    const { scene: fixture, first, second, lease } = await setUp()
    await fixture.release(first, lease)
    const next = fixture.createRequest({ detached: true })
    await fixture.acquire(second, next)
    expect(await fixture.release(first, next)).toBe(true)
  })
})

test('exactly one of two racing releases reports the lease', async () => {
  const { scene: fixture, first, second, lease } = await setUp(5)
  const results = await Promise.all([first, second].map((client) => fixture.release(client, lease)))
  expect(results.filter(Boolean)).toHaveLength(1)
})

test('a renewal by another client extends the TTL of the document', async () => {
  const { scene: fixture, lease } = await setUp()
  const writes: WriteRequest[] = []
  const other = fixture.createBackend({}, (store) => ({
    compareAndSet: (request) => (writes.push(request), store.compareAndSet(request)),
  }))
  await fixture.runUntilSettled(bindCommands(other).renew(lease, 366 * DAY_MS))
  expect(writes).toMatchObject([{ ttlMs: 366 * DAY_MS }])
})

test('only the first waiter is woken when the request ahead of it becomes a detached lease', async () => {
  const { scene: fixture, first, second, lease } = await setUp()
  await fixture.acquire(first, fixture.createRequest({ detached: true, blocking: true }))
  const next = await fixture.acquire(second, fixture.createRequest({ blocking: true }))
  await fixture.acquire(second, fixture.createRequest({ blocking: true }))
  const events = recordBackendEvents(second)
  await fixture.release(first, lease)
  await fixture.time.advance(200)
  const { fencingToken } = next as { fencingToken: number }
  expect(events).toEqual([{ type: 'request-changed', name: 'a', fencingToken }])
})
