/** Runs a conformance case so that a busy machine does not fail it, and no retry goes unreported. */
import { basename } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect } from 'vitest'
import { runTestWithRetries } from '../../../src/testing/conformance.ts'
import { acquireTests } from '../../../src/testing/conformance/acquire.ts'
import { batchTests } from '../../../src/testing/conformance/batches.ts'
import { claimTimeoutTests } from '../../../src/testing/conformance/claim-timeout.ts'
import { detachedTests } from '../../../src/testing/conformance/detached.ts'
import { eventTests } from '../../../src/testing/conformance/events.ts'
import type { Harness, TestCases } from '../../../src/testing/conformance/harness.ts'
import { inspectTests } from '../../../src/testing/conformance/inspect.ts'
import { releaseTests } from '../../../src/testing/conformance/release.ts'
import { renewTests } from '../../../src/testing/conformance/renew.ts'
import type { BackendFixture } from '../../../src/testing/index.ts'
import { memoryBackend, simulatedTime } from '../../../src/testing/index.ts'
import { getErrorCode } from '../../../src/util/error-info.ts'
import { createBackendView } from './backend-view.ts'

type Check = TestCases[string]

export const CASES: TestCases = {
  ...acquireTests,
  ...renewTests,
  ...claimTimeoutTests,
  ...releaseTests,
  ...detachedTests,
  ...eventTests,
  ...batchTests,
  ...inspectTests,
}

/** The cases that wait neither for time to pass nor for an event. */
export const UNTIMED_CASES: Record<string, Check> = {}
for (const [name, check] of Object.entries(CASES))
  if (!Object.hasOwn(eventTests, name) && (await passesWithoutTime(check)))
    UNTIMED_CASES[name] = check

const MAX_ATTEMPTS_IF_UNAVAILABLE = 4
const TIMING_ERROR_CODES = ['ERR_ASSERTION', 'UNAVAILABLE', 'NOT_REPLICATED']

export interface CaseOptions {
  /** The TTL of a case that waits for time to pass, and of every case on simulated time. */
  readonly ttlMs?: number
  /** The TTL of the other cases, which are never repeated after a wrong result. */
  readonly untimedTtlMs?: number
}

export async function runCase(
  [name, check]: readonly [string, Check],
  createFixture: () => Promise<BackendFixture> | BackendFixture,
  { ttlMs = 1000, untimedTtlMs = 60_000 }: CaseOptions = {},
): Promise<Harness['outcome']> {
  const fixture = await createFixture()
  const isRealTime = fixture.advance === sleep
  let failure: { error: unknown; lagMs: number; ttlMs: number } | undefined
  const checkAndKeepFailure: Check = (harness) =>
    check(harness).catch((error: unknown) => {
      failure = { error, lagMs: harness.lagMs, ttlMs: harness.ttlMs }
      throw error
    })
  const beginAttempt = async (): Promise<BackendFixture> => {
    if (failure === undefined) return fixture
    const { error, lagMs } = failure
    // Lag explains an expired lease or a timeout, but no other error, and none on simulated time.
    const isTimingError = TIMING_ERROR_CODES.includes(String(getErrorCode(error)))
    if (!isRealTime || !isTimingError) throw error
    const file = basename(expect.getState().testPath ?? '')
    const timing = `a TTL of ${failure.ttlMs} ms and a lag of ${Math.round(lagMs)} ms`
    // tools/matrix.mjs records this line.
    console.error(`RETRIED ${file} > ${name}, with ${timing}: ${String(error).split('\n')[0]}`)
    return createFixture()
  }
  // The deadline for an event is one TTL, which must not grow.
  if (!isRealTime || Object.hasOwn(eventTests, name) || !(await passesWithoutTime(check)))
    return runTestWithRetries(checkAndKeepFailure, beginAttempt, ttlMs)

  for (let attempt = 1; ; attempt += 1) {
    try {
      return await runTestWithRetries(checkAndKeepFailure, beginAttempt, untimedTtlMs, 1)
    } catch (error) {
      // Some backends have fixed timeouts, and rely on the client to resend. A case has no client.
      const hasTimedOut = getErrorCode(error) === 'UNAVAILABLE' && (failure?.lagMs ?? 0) > ttlMs / 5
      if (!hasTimedOut || attempt === MAX_ATTEMPTS_IF_UNAVAILABLE) throw error
    }
  }
}

/** Whether a case passes on the reference backend with a clock that cannot advance. */
function passesWithoutTime(check: Check): Promise<boolean> {
  const shared = memoryBackend({ clocks: simulatedTime().runtime() })
  const fixture: BackendFixture = {
    createBackend: () => createBackendView(shared),
    advance: () => Promise.reject(new Error('the case waits for time to pass')),
  }
  return runTestWithRetries(check, async () => fixture, 1000, 1).then(
    (outcome) => outcome === 'passed',
    () => false,
  )
}
