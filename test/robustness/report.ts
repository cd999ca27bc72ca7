/**
 * The result of a run: a list of tests, each with one server, one fault and a verdict. It is plain
 * data, and is stored as JSON.
 */

import type { Violation } from '../harness/history/history.ts'
import type { PorcupineResult } from './operations.ts'

/**
 * - `valid`: all guarantees held, and the fault had an observable effect.
 * - `invalid`: a guarantee was violated.
 * - `unknown`: a server did not start, or the fault affected no process.
 */
export type Verdict = 'valid' | 'invalid' | 'unknown'

export interface Stats {
  /** Acquisitions, accesses of registers, renewals and releases. */
  readonly operations: number
  readonly grants: number
  /** How often the fault was injected. */
  readonly injections: number
  /** The number of violations of mutual exclusion. */
  readonly overlaps: number
  /** The number of stale accesses that fenced registers rejected. */
  readonly rejected: number
}

/** The result of injecting one fault repeatedly while workers contend for locks. */
export interface TestResult {
  readonly backend: string
  readonly fault: string
  /** The assumption that the fault breaks. If `undefined`, all guarantees must hold. */
  readonly breaks?: string | undefined
  readonly seed: number
  readonly seconds: number
  readonly verdict: Verdict
  /** The reason for the verdict, in a sentence. */
  readonly reason: string
  readonly stats: Stats
  /** Porcupine's verdict, if it was run. */
  readonly porcupine?: PorcupineResult | undefined
  readonly violations: readonly Pick<Violation, 'checker' | 'text'>[]
  /** The holds and the events around the first violation. */
  readonly timeline: readonly string[]
}

/** Combines verdicts: `invalid` takes precedence over `unknown`, and that over `valid`. */
export function combineVerdicts(results: readonly Pick<TestResult, 'verdict'>[]): Verdict {
  if (results.some(({ verdict }) => verdict === 'invalid')) return 'invalid'
  if (results.length === 0 || results.some(({ verdict }) => verdict === 'unknown')) return 'unknown'
  return 'valid'
}
