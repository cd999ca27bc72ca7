/** The results of the contention benchmark, as bench/results/contention.json stores them. */

import type { Group } from '../lib/contestants/groups.ts'
import { median } from '../lib/statistics.ts'
import type { Sample } from './workload.ts'

export interface Hold {
  readonly holdMs: number
  /** The first one is holdfast. */
  readonly libraries: readonly { readonly name: string; readonly rounds: readonly Sample[] }[]
}

export interface ContentionResult {
  readonly group: Group
  /** The Node.js version and the number of cores. */
  readonly machine: string
  readonly windowMs: number
  readonly holds: readonly Hold[]
}

/** Returns the median of each figure, so they may come from different rounds. */
export function getMedians(rounds: readonly Sample[]): Sample {
  const getMedian = (key: keyof Sample): number => median(rounds.map((sample) => sample[key]))
  return {
    rate: getMedian('rate'),
    p50Ms: getMedian('p50Ms'),
    p99Ms: getMedian('p99Ms'),
    longestMs: getMedian('longestMs'),
  }
}
