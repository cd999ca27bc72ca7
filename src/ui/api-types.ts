/** What the dashboard's server sends to its page. Times are Unix milliseconds. */

import type { Status } from '../admin/statuses.ts'

export const POLL_INTERVAL_MS = 1000
export const JOB_ACTIONS = ['pause', 'resume', 'trigger'] as const
export type JobAction = (typeof JOB_ACTIONS)[number]

/**
 * How the page sends a change. `x-holdfast` shows that the request is not forged. SvelteKit takes a
 * POST without a content type for a form, and Fastify refuses JSON without a body.
 */
export const CHANGE_REQUEST = {
  method: 'POST',
  headers: { 'x-holdfast': 'page', 'content-type': 'application/json' },
  body: '{}',
} as const

/**
 * What a change has done. The status of a refusal is 4xx. After any other, the outcome is unknown.
 *
 * - `needless`: there was nothing to do, as for a hold that has ended.
 * - `holding`: the holder or waiter holds the lock, and keeps it.
 */
export type ChangeOutcome = 'done' | 'needless' | 'holding'

export type TableName = 'locks' | 'jobs' | 'elections'
export const DEFAULT_ORDER = '-status'

/**
 * The parameters of the page's URL. A table's name sets its order: a sort key, with `-` before it
 * for descending.
 */
export interface PageQuery extends Readonly<Partial<Record<TableName, string>>> {
  /** The search. */
  readonly text?: string
  /** `problems` leaves only the rows that need attention. */
  readonly only?: string
  /** The key of the row in the detail panel. */
  readonly open?: string
  /** The table that shows more rows. */
  readonly expand?: string
}

/** A command that the page offers to copy. */
export interface ShellCommand {
  readonly text: string
  /** Whether it has no `--url`, because the URL has a secret. */
  readonly needsUrlVariable?: boolean
  /** Whether it has quotes that are unsafe in the shells of Windows. */
  readonly isPosixOnly?: boolean
}

/** A holder or a waiter. */
export interface PageParticipant {
  readonly displayName: string
  readonly process: string
  readonly label: string
  readonly user: string
  readonly fencingToken: string
  /** How long it has held the lock, or has waited. */
  readonly elapsedMs: number
  readonly remainingMs: number
  /** `null` if the hold is meant to be unlimited. */
  readonly maxHoldMs: number | null | undefined
  readonly permits: string
  readonly status: Status
  readonly isForeign: boolean
  /** Whether this is one of the waiters that form a deadlock. */
  readonly isDeadlocked: boolean
  /** Whether its process could receive a release request. */
  readonly canRequestRelease: boolean
  /** Whether its work may hang, so that a forced release is the step after a request. */
  readonly mayHang: boolean
  readonly requestCommand: ShellCommand | undefined
  /** Force-releases a holder, or removes a waiter. */
  readonly forceCommand: ShellCommand | undefined
  readonly livenessCommand: ShellCommand | undefined
}

export interface RowName {
  /** The kind and the exact name, as in `lock order:7`. A job has the key of its lock. */
  readonly key: string
  readonly exactName: string
  /** Escaped for display. */
  readonly name: string
}

export interface Row extends RowName {
  readonly status: Status
}

export interface WaiterCount {
  readonly waiterCount: number
  /** Whether more callers may be waiting inside their own process. */
  readonly mayHaveMoreWaiters: boolean
}

/** In a table, a row has only its first holder and its first waiter. */
export interface LockRow extends Row, WaiterCount {
  readonly kind: string
  /** The usage of a semaphore, the last failure of an election, or why the lock is unreadable. */
  readonly note: string
  readonly isJobRun: boolean
  /** The holder with the most severe status comes first. */
  readonly holders: readonly PageParticipant[]
  readonly holderCount: number
  readonly waiters: readonly PageParticipant[]
  readonly heldMs: number
  readonly longestWaitMs: number
  /** The locks for which the holders of this one are waiting. */
  readonly waitsFor: readonly RowName[]
}

export interface PageJobAttempt {
  readonly owner: string
  readonly attempt: number
  readonly startedAt: number
  readonly finishedAt: number
  readonly isTriggered: boolean
  /** Why the attempt failed, if it did. */
  readonly failure: string | undefined
}

export interface PageJobOperation {
  readonly owner: string
  readonly requestedAt: number
  readonly reason: string | undefined
}

export interface JobRow extends Row {
  /** Jobs are read less often than locks, and the active ones more often than the others. */
  readonly readAt: number
  readonly schedule: string | undefined
  readonly nextAt: number | undefined
  readonly currentRun: Pick<PageJobAttempt, 'owner' | 'startedAt'> | undefined
  /** Newest first. */
  readonly attempts: readonly PageJobAttempt[]
  readonly lastSuccess: PageJobAttempt | undefined
  readonly lastFailure: PageJobAttempt | undefined
  readonly pause: PageJobOperation | undefined
  readonly pendingTrigger: PageJobOperation | undefined
  readonly nextRetry: { at: number; attempt: number; maxAttempts: number } | undefined
  readonly hasGivenUp: boolean
}

export interface TableData<R> {
  readonly rows: readonly R[]
  /** How many rows match the search, including those that were left out. */
  readonly count: number
  /** Whether the server has answered that it has no such rows, whatever the search. */
  readonly isEmpty: boolean
}

export interface DashboardSnapshot {
  /** When the locks were read, if they ever were. All durations are as of this time. */
  readonly readAt: number | undefined
  /** The age of that reading, which the page cannot compute with its own clock. */
  readonly ageMs: number | undefined
  /** How long the dashboard still pauses before it reads the server again. */
  readonly nextReadInMs: number
  readonly server: string
  /** Why the last reading has failed, if it has. */
  readonly error: string | undefined
  readonly notices: readonly string[]
  /** Which held locks the table cannot show, if there may be any. */
  readonly listingCaveat: string | undefined
  readonly allowsRelease: boolean
  /** A command that acquires a lock, if the server has no lock, job or election. */
  readonly demoCommand: ShellCommand | undefined
  /** The totals do not depend on the search. */
  readonly totals: WaiterCount & {
    readonly problemCount: number
    readonly heldCount: number
    readonly oldestHoldMs: number
  }
  readonly locks: TableData<LockRow>
  readonly jobs: TableData<JobRow>
  readonly elections: TableData<LockRow>
  /** What `PageQuery.open` selects. */
  readonly detail: {
    readonly key: string | undefined
    readonly lock: LockRow | undefined
    readonly job: JobRow | undefined
  }
}
