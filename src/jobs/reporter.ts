/** The events and warnings of one job in one process. */

import type { ClientServices } from '../core/client-services.ts'
import { channels, type JobEvent } from '../core/lease/events.ts'
import type { LeaseHandle } from '../core/lease/lease-handle.ts'
import { WarningLimiter } from '../log/warning-limiter.ts'
import { formatElapsed } from '../util/format.ts'
import type { Calendar, Period } from './cron.ts'
import type { JobState } from './history.ts'
import {
  type AttemptRecord,
  findLatest,
  getOriginalAt,
  type LogSnapshot,
  type RetryLimits,
} from './records.ts'
import { OVERDUE_SHARE } from './status.ts'

/** A clock that is ahead by more is reported. */
const MAX_CLOCK_LEAD_MS = 5000

const jobChannel = channels['holdfast:job']

type JobTimes = { readonly [K in 'lastSuccessAt' | 'dueAt' | 'pausedAt']?: number | undefined }

/** What a started job knows about its occurrences, beyond the log. */
export interface Expectations {
  readonly retryLimits?: RetryLimits
  /** An occurrence that this process has waited for, even if the log does not know that. */
  readonly expectedAt?: number | undefined
  /** An occurrence that needs no further attempt, even if the log has lost its records. */
  readonly settledAt?: number | undefined
}

interface OverdueRun {
  readonly fencingToken: bigint
  readonly owner: string
  readonly runningMs: number
  /** The limit of the process that runs it. In a rolling deploy, this one's may differ. */
  readonly maxHoldMs: number | null | undefined
}

/** Receives a message for the operator. The library and the CLI show them differently. */
export type JobWarner = (
  code: 'JOB_OVERDUE' | 'JOB_FAILED' | 'JOB_MISSED' | 'JOB_CLOCK_SKEW',
  message: string,
) => void

interface ReportedJob {
  readonly name: string
  readonly calendar: Calendar
  /** The server's time, as far as it is known. */
  readonly now: number
}

export class JobReporter {
  readonly #client: ClientServices
  readonly #job: ReportedJob
  readonly #warn: JobWarner
  /** What the next event reports. */
  #times: JobTimes = {}
  #emittedTimes: JobTimes = {}
  /** The run and the occurrence of the last report of an overdue run. */
  #lastOverdueReport = ''
  /** The last occurrence that was reported as missed. */
  #missedAt: number | undefined
  readonly #clockSkewLimiter: WarningLimiter

  constructor(client: ClientServices, job: ReportedJob, warn: JobWarner) {
    this.#client = client
    this.#job = job
    this.#warn = warn
    this.#clockSkewLimiter = new WarningLimiter(client.timing.runtime)
  }

  /** Changes what the next event reports. */
  update(times: JobTimes): void {
    this.#times = { ...this.#times, ...times }
  }

  emit(type: JobEvent['type']): void {
    const { lastSuccessAt, dueAt, pausedAt } = this.#times
    this.#emittedTimes = this.#times
    const toDate = (at: number | undefined) => (at === undefined ? undefined : new Date(at))
    const event: JobEvent = {
      lockName: this.#job.name,
      type,
      lastSuccessAt: toDate(lastSuccessAt),
      dueAt: toDate(dueAt),
      pausedAt: toDate(pausedAt),
    }
    jobChannel.publish(event)
  }

  /** Keeps the metrics of a replica current while others run the job. */
  emitIfChanged(): void {
    const { dueAt, pausedAt } = this.#emittedTimes
    if (this.#times.dueAt !== dueAt || this.#times.pausedAt !== pausedAt) this.emit('skipped')
  }

  /** Reports the latest occurrence that had no attempt, and can no longer get one. */
  reportIfMissed(state: JobState, expectations: Expectations): void {
    const { now, period, attempts, isTriggered, skipsUntil, removedUntil } = state
    const { retryLimits, expectedAt = Infinity, settledAt } = expectations
    const startWithinMs = retryLimits?.startWithinMs ?? Infinity
    const isTooLate = now > period.start + startWithinMs && !isTriggered
    const openAt = isTooLate ? period.end : period.start
    if (Math.min(state.dueAt, expectedAt) >= openAt) return
    const missedAt = this.#job.calendar(openAt - 1).start
    const previous = attempts.at(-1)
    const isAttempted = (previous?.scheduledAt ?? 0) >= missedAt
    if (isAttempted || missedAt < Math.max(skipsUntil, removedUntil)) return
    // A long run and a crash look alike until the outcome is recorded, before the next attempt.
    if (previous?.type === 'started') return
    if (missedAt === this.#missedAt || missedAt === settledAt) return
    this.#missedAt = missedAt
    this.emit('missed')
    // Preventing that overlap is what the lock is for, and a run that hangs is reported as overdue.
    if (previous && hasRunPast(previous, missedAt)) return
    const isLimited = this.#client.limits.jobConcurrency < Infinity
    const causes = isLimited
      ? 'downtime, an outage or too low a jobConcurrency'
      : 'downtime or an outage'
    const limit = isTooLate ? `within ${formatElapsed(startWithinMs)}` : 'before the next one'
    this.#warn(
      'JOB_MISSED',
      `"${this.#job.name}" has missed its occurrence of ${new Date(missedAt).toISOString()}: no attempt could start ${limit}. Check for ${causes}. To skip occurrences on purpose, pause the job.`,
    )
  }

  reportCrash(crashed: AttemptRecord): void {
    this.emit('failed')
    this.#warn(
      'JOB_FAILED',
      `"${this.#job.name}" failed in attempt ${crashed.attempt} for ${new Date(getOriginalAt(crashed)).toISOString()}: ${String(crashed.owner)} has crashed, stalled or lost the server.`,
    )
  }

  /** Reports this process's own run, because no other call may come while it lasts. */
  watchForOverdue(lease: LeaseHandle, { start, end }: Period, maxHoldMs: number | undefined): void {
    const overdueMs = OVERDUE_SHARE * (end - start)
    const run: OverdueRun = {
      fencingToken: lease.fencingToken,
      owner: 'this process',
      runningMs: overdueMs,
      maxHoldMs,
    }
    const timer = this.#client.timing.timeouts.scheduleAfter(overdueMs, () =>
      lease.runInContext(() => this.reportOverdue(run)),
    )
    lease.addInternalListener('released', () => timer.cancel())
    lease.addInternalListener('lost', () => timer.cancel())
  }

  reportOverdue({ fencingToken, owner, runningMs, maxHoldMs }: OverdueRun): void {
    const report = `${fencingToken} ${this.#job.calendar(this.#job.now).start}`
    if (report === this.#lastOverdueReport) return
    this.#lastOverdueReport = report
    this.emit('overdue')
    // A run that hangs then ends at `maxHold`, which is reported as a failure.
    if (Number.isFinite(maxHoldMs)) return
    this.#warn(
      'JOB_OVERDUE',
      `"${this.#job.name}" is overdue: ${owner} has been running it for ${formatElapsed(runningMs)}, and no other run can start until it ends.`,
    )
  }

  /**
   * etcd has no clock, but it counts down the TTL of a record. If a record is older by that than by
   * its timestamp, its writer's clock is ahead. The opposite proves nothing, because a new leader
   * restarts all TTLs.
   */
  warnOfClockSkew({ records, now }: LogSnapshot): void {
    // Only the latest record, because the clock behind an older one may have been corrected.
    // An operator's clock does not decide when the job runs.
    const latest = findLatest(records, ({ type }) => type !== 'paused' && type !== 'resumed')
    const leadMs = latest ? latest.at + latest.elapsedTtlMs - now : 0
    if (!latest || leadMs <= MAX_CLOCK_LEAD_MS || !this.#clockSkewLimiter.reserve(this.#job.name))
      return
    this.#warn(
      'JOB_CLOCK_SKEW',
      `"${this.#job.name}": the clock of ${String(latest.owner)} is ${formatElapsed(leadMs)} ahead of this machine's. The server (${this.#client.backend.kind}) has no clock, so the job runs by the fastest one. Synchronize the clocks.`,
    )
  }
}

/**
 * Whether an attempt was running at `time`. The record of a crash says only when it was noticed. An
 * attempt in a zone further west may have started after the next occurrence of this one.
 */
function hasRunPast(outcome: AttemptRecord, time: number): boolean {
  const isCrash = outcome.type === 'failed' && outcome.error === undefined
  return !isCrash && outcome.startedAt < time && outcome.at > time
}
