/** Chooses the trials and runs one after the other. A trial that an earlier run has done is not repeated. */
import type { Trial } from '../report.ts'
import type { Fault } from './nemesis.ts'
import { FAULTS } from './nemesis.ts'
import { wasStruck } from './felt.ts'
import type { Arena, Place, TrialOptions } from './trial.ts'
import { trial } from './trial.ts'

export interface VerifyOptions extends Pick<
  TrialOptions,
  'seed' | 'program' | 'signal' | 'judge' | 'keep' | 'checkers'
> {
  /** The time for all trials together, roughly. Each fault strikes at least once. */
  readonly minutes: number
  /** Run a trial for each fault, instead of one with all faults mixed. */
  readonly each: boolean
  /** Each fault strikes at least this often. */
  readonly strikes: number
  /** Only these faults, by name. Empty: all. */
  readonly faults: readonly string[]
  /** Reports progress. */
  readonly tell: {
    begins(planned: Planned, number: number, count: number): void
    struck(planned: Planned, strikes: number): void
    ended(trial: Trial): void
  }
  /** Returns the result of an earlier run, if there is one. */
  readonly done?: ((planned: Planned) => Trial | undefined) | undefined
}

export interface Planned {
  readonly coordinator: string
  readonly fault: string
}

interface Plan extends Planned {
  run(seconds: number): Promise<Trial>
}

/** An arena without the type of its places. */
export interface AnyArena {
  readonly name: string
  /** All faults that can strike there. */
  readonly faults: readonly Pick<Fault, 'name' | 'about' | 'breaks'>[]
  /** Faults that cannot strike here, because something that they need is missing. */
  readonly leftOut: readonly Pick<Fault, 'name' | 'needs'>[]
  plans(options: VerifyOptions): readonly Plan[]
}

export function any<P extends Place>(arena: Arena<P>): AnyArena {
  const all: readonly Fault<P>[] = [...FAULTS, ...arena.faults]
  const isThere = ({ needs }: Fault<P>): boolean => needs === undefined || arena.has.has(needs)
  const faults = withMixed(all.filter(isThere))
  const leftOut = all.filter((fault) => !isThere(fault))
  return { name: arena.name, faults, leftOut, plans: (options) => plansOf(arena, faults, options) }
}

/** The names of two trials that mix faults at random. The first has the faults that break no assumption, the second the others. */
const MIXED: readonly [string, string] = ['mixed', 'mixed-broken']
/** The time that a trial needs besides its faults: for the start, the warm-up, the end, and the search for entries that are left. */
const BESIDE_SECONDS = 8

/** @returns the trials that were run. No new trial begins when `signal` has aborted. */
export async function verify(
  arenas: readonly AnyArena[],
  options: VerifyOptions,
): Promise<Trial[]> {
  const plans = arenas.flatMap((arena) => arena.plans(options))
  const seconds = Math.max(1, (options.minutes * 60) / Math.max(1, plans.length) - BESIDE_SECONDS)
  const trials: Trial[] = []
  for (const [index, plan] of plans.entries()) {
    const before = options.done?.(plan)
    if (!before && options.signal?.aborted) break
    options.tell.begins(plan, index + 1, plans.length)
    const ended = before ?? (await plan.run(seconds))
    options.tell.ended(ended)
    trials.push(ended)
  }
  return trials
}

function withMixed<P extends Place>(all: readonly Fault<P>[]): readonly Fault<P>[] {
  const kept = all.filter(({ breaks }) => breaks === undefined)
  const broken = all.filter(({ breaks }) => breaks !== undefined)
  return [...all, ...mixed(MIXED[0], kept), ...mixed(MIXED[1], broken)]
}

function plansOf<P extends Place>(
  arena: Arena<P>,
  all: readonly Fault<P>[],
  options: VerifyOptions,
): Plan[] {
  const { each, faults, tell, minutes: _minutes, done: _done, ...rest } = options
  const isMixed = ({ name }: Fault<P>): boolean => MIXED.includes(name)
  const chosen = all.filter((fault) =>
    faults.length > 0 ? faults.includes(fault.name) : isMixed(fault) !== each,
  )
  return chosen.map((fault) => {
    const planned = { coordinator: arena.name, fault: fault.name }
    const progress = (struck: number): void => tell.struck(planned, struck)
    return {
      ...planned,
      run: (seconds) => trial(arena, fault, { ...rest, seconds, progress }),
    }
  })
}

/** A fault that strikes as each of `faults` in turn, in a random order. */
function mixed<P>(name: string, faults: readonly Fault<P>[]): Fault<P>[] {
  if (faults.length === 0) return []
  const left: Fault<P>[] = []
  const breaks = [...new Set(faults.flatMap(({ breaks }) => breaks ?? []))]
  return [
    {
      name,
      about: 'one fault after the other, at random',
      ...(breaks.length === 0 ? {} : { breaks: breaks.join('; or ') }),
      // Only the small disk must be there from the start. Other needs are met when a worker starts.
      needs: faults.find(({ needs }) => needs === 'small disk')?.needs,
      strike: (scene) => {
        if (left.length === 0) left.push(...faults)
        const [next] = left.splice(Math.floor(left.length * scene.random()), 1)
        return next!.strike(scene)
      },
      felt: (history) => faults.some(({ felt = wasStruck }) => felt(history)),
    },
  ]
}
