/**
 * The tests that every backend must pass. They check the promises of the contract, sentence by sentence.
 *
 * The tests are plain functions that reject when a promise is broken, so they work with any test runner. Each test uses its own names, so the
 * server may be shared.
 */
import { checkFunction, checkObject } from '../util/validate.ts'
import { looking } from './conformance/inspect.ts'
import { joining } from './conformance/acquire.ts'
import { lists } from './conformance/batches.ts'
import { leaving } from './conformance/release.ts'
import { renewing } from './conformance/renew.ts'
import type { BackendFixture, Sentences } from './conformance/harness.ts'
import { Trial } from './conformance/harness.ts'
import { hinting } from './conformance/events.ts'

/**
 * The suite for one kind of backend.
 *
 * @param make gives a coordinator for one test; called once for each
 * @param options `ttlMs` is the ttl of most entries, 1000 by default. On a real clock some tests wait for one or two of these. A test that
 *   fails on a machine that was too busy for it runs again with a longer one
 * @returns tests. The `name` of each is a sentence about what a backend does, and `run` rejects if it is not true
 * @example
 * ```ts
 * import { setTimeout } from 'node:timers/promises'
 * import { conformance } from 'holdfast/testing'
 * import { test } from 'vitest'
 *
 * test.for(conformance(async () => ({ open: () => new MyBackend(url), advance: setTimeout })))('$name', ({ run }) => run())
 * ```
 */
export function conformance(
  make: () => Promise<BackendFixture>,
  options: { readonly ttlMs?: number } = {},
): { readonly name: string; readonly run: () => Promise<void> }[] {
  checkFunction(make, 'conformance')
  checkObject(options)
  const { ttlMs = 1000 } = options
  const sentences = { ...joining, ...renewing, ...leaving, ...hinting, ...lists, ...looking }
  return Object.entries(sentences).map(([name, test]) => ({
    name,
    run: () => run(test, make, ttlMs),
  }))
}

/** How often a test runs at most. If it fails on a busy machine, it runs again with twice the ttl. */
const TRIES = 4

async function run(
  test: Sentences[string],
  make: () => Promise<BackendFixture>,
  ttlMs: number,
  tries = TRIES,
): Promise<void> {
  const coordinator = await make()
  const trial = new Trial(coordinator, await coordinator.createBackend(), ttlMs)
  try {
    await test(trial)
  } catch (error) {
    const disturbed = trial.lateMs > ttlMs / 5
    // An error of the cleanup would hide the failure.
    await trial.end().catch(() => {})
    // A busy machine stops a test for so long that the leases which it counts on end. This says nothing about the backend.
    if (disturbed && tries > 1) return run(test, make, 2 * ttlMs, tries - 1)
    throw error
  }
  await trial.end()
}
