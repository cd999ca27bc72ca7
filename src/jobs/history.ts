/** What the records of a job's log say about one schedule, and which of them are still needed. */

import { DAY_MS } from '../util/time-units.ts'
import { type Calendar, hasFixedTimes, type Period, type Schedule } from './cron.ts'
import {
  type Attempt,
  type AttemptRecord,
  type Entry,
  findLatest,
  getOriginalAt,
  isAttempt,
  isTrigger,
  type JobRecord,
  type LogSnapshot,
  tryCreateCalendar,
} from './records.ts'
import { moveOccurrence } from './zones.ts'

/** How far another clock may be ahead without being wrong. The default of Kerberos. */
export const MAX_CLOCK_SKEW_MS: number = 5 * 60_000
/**
 * If the server's clock is set back by less than this, no fixed time of day runs again. As in Vixie
 * cron, a larger step counts as the correction of a wrong clock, and other jobs follow the clock.
 */
const MAX_CLOCK_STEP_MS = 3 * 60 * 60_000
/** How late a replica with a fast clock may be for an occurrence before the others take over. */
const TAKEOVER_DELAY_MS = 60_000
/** Keeps the time of an untrusted record within the range of a calendar. */
const MAX_CLOCK_LEAD_MS = 100 * 366 * DAY_MS
/** How many successes, and how many failures, the log keeps. Two schedules may be in use. */
const KEPT_OUTCOME_COUNT = 3
/** How long the outcome of a rerun stays, so that the command that follows it sees it. */
const RERUN_OUTCOME_MS = 60_000
/** Each is a record, which every read of the log carries. */
export const MAX_RERUNS = 100
/** etcd counts a TTL down in whole seconds. */
const TTL_RESOLUTION_MS = 1000

/** A trigger that no attempt has served yet, and the occurrence that it asks for. */
interface PendingTrigger {
  readonly record: JobRecord
  readonly scheduledAt: number
}

/** What a log says about one schedule. All occurrences are in the zone of that schedule. */
export interface History {
  /** The attempts by occurrence and number. Each has its outcome, or else its start. */
  readonly attempts: readonly AttemptRecord[]
  readonly lastSuccess: AttemptRecord | undefined
  /** An attempt that is running, has crashed, or has yet to record its outcome. */
  readonly unfinished: AttemptRecord | undefined
  /**
   * Starts with the current occurrence. That is still ahead of the clock if it has begun in a zone
   * further east.
   */
  readonly period: Period
  /** The success of the current occurrence. In a rolling deploy, it may be that of a later one. */
  readonly success: AttemptRecord | undefined
  /** The last attempt at the current occurrence. */
  readonly lastAttempt: AttemptRecord | undefined
  /** The first occurrence since the latest success, or since the schedule came into use. */
  readonly dueAt: number
  readonly pause: JobRecord | undefined
  /** The first occurrence after the last pause, or `Infinity` during one. */
  readonly skipsUntil: number
  /** The first occurrence after the last removal. */
  readonly removedUntil: number
  /** The removal that keeps a started job from the current occurrence. */
  readonly removal: JobRecord | undefined
  readonly triggers: readonly PendingTrigger[]
  /** Whether a trigger asks for the current occurrence. */
  readonly isTriggered: boolean
  /** The earlier occurrence that a trigger has asked for first. */
  readonly rerunAt: number | undefined
}

/** What one read of the log says about a job. */
export interface JobState extends LogSnapshot, History {}

/**
 * Returns the time from which recorded occurrences are ignored. What a wrong clock has recorded for
 * the distant future must not stop the job until then.
 */
function getHorizon(snapshot: LogSnapshot, { cron }: Schedule, calendar: Calendar): number {
  const { records, now, isServerTime } = snapshot
  const maxStepMs = isServerTime && hasFixedTimes(cron) ? MAX_CLOCK_STEP_MS : MAX_CLOCK_SKEW_MS
  const horizon = Math.max(calendar(now).end, now + maxStepMs)
  if (isServerTime) return horizon
  // While a replica with a fast clock keeps running the job, ignoring it would double the runs.
  // A single occurrence does not show that: its clock may have been wrong only during a boot.
  const distant = records.filter(isAttempt).filter((each) => getOriginalAt(each) >= horizon)
  const latest = distant.at(-1)
  if (!latest || distant.every(({ scheduledAt }) => scheduledAt === latest.scheduledAt))
    return horizon
  const writerNow = latest.at + latest.elapsedTtlMs
  const writerDueAt = calendar(Math.min(Math.max(latest.at, now), now + MAX_CLOCK_LEAD_MS)).end
  return writerNow < writerDueAt + TAKEOVER_DELAY_MS ? Math.max(horizon, writerDueAt) : horizon
}

export function summarize(snapshot: LogSnapshot, schedule: Schedule, calendar: Calendar): History {
  const { records, now } = snapshot
  const horizon = getHorizon(snapshot, schedule, calendar)
  // On etcd, `getOperationTime` corrects the clock of an operator.
  const credible = records.filter((record) =>
    isAttempt(record)
      ? getOriginalAt(record) < horizon
      : record.at < horizon || !snapshot.isServerTime,
  )
  const attempts = selectOutcomes(credible)
    .map((attempt) => moveAttempt(attempt, schedule))
    .sort((a, b) => a.scheduledAt - b.scheduledAt || a.attempt - b.attempt)
  const lastSuccess = attempts.findLast(({ type }) => type === 'succeeded')
  const moved = attempts.findLast(({ originalAt }) => originalAt !== undefined)
  const period = calendar(Math.max(now, moved?.scheduledAt ?? 0))
  const lastAttempt = attempts.findLast(({ scheduledAt }) => scheduledAt === period.start)

  const findDueAt = (record: JobRecord): number | undefined => moveDueAt(record, schedule, now)
  const getSkipsUntil = (record: JobRecord): number =>
    findDueAt(record) ?? calendar(getOperationTime(record, now)).end
  const pause = records.findLast(({ type }) => type === 'paused')
  const resumed = credible.findLast(({ type }) => type === 'resumed')
  const removals = credible.filter(({ type }) => type === 'removed')
  const skipsUntil = resumed ? getSkipsUntil(resumed) : 0
  const removedUntil = Math.max(0, ...removals.map(getSkipsUntil))
  const removal = removals.at(-1)
  const isRemoved = period.start < removedUntil && lastAttempt?.removalId !== removal?.id
  const latest = findLatest(credible, (record) => findDueAt(record) !== undefined)
  const triggers = selectPendingTriggers(records).map((record) => ({
    record,
    scheduledAt:
      record.type === 'rerun'
        ? (moveOccurrence(record.scheduledAt, record, schedule) ?? record.scheduledAt)
        : period.start,
  }))
  return {
    attempts,
    lastSuccess,
    unfinished: attempts.findLast(({ type }) => type === 'started'),
    period,
    success: lastSuccess && lastSuccess.scheduledAt >= period.start ? lastSuccess : undefined,
    lastAttempt,
    dueAt: Math.max(
      pause ? period.end : skipsUntil,
      removedUntil,
      (latest && findDueAt(latest)) ?? period.end,
      lastSuccess ? calendar(lastSuccess.scheduledAt).end : 0,
    ),
    pause,
    skipsUntil: pause ? Infinity : skipsUntil,
    removedUntil,
    removal: isRemoved ? removal : undefined,
    triggers,
    isTriggered: triggers.some(({ scheduledAt }) => scheduledAt === period.start),
    rerunAt: triggers.find(({ scheduledAt }) => scheduledAt < period.start)?.scheduledAt,
  }
}

/** Returns an attempt from another time zone as an attempt at the same occurrence of `schedule`. */
function moveAttempt(attempt: AttemptRecord, schedule: Schedule): AttemptRecord {
  if (attempt.timeZone === schedule.timeZone) return attempt
  const scheduledAt = moveOccurrence(attempt.scheduledAt, attempt, schedule)
  const dueAt = moveOccurrence(attempt.dueAt, attempt, schedule)
  if (scheduledAt === undefined || dueAt === undefined) return attempt
  const isMoved = scheduledAt !== getOriginalAt(attempt)
  const originalAt = isMoved ? getOriginalAt(attempt) : undefined
  return { ...attempt, timeZone: schedule.timeZone, scheduledAt, originalAt, dueAt }
}

/** Returns the first occurrence that a record leaves to be done, if `schedule` has it too. */
export function moveDueAt(record: JobRecord, schedule: Schedule, now: number): number | undefined {
  if (record.cron !== schedule.cron) return undefined
  const dueAt = isAttempt(record) ? record.dueAt : getOwnDueAt(record, now)
  return dueAt === undefined ? undefined : moveOccurrence(dueAt, record, schedule)
}

function getOwnDueAt(record: JobRecord, now: number): number | undefined {
  const calendar = tryCreateCalendar(record)
  if (!calendar) return undefined
  if (record.type === 'defined') return record.dueAt ?? calendar(record.writtenAt).end
  const { end } = calendar(getOperationTime(record, now))
  return record.type === 'removed' ? Math.max(end, record.dueAt ?? 0) : end
}

/** On etcd, `writtenAt` is by the operator's clock, which must not skip a run if it is ahead. */
export function getOperationTime({ writtenAt, elapsedTtlMs }: JobRecord, now: number): number {
  return Math.min(writtenAt, now - elapsedTtlMs + TTL_RESOLUTION_MS)
}

export function findAttemptOfTrigger(
  records: readonly JobRecord[],
  triggerId: string,
): AttemptRecord | undefined {
  return records.filter(isAttempt).findLast((attempt) => serves(attempt, triggerId))
}

function serves({ triggerIds }: Attempt, triggerId: string): boolean {
  return Array.isArray(triggerIds) && triggerIds.includes(triggerId)
}

/** A removal cancels the triggers before it at once, while their records go one by one. */
export function selectPendingTriggers(records: readonly JobRecord[]): JobRecord[] {
  return records
    .slice(records.findLastIndex(({ type }) => type === 'removed') + 1)
    .filter((record) => isTrigger(record) && !findAttemptOfTrigger(records, record.id))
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
  { records, attempts, lastSuccess }: Pick<LogSnapshot, 'records'> & History,
  outcome: Entry & Attempt,
): JobRecord[] {
  const outcomes = selectOutcomes(records).filter(({ runId }) => runId !== outcome.runId)
  const select = (type: Entry['type']): AttemptRecord[] =>
    outcomes.filter((each) => each.type === type)
  const keepLast = (type: Entry['type']): AttemptRecord[] =>
    select(type).slice(Number(type === outcome.type) - KEPT_OUTCOME_COUNT)
  // After a clock was set back, the latest occurrence may not be among the last ones recorded.
  const latest = [lastSuccess, attempts.findLast(({ runId }) => runId !== outcome.runId)]
  // Each removal can be lost, so an outcome stays until the records that it supersedes are gone.
  // Without it, a start would look like a crash, and a trigger would be pending again.
  const superseding = outcomes.filter((each) =>
    records.some((other) =>
      isAttempt(other) ? other.runId === each.runId && other !== each : serves(each, other.id),
    ),
  )
  const reruns = outcomes.filter(({ isRerun }) => isRerun)
  const recent = reruns.filter(({ at }) => at > outcome.startedAt - RERUN_OUTCOME_MS)
  // Without the success of its rerun, a failure would count again.
  const mending = keepLast('failed').map(({ scheduledAt }) =>
    reruns.findLast((each) => each.type === 'succeeded' && each.scheduledAt === scheduledAt),
  )
  const kept = [
    latest,
    superseding,
    recent.slice(-MAX_RERUNS),
    mending,
    select('started'),
    keepLast('succeeded'),
    keepLast('failed'),
  ]
  const keptIds = new Set(kept.flat().map((record) => record?.id))
  return records.filter((record) => {
    if (isTrigger(record))
      return serves(outcome, record.id) || findAttemptOfTrigger(records, record.id)
    return isAttempt(record) ? !keptIds.has(record.id) : record.type === 'defined'
  })
}
