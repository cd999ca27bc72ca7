/** Starvation with many clients or over a long time. These cases are too slow for `npm test`. */

import { expect, test } from 'vitest'
import type { Backend } from '../../src/contract.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'
import {
  addClient,
  compete,
  DISTANT_MS,
  expectPlacesKept,
  expectTurnsForAll,
} from './starvation-scenarios.ts'

test.each([
  { rivalCount: 12, permits: 1 },
  { rivalCount: 12, permits: 5 },
])(
  'a distant client and $rivalCount nearby ones all get turns at $permits permits',
  expectTurnsForAll,
)

test.each([{ clientCount: 70, roundTripMs: 8 }])(
  '$clientCount clients $roundTripMs ms away and a distant one all keep their places behind a crashed waiter',
  expectPlacesKept,
)

test.each([
  { roundTripMs: 2, ttl: 500 },
  { roundTripMs: 20, ttl: 4000 },
])(
  '30 holders $roundTripMs ms away keep their permits, and do not retry in lockstep',
  async ({ roundTripMs, ttl }) => {
    const fixture = new StoreFixture()
    const clients = Array.from({ length: 30 }, () => addClient(fixture, roundTripMs))
    const leases = await fixture.runUntilSettled(
      Promise.all(clients.map(({ locks }) => locks.semaphore('a', 30).acquire({ ttl }))),
    )
    await fixture.time.advance(2 * ttl)
    expect(leases.filter(({ state }) => state !== 'held')).toHaveLength(0)
    const startedAt = fixture.time.now
    await fixture.runUntilSettled(Promise.all(leases.map((lease) => lease.release())))
    // In lockstep, only one write succeeds per two round trips.
    expect(fixture.time.now - startedAt).toBeLessThan(1.6 * roundTripMs * clients.length)
  },
)

test('a slow handover does not turn the polls of 30 healthy clients into writes', async () => {
  const fixture = new StoreFixture()
  const clients = Array.from({ length: 30 }, () => addClient(fixture, DISTANT_MS))
  for (const client of clients) {
    compete(client, 1, 20, 1)
    await fixture.time.advance(2 * DISTANT_MS)
  }
  await fixture.time.advance(45_000)
  expect(clients.filter(({ counts }) => counts.grants === 0)).toHaveLength(0)
  expect(clients.filter(({ counts }) => counts.lostPlaces > 0)).toHaveLength(0)
})

test('a distant client gets grants although a nearby one writes continuously', async () => {
  const fixture = new StoreFixture()
  const [near, far] = [
    fixture.createBackend({ latencyMs: 1 }),
    fixture.createBackend({ latencyMs: 10 }),
  ]
  let isOver = false
  const grants = { near: 0, far: 0 }
  const work = async (backend: Backend, owner: 'near' | 'far'): Promise<void> => {
    while (!isOver) {
      const request = fixture.createRequest()
      const { status } = await fixture.sendAcquire(backend, request)
      if (status === 'held') grants[owner] += 1
      await backend.execute([{ op: 'release', ref: request, retainMs: 0 } as const])[0]
    }
  }
  void work(near, 'near')
  void work(far, 'far')
  await fixture.time.advance(60_000)
  isOver = true
  // The nearby client pauses every two seconds. Some of the pauses are long enough.
  expect(grants.far).toBeGreaterThan(5)
  expect(grants.near).toBeGreaterThan(grants.far)
})
