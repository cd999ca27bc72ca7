/** The results of the service benchmark, as bench/results/service.json stores them. */

import type { Group } from '../lib/contestants/groups.ts'
import { getPercentile } from '../lib/statistics.ts'
import type { Calls, Workload } from './workload.ts'

/** A lock sustains a load if its p99 is at most this. In 4 s, an overload of 7% exceeds it. */
export const SUSTAINED_P99_MS = 250
/** A lock with a higher median is saturated. A lock that polls has a high p99 long before that. */
const SATURATED_P50_MS = 500

export const PERFECT_LOCK = 'perfect FIFO lock'

export interface Point {
  /** Calls per second. */
  readonly load: number
  /** The size of the sample. */
  readonly calls: number
  /** If any call was unfinished, the percentiles are lower bounds. */
  readonly unfinished: number
  readonly p50Ms: number
  readonly p99Ms: number
}

export interface Series {
  readonly name: string
  /** By rising load, up to the first one that saturated the lock. */
  readonly points: readonly Point[]
}

export interface Sweep {
  /** The first one is holdfast. */
  readonly libraries: readonly Series[]
  readonly perfect: readonly Point[]
}

export interface ServiceResult {
  readonly group: Group
  /** The Node.js version and the number of cores. */
  readonly machine: string
  /** The measured time that the proxy added to a round trip. */
  readonly addedLatencyUs: number
  readonly rounds: number
  readonly windowMs: number
  readonly sweeps: Readonly<Record<Workload, Sweep>>
}

/** Pools the calls of all processes and rounds. */
export function summarizeCalls(load: number, parts: readonly Calls[]): Point {
  const sorted = parts.flatMap(({ latenciesMs }) => latenciesMs).sort((a, b) => a - b)
  return {
    load,
    calls: sorted.length,
    unfinished: parts.reduce((sum, { unfinished }) => sum + unfinished, 0),
    p50Ms: getPercentile(sorted, 50),
    p99Ms: getPercentile(sorted, 99),
  }
}

export function isSaturated({ unfinished, p50Ms }: Point): boolean {
  return unfinished > 0 || p50Ms > SATURATED_P50_MS
}

/** Returns the point with the highest load that the lock sustained, if there is one. */
export function findSustained(points: readonly Point[]): Point | undefined {
  return points.findLast(({ unfinished, p99Ms }) => unfinished === 0 && p99Ms <= SUSTAINED_P99_MS)
}
