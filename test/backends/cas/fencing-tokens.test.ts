/** After a data loss, fencing tokens restart from the store's clock, so none may be ahead of it. */
import { expect, test } from 'vitest'
import type { Backend, HeldResult } from '../../../src/contract.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import { Scene } from './helpers.ts'

/** Uses the lock until the client writes it without reading it first. */
async function warmUp(scene: Scene, client: Backend): Promise<void> {
  for (const request of [scene.entry(), scene.entry()]) {
    await scene.join(client, request)
    await scene.leave(client, request)
  }
}

async function expectLargerTokenAfterDataLoss(scene: Scene, client: Backend): Promise<void> {
  const earlier = (await scene.join(client)) as HeldResult
  scene.documents.all.clear()
  await scene.time.advance(1)
  const later = (await scene.join(scene.process())) as HeldResult
  expect(later.fencingToken).toBeGreaterThan(earlier.fencingToken)
}

test('a slow read does not make tokens decrease, and the next acquire still skips its read', async () => {
  const scene = new Scene()
  let readCount = 0
  const client = scene.process({}, (store) => ({
    async read(name) {
      readCount += 1
      await sleepFor(scene.clock, 700)
      return store.read(name)
    },
  }))
  await warmUp(scene, client)
  readCount = 0
  await expectLargerTokenAfterDataLoss(scene, client)
  expect(readCount).toBe(0)
})

test("a client whose clock runs faster than the store's does not make tokens decrease", async () => {
  const scene = new Scene()
  const client = scene.process()
  await warmUp(scene, client)
  await scene.time.advance(50_000)
  scene.clock.shiftWallClock(-25)
  await expectLargerTokenAfterDataLoss(scene, client)
})

test('a fence is larger than the last one, though the document was deleted', async () => {
  const scene = new Scene()
  const backend = scene.process()
  const entry = scene.entry()
  const first = (await scene.join(backend, entry)) as { fencingToken: number }
  await scene.leave(backend, entry)
  scene.documents.all.clear()
  await scene.time.advance(5)
  const second = (await scene.join(backend)) as { fencingToken: number }
  expect(second.fencingToken).toBeGreaterThan(first.fencingToken)
})
