/** Runs the conformance suite in vitest. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, test } from 'vitest'
import type { Backend } from '../../../src/contract.ts'
import {
  checkSilentWaiters,
  checkTryAfterCrash,
} from '../../../src/testing/conformance/claim-timeout.ts'
import type { BackendFixture } from '../../../src/testing/index.ts'
import type { CaseOptions } from './run-case.ts'
import { CASES, UNTIMED_CASES, runCase } from './run-case.ts'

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

interface Options extends CaseOptions {
  /** Runs the tests concurrently, which saves time when they wait for real leases. */
  readonly concurrent?: boolean
  /** The names of the cases that are reported as skipped. */
  readonly skip?: readonly string[]
  /** If `false`, the suite may skip the cases about listing. */
  readonly canList?: boolean
  /** Leaves out the cases that wait for time to pass or for an event. */
  readonly untimedOnly?: boolean
}

export function describeConformance(
  name: string,
  createFixture: () => Promise<BackendFixture> | BackendFixture,
  { concurrent = true, skip = [], canList = true, untimedOnly = false, ...options }: Options = {},
): void {
  const unknown = skip.filter((skipped) => !Object.hasOwn(CASES, skipped))
  if (unknown.length > 0)
    throw new Error(`the conformance suite has no such cases: ${unknown.join('; ')}`)
  describe.each([name])('%s', { concurrent }, () => {
    test.for(Object.entries(untimedOnly ? UNTIMED_CASES : CASES))(
      '%s',
      async (testCase, context) => {
        if (skip.includes(testCase[0])) context.skip()
        const outcome = await runCase(testCase, createFixture, options)
        if (!canList && outcome === 'skipped') context.skip()
        expect(outcome).toBe('passed')
      },
    )
  })
}

/** Tests a bound that is tighter than the contract's, which all but compare-and-swap stores keep. */
export function describeOneClaimTimeout(
  name: string,
  createFixture: () => Promise<BackendFixture> | BackendFixture,
  options: CaseOptions = {},
): void {
  describe.each([name])('%s', { concurrent: true }, () => {
    test.for([
      ['silent waiters block the queue for one claim timeout in total', checkSilentWaiters],
      ['a try is not refused because of waiters that crashed with the holder', checkTryAfterCrash],
    ] as const)('%s', async ([title, check]) => {
      const run = runCase([title, (harness) => check(harness, 1)], createFixture, options)
      expect(await run).toBe('passed')
    })
  })
}
