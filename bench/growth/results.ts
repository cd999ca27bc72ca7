/** The results of the growth benchmark, as bench/results/growth.json stores them. */

import type { Group } from '../lib/contestants/groups.ts'
import { median } from '../lib/statistics.ts'
import type { CostPart } from './dimensions.ts'
import type { Scenario } from './scenarios.ts'
import type { OfferOutcomes, ServedCall } from './workload.ts'

export interface GoodputFigures {
  /** The calls that finished their work, in percent of the capacity. */
  readonly goodputPercent: number
  /** The served calls of the replica that served the fewest, in percent of an equal share. */
  readonly smallestSharePercent: number
  /** The median wait of the served calls, if there were any. */
  readonly waitMs?: number
  /** Calls that failed for another reason than a busy lock. */
  readonly failed: number
  /** Calls that were still pending at the end, long after their deadline. */
  readonly hung: number
}

export interface GoodputPoint extends Scenario {
  readonly variant: string
  /** The offered load, as a multiple of the capacity. */
  readonly load: number
  /** Missing if the replicas could not connect, crashed or stopped answering. */
  readonly figures?: GoodputFigures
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
  /** The library. */
  readonly name: string
  readonly points: readonly Point[]
}

export interface Sweep<Point> {
  /** The Node.js version and the number of cores. */
  readonly machine: string
  /** holdfast comes first. */
  readonly series: readonly Series<Point>[]
}

export interface GoodputSweep {
  /** The Node.js version and the number of cores. */
  readonly machine: string
  /** The calls per second that holdfast serves if no caller has a deadline. */
  readonly capacity: number
  readonly points: readonly GoodputPoint[]
}

export interface GrowthResult extends Partial<Readonly<Record<CostPart, Sweep<CostPoint>>>> {
  readonly group: Group
  readonly goodput?: GoodputSweep
}

/** Counts the served calls whose work ended in the window, and the failures at any time. */
export function summarizeGoodput(
  replicas: readonly OfferOutcomes[],
  window: { readonly startAt: number; readonly ms: number },
  capacity: number,
): GoodputFigures {
  const isInWindow = ({ endedAt }: ServedCall): boolean =>
    endedAt >= window.startAt && endedAt < window.startAt + window.ms
  const callsByReplica = replicas.map(({ served }) => served.filter(isInWindow))
  const calls = callsByReplica.flat()
  const smallestCount = Math.min(...callsByReplica.map(({ length }) => length))
  const equalShare = calls.length / replicas.length
  const waitsMs = calls.map(({ calledAt, grantedAt }) => grantedAt - calledAt)
  return {
    goodputPercent: Math.round((100 * calls.length) / ((capacity * window.ms) / 1000)),
    smallestSharePercent: calls.length > 0 ? Math.round((100 * smallestCount) / equalShare) : 0,
    ...(calls.length > 0 && { waitMs: Math.round(median(waitsMs)) }),
    failed: replicas.flatMap(({ errors }) => errors).length,
    hung: replicas.reduce((sum, { hung }) => sum + hung, 0),
  }
}
