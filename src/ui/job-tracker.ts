/**
 * Tracks jobs for the dashboard. Runs are taken from the locks that the poller has read. Everything
 * else needs its own listing, which is repeated rarely, because it rarely changes.
 */
import { formatOwner } from '../core/request/owner-info.ts'
import type { Locks } from '../locks.ts'
import { describeJobFailure } from '../primitives/job/status.ts'
import type { JobAttempt, JobOperation, JobStatus } from '../primitives/job/types.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { getErrorMessage } from '../util/error-info.ts'
import { formatCount } from '../util/format.ts'
import type {
  JobAction,
  JobDisplayState,
  JobRow,
  PageJobAttempt,
  PageJobOperation,
  PageParticipant,
  WatchedLock,
} from './api-types.ts'
import { JOB_STATES_BY_SEVERITY, parseLockName } from './api-types.ts'

/** The maximum number of jobs that are listed. */
const MAX_JOBS = 1000
/** The minimum delay between listings. A run that no poll has seen appears this much later. */
const MIN_LIST_DELAY_MS = 10_000
/** The delay after a slow listing, as a multiple of the time that it took. */
const LIST_DELAY_FACTOR = 20
const MAX_LIST_DELAY_MS = 60_000
/** How many jobs with a pending trigger each poll reads. The others wait for the next listing. */
const MAX_POLLED_TRIGGERS = 5
/** Recorded as the operator. The dashboard does not know its user, and its process is not one. */
const OPERATOR = 'a dashboard user'
/** The start of the lock key of every job, which is a mutex. */
const KEY_PREFIX = 'lock '

export class JobTracker {
  /** Says that the last listing was truncated, or why it failed. The rows then stay as they were. */
  warning: string | undefined
  readonly #client: Locks
  readonly #runtime: Runtime
  #statusesByKey = new Map<string, JobStatus>()
  #runsByKey: ReadonlyMap<string, PageParticipant> = new Map()
  /** The keys whose status was read after the current listing began, and so may be newer. */
  readonly #inspectedKeys = new Set<string>()
  #nextListAt = 0

  constructor(client: Locks, runtime: Runtime) {
    this.#client = client
    this.#runtime = runtime
  }

  /** All known jobs: the most severe state first, and then by their next occurrence. */
  get rows(): JobRow[] {
    const keys = new Set([...this.#runsByKey.keys(), ...this.#statusesByKey.keys()])
    const getRank = ({ state }: JobRow): number => JOB_STATES_BY_SEVERITY.indexOf(state)
    return [...keys]
      .map((key) => toJobRow(key, this.#runsByKey.get(key), this.#statusesByKey.get(key)))
      .sort(
        (a, b) =>
          getRank(a) - getRank(b) ||
          (a.nextAt ?? 0) - (b.nextAt ?? 0) ||
          (a.name < b.name ? -1 : 1),
      )
  }

  /** Takes the runs from a poll, and reads the jobs that may have changed. Never rejects. */
  async update(locks: Iterable<WatchedLock>): Promise<void> {
    const runsByKey = new Map<string, PageParticipant>()
    for (const { key, holders } of locks) if (holders[0]?.jobRun) runsByKey.set(key, holders[0])
    const endedKeys = [...this.#runsByKey].flatMap(([key, { fencingToken }]) =>
      runsByKey.get(key)?.fencingToken === fencingToken ? [] : key,
    )
    // A triggered run may be too short for a poll to see, and an operator is waiting for it.
    const triggeredKeys = [...this.#statusesByKey]
      .filter(([, status]) => status.pendingTrigger)
      .slice(0, MAX_POLLED_TRIGGERS)
      .map(([key]) => key)
    const reads = [...new Set([...endedKeys, ...triggeredKeys])].map((key) => this.#inspect(key))
    const isFirstListing = this.#nextListAt === 0
    if (this.#runtime.monotonicMs() >= this.#nextListAt) {
      // Only the first listing delays the poll, so that a new page shows the jobs at once.
      const listing = this.#list()
      if (isFirstListing) reads.push(listing)
    }
    // The next listing makes up for a failed read of one job.
    await Promise.allSettled(reads)
    // Replace the runs last, so that a job does not appear missed between its run and its outcome.
    this.#runsByKey = runsByKey
  }

  /** Pauses, resumes or triggers a job, and reads it again, so that the page shows the result. */
  async operate(action: JobAction, name: string, reason: string | undefined): Promise<void> {
    const { admin } = this.#client
    if (action === 'resume') await admin.resumeJob(name)
    else await admin[`${action}Job`](name, { reason, operator: OPERATOR })
    // The action has succeeded, and the next listing makes up for a failed read.
    await this.#inspect(KEY_PREFIX + name).catch(() => {})
  }

  async #list(): Promise<void> {
    const startedAt = this.#runtime.monotonicMs()
    const statusesByKey = new Map<string, JobStatus>()
    let warning: string | undefined
    this.#nextListAt = Infinity
    this.#inspectedKeys.clear()
    try {
      for await (const status of this.#client.admin.listJobs()) {
        if (statusesByKey.size === MAX_JOBS) {
          warning = `This page reads only ${formatCount(MAX_JOBS)} jobs. The others may have problems.`
          break
        }
        statusesByKey.set(KEY_PREFIX + status.name, status)
      }
      for (const [key, status] of this.#statusesByKey)
        if (this.#inspectedKeys.has(key)) statusesByKey.set(key, status)
      this.#statusesByKey = statusesByKey
      this.warning = warning
    } catch (error) {
      this.warning = `The jobs cannot be read: ${getErrorMessage(error)}`
    } finally {
      const now = this.#runtime.monotonicMs()
      const delayMs = Math.max(MIN_LIST_DELAY_MS, LIST_DELAY_FACTOR * (now - startedAt))
      this.#nextListAt = now + Math.min(delayMs, MAX_LIST_DELAY_MS)
    }
  }

  async #inspect(key: string): Promise<void> {
    const status = await this.#client.admin.inspectJob(key.slice(KEY_PREFIX.length))
    if (!status) return
    this.#statusesByKey.set(key, status)
    this.#inspectedKeys.add(key)
  }
}

function toJobRow(key: string, run?: PageParticipant, status?: JobStatus): JobRow {
  const known: Partial<JobStatus> = status ?? {}
  const { schedule, nextAt, dueAt, lastSuccess, lastFailure } = known
  const { pause, pendingTrigger, nextRetry, hasGivenUp } = known
  return {
    key,
    name: parseLockName(key),
    state: getState(run, status),
    schedule,
    nextAt: nextAt?.getTime(),
    dueAt: dueAt?.getTime(),
    ...(run && { run: { owner: run.displayName, since: run.since } }),
    ...(lastSuccess && { lastSuccess: toPageAttempt(lastSuccess) }),
    ...(lastFailure && {
      lastFailure: { ...toPageAttempt(lastFailure), reason: describeJobFailure(lastFailure) },
    }),
    ...(pause && { pause: toPageOperation(pause) }),
    ...(pendingTrigger && { pendingTrigger: toPageOperation(pendingTrigger) }),
    // A run that began after the status was read is that retry.
    ...(nextRetry && !run && { nextRetry: { ...nextRetry, at: nextRetry.at.getTime() } }),
    hasGivenUp,
  }
}

function getState(run?: PageParticipant, status?: JobStatus): JobDisplayState {
  if (run?.jobRun === 'overdue') return 'overdue'
  // The run may have begun after the status was read.
  if (status?.isMissed && !run) return 'missed'
  if (status?.isFailing) return 'failing'
  if (run) return 'running'
  return status?.pause ? 'paused' : 'idle'
}

function toPageOperation({ owner, requestedAt, reason }: JobOperation): PageJobOperation {
  return { owner: describeOwner(owner), requestedAt: requestedAt.getTime(), reason }
}

function describeOwner(owner: JobAttempt['owner']): string {
  return formatOwner(owner) ?? 'an unknown client'
}

function toPageAttempt({ owner, attempt, startedAt, finishedAt }: JobAttempt): PageJobAttempt {
  return {
    owner: describeOwner(owner),
    attempt,
    startedAt: startedAt.getTime(),
    finishedAt: finishedAt.getTime(),
  }
}
