/** `holdfast run NAME -- command…`: holds a lock while a command runs. */

import { statSync } from 'node:fs'
import { isAbsolute } from 'node:path'
import type { Lease } from '../../core/lease/lease.ts'
import { isLockBusyError } from '../../errors/error-info.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand, DURATION_HELP } from '../args.ts'
import { usageError } from '../exit.ts'
import { closeClient } from '../open-client.ts'
import { logInfo } from '../output.ts'
import { parseSchedule, runJob } from '../run-job.ts'
import { runUnderLock } from '../supervisor/run-command.ts'
import {
  CHILD_ENV_HELP_TEXT,
  QUIET_HELP_TEXT,
  TASK_OPTIONS,
  createTaskAndOpenClient,
} from '../supervisor/task.ts'
import { WAIT_OPTIONS, createConflictError, parseWaitPolicy } from '../wait-options.ts'

export const run: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'hold a lock while a command runs',
  description: [
    'Hold the lock NAME while the command runs. Set --url or HOLDFAST_URL to your server, or to file: for a lock that covers only you on this machine.',
    "Only one command runs under the lock: your shell runs whatever follows &&, ; or | without it. To lock several steps, write -- sh -c 'a && b'.",
    'If the lease cannot be renewed, holdfast terminates the command and its descendants before another process can acquire the lock. It sends --signal, and then KILL after a quarter of --ttl (7.5 s by default).',
    'With --max-hold, holdfast terminates the command in the same way after that time, releases the lock, and exits with 79.',
    'With --cron, the command is a job that succeeds at most once per occurrence of EXPR, unless the server loses data, as in a Sentinel failover. holdfast does not wait for an occurrence: crontab or a Kubernetes CronJob calls it, and it runs the latest one. The command receives that time in HOLDFAST_SCHEDULED_AT, in ISO 8601, and the number of the attempt, from 1, in HOLDFAST_ATTEMPT. After holdfast job trigger, HOLDFAST_TRIGGERED is 1. An interval, such as @every 35m, counts from the Unix epoch and takes no --time-zone.',
    'A run succeeds if the command exits with 0 and holdfast has not signaled it to stop. Any other run is recorded as a failure, and the next call tries again. If the job is running, done or paused, holdfast exits with 0, and is silent in cron. With --wait, it first waits for a run in progress, and takes over if that run fails.',
    'A run that has taken 90% of the time between two occurrences is overdue. Its own holdfast process reports that unless it has a --max-hold, and each skipped call prints it and exits with 75.',
    CHILD_ENV_HELP_TEXT,
    QUIET_HELP_TEXT,
    DURATION_HELP,
  ],
  options: {
    ...WAIT_OPTIONS,
    wait: {
      ...WAIT_OPTIONS.wait,
      help: 'how long to wait; default: forever, 0 with --cron, and in both cases 5s if the server is unavailable',
    },
    shared: { short: 's', help: 'acquire a shared (read) lock' },
    permits: { short: 'p', value: 'K/N', help: 'acquire K permits of a semaphore with limit N' },
    cron: {
      value: 'EXPR',
      help: "run as a job that succeeds once per occurrence, such as '30 2 * * 1-5', @daily or '@every 35m'",
    },
    'time-zone': {
      value: 'ZONE',
      help: "the time zone of --cron, such as Europe/Berlin; default: UTC, not the host's",
    },
    ...TASK_OPTIONS,
    ...COMMON_OPTIONS,
  },
  hasChildCommand: true,
  examples: [
    {
      text: 'a cron job once on three hosts',
      line: 'holdfast run job --url redis://my-redis --cron @daily -- ./job.sh',
    },
    {
      text: 'once for 2:30 local time on each weekday, for at most an hour',
      line: "holdfast run report --cron '30 2 * * 1-5' --time-zone Europe/Berlin --max-hold 1h -- ./report.sh",
    },
    {
      text: 'in cron, skip this run if the last one is still running',
      line: 'holdfast run sync -n -E 0 -- ./sync.sh',
    },
    {
      text: 'at most two at a time on this machine',
      line: 'holdfast run gpu --url file: --permits 1/2 --wait 10m -- ./train.sh',
    },
    {
      text: 'a shell one-liner',
      line: "holdfast run backup -- sh -c 'tar c data | gzip > data.tgz'",
    },
  ],
  async execute(args) {
    const { url, shared, permits, cron, 'time-zone': timeZone } = args.values
    const schedule = parseSchedule(cron, timeZone)
    const isJob = schedule !== undefined
    const policy = parseWaitPolicy(args.values, isJob)
    const { waitMs } = policy
    const modeFlags = [shared && '--shared', permits && '--permits', isJob && '--cron'].filter(
      Boolean,
    )
    // A job needs an exclusive lock: concurrent holders would each run it.
    if (modeFlags.length > 1)
      throw usageError(`${modeFlags.join(' and ')} are mutually exclusive; use only one`)

    if (isPathOfFile(args.positional))
      logInfo(
        `"${args.positional}" is only a name: holdfast does not lock that file, so programs that use flock on it are not excluded. Move all of them to holdfast, with a name that is not a path`,
      )
    // A non-blocking attempt prints no progress messages, even if it is slow.
    const isQuiet = policy.isQuiet || (isJob ? !waitMs : waitMs === 0)
    const task = { ...(await createTaskAndOpenClient(url, args)), isQuiet }
    const { lockName, locks, signalHandler } = task
    const acquire = async (): Promise<Lease> => {
      const options = {
        signal: signalHandler.abortSignal,
        // It is normal for a command to take long, and the supervisor enforces `--max-hold`.
        maxHold: Infinity,
        wait: waitMs,
      }
      if (permits)
        return locks
          .semaphore(lockName, permits.limit)
          .acquire({ ...options, permits: permits.count })
      return (shared ? locks.readWriteLock(lockName).readLock() : locks.mutex(lockName)).acquire(
        options,
      )
    }
    try {
      if (schedule) return await runJob(task, schedule, policy)
      return await runUnderLock(task, async () => ({ lease: await acquire() }))
    } catch (error) {
      // A busy lock is an error for a job only if the job runs under that lock itself.
      if (isJob || !isLockBusyError(error)) throw error
      throw await createConflictError(locks, lockName, permits ? 'semaphore' : 'lock', policy)
    } finally {
      await closeClient(locks, signalHandler)
    }
  },
})

/** Whether a name is probably the lock file of a command line that was written for flock(1). */
function isPathOfFile(name: string): boolean {
  try {
    return isAbsolute(name) && statSync(name).isFile()
  } catch {
    // Any name is valid, also one that is no path, or that this user may not look up.
    return false
  }
}
