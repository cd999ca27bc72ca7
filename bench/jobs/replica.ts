/** One replica of the jobs benchmark. It runs the jobs, and records their starts. */

import { serveJobs } from '../lib/processes.ts'
import type { Start } from './results.ts'
import { type Scheduler, startJobs } from './schedulers.ts'

export interface ReplicaSetup {
  readonly scheduler: Scheduler
  readonly releaseFolder: string
  readonly url: string
  readonly names: readonly string[]
  readonly cron: string
}

export interface ReplicaReport {
  readonly starts: readonly Start[]
  readonly problems: readonly string[]
}

const starts: Start[] = []
const problems: string[] = []

function onStart(name: string, scheduledAt: number): void {
  starts.push({ name, scheduledAt, startedAt: Date.now() })
}

function onProblem(problem: unknown): void {
  problems.push(String((problem as Partial<Error>).message ?? problem))
}

serveJobs(
  {
    start: ({ scheduler, releaseFolder, ...options }: ReplicaSetup) =>
      startJobs(scheduler, { ...options, onStart, onProblem }, releaseFolder),
    report: (): ReplicaReport => ({ starts, problems }),
  },
  () => {},
)
