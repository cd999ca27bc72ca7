/** Runs the conformance suite in vitest. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, test } from 'vitest'
import type { Backend } from '../../../src/contract.ts'
import { runTestWithRetries } from '../../../src/testing/conformance.ts'
import {
  checkSilentWaiters,
  checkTryAfterCrash,
} from '../../../src/testing/conformance/claim-timeout.ts'
import type { BackendFixture } from '../../../src/testing/index.ts'
import { conformance } from '../../../src/testing/index.ts'

/**
 * Creates a fixture for a server that runs on the real clock.
 *
 * @param createBackend - Creates a backend, as a separate process would.
 * @param teardown - Frees the resources that the backends share.
 */
export function createRealTimeFixture(
  createBackend: () => Backend,
  teardown: () => unknown = () => {},
): BackendFixture {
  return { createBackend, advance: sleep, teardown: async () => void (await teardown()) }
}

interface Options {
  readonly ttlMs?: number
  /** Runs the tests concurrently, which saves time when they wait for real leases. */
  readonly concurrent?: boolean
  /** The names of the cases that are reported as skipped. */
  readonly skip?: readonly string[]
  /** If `false`, the suite may skip the cases about listing. */
  readonly canList?: boolean
}

export function describeConformance(
  name: string,
  createFixture: () => Promise<BackendFixture> | BackendFixture,
  { concurrent = true, skip = [], canList = true, ...options }: Options = {},
): void {
  const tests = conformance(async () => createFixture(), options)
  const unknown = skip.filter((skipped) => !tests.some((testCase) => testCase.name === skipped))
  if (unknown.length > 0)
    throw new Error(`the conformance suite has no such cases: ${unknown.join('; ')}`)
  describe.each([name])('%s', { concurrent }, () => {
    test.for(tests)('$name', async (testCase, context) => {
      if (skip.includes(testCase.name)) context.skip()
      const outcome = await testCase.run()
      if (!canList && outcome === 'skipped') context.skip()
      expect(outcome).toBe('passed')
    })
  })
}

/** Tests a bound that is tighter than the contract's, which all but compare-and-swap stores keep. */
export function describeOneClaimTimeout(
  name: string,
  createFixture: () => Promise<BackendFixture> | BackendFixture,
  { ttlMs = 1000 }: Pick<Options, 'ttlMs'> = {},
): void {
  describe.each([name])('%s', { concurrent: true }, () => {
    test.for([
      ['silent waiters block the queue for one claim timeout in total', checkSilentWaiters],
      ['a try is not refused because of waiters that crashed with the holder', checkTryAfterCrash],
    ] as const)('%s', async ([, check]) => {
      const run = runTestWithRetries(
        (harness) => check(harness, 1),
        async () => createFixture(),
        ttlMs,
      )
      expect(await run).toBe('passed')
    })
  })
}
