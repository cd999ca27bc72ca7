/** What has happened in a schedule of a daily job. Times are Unix milliseconds. */

import type { JobContext } from '../../../src/jobs/types.ts'

export interface Span {
  readonly from: number
  until: number
}

export function overlaps(a: Span, b: Span): boolean {
  return a.from < b.until && b.from < a.until
}

/** From one call of `start` until its stop. */
export interface Replica extends Span {
  readonly process: string
  readonly zone: string
  readonly immediately: boolean
}

/** One call of the job's function. */
export interface Run extends Pick<JobContext, 'attempt' | 'isTriggered'> {
  readonly replica: Replica
  readonly scheduledAt: number
  readonly from: number
  readonly fencingToken: string
}

/** What the server has stored of an attempt, which may have ended before its function began. */
export interface StoredAttempt {
  /** The replica has read the job's log after this time. */
  readonly lockedAt: number
  startedAt?: number
  failedAt?: number
  succeededAt?: number
}

/** A call of `locks.admin`. One that is not confirmed may have taken effect. */
export interface Call extends Span {
  readonly kind: 'remove' | 'trigger' | 'rerun'
  /** The argument of a rerun. */
  readonly scheduledAt: number | undefined
  isConfirmed: boolean
  errorCode?: string
}

export interface DailyHistory {
  readonly replicas: Replica[]
  readonly runs: Run[]
  /** By the fencing token of the job's lock. */
  readonly attempts: Map<string, StoredAttempt>
  readonly calls: Call[]
  /** The network faults of all processes. */
  readonly faults: Span[]
  /** The occurrences that a `JOB_MISSED` warning has named. */
  readonly missed: number[]
  /** When a function began while another one of its client was running. */
  readonly concurrentRuns: number[]
}
