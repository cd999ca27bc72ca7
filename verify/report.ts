/** The result of a run: a list of trials, each with one server, one fault and a verdict. It is plain data, and is stored as JSON. */
import type { Violation } from './history.ts'
import type { Judgement } from './operations.ts'

/**
 * `held`: every promise was kept, and the fault was felt. `violated`: a promise was broken. `proved nothing`: a server did not start,
 * or no process felt the fault.
 */
export type Verdict = 'held' | 'violated' | 'proved nothing'

export interface Figures {
  /** Acquisitions, accesses of registers, renewals and releases. */
  readonly operations: number
  readonly grants: number
  /** How often the fault struck. */
  readonly strikes: number
  /** How often more processes believed at once that they hold than may. */
  readonly overlaps: number
  /** Stale accesses that the registers with a guard refused. */
  readonly refused: number
}

/** The fault struck again and again while processes took turns. */
export interface Trial {
  readonly coordinator: string
  readonly fault: string
  /** The assumption that the fault breaks, in words. `undefined`: none, so every promise must hold. */
  readonly breaks?: string | undefined
  readonly seed: number
  readonly seconds: number
  readonly verdict: Verdict
  /** The reason for the verdict, in a sentence. */
  readonly why: string
  readonly figures: Figures
  /** The answer of Porcupine, if it was asked. */
  readonly porcupine?: Judgement | undefined
  readonly violations: readonly Pick<Violation, 'checker' | 'text'>[]
  /** The holds and the events around the first violation. */
  readonly timeline: readonly string[]
}

/** One violated trial makes it `violated`. Otherwise one trial that proves nothing makes it `proved nothing`. */
export function verdictOf(trials: readonly Pick<Trial, 'verdict'>[]): Verdict {
  if (trials.some(({ verdict }) => verdict === 'violated')) return 'violated'
  if (trials.length === 0 || trials.some(({ verdict }) => verdict === 'proved nothing'))
    return 'proved nothing'
  return 'held'
}
