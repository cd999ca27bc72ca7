/** Formats the results of the jobs benchmark, and writes them into the documentation. */

import {
  formatHead,
  formatName,
  formatRow,
  formatSource,
  mergeResults,
  updatePage,
} from '../lib/page.ts'
import { RELEASE } from '../lib/release.ts'
import type { JobsResult, Lateness, SchedulerResult } from './results.ts'
import type { Scheduler } from './schedulers.ts'

const RESULTS = new URL('../results/jobs.json', import.meta.url)

const TITLES: Readonly<Record<Exclude<Scheduler, 'holdfast'>, string>> = {
  release: `holdfast at \`${RELEASE}\``,
  bullmq: 'BullMQ',
  'pg-boss': 'pg-boss',
}

const COLUMNS = [
  'first run: median / p99 / last, s',
  'steady state: median / p99 / last, s',
  'missed',
  'repeated',
  'CPU time per run: replicas / server, ms',
  'other load',
]

/** Returns the table, and a sentence about the machine. */
export function formatJobsTable(results: readonly JobsResult[]): string {
  const rows = results.flatMap(({ group, schedulers }) =>
    schedulers.map((result) => {
      const { scheduler } = result
      const title = scheduler === 'holdfast' ? formatName(`${group}:`, 0) : TITLES[scheduler]
      return formatRow([title, ...formatCells(result)])
    }),
  )
  const machines = results.map(({ machine }) => machine)
  const note = `${formatSource('jobs', machines)} *Other load* is the share of the cores that unrelated programs used in the steady state. It delays the starts, so compare times only at a similar load.`
  return `${[formatHead(COLUMNS), ...rows].join('\n')}\n\n${note}`
}

/** Replaces the published results of the measured servers, and regenerates the table. */
export function writeJobsPage(measured: readonly JobsResult[]): void {
  const results = mergeResults(RESULTS, measured)
  updatePage('jobs --write', () => formatJobsTable(results), 'bench/jobs/README.md')
}

function formatCells(result: SchedulerResult): string[] {
  const { first, steady, missed, repeated, replicaCpuMs, serverCpuMs, otherCpuPercent } = result
  return [
    formatLateness(first),
    formatLateness(steady),
    missed.toLocaleString('en'),
    repeated.toLocaleString('en'),
    `${replicaCpuMs.toFixed(1)} / ${serverCpuMs.toFixed(1)}`,
    `${otherCpuPercent}%`,
  ]
}

function formatLateness(lateness: Lateness | undefined): string {
  if (!lateness) return '–'
  const { p50Ms, p99Ms, lastMs } = lateness
  return [p50Ms, p99Ms, lastMs].map((ms) => (ms / 1000).toFixed(1)).join(' / ')
}
