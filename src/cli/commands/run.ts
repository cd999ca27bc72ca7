/** `holdfast run NAME -- command…`: holds a lock while a command runs. */
import { findJobSelfConflictError } from '../../observability/deadlock-detector.ts'
import { stripControlChars, formatDuration } from '../../util/format.ts'
import type { Lease } from '../../core/lease.ts'
import { isCompletedJob } from '../../core/owner-info.ts'
import type { LockStatus } from '../../locks.ts'
import { isLockBusyError } from '../../util/error-info.ts'
import type { CliCommand } from '../args.ts'
import { COMMON_OPTIONS, DURATION_HELP, defineCommand } from '../args.ts'
import { closeClient, warnIfDefaultBackend } from '../open-client.ts'
import { EXIT_CODE, ExitError, usageError } from '../exit.ts'
import { runUnderLock } from '../supervisor/run-command.ts'
import { CHILD_ENV_HELP_TEXT, TASK_OPTIONS, createTaskAndOpenClient } from '../supervisor/task.ts'
import { formatLockDetails } from '../format-lock.ts'
import { isInteractive } from '../output.ts'

export const run: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'hold a lock while a command runs',
  description: [
    'Hold the lock NAME while the command runs. Without --url or HOLDFAST_URL, the lock is local to the current user on this machine.',
    'If the lease cannot be renewed, holdfast terminates the command and its descendants before another process can acquire the lock. It sends --signal, and then KILL after a quarter of --ttl (7.5 s by default).',
    'With --every, the command is a periodic job. After it exits with 0, further runs are skipped until 90% of DURATION has elapsed since it started. A failed or interrupted run does not count, so schedule the job more often than its period. If the job is running or done, holdfast exits with 0 immediately.',
    CHILD_ENV_HELP_TEXT,
    DURATION_HELP,
  ],
  options: {
    wait: {
      short: 'w',
      value: 'DURATION',
      help: 'how long to wait for the lock; default: forever, or 5s if the server is unavailable',
    },
    nonblock: { short: 'n', help: 'do not wait; the same as --wait 0' },
    'conflict-exit-code': {
      short: 'E',
      value: 'N',
      help: 'exit code if the lock is held; default: 75, or 0 with --every. 0 is silent in cron',
    },
    shared: { short: 's', help: 'acquire a shared (read) lock' },
    permits: { short: 'p', value: 'K/N', help: 'acquire K permits of a semaphore that has N' },
    every: { value: 'DURATION', help: 'run as a job that succeeds once per period, such as 1d' },
    ...TASK_OPTIONS,
    ...COMMON_OPTIONS,
  },
  hasChildCommand: true,
  examples: [
    {
      text: 'a cron job once on three hosts',
      line: 'holdfast run job --url redis://my-redis --every 1d -- ./job.sh',
    },
    {
      text: 'in cron, skip this run if the last one is still running',
      line: 'holdfast run sync -n -E 0 -- ./sync.sh',
    },
    {
      text: 'at most two at a time on this machine',
      line: 'holdfast run gpu --permits 1/2 --wait 10m -- ./train.sh',
    },
    {
      text: 'a shell one-liner',
      line: "holdfast run backup -- sh -c 'tar c data | gzip > data.tgz'",
    },
  ],
  async execute(args) {
    const { url, shared, permits, nonblock, every: everyMs } = args.values
    const isJob = everyMs !== undefined
    const conflictCode = args.values['conflict-exit-code'] ?? (isJob ? 0 : EXIT_CODE.lockHeld)
    const isNonBlocking = nonblock || isJob
    if (isNonBlocking && args.values.wait !== undefined)
      throw usageError(`${nonblock ? '--nonblock' : '--every'} does not wait; omit it or --wait`)
    const waitMs = isNonBlocking ? 0 : args.values.wait
    const modeFlags = [shared && '--shared', permits && '--permits', isJob && '--every'].filter(
      Boolean,
    )
    // A job needs an exclusive lock: concurrent holders would each run it.
    if (modeFlags.length > 1)
      throw usageError(`${modeFlags.join(' and ')} are mutually exclusive; use only one`)
    if (!Number.isInteger(conflictCode) || conflictCode > 255)
      throw usageError(`--conflict-exit-code is ${conflictCode}; use a number from 0 to 255`)
    // A periodic job (`--every`) is usually scheduled on several machines, so warn if no URL is set
    // and the lock is local to this machine.
    if (isJob) warnIfDefaultBackend(url)

    const task = await createTaskAndOpenClient(url, args)
    const { lockName, locks, signalHandler } = task
    const acquire = async (): Promise<Lease> => {
      const options = {
        signal: signalHandler.abortSignal,
        ...(waitMs === undefined ? {} : { wait: waitMs }),
      }
      if (permits)
        return locks
          .semaphore(lockName, permits.capacity)
          .acquire({ ...options, permits: permits.count })
      return (shared ? locks.readWriteLock(lockName).readLock() : locks.mutex(lockName)).acquire(
        options,
      )
    }
    try {
      // A non-blocking attempt prints no progress messages, even if it is slow.
      return await runUnderLock(
        { ...task, jobPeriodMs: everyMs, isQuiet: task.isQuiet || waitMs === 0 },
        acquire,
      )
    } catch (error) {
      if (!isLockBusyError(error)) throw error
      const inspect = (): Promise<LockStatus | undefined> =>
        locks.inspect(lockName, { kind: permits ? 'semaphore' : 'lock' })
      const selfDeadlock = isJob
        ? await findJobSelfConflictError(lockName, async () => (await inspect())?.holders)
        : undefined
      if (selfDeadlock)
        throw new ExitError(EXIT_CODE.lockHeld, stripControlChars(selfDeadlock.message))
      // A skipped run is silent with --quiet, and with -E 0 outside a terminal (as in cron).
      if (task.isQuiet || (conflictCode === 0 && !isInteractive()))
        throw new ExitError(conflictCode, '')
      // The holder's details are optional, so a failed lookup must not change the exit code.
      const queue = await inspect().catch(() => undefined)
      throw new ExitError(conflictCode, formatConflict(lockName, queue, waitMs))
    } finally {
      await closeClient(locks, signalHandler)
    }
  },
})

function formatConflict(
  name: string,
  queue: LockStatus | undefined,
  waitMs: number | undefined,
): string {
  const state = queue?.holders.every(isCompletedJob) ? 'done' : 'held'
  const outcome = waitMs ? `timed out after ${formatDuration(waitMs)}` : 'did not wait'
  const details = queue ? `\n${formatLockDetails({ ...queue, waiters: [] }).trimEnd()}` : ''
  return `"${stripControlChars(name)}" is ${state}; ${outcome}${details}`
}
