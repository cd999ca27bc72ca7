/** The overloads that the goodput benchmark measures, and the contestants in each. */

import type { Group } from '../lib/contestants/groups.ts'

/** When a caller gives up. */
export const DEADLINE_MS = 2000
/** Multiples of the capacity. */
export const LOADS = [2, 6, 12]

export interface Layout {
  /** The replicas that get the calls, in turns. One that is listed twice gets twice the calls. */
  readonly turns: readonly number[]
  /** The time in which admission control adapts, before the window starts. */
  readonly settleMs: number
  /** The time in which served calls are counted. */
  readonly windowMs: number
  /** The share of the replicas that run `BASELINE_COMMIT`, as during a deploy. */
  readonly oldShare?: number
}

/** An equal share of 30 is about one call per second, so the window must be long. */
function createFleet(length: number): Layout {
  const turns = Array.from({ length }, (_, index) => index)
  return { turns, settleMs: 8 * DEADLINE_MS, windowMs: 8000 }
}

export const LAYOUTS = {
  '2 replicas at 2:1': { turns: [0, 0, 1], settleMs: 5 * DEADLINE_MS, windowMs: 4000 },
  '10 replicas': createFleet(10),
  '30 replicas': createFleet(30),
  '100 replicas': createFleet(100),
  '15 old, 15 new': { ...createFleet(30), oldShare: 1 / 2 },
  '30 old': { ...createFleet(30), oldShare: 1 },
} as const satisfies Readonly<Record<string, Layout>>

export interface Scenario {
  readonly layout: keyof typeof LAYOUTS
  readonly givesUpBy: 'wait' | 'signal'
}

export const SCENARIOS: readonly Scenario[] = [
  { layout: '2 replicas at 2:1', givesUpBy: 'wait' },
  { layout: '2 replicas at 2:1', givesUpBy: 'signal' },
  { layout: '30 replicas', givesUpBy: 'wait' },
  { layout: '30 replicas', givesUpBy: 'signal' },
]

/** These run only with the defaults, and at `OTHER_FLEETS_LOAD`. */
export const OTHER_FLEETS = ['10 replicas', '100 replicas', '15 old, 15 new', '30 old'] as const
export const OTHER_FLEETS_LOAD = 6

export interface Variant {
  readonly name: string
  readonly library: 'holdfast' | 'redis-semaphore'
  readonly maxWaiters?: number
  /** Replaces that of the layout. */
  readonly settleMs?: number
  readonly loads: readonly number[]
  /** The servers that the variant runs on, if not all. */
  readonly groups?: readonly Group[]
}

/** A lock can collapse only after its first callers have timed out. */
const COMPARISON = { settleMs: 2 * DEADLINE_MS, loads: LOADS }

export const VARIANTS: readonly Variant[] = [
  { name: 'defaults', library: 'holdfast', loads: LOADS },
  {
    ...COMPARISON,
    name: '`maxWaiters: 32`',
    library: 'holdfast',
    maxWaiters: 32,
    groups: ['redis', 'postgres'],
  },
  {
    ...COMPARISON,
    name: 'redis-semaphore',
    library: 'redis-semaphore',
    loads: [12],
    groups: ['redis'],
  },
]

export interface Run extends Scenario {
  readonly variant: Variant
  readonly load: number
}

/** The variants take turns, so that a slow phase of the machine affects all of them. */
export function planRuns(group: Group): Run[] {
  const runs = SCENARIOS.flatMap((scenario) =>
    LOADS.flatMap((load) => VARIANTS.map((variant) => ({ ...scenario, variant, load }))),
  )
  const others = OTHER_FLEETS.map((layout): Run => ({
    layout,
    givesUpBy: 'wait',
    variant: VARIANTS[0]!,
    load: OTHER_FLEETS_LOAD,
  }))
  return [...runs, ...others].filter(
    ({ variant: { library, loads, groups = [group] }, load, givesUpBy }) =>
      groups.includes(group) &&
      loads.includes(load) &&
      // Its adapter has only a timeout.
      (library !== 'redis-semaphore' || givesUpBy === 'wait'),
  )
}
