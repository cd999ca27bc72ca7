/** Runs a conformance case with a TTL that is long enough for a busy machine. */

import { basename } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect } from 'vitest'
import { DEFAULT_TTL_MS, runTest } from '../../../../src/testing/conformance.ts'
import { eventTests } from '../../../../src/testing/conformance/events.ts'
import type { Harness, TestCases } from '../../../../src/testing/conformance/harness.ts'
import { type BackendFixture, memoryBackend, simulatedTime } from '../../../../src/testing/index.ts'
import { createBackendView } from '../backend-view.ts'
import { type ServerClock, withSkippedTime } from './skip-time.ts'

/** A case tolerates a lag of a fifth of its TTL, and skipped time is free. */
const SKIPPED_TTL_MS = 30_000
const SIMULATED_TTL_MS = 1000

export interface Case {
  readonly name: string
  readonly check: TestCases[string]
  readonly waitsFor: 'nothing' | 'an event' | 'time'
  /** How much simulated time the case takes on the reference backend. */
  readonly durationMs: number
}

/** These apply only to a fixture that runs on the real clock. */
export interface CaseOptions {
  /** The server's clock. With it, cases skip time instead of sleeping. */
  readonly clock?: ServerClock | undefined
  /** The TTL of the cases that wait for time to pass. */
  readonly ttlMs?: number
  /** The TTL of the cases that wait for nothing. */
  readonly untimedTtlMs?: number
}

export async function runCase(
  { name, check, waitsFor }: Case,
  createFixture: () => Promise<BackendFixture> | BackendFixture,
  {
    clock,
    ttlMs = clock ? SKIPPED_TTL_MS : DEFAULT_TTL_MS,
    untimedTtlMs = 60_000,
  }: CaseOptions = {},
): Promise<Harness['outcome']> {
  const first = await createFixture()
  if (first.advance !== sleep) return runOnSimulatedTime(name, check, first)
  const unused = [first]
  return runTest(check, {
    name: `${basename(expect.getState().testPath ?? '')} > ${name}`,
    ttlMs: { nothing: untimedTtlMs, 'an event': DEFAULT_TTL_MS, time: ttlMs }[waitsFor],
    async createFixture() {
      const fixture = unused.pop() ?? (await createFixture())
      return clock && waitsFor === 'time' ? withSkippedTime(fixture, clock) : fixture
    },
  })
}

/** Runs each case on the reference backend to see what it waits for. The longest come first. */
export async function classifyCases(checks: TestCases): Promise<Case[]> {
  const cases: Case[] = []
  for (const [name, check] of Object.entries(checks)) {
    const time = simulatedTime()
    const shared = memoryBackend({ clocks: time.runtime() })
    let durationMs = 0
    await runOnSimulatedTime(name, check, {
      createBackend: () => createBackendView(shared),
      advance(ms) {
        durationMs += ms
        return time.advance(ms)
      },
      // memory.test.ts reports a failure under the name of its case.
    }).catch(() => (durationMs += 1))
    const need = durationMs > 0 ? 'time' : 'nothing'
    const waitsFor = Object.hasOwn(eventTests, name) ? 'an event' : need
    cases.push({ name, check, waitsFor, durationMs })
  }
  return cases.sort((one, other) => other.durationMs - one.durationMs)
}

/** Lag explains no failure on simulated time, so the case never restarts. */
function runOnSimulatedTime(
  name: string,
  check: Case['check'],
  fixture: BackendFixture,
): Promise<Harness['outcome']> {
  return runTest(check, { name, ttlMs: SIMULATED_TTL_MS, createFixture: async () => fixture }, 0)
}
