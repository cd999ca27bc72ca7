/**
 * The records of a job's log, and what they say about it. Times are Unix milliseconds on the
 * server's clock, or on the writer's if the server has none.
 *
 * The schedule lives in code. A record only says which one its writer had, because stored schedules
 * outlive the code that defined them.
 */
import type { QueueSnapshot } from '../../contract.ts'
import type { OwnerInfo } from '../../core/request/owner-info.ts'
import { decodeOwnerInfo, toSafeString } from '../../core/request/owner-info.ts'
import type { Calendar, Schedule } from '../../util/cron.ts'
import type { JobAttempt } from './types.ts'

/** How far another clock may be ahead without being wrong. The default of Kerberos. */
export const MAX_CLOCK_SKEW_MS: number = 5 * 60_000
/**
 * If the server's clock is set back by less than this, no occurrence runs again. As in Vixie cron, a
 * larger step counts as the correction of a wrong clock.
 */
const MAX_CLOCK_STEP_MS = 3 * 60 * 60_000
/** How many successes, and how many failures, the log keeps. Two schedules may be in use. */
const KEPT_OUTCOME_COUNT = 3
/** The length up to which the name, the code and the message of an error are stored. */
const MAX_ERROR_FIELD_LENGTH = 200
/** The end of the year 9999, beyond which no calendar reaches. */
const MAX_INSTANT = 253_402_300_800_000

/** One start of a job's function. */
export interface Attempt {
  /** The fencing token of its lease, which pairs its start with its outcome. */
  readonly runId: string
  readonly scheduledAt: number
  readonly attempt: number
  readonly startedAt: number
  /** The first occurrence since the latest success, so that older records are not needed. */
  readonly dueAt: number
}

/**
 * - `defined`: a schedule is in use from now on. Its earlier occurrences were not missed.
 * - `reset`: an operator wants the current occurrence to run again.
 */
export type Entry =
  | { readonly type: 'defined' | 'reset' }
  | (Attempt & Pick<JobAttempt, 'error'> & { readonly type: 'started' | 'succeeded' | 'failed' })

/** What the metadata of a record stores as `jobRecord`. `at` is when the event happened. */
export type StoredRecord = Entry & Schedule & { readonly id: string; readonly at: number }

export type JobRecord = StoredRecord & {
  readonly owner: Partial<OwnerInfo>
  /** When the server stored it. Unlike `at`, this is right before the writer knows the time. */
  readonly writtenAt: number
  /** How much of its TTL the server has counted down. */
  readonly elapsedTtlMs: number
}

export type AttemptRecord = JobRecord & Attempt

/** The records of a job, at the time `now`. */
export interface LogSnapshot {
  readonly records: readonly JobRecord[]
  readonly now: number
  /** Whether `now` is the server's time. An empty log and etcd report none. */
  readonly isServerTime: boolean
}

/** Returns the valid records of a job's queue, oldest first. Another version may have written them. */
export function parseRecords(snapshot: QueueSnapshot | undefined, now: number): JobRecord[] {
  return (snapshot?.holders ?? []).flatMap(({ metadata, ageMs, remainingMs }) => {
    const owner = decodeOwnerInfo(metadata)
    const { jobRecord: stored, ttlMs } = owner as { jobRecord?: StoredRecord; ttlMs?: number }
    if (!stored || !isValid(stored)) return []
    for (const key of ['jobRecord', 'ttlMs']) Reflect.deleteProperty(owner, key)
    const elapsedTtlMs = typeof ttlMs === 'number' ? ttlMs - remainingMs : 0
    return { ...stored, owner, writtenAt: now - ageMs, elapsedTtlMs }
  })
}

function isValid(record: StoredRecord): boolean {
  const numbers = isAttempt(record)
    ? [record.at, record.scheduledAt, record.attempt, record.startedAt, record.dueAt]
    : [record.at]
  return (
    [record.id, record.cron, record.timeZone, isAttempt(record) ? record.runId : ''].every(
      (text) => typeof text === 'string',
    ) && numbers.every((value) => typeof value === 'number' && value >= 0 && value < MAX_INSTANT)
  )
}

function isAttempt<R extends Entry>(record: R): record is R & Attempt {
  return record.type === 'started' || record.type === 'succeeded' || record.type === 'failed'
}

/** Returns the latest record that names a schedule. */
export function findLatest(records: readonly JobRecord[]): JobRecord | undefined {
  return records.findLast((record) => record.type === 'defined' || isAttempt(record))
}

export function hasSchedule(record: Schedule | undefined, { cron, timeZone }: Schedule): boolean {
  return record?.cron === cron && record.timeZone === timeZone
}

/** What a log says about one schedule. */
export interface History {
  /** The attempts by occurrence and number. Each has its outcome, or else its start. */
  readonly attempts: readonly AttemptRecord[]
  readonly lastSuccess: AttemptRecord | undefined
  /** An attempt that is running, has crashed, or has yet to record its outcome. */
  readonly unfinished: AttemptRecord | undefined
  /** The first occurrence since the latest success, or since the schedule came into use. */
  readonly dueAt: number
}

export function summarize(
  { records, now, isServerTime }: LogSnapshot,
  schedule: Schedule,
  calendar: Calendar,
): History {
  // What a wrong clock has recorded for the distant future must not stop the job until then.
  const toleranceMs = isServerTime ? MAX_CLOCK_STEP_MS : MAX_CLOCK_SKEW_MS
  const horizon = Math.max(calendar(now).end, now + toleranceMs)
  const credible = records.filter((record) => !isAttempt(record) || record.scheduledAt < horizon)
  const attempts = selectOutcomes(credible).sort(
    (a, b) => a.scheduledAt - b.scheduledAt || a.attempt - b.attempt,
  )
  const lastSuccess = attempts.findLast(({ type }) => type === 'succeeded')
  const latest = findLatest(credible.filter((record) => hasSchedule(record, schedule)))
  const dueAt = Math.max(
    latest && isAttempt(latest) ? latest.dueAt : calendar(latest?.writtenAt ?? now).end,
    lastSuccess ? calendar(lastSuccess.scheduledAt).end : 0,
  )
  const unfinished = attempts.findLast(({ type }) => type === 'started')
  return { attempts, lastSuccess, unfinished, dueAt }
}

/** Returns one record for each attempt. A late success refutes the crash that was presumed. */
function selectOutcomes(records: readonly JobRecord[]): AttemptRecord[] {
  const attempts = records.filter(isAttempt)
  const byRank = (['started', 'failed', 'succeeded'] as const).flatMap((type) =>
    attempts.filter((record) => record.type === type),
  )
  return [...new Map(byRank.map((record) => [record.runId, record])).values()]
}

/** Returns the records that are no longer needed once the log also has this outcome. */
export function selectObsolete(
  records: readonly JobRecord[],
  outcome: Entry & Attempt,
): JobRecord[] {
  const outcomes = selectOutcomes(records).filter(({ runId }) => runId !== outcome.runId)
  const select = (type: Entry['type']): JobRecord[] => outcomes.filter((each) => each.type === type)
  const keepLast = (type: Entry['type']): JobRecord[] =>
    select(type).slice(Number(type === outcome.type) - KEPT_OUTCOME_COUNT)
  const kept = new Set([...select('started'), ...keepLast('succeeded'), ...keepLast('failed')])
  return records.filter((record) => !kept.has(record))
}

export function toJobAttempt(record: AttemptRecord): JobAttempt {
  const { scheduledAt, attempt, owner, startedAt, at, error } = record as AttemptRecord &
    Pick<JobAttempt, 'error'>
  return {
    scheduledAt: new Date(scheduledAt),
    attempt,
    owner,
    startedAt: new Date(startedAt),
    finishedAt: new Date(Math.max(at, startedAt)),
    ...(error && { error: toJobError(error, true) }),
  }
}

/** Describes a thrown value for the log. It may be anything, and so may a stored description. */
export function toJobError(
  thrown: unknown,
  includesMessage: boolean,
): NonNullable<JobAttempt['error']> {
  const fields = Object(thrown) as Partial<Record<'name' | 'code' | 'message', unknown>>
  const [name, code, message] = [
    fields.name,
    fields.code,
    includesMessage && (fields.message ?? thrown),
  ].map((value) => toSafeString(value).slice(0, MAX_ERROR_FIELD_LENGTH))
  return { name: name || 'Error', ...(code && { code }), ...(message && { message }) }
}
