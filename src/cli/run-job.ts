/** `holdfast run --cron`: maps the decisions of `JobCoordinator` to messages and exit codes. */

import { getErrorMessage } from '../errors/error-info.ts'
import { JobCoordinator } from '../jobs/coordinator.ts'
import { createCalendar, resolveSchedule, type ScheduleOptions } from '../jobs/cron.ts'
import type { JobWarner } from '../jobs/reporter.ts'
import type { JobSkip } from '../jobs/types.ts'
import { getDependencies } from '../locks.ts'
import { redactTokens } from '../util/escape.ts'
import { EXIT_CODE, ExitError, type ExitStatus, getExitCode, usageError } from './exit.ts'
import { describeOverdueRun, describeSkip } from './format-job.ts'
import { logDebug, logInfo, logUnlessUnattended } from './output.ts'
import { type Grant, runUnderLock } from './supervisor/run-command.ts'
import type { Task } from './supervisor/task.ts'
import { describeHolders, isConflictSilent, type WaitPolicy } from './wait-options.ts'

const EVENT_TYPE_BY_WARNING = {
  JOB_OVERDUE: 'job.overdue',
  JOB_FAILED: 'job.crashed',
  JOB_MISSED: 'job.missed',
  JOB_CLOCK_SKEW: 'note',
} as const

/**
 * Validates `--cron` and `--time-zone`.
 *
 * @returns `undefined` if the command is not a job.
 * @throws ExitError with code 64 if the expression or the zone is invalid, or they conflict.
 */
export function parseSchedule(
  cron: string | undefined,
  timeZone: string | undefined,
): ScheduleOptions | undefined {
  if (cron === undefined) {
    if (timeZone !== undefined) throw usageError('--time-zone requires --cron')
    return undefined
  }
  const schedule = { cron, timeZone }
  try {
    createCalendar(resolveSchedule(schedule))
  } catch (error) {
    if (getExitCode(error) !== EXIT_CODE.usage) throw error
    throw usageError(
      redactTokens(getErrorMessage(error))
        .replace(/^cron\b/, '--cron')
        .replace(/^timeZone\b/, '--time-zone')
        .replace(/^unknown time zone/, '--time-zone is the unknown zone'),
    )
  }
  return schedule
}

/**
 * Runs the task's command, unless the job is running, done or paused.
 *
 * @throws ExitError with the exit code of a skip. See also `runUnderLock`.
 */
export function runJob(
  task: Task,
  schedule: ScheduleOptions,
  policy: WaitPolicy,
): Promise<ExitStatus> {
  const { lockName: name, locks, signalHandler } = task
  let isRunning = false
  const warn: JobWarner = (code, message) => {
    const event = { type: EVENT_TYPE_BY_WARNING[code], name }
    if (code !== 'JOB_OVERDUE') return logInfo(message, event)
    // The overdue run of another process is reported as the error of the skip.
    if (!isRunning || task.maxHoldMs < Infinity) return
    logInfo(`${message} To limit a run, use --max-hold`, event)
  }
  const job = new JobCoordinator(getDependencies(locks), name, schedule, warn)
  const beginAttempt = async (): Promise<Grant> => {
    const attempt = await job.beginAttempt(policy.waitMs, signalHandler.abortSignal)
    if (attempt.status !== 'active') {
      signalHandler.abortSignal.throwIfAborted()
      throw await reportSkip(task, attempt, policy)
    }
    isRunning = true
    return { lease: attempt.lease, attempt }
  }
  return runUnderLock(task, beginAttempt, logUnlessUnattended)
}

/** Logs why the job was skipped, and returns the error that ends the process. */
async function reportSkip(
  { lockName: name, locks }: Task,
  skip: JobSkip,
  policy: WaitPolicy,
): Promise<ExitError> {
  const { conflictCode } = policy
  const event = { type: 'job.skipped', name, ...skip }
  if (skip.status !== 'running' || !skip.isOverdue) {
    const log = isConflictSilent(policy) ? logDebug : logInfo
    log(describeSkip(name, skip), event)
    return new ExitError(conflictCode, '')
  }
  logDebug(describeSkip(name, skip), event)
  const details = await describeHolders(locks, name, 'lock')
  return new ExitError(
    conflictCode || EXIT_CODE.lockHeld,
    `${describeOverdueRun(name, skip)}. If it hangs, and no --max-hold ends it, holdfast show prints the steps that stop it${details}`,
  )
}
