/**
 * The result of a run: a list of trials, each with one server, one fault and a verdict. It is plain
 * data, and is stored as JSON.
 */
import type { Violation } from '../harness/history/history.ts'
import type { Judgement } from './operations.ts'

/**
 * - `held`: all guarantees held, and the fault had an observable effect.
 * - `violated`: a guarantee was violated.
 * - `proved nothing`: a server did not start, or the fault affected no process.
 */
export type Verdict = 'held' | 'violated' | 'proved nothing'

export interface Figures {
  /** Acquisitions, accesses of registers, renewals and releases. */
  readonly operations: number
  readonly grants: number
  /** How often the fault was injected. */
  readonly strikes: number
  /** The number of violations of mutual exclusion. */
  readonly overlaps: number
  /** The number of stale accesses that fenced registers rejected. */
  readonly refused: number
}

/** The result of injecting one fault repeatedly while workers contend for locks. */
export interface Trial {
  readonly backend: string
  readonly fault: string
  /** The assumption that the fault breaks. If `undefined`, all guarantees must hold. */
  readonly breaks?: string | undefined
  readonly seed: number
  readonly seconds: number
  readonly verdict: Verdict
  /** The reason for the verdict, in a sentence. */
  readonly why: string
  readonly figures: Figures
  /** Porcupine's verdict, if it was run. */
  readonly porcupine?: Judgement | undefined
  readonly violations: readonly Pick<Violation, 'checker' | 'text'>[]
  /** The holds and the events around the first violation. */
  readonly timeline: readonly string[]
}

/** Combines verdicts: `violated` takes precedence over `proved nothing`, and that over `held`. */
export function verdictOf(trials: readonly Pick<Trial, 'verdict'>[]): Verdict {
  if (trials.some(({ verdict }) => verdict === 'violated')) return 'violated'
  if (trials.length === 0 || trials.some(({ verdict }) => verdict === 'proved nothing'))
    return 'proved nothing'
  return 'held'
}
