/** Reads the status of all jobs for the metrics, including those that this process does not run. */

import { type Admin, withoutRetries } from '../admin/admin.ts'
import { type AssessedJob, assessJob } from '../admin/status.ts'
import { compareStatuses } from '../admin/statuses.ts'
import { getErrorCode, getErrorMessage } from '../errors/error-info.ts'
import { ArgumentTypeError } from '../errors/errors.ts'
import type { Locks } from '../locks.ts'
import { Log } from '../log/log.ts'
import { realRuntime } from '../runtime/runtime.ts'
import { describeValue } from '../util/describe-value.ts'

/** Just under a minute, so that jitter does not make a collection every minute skip a reading. */
const READ_INTERVAL_MS = 55_000

export interface ServerJobsOptions {
  readonly maxJobs: number
  /** Called for each reading that the server has failed. */
  readonly onFailure: () => void
}

/**
 * A collection starts a reading but never waits for it, so that an outage cannot fail a scrape.
 * There is no timer, so a process whose metrics are not collected sends nothing.
 */
export class ServerJobs {
  readonly #admin: Admin
  readonly #options: ServerJobsOptions
  readonly #log = new Log(realRuntime)
  #jobs: readonly AssessedJob[] = []
  #nextReadAt = -Infinity
  #isReading = false

  /** @throws `TypeError` if `locks` is not a client. */
  constructor(locks: Locks, options: ServerJobsOptions) {
    const { admin } = Object(locks) as Partial<Locks>
    if (!admin)
      throw new ArgumentTypeError(`locks is ${describeValue(locks)}; pass the result of connect()`)
    this.#admin = withoutRetries(admin, { keepsAlive: false })
    this.#options = options
  }

  /** Returns the jobs of the latest reading, or none if that has failed or is taking too long. */
  collect(): readonly AssessedJob[] {
    const now = realRuntime.monotonicMs()
    if (now < this.#nextReadAt) return this.#jobs
    this.#nextReadAt = now + READ_INTERVAL_MS
    if (this.#isReading) this.#jobs = []
    else void this.#read()
    return this.#jobs
  }

  async #read(): Promise<void> {
    this.#isReading = true
    try {
      const jobs = await Array.fromAsync(this.#admin.listJobs(), (job) => assessJob(job))
      // The worst come first, so that the limit hides no problem.
      jobs.sort((a, b) => compareStatuses(a.status, b.status))
      this.#jobs = jobs.slice(0, this.#options.maxJobs)
    } catch (error) {
      this.#jobs = []
      if (getErrorCode(error) !== 'CLOSED') this.#reportFailure(error)
    }
    this.#isReading = false
  }

  #reportFailure(error: unknown): void {
    this.#options.onFailure()
    const message = `the metrics have no status of jobs, because they could not be listed: ${getErrorMessage(error)}`
    this.#log.warnHourly('JOBS_NOT_LISTED', message)
  }
}
