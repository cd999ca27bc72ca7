/** A diagnosis sends many requests in sequence, so its timeout depends on the server's latency. */

import { expect, test } from 'vitest'
import { countOutcomes } from '../core/slow-server.ts'
import { connect } from '../harness/connect.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

test('a slow store is diagnosed, although that takes longer than the request timeout', async () => {
  const fixture = new StoreFixture()
  const runtime = fixture.time.runtime()
  const locks = connect(fixture.createBackend({ latencyMs: 300, hasWatch: true }), { runtime })
  const startedAt = runtime.monotonicMs()
  const diagnostics = await fixture.time.runUntilSettled(locks.admin.diagnose())
  expect(runtime.monotonicMs() - startedAt).toBeGreaterThan(5000)
  expect(diagnostics).toContainEqual(expect.objectContaining({ check: 'latency' }))
  expect(diagnostics.filter(({ severity }) => severity === 'error')).toEqual([])
})

test('a slow connection set-up does not delay the error of a diagnosis that hangs', async () => {
  const fixture = new StoreFixture()
  const runtime = fixture.time.runtime()
  const connecting = new Promise<void>((resolve) => void runtime.after(1000, resolve))
  const backend = fixture.createBackend({ latencyMs: 1 }, (store) => ({
    read: (name) => connecting.then(() => store.read(name)),
    diagnose: () => new Promise(() => {}),
  }))
  const outcomes = countOutcomes(1, () => connect(backend, { runtime }).admin.diagnose())
  await fixture.time.advance(5900)
  expect(outcomes).toEqual({})
  await fixture.time.advance(300)
  expect(outcomes).toEqual({ UNAVAILABLE: 1 })
})
