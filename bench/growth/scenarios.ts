/** The overloads that the goodput benchmark measures, and the contestants in each. */

import type { Group } from '../lib/contestants/groups.ts'
import { RELEASE } from '../lib/release.ts'

/** When a caller gives up. */
export const DEADLINE_MS = 2000
/** Multiples of the capacity. */
export const LOADS = [2, 6, 12]

export interface Layout {
  /** The replicas that get the calls, in turns. One that is listed twice gets twice the calls. */
  readonly turns: readonly number[]
  /** The time in which served calls are counted. */
  readonly windowMs: number
}

export const LAYOUTS = {
  '2 replicas at 2:1': { turns: [0, 0, 1], windowMs: 4000 },
  // An equal share is about one call per second, so this window must be longer.
  '30 replicas': { turns: Array.from({ length: 30 }, (_, index) => index), windowMs: 8000 },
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

export interface Variant {
  readonly name: string
  readonly library: 'holdfast' | 'release' | 'redis-semaphore'
  readonly maxWaiters?: number
  /** The time under load before the window starts. */
  readonly settleMs: number
  readonly loads: readonly number[]
  /** The servers that the variant runs on, if not all. */
  readonly groups?: readonly Group[]
}

/** A lock can collapse only after its first callers have timed out. */
const COMPARISON = { settleMs: 2 * DEADLINE_MS, loads: LOADS }

export const VARIANTS: readonly Variant[] = [
  // Admission control starts only once timeouts persist, and then needs time to adapt.
  { name: 'defaults', library: 'holdfast', settleMs: 5 * DEADLINE_MS, loads: LOADS },
  {
    ...COMPARISON,
    name: '`maxWaiters: 32`',
    library: 'holdfast',
    maxWaiters: 32,
    groups: ['redis', 'postgres'],
  },
  { ...COMPARISON, name: `\`${RELEASE}\``, library: 'release' },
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
  return runs.filter(
    ({ variant: { library, loads, groups = [group] }, load, givesUpBy }) =>
      groups.includes(group) &&
      loads.includes(load) &&
      // Its adapter has only a timeout.
      (library !== 'redis-semaphore' || givesUpBy === 'wait'),
  )
}
