/** Runs the conformance suite in vitest. */

import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, test } from 'vitest'
import type { Backend } from '../../../../src/contract.ts'
import { TEST_CASES } from '../../../../src/testing/conformance.ts'
import {
  checkSilentWaiters,
  checkTryAfterCrash,
} from '../../../../src/testing/conformance/claim-timeout.ts'
import type { BackendFixture } from '../../../../src/testing/index.ts'
import { type Case, type CaseOptions, classifyCases, runCase } from './run-case.ts'

export const CASES: readonly Case[] = await classifyCases(TEST_CASES)
const ONE_CLAIM_TIMEOUT_CASES = await classifyCases({
  'silent waiters block the queue for one claim timeout in total': (harness) =>
    checkSilentWaiters(harness, 1),
  'a try is not refused because of waiters that crashed with the holder': (harness) =>
    checkTryAfterCrash(harness, 1),
})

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
  options: Options = {},
): void {
  const unknown = (options.skip ?? []).filter((skipped) => !Object.hasOwn(TEST_CASES, skipped))
  if (unknown.length > 0)
    throw new Error(`the conformance suite has no such cases: ${unknown.join('; ')}`)
  const cases = CASES.filter(({ waitsFor }) => !options.untimedOnly || waitsFor === 'nothing')
  describeCases(name, cases, createFixture, options)
}

/** Tests a bound that is tighter than the contract's, which all but compare-and-swap stores keep. */
export function describeOneClaimTimeout(
  name: string,
  createFixture: () => Promise<BackendFixture> | BackendFixture,
  options: CaseOptions = {},
): void {
  describeCases(name, ONE_CLAIM_TIMEOUT_CASES, createFixture, options)
}

/** Each kind of case runs apart, because those that never wait would delay the others. */
function describeCases(
  name: string,
  cases: readonly Case[],
  createFixture: () => Promise<BackendFixture> | BackendFixture,
  { concurrent = true, skip = [], canList = true, ...options }: Options,
): void {
  describe.each([name])('%s', { concurrent: false }, () => {
    for (const kind of ['nothing', 'an event', 'time'] as const) {
      const group = cases.filter(({ waitsFor }) => waitsFor === kind)
      if (group.length === 0) continue
      // A skip of time would expire the leases of every other case.
      const isSkipping = kind === 'time' && options.clock !== undefined
      describe(`waiting for ${kind}`, () => {
        test.for(group.map((testCase) => [testCase.name, testCase] as const))(
          '%s',
          { concurrent: concurrent && !isSkipping },
          async ([, testCase], context) => {
            if (skip.includes(testCase.name)) context.skip()
            const outcome = await runCase(testCase, createFixture, options)
            if (!canList && outcome === 'skipped') context.skip()
            expect(outcome).toBe('passed')
          },
        )
      })
    }
  })
}
