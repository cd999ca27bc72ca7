/**
 * The conformance suite: one test for each guarantee of the backend contract.
 *
 * Tests are plain async functions, so they work with any test runner. Each uses unique lock names,
 * so tests can share a server.
 */
import { checkFunction, checkOptionsObject } from '../util/validate.ts'
import { inspectTests } from './conformance/inspect.ts'
import { acquireTests } from './conformance/acquire.ts'
import { batchTests } from './conformance/batches.ts'
import { claimTimeoutTests } from './conformance/claim-timeout.ts'
import { detachedTests } from './conformance/detached.ts'
import { releaseTests } from './conformance/release.ts'
import { renewTests } from './conformance/renew.ts'
import type { BackendFixture, TestCases } from './conformance/harness.ts'
import { Harness } from './conformance/harness.ts'
import { eventTests } from './conformance/events.ts'

/** Options for {@link conformance}. */
export interface ConformanceOptions {
  /**
   * The TTL of most requests, in milliseconds. On a real clock, some tests wait for a few TTLs,
   * and for a few times the `maxClockSkewMs` of the store.
   * A test that fails while the machine is overloaded is retried with twice the TTL.
   *
   * @defaultValue `1000`
   */
  readonly ttlMs?: number | undefined
}

/** One test of the conformance suite. */
export interface ConformanceTest {
  /** The required behavior, as a sentence. */
  readonly name: string
  /**
   * Runs the test on a new fixture. Rejects if the backend does not behave as required. Resolves to
   * `'skipped'` if the test is about listing, and the backend cannot list.
   */
  readonly run: () => Promise<'passed' | 'skipped'>
}

/**
 * Returns the tests that a custom store must pass, like every built-in backend. They work with any
 * test runner.
 *
 * @param createFixture - Sets up the backend under test. Called for each run of a test.
 * @param options - See {@link ConformanceOptions}.
 * @returns The tests. Nothing runs until you call their `run`.
 * @throws `TypeError` if an argument is invalid.
 *
 * @example
 * ```ts
 * import { test } from 'node:test'
 * import { setTimeout } from 'node:timers/promises'
 * import type { Store } from 'holdfast/store'
 * import { createBackend } from 'holdfast/store'
 * import { conformance } from 'holdfast/testing'
 *
 * export function testStore(createStore: () => Store): void {
 *   const tests = conformance(async () => ({
 *     createBackend: () => createBackend(createStore()),
 *     advance: (ms) => setTimeout(ms),
 *   }))
 *   for (const { name, run } of tests)
 *     test(name, async (context) => {
 *       if ((await run()) === 'skipped') context.skip()
 *     })
 * }
 * ```
 */
export function conformance(
  createFixture: () => Promise<BackendFixture>,
  options: ConformanceOptions = {},
): ConformanceTest[] {
  checkFunction(createFixture, 'conformance')
  checkOptionsObject(options)
  const { ttlMs = 1000 } = options
  const testCases = {
    ...acquireTests,
    ...renewTests,
    ...claimTimeoutTests,
    ...releaseTests,
    ...detachedTests,
    ...eventTests,
    ...batchTests,
    ...inspectTests,
  }
  return Object.entries(testCases).map(([name, test]) => ({
    name,
    run: () => runTestWithRetries(test, createFixture, ttlMs),
  }))
}

/** The maximum number of runs of a test that keeps failing on an overloaded machine. */
const MAX_ATTEMPTS = 4

export async function runTestWithRetries(
  test: TestCases[string],
  createFixture: () => Promise<BackendFixture>,
  ttlMs: number,
  attemptsLeft: number = MAX_ATTEMPTS,
): Promise<Harness['outcome']> {
  const fixture = await createFixture()
  const harness = new Harness(fixture, await fixture.createBackend(), ttlMs)
  try {
    await test(harness)
  } catch (error) {
    const wasOverloaded = harness.lagMs > ttlMs / 5
    // A teardown error would mask the test's failure.
    await harness.teardown().catch(() => {})
    // On an overloaded machine, leases can expire mid-test through no fault of the backend.
    if (wasOverloaded && attemptsLeft > 1)
      return runTestWithRetries(test, createFixture, 2 * ttlMs, attemptsLeft - 1)
    throw error
  }
  await harness.teardown()
  return harness.outcome
}
