import { type Admin, describeUnlistedLocks, withoutRetries } from '../admin/admin.ts'
import { getWorseStatus, needsAttention } from '../admin/statuses.ts'
import type { QueueKind } from '../core/request/lock-types.ts'
import { getErrorCode, getErrorMessage } from '../errors/error-info.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { formatCount, formatElapsed } from '../util/format.ts'
import { formatCommand } from '../util/shell.ts'
import type { DashboardSnapshot, JobRow, LockRow, PageQuery, ShellCommand } from './api-types.ts'
import { ReadThrottle } from './read-throttle.ts'
import { RowCache } from './row-cache.ts'
import { toJobRow, toLockRows } from './rows.ts'
import { selectJobs, selectLocks } from './select-rows.ts'
import { type CommandTarget, suggestCommand } from './suggest-command.ts'

const MAX_LOCKS = 10_000
const MAX_JOBS = 1000
const MAX_ACTIVE_JOBS = 20
/** Listing jobs takes one request for each, so not every reading includes them. */
const getJobsTtlMs = (readMs: number): number => Math.min(Math.max(10_000, 20 * readMs), 30_000)
/**
 * The page warns of a longer pause between two readings. A crashed holder is overdue for half of
 * its TTL, so with the default TTL, the page could then miss it.
 */
const SLOW_PAUSE_MS = 5000

const REDIS_REMEDY =
  'Each reading scans all keys in the Redis database, so give the locks a database or server of their own.'
const GENERAL_REMEDY =
  'Run the dashboard close to the server, or mount it on a client with a prefix, which reads fewer names.'

interface SourceOptions {
  /** The server's URL, without secrets. */
  readonly url: string | undefined
  readonly allowsRelease: boolean
  readonly runtime: Runtime
}

/** Answers the polls of all pages, at a cost to the server that does not grow with their number. */
export class SnapshotSource {
  readonly #admin: Admin
  readonly #options: SourceOptions
  readonly #target: CommandTarget
  readonly #throttle: ReadThrottle
  readonly #locks: RowCache<LockRow>
  readonly #jobs: RowCache<JobRow>

  constructor(retryingAdmin: Admin, options: SourceOptions) {
    // Retries would hide an outage, and the throttle would take their time for load on the server.
    const admin = withoutRetries(retryingAdmin)
    const { runtime, url } = options
    this.#admin = admin
    this.#options = options
    this.#target = { prefix: admin.prefix, url }
    this.#throttle = new ReadThrottle(runtime, {
      ping: () => this.#ping(),
      read: () => this.#readServer(),
    })
    this.#locks = new RowCache(
      runtime,
      () => 0,
      async () => toLockRows(await take(admin.list(), MAX_LOCKS), this.#target),
    )
    this.#jobs = new RowCache(runtime, getJobsTtlMs, async () => {
      const startedAt = runtime.wallMs()
      return (await take(admin.listJobs(), MAX_JOBS)).map((job) => toJobRow(job, startedAt))
    })
  }

  /** Shows a change to a lock before the next listing. Never rejects. */
  async rereadLock(name: string, kind: QueueKind): Promise<void> {
    try {
      const lock = await this.#admin.inspect(name, { kind })
      const rows = toLockRows(lock ? [lock] : [], this.#target)
      this.#locks.replace((row) => row.exactName === name && row.kind === kind, rows)
    } catch {
      // The next listing shows the change, or reports the error.
    }
  }

  /** Shows a change to a job before the next listing. Never rejects. */
  async rereadJob(name: string): Promise<void> {
    try {
      const job = await this.#admin.inspectJob(name)
      const rows = job ? [toJobRow(job, this.#options.runtime.wallMs())] : []
      this.#jobs.replace((row) => row.exactName === name, rows)
    } catch {
      // The next listing shows the change, or reports the error.
    }
  }

  /** Makes the next reading include all jobs. */
  expireJobs(): void {
    this.#jobs.expire()
  }

  async read(query: PageQuery): Promise<DashboardSnapshot> {
    await this.#throttle.refresh()
    const { url, allowsRelease } = this.#options
    const { rows: queues, readAt, error } = this.#locks
    const { locks, jobs, elections, runs } = splitIntoTables(queues, this.#jobs.rows)
    return {
      readAt,
      ageMs: readAt && this.#locks.ageMs,
      nextReadInMs: this.#throttle.remainingPauseMs,
      server: url ?? this.#admin.backendKind,
      error,
      notices: error || readAt === undefined ? [] : this.#getNotices(),
      listingCaveat: describeUnlistedLocks(this.#admin),
      allowsRelease,
      demoCommand: this.#suggestFirstLock(),
      totals: {
        problemCount: [...locks, ...jobs, ...elections].filter(({ status }) =>
          needsAttention(status),
        ).length,
        heldCount: locks.filter(({ holderCount }) => holderCount > 0).length,
        waiterCount: locks.reduce((sum, { waiterCount }) => sum + waiterCount, 0),
        mayHaveMoreWaiters: locks.some(({ mayHaveMoreWaiters }) => mayHaveMoreWaiters),
        oldestHoldMs: Math.max(0, ...locks.map(({ heldMs }) => heldMs)),
      },
      locks: selectLocks('locks', locks, query),
      jobs: { ...selectJobs(jobs, runs, query), isEmpty: this.#jobs.isKnownEmpty },
      elections: selectLocks('elections', elections, query),
      detail: {
        key: query.open,
        lock: queues.find(({ key }) => key === query.open),
        job: jobs.find(({ key }) => key === query.open),
      },
    }
  }

  /** Inspects one name, which takes one small request. Any reply shows that the server is up. */
  async #ping(): Promise<boolean> {
    try {
      await this.#admin.inspect('ping')
      return true
    } catch (error) {
      // The listing that follows reports any other error.
      if (getErrorCode(error) !== 'UNAVAILABLE') return true
      this.#locks.error = getErrorMessage(error)
      // The jobs are as old as the outage is long, and their last listing may have failed.
      this.expireJobs()
      return false
    }
  }

  async #readServer(): Promise<boolean> {
    await Promise.all([this.#locks.refresh(), this.#jobs.refresh()])
    if (this.#locks.error) return false
    await Promise.all(this.#findActiveJobs().map((name) => this.rereadJob(name)))
    return true
  }

  /** A server with a job or an election is in use, even if the table of locks is empty. */
  #suggestFirstLock(): ShellCommand | undefined {
    if (!this.#locks.isKnownEmpty || !this.#jobs.isKnownEmpty) return undefined
    return suggestCommand(
      this.#target,
      'demo',
      (name, url) => `${formatCommand('run', name, url)} -- sleep 60`,
    )
  }

  #findActiveJobs(): string[] {
    const active = [
      ...this.#jobs.rows.filter(({ pendingTrigger }) => pendingTrigger),
      ...this.#jobs.rows.filter(({ currentRun }) => currentRun),
      ...this.#locks.rows.filter(({ isJobRun }) => isJobRun),
    ]
    return [...new Set(active.map(({ exactName }) => exactName))].slice(0, MAX_ACTIVE_JOBS)
  }

  #getNotices(): string[] {
    const notices: string[] = []
    if (this.#throttle.pauseMs > SLOW_PAUSE_MS) notices.push(this.#describeSlowReading())
    if (this.#jobs.error) notices.push(`The jobs cannot be read: ${this.#jobs.error}`)
    else if (this.#jobs.readAt === undefined) notices.push('The jobs are still loading.')
    if (this.#locks.rows.length >= MAX_LOCKS) notices.push(describeLimit(MAX_LOCKS, 'lock'))
    if (this.#jobs.rows.length >= MAX_JOBS) notices.push(describeLimit(MAX_JOBS, 'job'))
    return notices
  }

  #describeSlowReading(): string {
    return [
      `This reading is ${formatElapsed(this.#locks.ageMs)} old.`,
      `It was slow, so the dashboard pauses for ${formatElapsed(this.#throttle.pauseMs)} to limit the load on the server.`,
      this.#admin.backendKind === 'redis' ? REDIS_REMEDY : GENERAL_REMEDY,
      'To see one lock right now, use holdfast show.',
    ].join(' ')
  }
}

/** A running job and its lock share one row, which has the more severe of their statuses. */
function splitIntoTables(
  queues: readonly LockRow[],
  jobs: readonly JobRow[],
): { locks: LockRow[]; jobs: JobRow[]; elections: LockRow[]; runs: ReadonlyMap<string, LockRow> } {
  const jobKeys = new Set(jobs.map(({ key }) => key))
  const runs = new Map(
    queues.filter(({ key, isJobRun }) => isJobRun && jobKeys.has(key)).map((run) => [run.key, run]),
  )
  return {
    locks: queues.filter(({ key, kind }) => kind !== 'election' && !runs.has(key)),
    jobs: jobs.map((job) => ({
      ...job,
      status: getWorseStatus(job.status, runs.get(job.key)?.status),
    })),
    elections: queues.filter(({ kind }) => kind === 'election'),
    runs,
  }
}

function describeLimit(limit: number, noun: string): string {
  return `This page reads only ${formatCount(limit, noun)}. Any others may need attention too: use holdfast ls.`
}

async function take<T>(items: AsyncIterable<T>, limit: number): Promise<T[]> {
  const taken: T[] = []
  for await (const item of items) if (taken.push(item) === limit) break
  return taken
}
