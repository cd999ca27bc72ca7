/** Describes one schedule of a daily job. It is plain data, so it can be shrunk. */

import type { DailySchedule } from './calendar.ts'

/** Times are Unix milliseconds. */
export interface DailyPlan {
  readonly schedule: DailySchedule
  readonly from: number
  readonly until: number
  readonly attempts: number
  readonly backoffMs: number
  readonly failureRate: number
  /** How often an idle replica reads the job's log. */
  readonly pollMs: number
  /** Without one, as on etcd, each process goes by its own clock. */
  readonly hasServerClock: boolean
  /** Whether each replica has a second job with the same schedule, and a `jobConcurrency` of 1. */
  readonly hasSecondJob: boolean
  readonly steps: readonly Step[]
}

export type Step = { readonly at: number; readonly process: string } &
  /** In a running process, this replaces the job, as a hot reload does. */
  (
    | { readonly kind: 'start'; readonly zone: string; readonly immediately: boolean }
    | { readonly kind: 'stop' | 'crash' | 'remove' | 'trigger' }
    /** Triggers the `scheduledAt` of the latest run but `runsBack`. */
    | { readonly kind: 'rerun'; readonly runsBack: number }
    | { readonly kind: 'partition' | 'lossy'; readonly forMs: number }
  )

export const MAX_RUN_MS = 8000
/** The most that the clock of a process is off. */
export const MAX_SKEW_MS = 1000
