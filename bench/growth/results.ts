/** The results of the growth benchmark, as bench/results/growth.json stores them. */
import type { Group } from '../lib/groups.ts'
import { median } from '../lib/processes.ts'
import type { CostPart } from './dimensions.ts'
import { DEADLINE_MS } from './dimensions.ts'
import type { Outcomes } from './workload.ts'

export interface GoodputPoint {
  /** The offered load, as a multiple of the capacity. */
  readonly load: number
  /** The calls that finished their work, in percent of the capacity. */
  readonly goodputPercent: number
  /** The median wait of those calls, or the deadline if there were none. */
  readonly waitMs: number
  /** Calls that failed for another reason than a busy lock. */
  readonly failed: number
}

export interface CostPoint {
  /** The number of clients, waiters, permits or held locks. */
  readonly load: number
  /** The CPU time of all server processes, in percent of one core. */
  readonly cpuPercent: number
  readonly callsPerSecond: number
  /** Calls that failed, and locks that were lost. */
  readonly failed: number
}

export interface Series<Point> {
  /** The library, or the options of holdfast. */
  readonly name: string
  readonly points: readonly Point[]
}

export interface Sweep<Point> {
  /** The Node.js version and the number of cores. */
  readonly machine: string
  /** holdfast comes first. */
  readonly series: readonly Series<Point>[]
}

export interface GoodputSweep extends Sweep<GoodputPoint> {
  /** The calls per second that holdfast serves if no caller has a deadline. */
  readonly capacity: number
}

export interface GrowthResult extends Partial<Readonly<Record<CostPart, Sweep<CostPoint>>>> {
  readonly group: Group
  readonly goodput?: GoodputSweep
}

/** Counts only the calls whose work ended in the window, and not those that drain after it. */
export function summarizeGoodput(
  { served, errors }: Outcomes,
  window: { readonly startAt: number; readonly ms: number },
  capacity: number,
): Omit<GoodputPoint, 'load'> {
  const calls = served.filter(
    ({ endedAt }) => endedAt >= window.startAt && endedAt < window.startAt + window.ms,
  )
  const waitsMs = calls.map(({ calledAt, grantedAt }) => grantedAt - calledAt)
  return {
    goodputPercent: Math.round((100 * calls.length) / ((capacity * window.ms) / 1000)),
    waitMs: calls.length > 0 ? Math.round(median(waitsMs)) : DEADLINE_MS,
    failed: errors.length,
  }
}
