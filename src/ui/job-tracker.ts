/**
 * Tracks jobs for the dashboard. Runs are taken from the locks that the poller has read. Last
 * successes need their own listing, which is repeated rarely, because they rarely change.
 */
import { formatOwner } from '../core/request/owner-info.ts'
import type { Locks } from '../locks.ts'
import type { JobSuccess } from '../primitives/job.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { getErrorMessage } from '../util/error-info.ts'
import type { JobRow, PageParticipant, WatchedLock } from './api-types.ts'
import { parseLockName } from './api-types.ts'

/** The maximum number of jobs whose last success is listed. */
const MAX_JOBS = 1000
/** The minimum delay between listings. A run that no poll has seen appears this much later. */
const MIN_LIST_DELAY_MS = 10_000
/** The delay after a slow listing, as a multiple of the time that it took. */
const LIST_DELAY_FACTOR = 20
const MAX_LIST_DELAY_MS = 60_000
/** The start of the lock key of every job, which is a mutex. */
const KEY_PREFIX = 'lock '

export class JobTracker {
  /** Why the last listing failed. The rows then keep the last known successes. */
  error: string | undefined
  readonly #client: Locks
  readonly #runtime: Runtime
  #successesByKey = new Map<string, JobSuccess>()
  #runsByKey: ReadonlyMap<string, PageParticipant> = new Map()
  /** The keys whose success was read after the current listing began, and so may be newer. */
  readonly #inspectedKeys = new Set<string>()
  #nextListAt = 0

  constructor(client: Locks, runtime: Runtime) {
    this.#client = client
    this.#runtime = runtime
  }

  /** All known jobs: overdue runs first, and then by the time at which they are due. */
  get rows(): JobRow[] {
    const keys = new Set([...this.#runsByKey.keys(), ...this.#successesByKey.keys()])
    const getRank = ({ run, lastSuccess }: JobRow): number =>
      run?.isOverdue ? -1 : (lastSuccess?.dueAt ?? 0)
    return [...keys]
      .map((key) => toJobRow(key, this.#runsByKey.get(key), this.#successesByKey.get(key)))
      .sort((a, b) => getRank(a) - getRank(b) || (a.name < b.name ? -1 : 1))
  }

  /** Takes the runs from a poll, and reads the successes that may have changed. Never rejects. */
  async update(locks: Iterable<WatchedLock>): Promise<void> {
    const runsByKey = new Map<string, PageParticipant>()
    for (const { key, holders } of locks) if (holders[0]?.jobRun) runsByKey.set(key, holders[0])
    const endedKeys = [...this.#runsByKey].flatMap(([key, { fencingToken }]) =>
      runsByKey.get(key)?.fencingToken === fencingToken ? [] : key,
    )
    const reads = endedKeys.map((key) => this.#inspect(key))
    const isFirstListing = this.#nextListAt === 0
    if (this.#runtime.monotonicMs() >= this.#nextListAt) {
      // Only the first listing delays the poll, so that a new page shows the jobs at once.
      const listing = this.#list()
      if (isFirstListing) reads.push(listing)
    }
    // The next listing makes up for a failed read of one job.
    await Promise.allSettled(reads)
    // Replace the runs last, so that a job does not appear due between its run and its success.
    this.#runsByKey = runsByKey
  }

  async #list(): Promise<void> {
    const startedAt = this.#runtime.monotonicMs()
    const successesByKey = new Map<string, JobSuccess>()
    this.#nextListAt = Infinity
    this.#inspectedKeys.clear()
    try {
      for await (const { name, lastSuccess } of this.#client.listJobs()) {
        if (lastSuccess) successesByKey.set(KEY_PREFIX + name, lastSuccess)
        if (successesByKey.size === MAX_JOBS) break
      }
      for (const [key, success] of this.#successesByKey)
        if (this.#inspectedKeys.has(key)) successesByKey.set(key, success)
      this.#successesByKey = successesByKey
      this.error = undefined
    } catch (error) {
      this.error = getErrorMessage(error)
    } finally {
      const now = this.#runtime.monotonicMs()
      const delayMs = Math.max(MIN_LIST_DELAY_MS, LIST_DELAY_FACTOR * (now - startedAt))
      this.#nextListAt = now + Math.min(delayMs, MAX_LIST_DELAY_MS)
    }
  }

  async #inspect(key: string): Promise<void> {
    const job = await this.#client.inspectJob(key.slice(KEY_PREFIX.length))
    if (!job?.lastSuccess) return
    this.#successesByKey.set(key, job.lastSuccess)
    this.#inspectedKeys.add(key)
  }
}

function toJobRow(key: string, run?: PageParticipant, success?: JobSuccess): JobRow {
  return {
    key,
    name: parseLockName(key),
    ...(run && {
      run: { owner: run.displayName, since: run.since, isOverdue: run.jobRun === 'overdue' },
    }),
    ...(success && {
      lastSuccess: {
        owner: formatOwner(success.owner) ?? 'an unknown client',
        startedAt: success.startedAt.getTime(),
        finishedAt: success.finishedAt.getTime(),
        dueAt: success.period.end.getTime(),
      },
    }),
  }
}
