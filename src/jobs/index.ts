/**
 * Scheduled jobs.
 *
 * | File               | Responsibility                                          |
 * | ------------------ | ------------------------------------------------------- |
 * | `scheduler.ts`     | when a started job makes an attempt                     |
 * | `coordinator.ts`   | whether an attempt may begin, for every kind of trigger |
 * | `cron.ts`          | the occurrences of a schedule                           |
 * | `zones.ts`         | which of them are the same in two time zones            |
 * | `slots.ts`         | how many attempts a client makes at once                |
 * | `attempt.ts`       | the outcome of one attempt                              |
 * | `log.ts`           | the records on the server, which `records.ts` defines   |
 * | `history.ts`       | what those records mean                                 |
 * | `retries.ts`       | which attempts count, and when the next one is due      |
 * | `known-records.ts` | what a client writes back after a loss of data          |
 * | `reporter.ts`      | events and warnings                                     |
 * | `status.ts`        | what operators see                                      |
 * | `waiting-list.ts`  | which jobs they see waiting for a slot                  |
 * | `operations.ts`    | what operators do                                       |
 * | `follow.ts`        | what has become of an operator's trigger                |
 * | `wake-ups.ts`      | how idle replicas learn of an operation                 |
 */

import type { ClientServices } from '../core/client-services.ts'
import type { InternalLease } from '../core/lease/lease-handle.ts'
import { getEnclosingLocksOfClient } from '../core/lock-context.ts'
import { formatQueueName } from '../core/request/lock-types.ts'
import { ClosedError, HoldfastError, LeaseLostError } from '../errors/errors.ts'
import { replaceTask } from '../primitives/background-task.ts'
import {
  abortRemainingWork,
  runAndRelease,
  warnOfLossAfterCommit,
} from '../primitives/critical-section.ts'
import type { LockClientDependencies } from '../primitives/lockable.ts'
import { onAbort } from '../util/abort.ts'
import { checkArguments } from '../validation/check-arguments.ts'
import { parseDuration } from '../validation/duration.ts'
import { checkNotGenerator, finishWork } from '../validation/unfinished-work.ts'
import { warnIfWaitInSeconds } from '../validation/unit-warning.ts'
import { checkOptionNames } from '../validation/validate.ts'
import type { ActiveAttempt } from './attempt.ts'
import { JobCoordinator } from './coordinator.ts'
import { JobScheduler, parseStartOptions } from './scheduler.ts'
import { Slot } from './slots.ts'
import type { Job, JobContext, JobOptions, JobResult, JobRunOptions } from './types.ts'

const RUN_OPTION_NAMES: ReadonlySet<string> = new Set(['wait'])
const OVERDUE_ADVICE = 'If such a run is normal, set maxHold to the longest acceptable time.'

const leasesOfRuns = new WeakSet<InternalLease>()

/** Implements `Locks.job`. */
export function createJob<T>(
  dependencies: LockClientDependencies,
  name: string,
  options: JobOptions,
  fn: (context: JobContext) => T | Promise<T>,
): Job<T> {
  checkNotGenerator(fn)
  const { client } = dependencies
  let scheduler: JobScheduler | undefined
  const coordinator = new JobCoordinator(dependencies, name, options, (code, message) => {
    client.log.warn(code, code === 'JOB_OVERDUE' ? `${message} ${OVERDUE_ADVICE}` : message)
    if (code === 'JOB_FAILED' || code === 'JOB_MISSED') scheduler?.forwardWarning(code, message)
  })
  const callsInProgress = new Set<Promise<unknown>>()

  async function beginAndRun(runOptions: JobRunOptions = {}): Promise<JobResult<T>> {
    checkArguments(arguments, ['options'], "run({ wait: '10s' })")
    checkOptionNames(runOptions, RUN_OPTION_NAMES)
    const wait = runOptions.wait ?? undefined
    warnIfWaitInSeconds(client.log, wait)
    const waitMs = wait === undefined ? wait : parseDuration(wait, 'wait')
    // A job that runs another one would wait for its own slot.
    const isNested = getEnclosingLocksOfClient(client).some(({ lease }) => leasesOfRuns.has(lease))
    const slot = isNested ? undefined : new Slot(client, coordinator.logQueueName)
    try {
      const attempt = await coordinator.beginAttempt(waitMs, undefined, slot)
      return attempt.status === 'active' ? await runAttempt(client, attempt, fn) : attempt
    } finally {
      slot?.release()
    }
  }

  const job: Job<T> = {
    start(startOptions = {}) {
      checkArguments(arguments, ['options'], 'start({ attempts: 3, onError })')
      const policy = parseStartOptions(startOptions)
      if (client.shutdown.isClosed) throw new ClosedError(name)
      const runScheduled = (attempt: ActiveAttempt): Promise<JobResult<T>> =>
        runAttempt(client, attempt, fn, true)
      scheduler = replaceTask(client, {
        kind: 'job',
        name,
        start: (predecessor) =>
          new JobScheduler(client, coordinator, policy, runScheduled, predecessor),
      })
      return job
    },
    async stop() {
      scheduler?.stop()
      coordinator.stopRetrying()
      // A run of this job, or of the one that it replaces, is waiting for this call.
      const enclosing = getEnclosingLocksOfClient(client).flatMap(({ lease }) => lease.parts)
      // An election or a semaphore of the same name has another queue, and blocks no run.
      const queueName = formatQueueName('lock', dependencies.defaults.prefix, name)
      if (enclosing.some(({ heldLock }) => heldLock.ref.name === queueName)) return
      await scheduler?.ended
      while (callsInProgress.size > 0) await Promise.allSettled(callsInProgress)
    },
    run(...args) {
      const call = beginAndRun(...args)
      callsInProgress.add(call)
      return call.finally(() => callsInProgress.delete(call))
    },
  }
  return job
}

/** @param isFailureLogged - Whether the caller logs a rejection, and names a lost lease there. */
async function runAttempt<T>(
  client: ClientServices,
  attempt: ActiveAttempt,
  fn: (context: JobContext) => T | Promise<T>,
  isFailureLogged = false,
): Promise<JobResult<T>> {
  const { lease, isTriggered } = attempt
  leasesOfRuns.add(lease)
  const stopWatchingExit = lease.addInternalListener('exiting', () =>
    client.log.warn(
      'JOB_FAILED',
      `"${lease.name}" was interrupted, because the process is exiting. To let a run finish, await job.stop() first.`,
    ),
  )
  const stopWatchingRequests = lease.on('release-requested', (requester) =>
    lease.interrupt(createStoppedError(lease.name, requester)),
  )
  // A function that hangs ends only after its lock is free, whose next holder would presume a crash.
  const stopWatchingLoss = lease.addInternalListener(
    'lost',
    () => void attempt.recordFailure(lease.loss, lease.signal),
  )
  // The process may be gone before a slow function ends, and the shutdown would count as a crash.
  const stopWatchingShutdown = onAbort(lease.signal, () => {
    const { reason } = lease.signal
    if (reason instanceof ClosedError) void attempt.recordFailure(reason, lease.signal)
  })
  let returned: { readonly result: T } | undefined
  let endsWithCommit = false
  let result: JobResult<T> | undefined
  let finishing: Promise<JobResult<T>> | undefined
  const finish = async (value: T): Promise<JobResult<T>> => {
    result = { status: 'ran', scheduledAt: attempt.scheduledAt, value }
    // Without this, a shutdown during a server restart would let another replica repeat the run.
    client.shutdown.extendGracePeriod(Promise.allSettled([running]))
    const problem = await attempt.recordSuccess(attempt.captureEnd())
    // Synchronous, because many programs call `process.exit` as soon as the job has ended.
    if (problem) client.log.warnSync('JOB_COMPLETION_UNCONFIRMED', problem)
    return result
  }
  const work = async (): Promise<JobResult<T>> => {
    const { scheduledAt, number } = attempt
    const { signal } = lease
    const value = await fn({ scheduledAt, attempt: number, isTriggered, signal, lease })
    const unfinished = finishWork(lease.name, value)
    if (unfinished) await unfinished
    returned = { result: value }
    endsWithCommit = lease.transactions?.hasJustCommitted === true
    stopWatchingExit()
    stopWatchingRequests()
    stopWatchingLoss()
    stopWatchingShutdown()
    // After a termination signal, the signals of the leases abort a moment later.
    if (client.shutdown.isTerminating) lease.interrupt(new ClosedError())
    // A function that was told to stop may have returned without finishing its work.
    lease.signal.throwIfAborted()
    lease.assertHeld()
    finishing = finish(value)
    return finishing
  }
  const recordAndRethrow = async (error: unknown): Promise<never> => {
    // The next holder of the lock would take an attempt without an outcome for a crash. The record
    // reads the signal before the abort, which would make the error look like an interruption.
    const recording = attempt.recordFailure(error, lease.signal)
    abortRemainingWork(lease, error)
    await recording
    await attempt.handOver()
    throw error
  }
  const running = runAndRelease(
    client,
    lease,
    () => work().catch(recordAndRethrow),
    isFailureLogged,
  )
  try {
    return await running
  } catch (error) {
    // With a short `grace`, a lost lease rejects `running` before the outcome is decided.
    const success = await finishing?.catch(() => undefined)
    const lateLoss = attempt.describeLateLoss()
    // A lease that expired after the function had returned has still covered the whole run.
    if (success && !lateLoss) return success
    if (result && endsWithCommit && lease.loss) {
      warnOfLossAfterCommit(client, lease.loss)
      return result
    }
    if (success && lateLoss) {
      client.log.warnSync('LEASE_LOST', lateLoss)
      return success
    }
    // The function has outlived its lease, or has never started.
    await attempt.recordFailure(error, lease.signal)
    throw returned && error instanceof LeaseLostError ? error.withOutcome(returned) : error
  }
}

/** Creates the abort reason of a job's `signal` for an operator's request to release its lock. */
function createStoppedError(name: string, requester = 'another client'): HoldfastError {
  const message = `${requester} has requested the release of "${name}". Stop; this attempt counts as failed.`
  return new HoldfastError('STOPPED', name, message)
}
