/** After a data loss, fencing tokens restart from the store's clock, so none may be ahead of it. */

import { expect, test } from 'vitest'
import type { Backend, HeldResult } from '../../src/contract.ts'
import { sleepFor } from '../../src/runtime/runtime.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

/** Uses the lock until the client writes it without reading it first. */
async function warmUp(fixture: StoreFixture, client: Backend): Promise<void> {
  for (const request of [fixture.createRequest(), fixture.createRequest()]) {
    await fixture.acquire(client, request)
    await fixture.release(client, request)
  }
}

async function expectLargerTokenAfterDataLoss(
  fixture: StoreFixture,
  client: Backend,
): Promise<void> {
  const earlier = (await fixture.acquire(client)) as HeldResult
  fixture.documents.byName.clear()
  await fixture.time.advance(1)
  const later = (await fixture.acquire(fixture.createBackend())) as HeldResult
  expect(later.fencingToken).toBeGreaterThan(earlier.fencingToken)
}

test('a slow read does not make tokens decrease, and the next acquire still skips its read', async () => {
  const fixture = new StoreFixture()
  let readCount = 0
  const client = fixture.createBackend({}, (store) => ({
    async read(name) {
      readCount += 1
      await sleepFor(fixture.clock, 700)
      return store.read(name)
    },
  }))
  await warmUp(fixture, client)
  readCount = 0
  await expectLargerTokenAfterDataLoss(fixture, client)
  expect(readCount).toBe(0)
})

test("a client whose clock runs faster than the store's does not make tokens decrease", async () => {
  const fixture = new StoreFixture()
  const client = fixture.createBackend()
  await warmUp(fixture, client)
  await fixture.time.advance(50_000)
  fixture.clock.shiftWallClock(-25)
  await expectLargerTokenAfterDataLoss(fixture, client)
})

test('fencing tokens keep increasing after the document is deleted', async () => {
  const fixture = new StoreFixture()
  const backend = fixture.createBackend()
  const request = fixture.createRequest()
  const first = (await fixture.acquire(backend, request)) as { fencingToken: number }
  await fixture.release(backend, request)
  fixture.documents.byName.clear()
  await fixture.time.advance(5)
  const second = (await fixture.acquire(backend)) as { fencingToken: number }
  expect(second.fencingToken).toBeGreaterThan(first.fencingToken)
})
