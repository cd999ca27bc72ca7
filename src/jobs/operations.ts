/** What operators do to a job: pause, resume, trigger and remove it. */

import { listQueues } from '../core/inspect.ts'
import { ArgumentRangeError, ArgumentTypeError, HoldfastError } from '../errors/errors.ts'
import { registerTasks } from '../primitives/background-task.ts'
import type { LockClientDependencies } from '../primitives/lockable.ts'
import { describeValue, didYouMean } from '../util/describe-value.ts'
import {
  checkFullName,
  checkOptionNames,
  checkOptionalString,
  isDate,
} from '../validation/validate.ts'
import type { Calendar, Period } from './cron.ts'
import { type History, MAX_RERUNS, selectPendingTriggers, summarize } from './history.ts'
import { getLogQueueName, JobLog } from './log.ts'
import {
  findLatest,
  getRecordTtlMs,
  isAttempt,
  isTrigger,
  type JobRecord,
  type LogSnapshot,
  type Operation,
  parseRecords,
  PAUSE_TTL_MS,
  RECORD_RETENTION_MS,
  tryCreateCalendar,
} from './records.ts'
import type { JobOperationOptions, JobTriggerOptions } from './types.ts'
import { wakeReplicas } from './wake-ups.ts'
import { moveOccurrence } from './zones.ts'

/** Limits the search for a close match. */
const MAX_SEARCHED_JOBS = 10_000
/** A calendar needs an earlier occurrence, and a record has no negative time. */
const EARLIEST_RERUN = Date.UTC(1980, 0)
const OPTION_NAMES: ReadonlySet<string> = new Set(['reason', 'operator'])
const TRIGGER_OPTION_NAMES: ReadonlySet<string> = new Set([...OPTION_NAMES, 'scheduledAt'])

/** What it takes to follow a trigger. */
export interface StoredTrigger {
  readonly id: string
  readonly type: Operation['type']
  /** The last attempt before it, or 0. */
  readonly lastRunId: number
}

/** Implements `Admin.pauseJob`. */
export async function pauseJob(
  dependencies: LockClientDependencies,
  name: string,
  options: JobOperationOptions,
): Promise<boolean> {
  checkOptions(options, OPTION_NAMES)
  const job = await readKnownJob(dependencies, name, options)
  const pause = findPause(job)
  // A stored pause is written again, because a failed call may still remove its record: a pause
  // that is retracted, or a resume that is delayed. Without a new reason, the record is a copy.
  await append(job, { type: 'paused' }, options.reason?.trim() ? undefined : pause)
  // A trigger from before the pause must not override it.
  await remove(job, ['paused', 'triggered', 'rerun'])
  await wakeReplicas(dependencies.client, job.log.queueName)
  return !pause
}

/** Implements `Admin.resumeJob`. */
export async function resumeJob(
  dependencies: LockClientDependencies,
  name: string,
): Promise<boolean> {
  const job = await readKnownJob(dependencies, name)
  // The record would skip an occurrence that is due, or hide one that was missed.
  if (!findPause(job)) return false
  await append(job, { type: 'resumed' })
  await remove(job, ['paused', 'resumed'])
  await wakeReplicas(dependencies.client, job.log.queueName)
  return true
}

/** Implements `Admin.triggerJob`. */
export async function triggerJob(
  dependencies: LockClientDependencies,
  name: string,
  options: JobTriggerOptions,
): Promise<StoredTrigger> {
  checkOptions(options, TRIGGER_OPTION_NAMES)
  const requestedAt = parseScheduledAt(options.scheduledAt)
  const job = await readKnownJob(dependencies, name, options)
  const operation: Operation =
    requestedAt === undefined ? { type: 'triggered' } : planRerun(job, requestedAt)
  const id = await append(job, operation)
  // The new trigger replaces those that are pending, so that the log does not grow.
  if (operation.type === 'triggered') await remove(job, ['triggered'])
  await wakeReplicas(dependencies.client, job.log.queueName)
  const runIds = job.records.filter(isAttempt).map(({ runId }) => Number(runId))
  return { id, type: operation.type, lastRunId: Math.max(0, ...runIds) }
}

function parseScheduledAt(scheduledAt: unknown): number | undefined {
  if (scheduledAt === undefined) return undefined
  if (isDate(scheduledAt) && !Number.isNaN(Number(scheduledAt))) return Number(scheduledAt)
  const value = isDate(scheduledAt) ? 'an invalid Date' : describeValue(scheduledAt)
  throw new ArgumentTypeError(
    `scheduledAt is ${value}; pass a Date, such as new Date('2027-01-05T02:00Z')`,
  )
}

/** @throws `RangeError` if the time is no past occurrence, or too many reruns are pending. */
function planRerun(job: KnownJob, requestedAt: number): Operation {
  const { name, records, schedule } = job
  if (!schedule)
    throw new ArgumentRangeError(`"${name}" has a schedule that this version cannot read`)
  const { calendar, history } = schedule
  const { period } = history
  const findPeriod = (at: number): Period =>
    calendar(Math.max(EARLIEST_RERUN, Math.min(at, period.start)))
  const isOccurrence = findPeriod(requestedAt).start === requestedAt
  const scheduledAt = isOccurrence
    ? requestedAt
    : (findInEarlierZone(job, requestedAt) ?? requestedAt)
  const { start, end } = findPeriod(scheduledAt)
  if (start !== scheduledAt) {
    const format = (at: number): string => new Date(at).toISOString()
    const nearest =
      start === period.start
        ? `the latest is ${format(start)}`
        : `the nearest are ${format(start)} and ${format(end)}`
    throw new ArgumentRangeError(
      `scheduledAt is ${format(requestedAt)}, which is no past occurrence of "${name}"; ${nearest}`,
    )
  }
  const pending = selectPendingTriggers(records).filter(({ type }) => type === 'rerun')
  if (pending.length >= MAX_RERUNS)
    throw new ArgumentRangeError(
      `"${name}" has ${MAX_RERUNS} pending triggers with a scheduledAt, which is the limit; wait until some have run`,
    )
  return { type: 'rerun', scheduledAt, originalAt: requestedAt }
}

/** The status and the warnings show a night from before a change of the zone with its old time. */
function findInEarlierZone(
  { records, latest, schedule, now }: KnownJob,
  at: number,
): number | undefined {
  if (at > now) return undefined
  const attempt = schedule?.history.attempts.find(({ originalAt }) => originalAt === at)
  const others = records.filter(({ timeZone }) => timeZone !== latest.timeZone)
  return (
    attempt?.scheduledAt ?? others.map((other) => moveOccurrence(at, other, latest)).find(Boolean)
  )
}

/** Implements `Admin.removeJob`. */
export async function removeJob(dependencies: LockClientDependencies, name: string): Promise<void> {
  const read = await readJob(dependencies, name, {})
  const { log, records } = read
  const removal = records.findLast(({ type }) => type === 'removed')
  const job = await toKnownJob(read, findLatest(records) ?? removal)
  // A removed job gets a new record too, for a replica that was started since but is cut off.
  await append(job, { type: 'removed', dueAt: findDueAtAfterRemoval(job) })
  for (const record of records) await log.removeDurably(record)
  // A job that is still started then comes back at once, and can be operated again.
  await wakeReplicas(dependencies.client, log.queueName)
}

/** An attempt may be ahead of this clock, and of the occurrences in the latest record's zone. */
function findDueAtAfterRemoval({ schedule }: KnownJob): number | undefined {
  if (!schedule) return undefined
  const { attempts, removedUntil } = schedule.history
  const last = attempts.at(-1)
  return Math.max(removedUntil, last ? schedule.calendar(last.scheduledAt).end : 0)
}

interface ReadJob extends LogSnapshot {
  readonly dependencies: LockClientDependencies
  readonly name: string
  readonly log: JobLog
  readonly options: JobOperationOptions
}

interface KnownJob extends ReadJob {
  /** The record that has the job's schedule. */
  readonly latest: JobRecord
  /** Absent if this version cannot read that schedule. */
  readonly schedule: { readonly calendar: Calendar; readonly history: History } | undefined
}

function checkOptions(options: JobOperationOptions, names: ReadonlySet<string>): void {
  checkOptionNames(options, names)
  checkOptionalString(options.reason, 'reason')
  checkOptionalString(options.operator, 'operator')
}

async function readJob(
  dependencies: LockClientDependencies,
  name: string,
  options: JobOperationOptions,
): Promise<ReadJob> {
  checkFullName(name)
  await registerTasks(dependencies.client, `job:${name}`)
  const log = new JobLog(dependencies, name)
  return { ...(await log.readConsistently()), dependencies, name, log, options }
}

async function readKnownJob(
  dependencies: LockClientDependencies,
  name: string,
  options: JobOperationOptions = {},
): Promise<KnownJob> {
  const job = await readJob(dependencies, name, options)
  return toKnownJob(job, findLatest(job.records))
}

/** @throws `JOB_NOT_FOUND` without a record. */
async function toKnownJob(job: ReadJob, latest: JobRecord | undefined): Promise<KnownJob> {
  const { dependencies, name } = job
  if (!latest) {
    const advice =
      (await suggestName(dependencies, name)) ||
      '. A job is known once a program has started or run it.'
    throw new HoldfastError('JOB_NOT_FOUND', name, `there is no job "${name}"${advice}`)
  }
  const calendar = tryCreateCalendar(latest)
  const schedule = calendar && { calendar, history: summarize(job, latest, calendar) }
  return { ...job, latest, schedule }
}

/** Looks for a typo, and for the name with the `prefix` of an application. */
async function suggestName(dependencies: LockClientDependencies, name: string): Promise<string> {
  const queuePrefix = getLogQueueName(dependencies, '')
  const names: string[] = []
  try {
    for await (const page of listQueues(dependencies.client, [queuePrefix], 0)) {
      const jobs = page.filter((queue) => findLatest(parseRecords(queue, 0)))
      names.push(...jobs.map((queue) => queue.name.slice(queuePrefix.length)))
      if (names.length >= MAX_SEARCHED_JOBS) break
    }
  } catch {
    // The user may lack the permission to list. The job is unknown in any case.
  }
  const others = names.filter((each) => each !== name)
  const prefixed = others.find((each) => each.endsWith(name))
  return didYouMean(name, others) || (prefixed ? `; did you mean ${prefixed}?` : '')
}

function findPause({ records }: KnownJob): JobRecord | undefined {
  return records.findLast(({ type }) => type === 'paused')
}

/** Returns the ID of the new record, which has the time, reason and owner of `original`, if set. */
async function append(job: KnownJob, operation: Operation, original?: JobRecord): Promise<string> {
  const { dependencies, log, latest, now, options } = job
  const { cron, timeZone } = latest
  const id = dependencies.client.timing.runtime.token()
  const operator = options.operator ? { label: options.operator } : undefined
  const { at, reason, owner } = (original as (JobRecord & Operation) | undefined) ?? {
    at: now,
    reason: options.reason,
    owner: operator,
  }
  const stored = { ...operation, id, cron, timeZone, at, reason }
  const anonymous = { host: undefined, pid: undefined, user: undefined }
  try {
    const ttlMs = getTtlMs(operation, job)
    await log.append({ stored, ttlMs, ...(owner && { owner: { ...anonymous, ...owner } }) })
  } catch (error) {
    // A write that is only delayed could undo the operator's next call.
    log.retract(stored)
    throw error
  }
  return id
}

function getTtlMs(operation: Operation, { schedule, now }: KnownJob): number {
  if (operation.type === 'paused') return PAUSE_TTL_MS
  // A trigger expires before the record of any attempt, so it cannot become pending again.
  if (isTrigger(operation) || !schedule) return RECORD_RETENTION_MS
  return getRecordTtlMs(schedule.calendar, now)
}

async function remove({ log, records }: KnownJob, kinds: readonly string[]): Promise<void> {
  for (const record of records) if (kinds.includes(record.type)) await log.removeDurably(record)
}
