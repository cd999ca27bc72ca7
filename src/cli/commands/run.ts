/** `holdfast run NAME -- command…`: holds a lock while a command runs. */
import { getDependencies } from '../../locks.ts'
import { JobCoordinator } from '../../primitives/job.ts'
import { logInfo } from '../output.ts'
import type { Grant } from '../supervisor/run-command.ts'
import { stripControlChars } from '../../util/format.ts'
import type { Lease } from '../../core/lease.ts'
import type { LockStatus } from '../../locks.ts'
import { isLockBusyError } from '../../util/error-info.ts'
import type { CliCommand } from '../args.ts'
import { COMMON_OPTIONS, DURATION_HELP, defineCommand } from '../args.ts'
import { closeClient, warnIfDefaultBackend } from '../open-client.ts'
import { ExitError, usageError } from '../exit.ts'
import { runUnderLock } from '../supervisor/run-command.ts'
import { CHILD_ENV_HELP_TEXT, TASK_OPTIONS, createTaskAndOpenClient } from '../supervisor/task.ts'
import { WAIT_OPTIONS, createConflictError, parseWaitPolicy } from '../wait-options.ts'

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
    ...WAIT_OPTIONS,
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
    const { url, shared, permits, every: everyMs } = args.values
    const isJob = everyMs !== undefined
    const policy = parseWaitPolicy(args.values, isJob)
    const { waitMs } = policy
    const modeFlags = [shared && '--shared', permits && '--permits', isJob && '--every'].filter(
      Boolean,
    )
    // A job needs an exclusive lock: concurrent holders would each run it.
    if (modeFlags.length > 1)
      throw usageError(`${modeFlags.join(' and ')} are mutually exclusive; use only one`)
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
    const claimJob = async (every: number): Promise<Grant> => {
      const job = new JobCoordinator(getDependencies(locks), lockName, { every }, (message) =>
        logInfo(stripControlChars(message)),
      )
      const claim = await job.claim(signalHandler.abortSignal)
      if (claim.status !== 'claimed') throw new ExitError(policy.conflictCode, '')
      return { lease: claim.lease, claim }
    }
    try {
      // A non-blocking attempt prints no progress messages, even if it is slow.
      return await runUnderLock({ ...task, isQuiet: task.isQuiet || waitMs === 0 }, async () =>
        isJob ? claimJob(everyMs) : { lease: await acquire() },
      )
    } catch (error) {
      if (!isLockBusyError(error)) throw error
      const inspect = (): Promise<LockStatus | undefined> =>
        locks.inspect(lockName, { kind: permits ? 'semaphore' : 'lock' })
      throw await createConflictError(lockName, policy, inspect)
    } finally {
      await closeClient(locks, signalHandler)
    }
  },
})
