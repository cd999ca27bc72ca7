/** What operators do to a job: pause, resume, trigger and remove it. */
import { listQueues, pollQueueSnapshots } from '../core/inspect.ts'
import { HoldfastError } from '../errors.ts'
import { didYouMean } from '../util/format.ts'
import { DAY_MS } from '../util/time-units.ts'
import { checkName, checkOptionNames, checkOptionalString } from '../util/validate.ts'
import { registerTasks } from '../primitives/background-task.ts'
import type { LockClientDependencies } from '../primitives/lockable.ts'
import { getLogQueueName, JobLog } from './log.ts'
import type { AttemptRecord, JobRecord, LogSnapshot, Operation } from './records.ts'
import { findAttemptOfTrigger, findLatest, getRecordTtlMs } from './records.ts'
import { RECORD_RETENTION_MS, tryCreateCalendar } from './records.ts'
import type { JobOperationOptions } from './types.ts'
import { wakeReplicas } from './wake-ups.ts'

/** Each record needs a TTL, but a pause must not end by itself. */
const PAUSE_TTL_MS = 10 * 366 * DAY_MS
/** Limits the search for a close match. */
const MAX_SEARCHED_JOBS = 10_000
const OPTION_NAMES: ReadonlySet<string> = new Set(['reason', 'operator'])

/** Implements `Admin.pauseJob`. */
export async function pauseJob(
  scope: LockClientDependencies,
  name: string,
  options: JobOperationOptions,
): Promise<boolean> {
  const job = await readKnownJob(scope, name, options)
  const pause = findPause(job)
  // A stored pause is written again, because a failed call may still remove its record: a pause
  // that is retracted, or a resume that is delayed. Without a new reason, the record is a copy.
  await append(job, 'paused', options.reason === undefined ? pause : undefined)
  // A trigger from before the pause must not override it.
  await remove(job, ['paused', 'triggered'])
  await wakeReplicas(scope.client, job.log.queueName)
  return !pause
}

/** Implements `Admin.resumeJob`. */
export async function resumeJob(scope: LockClientDependencies, name: string): Promise<boolean> {
  const job = await readKnownJob(scope, name)
  // The record would skip an occurrence that is due, or hide one that was missed.
  if (!findPause(job)) return false
  await append(job, 'resumed')
  await remove(job, ['paused', 'resumed'])
  await wakeReplicas(scope.client, job.log.queueName)
  return true
}

/** Implements `Admin.triggerJob`, and returns the ID of the trigger. */
export async function triggerJob(
  scope: LockClientDependencies,
  name: string,
  options: JobOperationOptions,
): Promise<string> {
  const job = await readKnownJob(scope, name, options)
  const id = await append(job, 'triggered')
  // The new trigger replaces those that are pending, so that the log does not grow.
  await remove(job, ['triggered'])
  await wakeReplicas(scope.client, job.log.queueName)
  return id
}

/** Implements `Admin.removeJob`. */
export async function removeJob(scope: LockClientDependencies, name: string): Promise<void> {
  const { log, records } = await readKnownJob(scope, name)
  for (const record of records) await log.removeDurably(record)
  // A job that is still started then comes back at once, and can be operated again.
  await wakeReplicas(scope.client, log.queueName)
}

/** Returns the attempt that serves a trigger, or `undefined` if none starts until `signal` aborts. */
export async function waitForTriggeredAttempt(
  scope: LockClientDependencies,
  name: string,
  triggerId: string,
  signal: AbortSignal,
): Promise<AttemptRecord | undefined> {
  const log = new JobLog(scope, name)
  for await (const snapshot of pollQueueSnapshots(scope.client, name, log.queueName, { signal })) {
    const attempt = findAttemptOfTrigger(log.parse(snapshot).records, triggerId)
    if (attempt) return attempt
  }
  return undefined
}

interface KnownJob extends LogSnapshot {
  readonly scope: LockClientDependencies
  readonly log: JobLog
  readonly latest: JobRecord
  readonly options: JobOperationOptions
}

/** @throws `JOB_NOT_FOUND` if the server has no record of the job. */
async function readKnownJob(
  scope: LockClientDependencies,
  name: string,
  options: JobOperationOptions = {},
): Promise<KnownJob> {
  checkName(name)
  checkOptionNames(options, OPTION_NAMES)
  checkOptionalString(options.reason, 'reason')
  checkOptionalString(options.operator, 'operator')
  await registerTasks(scope.client, `job:${name}`)
  const log = new JobLog(scope, name)
  const snapshot = await log.readConsistently()
  const latest = findLatest(snapshot.records)
  if (latest) return { ...snapshot, scope, log, latest, options }
  const advice =
    (await suggestName(scope, name)) || '. A job is known once a program has started or run it.'
  throw new HoldfastError('JOB_NOT_FOUND', name, `there is no job "${name}"${advice}`)
}

/** Looks for a typo, and for the name with the `prefix` of an application. */
async function suggestName(scope: LockClientDependencies, name: string): Promise<string> {
  const queuePrefix = getLogQueueName(scope, '')
  const names: string[] = []
  try {
    for await (const page of listQueues(scope.client, [queuePrefix], 0)) {
      names.push(...page.map((queue) => queue.name.slice(queuePrefix.length)))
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
async function append(
  job: KnownJob,
  type: Operation['type'],
  original?: JobRecord,
): Promise<string> {
  const { scope, log, latest, now, options } = job
  const { cron, timeZone } = latest
  const id = scope.client.timing.runtime.token()
  const operator = options.operator ? { label: options.operator } : undefined
  const { at, reason, owner } = (original as (JobRecord & Operation) | undefined) ?? {
    at: now,
    reason: options.reason,
    owner: operator,
  }
  const stored = { type, id, cron, timeZone, at, reason }
  const anonymous = { host: undefined, pid: undefined, user: undefined }
  try {
    const ttlMs = getTtlMs(type, job)
    await log.append({ stored, ttlMs, ...(owner && { owner: { ...anonymous, ...owner } }) })
  } catch (error) {
    // A write that is only delayed could undo the operator's next call.
    log.retract(stored)
    throw error
  }
  return id
}

function getTtlMs(type: Operation['type'], { latest, now }: KnownJob): number {
  if (type === 'paused') return PAUSE_TTL_MS
  // A trigger expires before the record of any attempt, so it cannot become pending again.
  const calendar = type === 'resumed' && tryCreateCalendar(latest)
  return calendar ? getRecordTtlMs(calendar, now) : RECORD_RETENTION_MS
}

async function remove({ log, records }: KnownJob, types: readonly string[]): Promise<void> {
  for (const record of records) if (types.includes(record.type)) await log.removeDurably(record)
}
