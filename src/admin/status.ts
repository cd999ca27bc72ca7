/**
 * Decides the status of locks and jobs for the dashboard, `holdfast ls` and `holdfast show`. A
 * status depends only on one reading of the server, so all three agree.
 */

import {
  getSinceRenewalMsIfOverdue,
  isDetachedOwner,
  isLongHold,
  type Participant,
  sanitizeDurationMs,
} from '../core/request/owner-info.ts'
import type { OwnerMetadata } from '../core/request/owner-metadata.ts'
import { findWaitCause } from '../core/wait/wait-cause.ts'
import { describeJobFailure, findJobRun } from '../jobs/status.ts'
import type { JobStatus } from '../jobs/types.ts'
import { escapeControlChars } from '../util/escape.ts'
import { formatElapsed } from '../util/format.ts'
import type { LockStatus } from './admin.ts'
import { canReceiveReleaseRequest } from './release-command.ts'
import { getWorseStatus, type Status } from './statuses.ts'

/** Applies to a caller without a `wait`, and to one whose version does not store its `wait`. */
const DEFAULT_LONG_WAIT_MS = 60_000
const MIN_LONG_WAIT_MS = 1000

export interface AssessedLock extends LockStatus {
  readonly status: Status
  /** The locks for which the holders of this one are waiting. */
  readonly waitsFor: readonly Pick<LockStatus, 'name' | 'kind'>[]
  /** The waiters that form the cycle. Empty unless the status is `deadlock`. */
  readonly deadlockedWaiters: readonly Participant[]
}

/**
 * Adds the status to each lock of a listing. A deadlock is found only if all of its locks are in
 * the listing, so filter the result, not the argument.
 */
export function assessLocks(locks: readonly LockStatus[]): AssessedLock[] {
  const waits = findWaits(locks)
  const endlessWaits = keepEndlessWaits(waits)
  return locks.map((lock) => {
    const statuses = lock.holders.map((holder) => getHolderStatus(lock, holder))
    if (lock.error !== undefined) statuses.push('unreadable')
    if (lock.lastFailure) statuses.push('failing')
    const waitersInCycle = findWaitersInCycle(lock, endlessWaits)
    if (waitersInCycle.length > 0) statuses.push('deadlock')
    const longWaiter = lock.waiters.find(hasWaitedLong)
    if (lock.kind !== 'election' && longWaiter) statuses.push(getWaitStatus(lock, longWaiter.ageMs))
    if (lock.limits.length > 1) statuses.push('mixed-limits')
    const status = statuses.reduce(getWorseStatus, 'free')
    const awaitedLocks = new Set(getWaitsOfHolders(lock, waits).map((wait) => wait.lock))
    return {
      ...lock,
      status,
      // If a holder has crashed, the remedy is to remove that holder instead.
      deadlockedWaiters: status === 'deadlock' ? waitersInCycle : [],
      waitsFor: [...awaitedLocks].map(({ name, kind }) => ({ name, kind })),
    }
  })
}

/** Whether a waiter has used over half of its `wait`. No reading shows those that have timed out. */
function hasWaitedLong({ owner, ageMs }: Participant): boolean {
  const thresholdMs = sanitizeDurationMs(owner.waitMs) / 2 || DEFAULT_LONG_WAIT_MS
  return ageMs > Math.max(thresholdMs, MIN_LONG_WAIT_MS)
}

/**
 * Returns the status of a lock with a long wait. A detached lease, such as a checkout hold, is meant
 * to outlast short waits. A wait of over a minute needs attention, as the lease may have leaked.
 */
function getWaitStatus(lock: LockStatus, waitedMs: number): Status {
  const cause = findWaitCause(lock, waitedMs)
  const isDetached = lock.holders.every(({ owner }) => isDetachedOwner(owner))
  if (cause !== 'slow-holder' || !isDetached) return cause
  return waitedMs > DEFAULT_LONG_WAIT_MS ? 'long-wait' : 'detached'
}

/** Returns the status of one holder, which shows who causes the status of a shared lock. */
export function getHolderStatus({ kind }: Pick<LockStatus, 'kind'>, holder: Participant): Status {
  const { owner, heldMs } = holder
  if (holder.retained) return 'ending'
  if (isDetachedOwner(owner)) return 'detached'
  if (getSinceRenewalMsIfOverdue(holder) !== undefined) return 'not-renewing'
  if (kind === 'election') return 'leading'
  const run = findJobRun(holder, 0)
  if (run) return run.isOverdue ? 'overdue' : 'running'
  return isLongHold(owner, heldMs) ? 'long-hold' : 'held'
}

/** Whether a holder still renews its lease, but the lock's status suggests that its work hangs. */
export function mayHang(lock: AssessedLock, holder: Participant): boolean {
  if (lock.status === 'slow-holder') return canReceiveReleaseRequest(holder)
  const status = getHolderStatus(lock, holder)
  return status === lock.status && ['overdue', 'long-hold'].includes(status)
}

/** Describes why an election is failing, as in `Error 42703, 3s ago in web-2 pid 41`, or is `''`. */
export function describeLastFailure({ lastFailure }: LockStatus): string {
  if (!lastFailure) return ''
  const { ageMs, owner } = lastFailure
  return escapeControlChars(
    `${describeJobFailure(lastFailure)}, ${formatElapsed(ageMs)} ago in ${String(owner)}`,
  )
}

export interface AssessedJob extends JobStatus {
  readonly status: Status
}

/** Adds the status to a job. A problem of its run's lock, such as a crash, is also the job's. */
export function assessJob(job: JobStatus, locks: readonly AssessedLock[] = []): AssessedJob {
  const lock =
    job.currentRun && locks.find(({ name, kind }) => name === job.name && kind === 'lock')
  return { ...job, status: getWorseStatus(getJobStatus(job), lock?.status) }
}

function getJobStatus({ currentRun, isMissed, isFailing, pause }: JobStatus): Status {
  if (currentRun?.isOverdue) return 'overdue'
  if (isMissed) return 'missed'
  if (isFailing) return 'failing'
  if (currentRun) return 'running'
  return pause ? 'paused' : 'idle'
}

/** An edge of the wait-for graph: the code of `holder` has queued `waiter` for `lock`. */
interface Wait {
  readonly holder: Participant
  readonly waiter: Participant
  readonly lock: LockStatus
}

/** The wait-for graph, by holder. */
type Waits = ReadonlyMap<Participant, readonly Wait[]>

/** A holder, with the full name of its lock. */
interface Hold {
  readonly name: string
  readonly holder: Participant
}

function findWaits(locks: readonly LockStatus[]): Waits {
  const holds = locks.flatMap(({ name, holders }) => holders.map((holder) => ({ name, holder })))
  const holdsByToken = Map.groupBy(holds, ({ holder }) => String(holder.fencingToken))
  const holdsByName = Map.groupBy(holds, ({ name }) => name)

  /** Returns the holds that enclose a request. Its metadata names them without their prefix. */
  const findEnclosing = (waiter: Participant): Set<Participant> => {
    const found = new Set<Participant>()
    let owner: Partial<OwnerMetadata> = waiter.owner
    let prefix = ''
    for (;;) {
      const { parentLock, previousInBatch, host, pid } = owner
      const shortName = String(previousInBatch ?? parentLock?.name)
      const hold: Hold | undefined = previousInBatch
        ? holdsByName
            .get(prefix + shortName)
            ?.find(({ holder }) => holder.owner.host === host && holder.owner.pid === pid)
        : holdsByToken
            .get(String(parentLock?.fencingToken))
            ?.find(({ name }) => name.endsWith(shortName))
      if (!hold || found.has(hold.holder)) return found
      found.add(hold.holder)
      owner = hold.holder.owner
      prefix = hold.name.slice(0, -shortName.length)
    }
  }

  const waits = locks.flatMap((lock) =>
    lock.waiters.flatMap((waiter) =>
      [...findEnclosing(waiter)].map((holder) => ({ holder, waiter, lock })),
    ),
  )
  return Map.groupBy(waits, ({ holder }) => holder)
}

function getWaitsOfHolders({ holders }: LockStatus, waits: Waits): Wait[] {
  return holders.flatMap((holder) => waits.get(holder) ?? [])
}

/** Returns the waiters of a lock on which its own holders depend, directly or through other locks. */
function findWaitersInCycle(lock: LockStatus, waits: Waits): Participant[] {
  const reachedLocks = new Set([lock])
  const reachedWaiters = new Set<Participant>()
  // Iterating over a `Set` also visits the entries that are added during the loop.
  for (const each of reachedLocks) {
    for (const wait of getWaitsOfHolders(each, waits)) {
      reachedLocks.add(wait.lock)
      reachedWaiters.add(wait.waiter)
    }
  }
  return lock.waiters.filter((waiter) => reachedWaiters.has(waiter))
}

/** Drops the waits for locks that can still be released, until only those of deadlocks remain. */
function keepEndlessWaits(waits: Waits): Waits {
  const isBlocked = (holder: Participant): boolean => waits.has(holder)
  const all = [...waits.values()].flat()
  // A semaphore is not deadlocked while any holder can still release its permits.
  const kept = all.filter(({ lock: { kind, holders } }) =>
    kind === 'semaphore' ? holders.every(isBlocked) : holders.some(isBlocked),
  )
  if (kept.length === all.length) return waits
  return keepEndlessWaits(Map.groupBy(kept, ({ holder }) => holder))
}
