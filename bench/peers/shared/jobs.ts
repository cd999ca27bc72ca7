/** What the jobs benchmark requires of a scheduler. */

export interface JobsOptions {
  /** The server's URL, with the scheme `redis:`, `postgres:` or `etcd:`. */
  readonly url: string
  /** Every replica defines all of these jobs. */
  readonly names: readonly string[]
  /** The schedule of every job. It has a field for the seconds. */
  readonly cron: string
  /**
   * The whole work of a job.
   *
   * @param scheduledAt - Its occurrence, or a later time before the next one, in Unix milliseconds.
   */
  readonly onStart: (name: string, scheduledAt: number) => void
  /** Receives the scheduler's errors and warnings. */
  readonly onProblem: (problem: unknown) => void
}

/** Defines the jobs in one replica, and runs them until the replica is disposed of or killed. */
export type StartJobs = (options: JobsOptions) => Promise<AsyncDisposable>

/** The jobs that a queue's worker takes at once. The default of 1 would be unfair to a burst. */
export const CONCURRENCY = 100
