/**
 * The JSON types of the dashboard's HTTP API. Timestamps are Unix time in milliseconds, on the
 * clock of the dashboard's server.
 */
import { escapeControlChars } from '../util/format.ts'

/**
 * The states of a lock, most severe first.
 *
 * - `stuck`: a holder has missed a renewal.
 * - `deadlock`: holders wait for each other.
 * - `overdue`: the run of a job has taken 90% of its period or longer.
 * - `slow`: a caller has waited unusually long.
 * - `blocked`: the holder is waiting for another lock.
 */
export const STATES_BY_SEVERITY = [
  'stuck',
  'deadlock',
  'unreadable',
  'overdue',
  'slow',
  'blocked',
  'held',
  'free',
] as const
export type LockDisplayState = (typeof STATES_BY_SEVERITY)[number]

/**
 * The states of a job, most severe first.
 *
 * - `overdue`: its run has taken 90% of the time between two occurrences, or longer.
 * - `missed`: nothing was attempted for an occurrence.
 * - `failing`: an attempt has failed since the latest success. A retry may be running, or the job
 *   may be paused.
 */
export const JOB_STATES_BY_SEVERITY = [
  'overdue',
  'missed',
  'failing',
  'running',
  'paused',
  'idle',
] as const
export type JobDisplayState = (typeof JOB_STATES_BY_SEVERITY)[number]

export type DisplayState = LockDisplayState | JobDisplayState

const STUCK_STATES: ReadonlySet<DisplayState> = new Set(
  STATES_BY_SEVERITY.slice(0, STATES_BY_SEVERITY.indexOf('slow')),
)

/** Whether waiters make no progress in this state until a lease expires or an operator acts. */
export function isStuck(state: DisplayState): boolean {
  return STUCK_STATES.has(state)
}

/** A holder or a waiter. */
export interface PageParticipant {
  /** The display name, such as `web-2 pid 4121 (nightly report)`. */
  readonly displayName: string
  /**
   * The host and pid, such as `web-2 pid 4121`. Omits the user-supplied label, because one process
   * may use several labels.
   */
  readonly hostAndPid: string
  /** The operating system user, or `''` if unknown. */
  readonly user: string
  readonly fencingToken: string
  readonly requestedAt: number
  /** The start of the hold, or of the wait. */
  readonly since: number
  readonly isExclusive: boolean
  /** For a semaphore, the permits that the participant holds or waits for. */
  readonly permits?: number
  /** For a semaphore, the limit that the participant's client has declared. */
  readonly limit?: number
  /** True for an election candidate, whose waiting is expected and raises no alert. */
  readonly isCandidate: boolean
  /** The time spent waiting: so far for a waiter, or until the grant for a holder. */
  readonly waitedMs: number
  /** When the lease expires unless it is renewed. */
  readonly expiresAt: number
  readonly ttlMs: number
  /** The time since the last renewal. Set only if the holder has missed one. */
  readonly sinceRenewalMs?: number
  /** The possible causes of the missed renewal, as display text. */
  readonly missedRenewalCause?: string
  /** Whether the lease has ended, but still blocks other clients. */
  readonly retained: boolean
  /** Set if the holder runs a job. */
  readonly jobRun?: 'running' | 'overdue'
  /** Set for the holder of a detached lease, which outlives the process that acquired it. */
  readonly isDetached?: true
  /** The lock that this participant holds while it waits. */
  readonly parentLock?: { readonly name: string; readonly fencingToken: string }
  /** The shell command that requests a release, or forces it if the holder is not renewing. */
  readonly releaseCommand?: string
  /** The shell command that checks whether the participant's process is still running. */
  readonly livenessCommand?: string
  /** Set for a client of another library. `since` is then when the dashboard first saw it. */
  readonly isForeign?: true
}

export interface WatchedLock {
  /**
   * The lock key, which identifies a lock in the dashboard: its kind and name, as in
   * `lock orders:42`.
   */
  readonly key: string
  readonly name: string
  readonly kind: string
  readonly state: LockDisplayState
  /** The limits in use for a semaphore, in ascending order. */
  readonly limits: readonly number[]
  readonly holders: readonly PageParticipant[]
  /** The first waiters or election candidates. The list may be truncated. */
  readonly waiters: readonly PageParticipant[]
  /** The number of waiters, excluding election candidates. */
  readonly waiterCount: number
  /** The number of election candidates. */
  readonly candidateCount: number
  /** Set if further callers may be waiting in the local queues of their clients. */
  readonly mayHaveMoreWaiters?: boolean
  /** When this state was read from the backend. */
  readonly seenAt: number
  /** Since when the current holders have continuously had waiters, including any that timed out. */
  readonly contendedSince?: number
  /** Why the lock's stored state is unreadable. */
  readonly error?: string
}

/**
 * How a hold ended, as inferred by polling.
 *
 * - `released`: the holder was renewing, and the lock was free before the lease expired.
 * - `lost`: the holder missed a renewal, and the lease expired.
 * - `expired`: a detached lease reached the end of its TTL, which is not an incident.
 * - `taken away`: an operator force-released it.
 * - `not seen`: unknown.
 */
export type HoldOutcome = 'released' | 'lost' | 'expired' | 'taken away' | 'not seen'

/** A hold that has ended. */
export interface PastHold {
  readonly key: string
  readonly owner: string
  readonly fencingToken: string
  readonly from: number
  /** When the hold ended or, if that is unknown, when the holder was last seen. */
  readonly to: number
  readonly waitedMs: number
  readonly end: HoldOutcome
  /** The time of the last renewal. Set only if the lock was lost. */
  readonly renewedAt?: number
}

/** A hold in the timeline. `to` is absent while the lock is still held. */
export interface TimelineBar {
  readonly owner: string
  readonly from: number
  readonly to?: number
  /** The vertical position. Overlapping holds are drawn in separate lanes. */
  readonly lane: number
  /** Whether the lock had waiters during this hold. */
  readonly hadWaiters: boolean
  readonly end?: HoldOutcome
  /** The time of the last renewal. Set only if the holder stopped renewing. */
  readonly renewedAt?: number
}

/** A timeline row: one lock, or a group of similar locks such as `order:*`. */
export interface LockRow {
  readonly key: string
  readonly name: string
  readonly kind: string
  readonly state: LockDisplayState
  /** The number of locks in the row. Set only for a group. */
  readonly groupedLockCount?: number
  /** The limits of a semaphore. Set only if its clients disagree, and never for a group. */
  readonly mixedLimits?: readonly number[]
  /** The number of locks in the row that are held. */
  readonly heldLockCount: number
  /** A holder that has missed a renewal, or else the oldest holder. */
  readonly holder?: PageParticipant
  readonly waiterCount: number
  readonly candidateCount: number
  /** Set if the counts are only lower bounds. See {@link WatchedLock.mayHaveMoreWaiters}. */
  readonly mayHaveMoreWaiters?: boolean
  /** The waiter that has waited longest. */
  readonly oldestWaiter?: PageParticipant
  /** The most recent completed hold in the time window. */
  readonly lastHold?: PastHold
  /** When a lease was last lost in the time window. */
  readonly lostAt?: number
  readonly bars: readonly TimelineBar[]
  /** Holds per time bucket. Replaces `bars` if there are too many to draw. */
  readonly holdsPerBucket?: readonly number[]
  /** The row's number of waiters per time bucket. Absent if nothing waited for over a second. */
  readonly waitersPerBucket?: readonly number[]
}

/** A current problem, displayed as the sentence `subject summary`, followed by `details`. */
export interface Alert<State extends DisplayState = DisplayState> {
  readonly state: State
  /** The key of the affected lock, or `''` if the alert is about jobs. */
  readonly lockKey: string
  /** The search that finds the affected jobs. */
  readonly search?: string
  readonly subject: string
  readonly summary: string
  readonly details: string
  /** True if the problem is resolved, and the page keeps it visible briefly. */
  readonly isResolved?: boolean
  /** The process or host that causes the problem. All locks that it affects share this alert. */
  readonly process?: string
}

/** An entry of the dashboard's event log, such as a lost lease or an outage. */
export interface Incident {
  readonly at: number
  readonly tag:
    | 'lost'
    | 'taken away'
    | 'asked'
    | 'deadlock'
    | 'overdue'
    | 'long wait'
    | 'new leader'
    | 'no answer'
    | 'not watched'
  /** The key of the affected lock, or `''` if the incident is not about one lock. */
  readonly key: string
  readonly text: string
  /** The process that caused the incident. All locks that it affects share this entry. */
  readonly process?: string
  /** When the process that lost a lock next requested one, which shows that it is still alive. */
  readonly recoveredAt?: number
  /** How often the incident occurred on the lock that `key` identifies. Defaults to 1. */
  readonly times?: number
  /** The number of occurrences on locks other than `key` that were merged into this entry. */
  readonly others?: number
  /**
   * How many locks were held before an outage, and not by the same holder after it. Polling cannot
   * tell whether the server lost them, they expired, or they were released. Absent if none.
   */
  readonly goneCount?: number
  /** When the incident last occurred, or when an outage ended. */
  readonly last?: number
}

/** An attempt of a job that has ended. */
export interface PageJobAttempt {
  readonly owner: string
  readonly attempt: number
  readonly startedAt: number
  readonly finishedAt: number
}

/** What the page's buttons do to a job. */
export const JOB_ACTIONS = ['pause', 'resume', 'trigger'] as const
export type JobAction = (typeof JOB_ACTIONS)[number]

/** An operator's pause or trigger. */
export interface PageJobOperation {
  readonly owner: string
  readonly requestedAt: number
  readonly reason?: string | undefined
}

/** The state of a job. Except in `run`, its times are on the lock server's clock. */
export interface JobRow {
  /** The key of the job's lock. */
  readonly key: string
  readonly name: string
  readonly state: JobDisplayState
  /** The expression and its time zone. It and the next two fields are absent after a removal. */
  readonly schedule?: string | undefined
  /** The next occurrence, as of the last read. */
  readonly nextAt?: number | undefined
  /** The first occurrence since the latest success. */
  readonly dueAt?: number | undefined
  /** The run in progress, if there is one. */
  readonly run?: { readonly owner: string; readonly since: number }
  readonly lastSuccess?: PageJobAttempt
  readonly lastFailure?: PageJobAttempt & { readonly reason: string }
  readonly pause?: PageJobOperation
  /** A trigger for which no attempt has started yet. */
  readonly pendingTrigger?: PageJobOperation
  readonly nextRetry?: {
    readonly at: number
    readonly attempt: number
    readonly maxAttempts: number
  }
  /** Whether the job has failed, and makes no further attempt until `nextAt`. */
  readonly hasGivenUp?: boolean | undefined
}

/** A job in the timeline, where it replaces the row of its lock. */
export interface TimelineJob extends JobRow {
  readonly lock: LockRow
}

/** The contents of the detail panel for one lock. */
export interface LockDetail extends WatchedLock {
  readonly alert?: Alert
  /** Set if this is the lock of a job. */
  readonly job?: JobRow | undefined
  /** Other locks held by the same process. */
  readonly otherLocks: readonly Pick<WatchedLock, 'key' | 'name' | 'state'>[]
  /** Previous holds, most recent first. */
  readonly pastHolds: readonly PastHold[]
}

export interface DashboardSnapshot {
  readonly at: number
  /** The lock server's URL, or the backend kind if the URL is unknown. */
  readonly server: string
  /** Set while the lock server is unavailable: the start of the outage, and the error message. */
  readonly outage?: { readonly since: number; readonly text: string }
  /** Why the history file cannot be written. */
  readonly historyError?: string
  readonly title: string
  readonly alerts: readonly Alert[]
  /** The rows that match the query, truncated. `matchingRowCount` is their total. */
  readonly rows: readonly LockRow[]
  readonly matchingRowCount: number
  /** The jobs that match the query, most urgent first, truncated. Empty for a past window. */
  readonly jobs: readonly TimelineJob[]
  readonly matchingJobCount: number
  /** Why the jobs are stale or incomplete, as a sentence. */
  readonly jobWarning?: string
  /** Whether the server has more locks than the dashboard reads. */
  readonly isPartial: boolean
  /** The number of locks that have holders or waiters now. */
  readonly activeLockCount: number
  /**
   * The number of locks that have holders or waiters now, or were held in the timeline's window.
   * Each job counts as one.
   */
  readonly lockCountInWindow: number
  readonly waiterCount: number
  /** The number of locks that are stuck now. */
  readonly stuckLockCount: number
  /** The number of leases lost in the last 24 hours. */
  readonly lostLeaseCount: number
  /** The start of the timeline's window, which ends at `to`. */
  readonly from: number
  readonly to: number
  /** When the recorded history begins. */
  readonly watchedSince: number
  /** The peak number of waiters per time bucket over the last 24 hours. */
  readonly peakWaiterHistory: { readonly from: number; readonly waiterCount: readonly number[] }
  readonly incidents: readonly Incident[]
  readonly detail?: LockDetail
  readonly allowsRelease: boolean
}

/** Returns the printable lock name from a lock key. */
export function parseLockName(key: string): string {
  return escapeControlChars(key.slice(key.indexOf(' ') + 1))
}
