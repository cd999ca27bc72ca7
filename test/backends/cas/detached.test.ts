/** A detached lease is shared by several clients, each of which caches the lock's document. */
import { describe, expect, test } from 'vitest'
import type { WriteRequest } from '../../../src/backends/cas/store.ts'
import { bindCommands, recordBackendEvents } from '../../helpers/commands.ts'
import { Scene } from './helpers.ts'

const DAY_MS = 86_400_000

/** The first client acquires a detached lease from its cache, as the only writer so far. */
async function setUp(latencyMs = 0) {
  const scene = new Scene()
  const [first, second] = [scene.process({ latencyMs }), scene.process({ latencyMs })]
  for (const earlier of [scene.entry(), scene.entry()]) {
    await scene.join(first, earlier)
    await scene.leave(first, earlier)
  }
  const lease = scene.entry({ detached: true })
  const grant = await scene.join(first, lease)
  return { scene, first, second, lease, grant }
}

test('a grant and a renewal cover the full TTL, even if the client has a cached document', async () => {
  const { scene, first, lease, grant } = await setUp()
  expect(grant).toMatchObject({ status: 'held', ttlMs: 1000 })
  const renewal = await scene.during(bindCommands(first).renew(lease, 5000))
  expect(renewal).toMatchObject({ status: 'held', ttlMs: 5000 })
})

describe('a client with a stale cache', () => {
  test('sees that another client has renewed the lease', async () => {
    const { scene, first, second, lease } = await setUp()
    await scene.during(bindCommands(second).renew(lease, DAY_MS))
    await scene.time.advance(2000)
    expect(await scene.join(first)).toMatchObject({ status: 'rejected' })
  })

  test('does not shorten the renewal of another client', async () => {
    const { scene, first, second, lease } = await setUp()
    await scene.during(bindCommands(second).renew(lease, DAY_MS))
    const renewal = await scene.during(bindCommands(first).renew(lease, 1000))
    expect(renewal).toMatchObject({ status: 'held', ttlMs: DAY_MS })
  })

  test('acquires the lock after another client has released the lease', async () => {
    const { scene, first, second, lease } = await setUp()
    expect(await scene.leave(second, lease)).toBe(true)
    expect(await scene.join(first)).toMatchObject({ status: 'held' })
  })

  test.each(['renew', 'release'])('cannot %s a lease that has a successor', async (op) => {
    const { scene, first, second, lease } = await setUp()
    await scene.leave(second, lease)
    const successor = scene.entry()
    await scene.join(second, successor)
    const { renew, release } = bindCommands(first)
    const result = await scene.during<unknown>(op === 'renew' ? renew(lease, 1000) : release(lease))
    expect(result).toEqual(op === 'renew' ? { status: 'not-found' } : false)
    expect(await scene.leave(second, successor)).toBe(true)
  })

  test('finds a lease that another client has acquired since', async () => {
    const { scene, first, second, lease } = await setUp()
    await scene.leave(first, lease)
    const next = scene.entry({ detached: true })
    await scene.join(second, next)
    expect(await scene.leave(first, next)).toBe(true)
  })
})

test('exactly one of two racing releases reports the lease', async () => {
  const { scene, first, second, lease } = await setUp(5)
  const results = await Promise.all([first, second].map((client) => scene.leave(client, lease)))
  expect(results.filter(Boolean)).toHaveLength(1)
})

test('a renewal by another client extends the TTL of the document', async () => {
  const { scene, lease } = await setUp()
  const writes: WriteRequest[] = []
  const other = scene.process({}, (store) => ({
    compareAndSet: (request) => (writes.push(request), store.compareAndSet(request)),
  }))
  await scene.during(bindCommands(other).renew(lease, 366 * DAY_MS))
  expect(writes).toMatchObject([{ ttlMs: 366 * DAY_MS }])
})

test('the first waiter is woken when the request ahead of it becomes a detached lease', async () => {
  const { scene, first, second, lease } = await setUp()
  await scene.join(first, scene.entry({ detached: true, blocking: true }))
  const last = await scene.join(second, scene.entry({ blocking: true }))
  const events = recordBackendEvents(second)
  await scene.leave(first, lease)
  await scene.time.advance(200)
  const { fencingToken } = last as { fencingToken: number }
  expect(events).toEqual([{ type: 'request-changed', name: 'a', fencingToken }])
})
