/**
 * The conformance suite: one test for each guarantee of the backend contract.
 *
 * Tests are plain async functions, so they work with any test runner. Each uses unique lock names,
 * so tests can share a server.
 */

import { getErrorCode } from '../errors/error-info.ts'
import { realRuntime } from '../runtime/runtime.ts'
import { checkFunction, checkOptionsObject } from '../validation/validate.ts'
import { acquireTests } from './conformance/acquire.ts'
import { batchTests } from './conformance/batches.ts'
import { claimTimeoutTests } from './conformance/claim-timeout.ts'
import { detachedTests } from './conformance/detached.ts'
import { eventTests } from './conformance/events.ts'
import { type BackendFixture, Harness, type TestCases } from './conformance/harness.ts'
import { inspectTests } from './conformance/inspect.ts'
import { releaseTests } from './conformance/release.ts'
import { renewTests } from './conformance/renew.ts'

export const TEST_CASES: TestCases = {
  ...acquireTests,
  ...renewTests,
  ...claimTimeoutTests,
  ...releaseTests,
  ...detachedTests,
  ...eventTests,
  ...batchTests,
  ...inspectTests,
}

export const DEFAULT_TTL_MS = 4000
const MAX_RESTARTS = 3
/** A test that is slow or hangs must not keep the others from starting. */
const MAX_TURN_MS = 1000
/** No timeout is this short, so a test with less lag was not failed by a busy machine. */
const MIN_RESTART_LAG_MS = 200

/** Options for {@link conformance}. */
export interface ConformanceOptions {
  /**
   * The TTL of most requests, in milliseconds. On a real clock, some tests wait for a few TTLs,
   * and for a few times the `maxClockSkewMs` of the store.
   *
   * A test tolerates delays of a fifth of the TTL, and waits at most 2 s for an event. Raise the
   * TTL if the machine is busy or the database is far away.
   *
   * @defaultValue `4000`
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
   *
   * A wrong result always fails the test. Only a test that was delayed and then got `UNAVAILABLE`
   * restarts, at most three times, and prints a line that starts with `RETRIED`.
   */
  readonly run: () => Promise<'passed' | 'skipped'>
}

/**
 * Returns the tests that a custom store must pass, like every built-in backend. They work with any
 * test runner. If they run concurrently, each starts once the previous one has ended or waits for
 * time to pass, and at most a second after it. A test can take half a minute, so raise the runner's
 * timeout if it has one.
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
  const { ttlMs = DEFAULT_TTL_MS } = options
  let lastTurn = Promise.resolve()
  return Object.entries(TEST_CASES).map(([name, test]) => {
    // Concurrent tests take turns to start, or their load would delay each other's leases.
    async function run(): Promise<Harness['outcome']> {
      const previousTurn = lastTurn
      let endTurn = (): void => {}
      lastTurn = new Promise((resolve) => (endTurn = resolve))
      await previousTurn
      realRuntime.after(MAX_TURN_MS, endTurn)
      const testInTurn = (harness: Harness): Promise<void> => {
        harness.onWait = endTurn
        return test(harness)
      }
      return runTest(testInTurn, { name, createFixture, ttlMs }).finally(endTurn)
    }
    return { name, run }
  })
}

interface RunOptions {
  readonly name: string
  readonly createFixture: () => Promise<BackendFixture>
  readonly ttlMs: number
}

/** Runs a test. A lease that expires under lag looks like a double grant, so both must fail it. */
export async function runTest(
  test: TestCases[string],
  options: RunOptions,
  restartsLeft: number = MAX_RESTARTS,
): Promise<Harness['outcome']> {
  const { name, createFixture, ttlMs } = options
  const fixture = await createFixture()
  const harness = new Harness(fixture, await fixture.createBackend(), ttlMs)
  try {
    await test(harness)
  } catch (error) {
    const lagMs = Math.round(harness.lagMs)
    const code = getErrorCode(error)
    // A teardown error would mask the test's failure.
    await harness.teardown().catch(() => {})
    // Backends have fixed timeouts, and rely on the client to resend. A test has no client.
    const isTimeoutUnderLag = code === 'UNAVAILABLE' && lagMs > MIN_RESTART_LAG_MS
    if (isTimeoutUnderLag && !harness.hasUncheckedReplies && restartsLeft > 0) {
      // oxlint-disable-next-line no-console -- A test has no logger, and the matrix reads this line.
      console.warn(`RETRIED ${name}, after a lag of ${lagMs} ms: ${String(error)}`)
      return runTest(test, options, restartsLeft - 1)
    }
    if (lagMs <= ttlMs / 5) throw error
    const message =
      `${String(error)}\nThe test was delayed by ${lagMs} ms, so a lease of ${ttlMs} ms may have ` +
      'expired. To rule that out, raise the option ttlMs of conformance().'
    throw Object.assign(new Error(message, { cause: error }), { code })
  }
  await harness.teardown()
  return harness.outcome
}
