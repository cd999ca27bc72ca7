import type { Admin } from '../admin/admin.ts'
import { listRecentForceReleases } from '../admin/admin.ts'
import { getWorseStatus, needsAttention } from '../admin/statuses.ts'
import type { QueueKind } from '../core/request/options.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { escapeControlChars, formatCount, quoteForShell } from '../util/format.ts'
import type { DashboardSnapshot, JobRow, LockRow, PageQuery } from './api-types.ts'
import { POLL_INTERVAL_MS } from './api-types.ts'
import type { Pace } from './row-cache.ts'
import { RowCache } from './row-cache.ts'
import type { CommandTarget } from './rows.ts'
import { describeOwner, toJobRow, toLockRows } from './rows.ts'
import { selectJobs, selectLocks } from './select-rows.ts'

const MAX_LOCKS = 10_000
const MAX_JOBS = 1000
const MAX_ACTIVE_JOBS = 20
const MAX_FORCE_RELEASES = 3
/**
 * Each poll of a single page gets a new reading. A crashed holder is overdue for half of its TTL,
 * so with the default TTL, some reading shows it even at the longest delay.
 */
const FAST_PACE: Pace = { minDelayMs: 0.9 * POLL_INTERVAL_MS, maxDelayMs: 5000 }
/** Listing jobs takes one request for each. */
const SLOW_PACE: Pace = { minDelayMs: 10_000, maxDelayMs: 30_000 }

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
  readonly #locks: RowCache<LockRow>
  readonly #jobs: RowCache<JobRow>
  /** Paces the reads of running and triggered jobs, whose results go into `#jobs`. */
  readonly #activeJobs: RowCache<void>
  readonly #forceReleases: RowCache<string>

  constructor(admin: Admin, options: SourceOptions) {
    const { runtime, url } = options
    this.#admin = admin
    this.#options = options
    this.#target = { prefix: admin.prefix, url }
    this.#locks = new RowCache(runtime, FAST_PACE, async () =>
      toLockRows(await take(admin.list(), MAX_LOCKS), this.#target),
    )
    this.#jobs = new RowCache(runtime, SLOW_PACE, async () =>
      (await take(admin.listJobs(), MAX_JOBS)).map(toJobRow),
    )
    this.#activeJobs = new RowCache(runtime, FAST_PACE, () =>
      Promise.all(this.#findActiveJobs().map((name) => this.rereadJob(name))),
    )
    this.#forceReleases = new RowCache(runtime, SLOW_PACE, async () =>
      (await listRecentForceReleases(admin))
        .slice(-MAX_FORCE_RELEASES)
        .map(
          ({ name, owner }) =>
            `${describeOwner(owner)} recently sent a force release for ${escapeControlChars(name)}.`,
        ),
    )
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
      this.#jobs.replace((row) => row.exactName === name, job ? [toJobRow(job)] : [])
    } catch {
      // The next listing shows the change, or reports the error.
    }
  }

  async read(query: PageQuery): Promise<DashboardSnapshot> {
    await Promise.all([this.#locks, this.#jobs, this.#forceReleases].map((each) => each.refresh()))
    await this.#activeJobs.refresh()
    const { url, allowsRelease } = this.#options
    const { rows: queues, readAt, error, isStale } = this.#locks
    const { locks, jobs, elections } = splitIntoTables(queues, this.#jobs.rows)
    return {
      readAt,
      server: url ?? this.#admin.backendKind,
      error: error ?? (readAt && isStale ? 'its response is still pending' : undefined),
      notices: error ? [] : this.#getNotices(),
      allowsRelease,
      demoCommand:
        url &&
        `holdfast run ${quoteForShell(`${this.#target.prefix}demo`)} --url ${quoteForShell(url)} -- sleep 60`,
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
      jobs: selectJobs(jobs, query),
      elections: selectLocks('elections', elections, query),
      detail: {
        key: query.open,
        lock: queues.find(({ key }) => key === query.open),
        job: jobs.find(({ key }) => key === query.open),
      },
    }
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
    const notices = [...this.#forceReleases.rows]
    if (this.#jobs.error) notices.push(`The jobs cannot be read: ${this.#jobs.error}`)
    else if (this.#jobs.isStale) notices.push('The jobs are still loading.')
    if (this.#locks.rows.length >= MAX_LOCKS) notices.push(describeLimit(MAX_LOCKS, 'lock'))
    if (this.#jobs.rows.length >= MAX_JOBS) notices.push(describeLimit(MAX_JOBS, 'job'))
    return notices
  }
}

/** A running job and its lock share one row, which has the more severe of their statuses. */
function splitIntoTables(
  queues: readonly LockRow[],
  jobs: readonly JobRow[],
): { locks: LockRow[]; jobs: JobRow[]; elections: LockRow[] } {
  const jobKeys = new Set(jobs.map(({ key }) => key))
  const runs = new Map(
    queues
      .filter(({ key, isJobRun }) => isJobRun && jobKeys.has(key))
      .map(({ key, status }) => [key, status]),
  )
  return {
    locks: queues.filter(({ key, kind }) => kind !== 'election' && !runs.has(key)),
    jobs: jobs.map((job) => ({ ...job, status: getWorseStatus(job.status, runs.get(job.key)) })),
    elections: queues.filter(({ kind }) => kind === 'election'),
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
