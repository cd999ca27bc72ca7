/** What operators see of a job. */

import type { RetryLimit } from '../core/dispatch/retrier.ts'
import { inspectQueue, listQueues, toParticipant } from '../core/inspect.ts'
import { toSafeString } from '../core/request/format-owner.ts'
import { formatQueueName } from '../core/request/lock-types.ts'
import type { Participant } from '../core/request/owner-info.ts'
import { registerTasks } from '../primitives/background-task.ts'
import type { LockClientDependencies } from '../primitives/lockable.ts'
import { checkFullName } from '../validation/validate.ts'
import { isInterval } from './cron.ts'
import { type History, summarize } from './history.ts'
import { getLogQueueName, JobLog } from './log.ts'
import {
  type AttemptRecord,
  findLatest,
  isRemoved,
  type LogSnapshot,
  toJobAttempt,
  toJobOperation,
  tryCreateCalendar,
} from './records.ts'
import { getLastAttemptNumber, getRetryAt, isFreeShutdown } from './retries.ts'
import type { JobAttempt, JobRun, JobStatus } from './types.ts'
import { createWaitingLookup, type WaitingLookup } from './waiting-list.ts'

/** A run is overdue just before it has taken a whole period, so that the next call reports it. */
export const OVERDUE_SHARE = 0.9
/** An occurrence without an attempt counts as missed after this time. A pod needs some to start. */
const MISSED_AFTER_MS = 60_000

/** The field that a job adds to the metadata of its lock: the length of the current period. */
export interface JobLockMetadata {
  readonly jobPeriodMs?: number
}

/** Implements `Admin.inspectJob`. */
export async function inspectJob(
  dependencies: LockClientDependencies,
  name: string,
): Promise<JobStatus | undefined> {
  checkFullName(name)
  await registerTasks(dependencies.client, `job:${name}`)
  const log = new JobLog(dependencies, name)
  const isWaiting = createWaitingLookup(dependencies.client)
  return readStatus(dependencies, name, log, await log.readForMonitoring(), isWaiting)
}

/** Implements `Admin.listJobs`. */
export async function* listJobs(
  dependencies: LockClientDependencies,
  prefix: string,
): AsyncGenerator<JobStatus> {
  await registerTasks(dependencies.client, `job:${prefix}`)
  const nameOffset = getLogQueueName(dependencies, '').length
  for await (const page of listQueues(
    dependencies.client,
    [getLogQueueName(dependencies, prefix)],
    0,
  )) {
    const isWaiting = createWaitingLookup(dependencies.client)
    const reads = page.map(async (snapshot) => {
      const name = snapshot.name.slice(nameOffset)
      const log = new JobLog(dependencies, name)
      const parsed = log.parse(snapshot)
      return isRemoved(parsed.records)
        ? undefined
        : readStatus(dependencies, name, log, parsed, isWaiting)
    })
    yield* (await Promise.all(reads)).filter((status) => status !== undefined)
  }
}

/** Returns the holder of a job's lock. */
export async function readHolder(
  { client, defaults }: LockClientDependencies,
  name: string,
  retry?: RetryLimit,
): Promise<Participant | undefined> {
  const queue = formatQueueName('lock', defaults.prefix, name)
  const snapshot = await inspectQueue(client, name, queue, 0, { retry })
  const holder = snapshot?.holders[0]
  return holder && toParticipant(holder, snapshot.capacity)
}

/** Describes the holder of a lock as the run of a job. Returns `undefined` for any other holder. */
export function findJobRun(holder: Participant, now: number): JobRun | undefined {
  const { jobPeriodMs } = holder.owner as JobLockMetadata
  if (typeof jobPeriodMs !== 'number' || holder.retained) return undefined
  return toJobRun(holder, now, jobPeriodMs)
}

export function toJobRun(holder: Participant, now: number, periodMs: number): JobRun {
  const { owner, heldMs = 0, retained } = holder
  // A retained run has been aborted by `maxHold`, and its lock is about to become free.
  const isOverdue = !retained && heldMs >= OVERDUE_SHARE * periodMs
  return { owner, startedAt: new Date(now - heldMs), isOverdue }
}

/** Says why an attempt failed, as in `Error ECONNREFUSED`. */
export function describeJobFailure({ error }: { readonly error?: JobAttempt['error'] }): string {
  if (!error) return 'its process crashed, stalled or lost the server'
  if (error.name === 'Interrupted' && error.message) return `interrupted: ${error.message}`
  const kind = [error.name, error.code].filter(Boolean).join(' ')
  return error.message === undefined ? kind : `${kind}: ${error.message}`
}

/** Returns `undefined` if the name is not that of a job. */
async function readStatus(
  dependencies: LockClientDependencies,
  name: string,
  log: JobLog,
  snapshot: LogSnapshot,
  isWaiting: WaitingLookup,
): Promise<JobStatus | undefined> {
  const holder = await readHolder(dependencies, name)
  const runId = String(holder?.fencingToken)
  // An attempt records its outcome before it releases the lock. Only a read after that of the
  // holder can tell a crash from a run that has just ended.
  const mayHaveCrashed = snapshot.records.some(
    (record) => record.type === 'started' && record.runId !== runId,
  )
  const current = mayHaveCrashed ? await log.readForMonitoring() : snapshot
  const { records, now } = current
  const currentRun = holder && findJobRun(holder, now)
  const latest = findLatest(records)
  const calendar = latest && tryCreateCalendar(latest)
  if (!latest || !calendar) return currentRun && { ...EMPTY_STATUS, name, currentRun }
  const history = summarize(current, latest, calendar)
  const { attempts, period, lastAttempt, dueAt, pause, removal, triggers } = history
  // In the order in which they ran. After a schedule change, a later run may have an earlier occurrence.
  const runs = attempts.toSorted((a, b) => Number(a.runId) - Number(b.runId))
  const ended = runs.filter(
    (attempt) =>
      attempt.type !== 'started' ||
      (attempt.runId !== runId && snapshot.records.some(({ id }) => id === attempt.id)),
  )
  const successes = ended.filter(({ type }) => type === 'succeeded')
  const failures = ended.filter(({ type }) => type !== 'succeeded')
  const lastSuccess = successes.at(-1)
  const lastFailure = failures.at(-1)
  const lacksAttempt = (at: number): boolean =>
    dueAt <= at && (attempts.at(-1)?.scheduledAt ?? 0) < at
  // A job that waits for a slot still runs its current occurrence, but not the one before.
  const isMissed =
    !currentRun &&
    lacksAttempt(calendar(now - MISSED_AFTER_MS).start) &&
    (lacksAttempt(calendar(period.start - 1).start) || !(await isWaiting(log.queueName)))
  const unmended = failures.filter((failure) => !successes.some((each) => mends(each, failure)))
  // A shutdown is a failure if no replica takes over, or its occurrence ends without a success.
  const last = runs.at(-1)
  const isHandedOver = async (failure: AttemptRecord): Promise<boolean> =>
    isFreeShutdown(failure, failure.retryLimits) &&
    dueAt >= period.start &&
    (failure !== last ||
      now < failure.at + MISSED_AFTER_MS ||
      currentRun !== undefined ||
      (await isWaiting(log.queueName)))
  const isFailing = (await Promise.all(unmended.map(isHandedOver))).includes(false)
  const hasFailedLast =
    lastAttempt && lastAttempt === attempts.at(-1) && failures.includes(lastAttempt)
  const mayRetry = hasFailedLast && !pause && !removal && !currentRun
  const zoneSuffix = isInterval(latest.cron) ? '' : ` (${toSafeString(latest.timeZone)})`
  return {
    name,
    schedule: toSafeString(latest.cron.replaceAll('\t', ' ')) + zoneSuffix,
    nextAt: new Date(Math.max(period.end, history.removedUntil, pause ? 0 : history.skipsUntil)),
    dueAt: new Date(dueAt),
    isFailing,
    isMissed,
    lastSuccess: lastSuccess && toJobAttempt(lastSuccess),
    lastFailure: lastFailure && toJobAttempt(lastFailure),
    attempts: ended.toReversed().map((attempt) => ({
      ...toJobAttempt(attempt),
      outcome: attempt.type === 'succeeded' ? 'succeeded' : 'failed',
    })),
    currentRun,
    pause: pause && toJobOperation(pause),
    pendingTrigger: triggers[0] && toJobOperation(triggers[0].record),
    ...(mayRetry ? predictRetry(lastAttempt, history, now) : NO_RETRY),
  }
}

/** Whether a failure no longer counts because of a success. */
function mends(success: AttemptRecord, failure: AttemptRecord): boolean {
  // A retry that fails after a late success was needless, unlike an attempt that serves a trigger.
  if (failure.scheduledAt === success.scheduledAt && !failure.triggerIds?.length) return true
  // The rerun of one night says nothing about another.
  const isUnrelated = success.isRerun && success.scheduledAt !== failure.scheduledAt
  return !isUnrelated && Number(success.runId) > Number(failure.runId)
}

const NO_RETRY = { nextRetry: undefined, hasGivenUp: false } as const

/** Says what follows the failure of the current occurrence's last attempt. */
function predictRetry(
  failure: AttemptRecord,
  { success, period }: History,
  now: number,
): Pick<JobStatus, 'nextRetry' | 'hasGivenUp'> {
  const { retryLimits, attempt } = failure
  // Without limits, an external scheduler decides. An occurrence that has succeeded is not retried.
  if (typeof retryLimits?.maxAttempts !== 'number' || success) return NO_RETRY
  // The backoff after a crash starts when a replica notices it, which is now at the earliest.
  const at = failure.type === 'failed' ? failure.at : now
  const retryAt = getRetryAt({ ...failure, at }, retryLimits, now)
  if (!(retryAt >= 0 && retryAt < period.end)) return { nextRetry: undefined, hasGivenUp: true }
  const maxAttempts = getLastAttemptNumber(failure, retryLimits)
  return {
    nextRetry: { at: new Date(retryAt), attempt: attempt + 1, maxAttempts },
    hasGivenUp: false,
  }
}

const EMPTY_STATUS = {
  schedule: undefined,
  nextAt: undefined,
  dueAt: undefined,
  isFailing: false,
  isMissed: false,
  lastSuccess: undefined,
  lastFailure: undefined,
  attempts: [],
  pause: undefined,
  pendingTrigger: undefined,
  ...NO_RETRY,
} as const
