/** Plans trials and runs them sequentially, skipping those that an earlier run completed. */
import type { Trial } from '../report.ts'
import type { Fault } from './nemesis.ts'
import { FAULTS } from './nemesis.ts'
import { wasStruck } from './felt.ts'
import { OVERLOAD } from './overload.ts'
import type { Arena, Place, TrialOptions } from './trial.ts'
import { trial } from './trial.ts'

export interface VerifyOptions extends Pick<
  TrialOptions,
  'seed' | 'program' | 'signal' | 'usesPorcupine' | 'keep' | 'checkers'
> {
  /**
   * The approximate time for all trials together, except those of isolated faults, which end after
   * `strikes` injections. Each trial injects at least one fault.
   */
  readonly minutes: number
  /** Run a trial for each fault, instead of one with all faults mixed. */
  readonly each: boolean
  /** The minimum number of injections of each fault. */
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
  readonly backend: string
  readonly fault: string
}

interface Plan extends Planned {
  readonly isIsolated: boolean
  run(seconds: number): Promise<Trial>
}

/** An `Arena` with its server type erased. */
export interface AnyArena {
  readonly name: string
  /** All faults that can be injected in this environment. */
  readonly faults: readonly Pick<Fault, 'name' | 'about' | 'breaks' | 'isIsolated'>[]
  /** The faults whose prerequisites are not met. */
  readonly leftOut: readonly Pick<Fault, 'name' | 'needs'>[]
  plans(options: VerifyOptions): readonly Plan[]
}

export function any<P extends Place>(arena: Arena<P>): AnyArena {
  const all: readonly Fault<P>[] = [...FAULTS, OVERLOAD, ...arena.faults]
  const isThere = ({ needs }: Fault<P>): boolean => needs === undefined || arena.has.has(needs)
  const faults = withMixed(all.filter(isThere))
  const leftOut = all.filter((fault) => !isThere(fault))
  return { name: arena.name, faults, leftOut, plans: (options) => plansOf(arena, faults, options) }
}

/**
 * The names of the two trials that mix faults at random: those that break no assumption, and those
 * that do.
 */
const MIXED: readonly [string, string] = ['mixed', 'mixed-broken']
/** A trial's overhead: startup, warm-up, shutdown and the check for leftover requests. */
const BESIDE_SECONDS = 8
/** How often an isolated fault is repeated if it had no effect. */
const EXTRA_STRIKES = 2

/** @returns The completed trials. No new trial starts after `signal` has aborted. */
export async function verify(
  arenas: readonly AnyArena[],
  options: VerifyOptions,
): Promise<Trial[]> {
  const plans = arenas.flatMap((arena) => arena.plans(options))
  const timedCount = plans.filter(({ isIsolated }) => !isIsolated).length
  const seconds = Math.max(1, (options.minutes * 60) / Math.max(1, timedCount) - BESIDE_SECONDS)
  const trials: Trial[] = []
  for (const [index, plan] of plans.entries()) {
    const before = options.done?.(plan)
    if (!before && options.signal?.aborted) break
    options.tell.begins(plan, index + 1, plans.length)
    const ended = before ?? (await plan.run(plan.isIsolated ? 0 : seconds))
    options.tell.ended(ended)
    trials.push(ended)
  }
  return trials
}

function withMixed<P extends Place>(all: readonly Fault<P>[]): readonly Fault<P>[] {
  const kept = all.filter(({ breaks, isIsolated }) => breaks === undefined && !isIsolated)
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
    faults.length > 0 ? faults.includes(fault.name) : fault.isIsolated || isMixed(fault) !== each,
  )
  return chosen.map((fault) => {
    const planned = { backend: arena.name, fault: fault.name }
    const progress = (struck: number): void => tell.struck(planned, struck)
    const { isIsolated = false } = fault
    const maxStrikes = options.strikes + (isIsolated ? EXTRA_STRIKES : 0)
    return {
      ...planned,
      isIsolated,
      run: (seconds) => trial(arena, fault, { ...rest, seconds, maxStrikes, progress }),
    }
  })
}

/** Creates a fault that injects each of `faults` in random order, and then repeats. */
function mixed<P>(name: string, faults: readonly Fault<P>[]): Fault<P>[] {
  if (faults.length === 0) return []
  const left: Fault<P>[] = []
  const breaks = [...new Set(faults.flatMap(({ breaks }) => breaks ?? []))]
  return [
    {
      name,
      about: 'a random sequence of faults',
      ...(breaks.length === 0 ? {} : { breaks: breaks.join('; or ') }),
      // Only the small disk must exist from the start. Other prerequisites are set up per worker.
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
