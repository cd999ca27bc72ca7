/** The results of the jobs benchmark, as bench/results/jobs.json stores them. */

import { getPercentile } from '../lib/statistics.ts'
import type { Scheduler, Server } from './schedulers.ts'

/** One call of a job's function. Times are Unix milliseconds. */
export interface Start {
  readonly name: string
  /** Its occurrence, or a later time before the next one. */
  readonly scheduledAt: number
  readonly startedAt: number
}

/** How long after their occurrence the runs started. Missed runs are left out. */
export interface Lateness {
  readonly p50Ms: number
  readonly p99Ms: number
  readonly lastMs: number
}

/** A lateness is absent if no job started. */
export interface Punctuality {
  /** The first occurrence, at which the jobs have no history and the processes are cold. */
  readonly first: Lateness | undefined
  /** The occurrences after the first `HISTORY_LENGTH`. */
  readonly steady: Lateness | undefined
  /** The pairs of a job and an occurrence that had no start. */
  readonly missed: number
  /** The starts beyond the first for one job and occurrence. */
  readonly repeated: number
}

export interface SchedulerResult extends Punctuality {
  readonly scheduler: Scheduler
  /** The CPU time of all replicas in the steady state, for each run that was due. */
  readonly replicaCpuMs: number
  readonly serverCpuMs: number
  /** The share of the machine that other programs used in the steady state. */
  readonly otherCpuPercent: number
}

export interface Workload {
  readonly jobs: number
  /** Divides a minute, so that a cron expression can state it. */
  readonly periodSeconds: number
  readonly occurrences: number
}

export interface JobsResult extends Workload {
  readonly group: Server
  /** The Node.js version and the number of cores. */
  readonly machine: string
  readonly schedulers: readonly SchedulerResult[]
}

/** The successes that holdfast keeps in a job's log. From then on, each run also removes one. */
export const HISTORY_LENGTH = 3

/**
 * Checks the starts of all replicas against the schedule.
 *
 * @param firstDueAt - The first occurrence. Starts for one outside the workload are ignored.
 */
export function summarizeStarts(
  starts: readonly Start[],
  { jobs, periodSeconds, occurrences }: Workload,
  firstDueAt: number,
): Punctuality {
  const periodMs = periodSeconds * 1000
  const dueTimes = Array.from({ length: occurrences }, (_, index) => firstDueAt + index * periodMs)
  const due = starts.flatMap((start) => {
    const scheduledAt = dueTimes[Math.floor((start.scheduledAt - firstDueAt) / periodMs)]
    return scheduledAt === undefined ? [] : { ...start, scheduledAt }
  })
  const byRun = Map.groupBy(due, ({ name, scheduledAt }) => `${scheduledAt} ${name}`)
  const runs = [...byRun.values()].map((same) =>
    same.reduce((first, each) => (each.startedAt < first.startedAt ? each : first)),
  )
  return {
    first: getLateness(runs, dueTimes.slice(0, 1)),
    steady: getLateness(runs, dueTimes.slice(HISTORY_LENGTH)),
    missed: jobs * occurrences - runs.length,
    repeated: due.length - runs.length,
  }
}

function getLateness(runs: readonly Start[], dueTimes: readonly number[]): Lateness | undefined {
  const sorted = runs
    .filter(({ scheduledAt }) => dueTimes.includes(scheduledAt))
    .map(({ scheduledAt, startedAt }) => startedAt - scheduledAt)
    .sort((a, b) => a - b)
  if (sorted.length === 0) return undefined
  return {
    p50Ms: getPercentile(sorted, 50),
    p99Ms: getPercentile(sorted, 99),
    lastMs: getPercentile(sorted, 100),
  }
}
