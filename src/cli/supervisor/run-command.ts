/**
 * Supervises a command under a lease. If the lease cannot be renewed, the command is killed before
 * another client can acquire the lock.
 */

import { setTimeout as sleep } from 'node:timers/promises'
import type { LeaseHandle } from '../../core/lease/lease-handle.ts'
import type { Lease } from '../../core/lease/lease.ts'
import { getErrorCode, getErrorMessage } from '../../errors/error-info.ts'
import type { ActiveAttempt } from '../../jobs/attempt.ts'
import { selectLeaseClocks } from '../../runtime/lease-clock.ts'
import { readMachineClockMs } from '../../runtime/runtime.ts'
import { subscribe } from '../../telemetry/subscribe.ts'
import { formatDuration, formatElapsed } from '../../util/format.ts'
import { EXIT_CODE, ExitError, type ExitStatus, getExitCode } from '../exit.ts'
import {
  type CliEvent,
  flushLog,
  logDebug,
  logInfo,
  logUnlessQuiet,
  setLogBlocking,
} from '../output.ts'
import { logAcquired, startWaitProgressReporter } from '../wait-progress.ts'
import { ChildCommand } from './child.ts'
import { type KillDeadline, KillTimer, machineClocks } from './kill-timer.ts'
import { startPauseDetector } from './pause-detector.ts'
import { suspendSelf, waitForPendingSignals } from './signals.ts'
import type { Task } from './task.ts'
import { WatchdogClient } from './watchdog-client.ts'

/** How often to check whether the processes of a terminated command have exited. */
const TREE_EXIT_POLL_MS = 20
/** How long to wait for pending log messages before the command starts, or this process stops. */
const LOG_FLUSH_MS = 100
/** The delay before reporting processes that outlive the command. Most exit sooner. */
const DESCENDANT_NOTICE_DELAY_MS = 2000
/** The failure that a job records for an error, by the exit code of that error. */
const FAILURE_BY_EXIT_CODE: Partial<Record<number, string>> = {
  [EXIT_CODE.leaseLost]: 'LEASE_LOST',
  [EXIT_CODE.notExecutable]: 'NOT_EXECUTABLE',
  [EXIT_CODE.notFound]: 'NOT_FOUND',
}

/** How long the record of a run may fail without a message, which cron would mail. */
const RECORD_NOTICE_DELAY_MS = 1000

/** The lease under which a command runs. `attempt` is set if the command is a job. */
export interface Grant {
  readonly lease: Lease
  readonly attempt?: ActiveAttempt
}

/**
 * Acquires the lock, runs the command, and releases the lock.
 *
 * @param logProgress - Logs the messages about a slow acquisition.
 * @returns The command's exit status, or the signal that aborted the acquisition or the job.
 * @throws ExitError with code 69 if the lease was lost before the command started, 79 if it was
 *   lost later or `--max-hold` elapsed, and 126 or 127 if the command could not be spawned.
 * @throws Any error from `acquire`.
 */
export async function runUnderLock(
  task: Task,
  acquire: () => Promise<Grant>,
  logProgress: typeof logInfo = logInfo,
): Promise<ExitStatus> {
  const { lockName, backend, signalHandler, isQuiet } = task
  setLogBlocking(false)
  const stopProgress = startWaitProgressReporter(isQuiet, logProgress)
  const waitOutRecentPause = startPauseDetector()
  const watchdog = new WatchdogClient(backend)
  let lease: LeaseHandle | undefined
  let attempt: ActiveAttempt | undefined
  try {
    const grant = await acquire().finally(stopProgress)
    lease = grant.lease as LeaseHandle
    // The exit code and its message report a loss.
    lease.setLossReporter(undefined)
    attempt = grant.attempt
    logAcquired(lease, `, supervisor pid ${process.pid}`)
    await flushLog(LOG_FLUSH_MS)
    await waitOutRecentPause()
    return await superviseCommand(task, lease, attempt, watchdog)
  } catch (error) {
    if (signalHandler.abortSignal.aborted && error === signalHandler.abortSignal.reason) {
      const signal = error as NodeJS.Signals
      await recordFailure(task, attempt, signal)
      return { signal }
    }
    await recordFailure(
      task,
      attempt,
      FAILURE_BY_EXIT_CODE[getExitCode(error)] ?? 'SUPERVISOR_FAILED',
    )
    if (getErrorCode(error) !== 'LEASE_LOST') throw error
    throw new ExitError(
      EXIT_CODE.unavailable,
      `"${lockName}" was lost before the command was started`,
    )
  } finally {
    if (lease) await signalHandler.enterCleanupAndAwait(lease.release())
    watchdog.stop()
  }
}

async function superviseCommand(
  task: Task,
  lease: LeaseHandle,
  attempt: ActiveAttempt | undefined,
  watchdog: WatchdogClient,
): Promise<ExitStatus> {
  const { lockName, stopSignal, signalHandler, ttlMs, maxHoldMs } = task
  const eventFields = { name: lockName, fencingToken: String(lease.fencingToken) }
  // `--max-hold` is a deadline for the command, not for the lease. Renewals continue during the
  // grace period, so the lock is released only after the command and its descendants are gone.
  const maxHoldAt = readMachineClockMs() + maxHoldMs
  const maxHoldReason = `"${lockName}" was held for its --max-hold of ${maxHoldMs < 60_000 ? formatDuration(maxHoldMs) : formatElapsed(maxHoldMs)}`
  /** Whether `--max-hold` ends before the lease is at risk, as of the last renewal. */
  let isMaxHoldFirst = false
  let hasSentSignal = false
  /** The error of the last failed renewal, formatted as a suffix for log messages. */
  let renewErrorSuffix = ''
  const terminateCommand = (log: typeof logInfo, reason: string, event: CliEvent): void => {
    hasSentSignal = true
    log(`${reason}; sending ${stopSignal} to the command`, { ...eventFields, ...event })
    child.tree.sendSignal(stopSignal)
  }
  const clocks = selectLeaseClocks(machineClocks, task.backend.policy?.pausesDuringSuspend)
  const killTimer = new KillTimer(clocks, {
    terminate(killInMs) {
      // The watchdog process would send the termination signal too. Postpone that to the kill time,
      // so that the command is signalled only once.
      const killAt = readMachineClockMs() + killInMs
      watchdog.update({ terminateAt: killAt, killAt })
      // Either message is only progress, because an error follows when the command has ended.
      if (isMaxHoldFirst)
        return terminateCommand(logUnlessQuiet, maxHoldReason, { type: 'lock.max_hold', killInMs })
      const reason = `"${lockName}" was not renewed in time${renewErrorSuffix}, and its lease expires in ${formatDuration(killInMs)}`
      terminateCommand(logUnlessQuiet, reason, { type: 'lock.at_risk', killInMs })
    },
    kill: () => void child.tree.kill(),
  })
  const computeDeadline = (): KillDeadline => {
    const expiresAt = readMachineClockMs() + lease.remainingMs
    isMaxHoldFirst = maxHoldAt + graceMs <= expiresAt
    const killAt = Math.min(expiresAt, maxHoldAt + graceMs)
    return { terminateAt: killAt - graceMs, killAt }
  }
  // Renew if much of the TTL is already used, so that the command has a full grace period.
  if (lease.remainingMs < (7 / 12) * ttlMs) await lease.renew()
  /** The time between the termination signal and KILL. A server may grant less than the TTL. */
  const graceMs = Math.min(ttlMs / 4, lease.remainingMs / 3)
  await watchdog.start({ ...computeDeadline(), signal: stopSignal })
  lease.assertHeld()
  signalHandler.abortSignal.throwIfAborted()
  killTimer.setDeadline(computeDeadline())
  let isStopPending = false
  // Start forwarding signals before spawning the command, which may stop its process group at once.
  // This call spawns a helper process (`SignalProbe`), and would block forever if the helper were
  // stopped, as by Ctrl-Z, between fork and exec.
  signalHandler.startForwardingSignals((received, wasBroadcast) => {
    if (received === 'SIGTSTP') {
      // Renewals pause while this process is stopped, so the watchdog enforces the deadline.
      child.forwardSignal(received, wasBroadcast)
      logInfo(
        `stopping; "${lockName}" is held for ${formatElapsed(lease.remainingMs)} more, then the command is terminated`,
      )
      // A stopped process cannot write in the background, so give the message a moment.
      isStopPending = true
      return void flushLog(LOG_FLUSH_MS).then(() => {
        if (!isStopPending) return
        isStopPending = false
        suspendSelf()
      })
    }
    if (received === 'SIGCONT') isStopPending = false
    // Do not resume the command after the deadline, because the lock no longer protects it.
    killTimer.fireIfDue()
    if (received !== 'SIGCONT' || !killTimer.isTerminationDue)
      child.forwardSignal(received, wasBroadcast)
  })
  const child = new ChildCommand(task, lease, attempt, watchdog.lockLivenessHandle, (identity) =>
    watchdog.update({ child: identity }),
  )
  killTimer.schedule()

  const stopWatchingFailures = subscribe('holdfast:suspended', (event) => {
    if (event.fencingToken === lease.fencingToken && event.lockName === lockName)
      renewErrorSuffix = ` (${getErrorMessage(event.error)})`
  })
  const stopWatchingRenewals = subscribe('holdfast:renew', (event) => {
    if (event.fencingToken !== lease.fencingToken || event.lockName !== lockName) return
    renewErrorSuffix = ''
    logDebug(`renewed "${lockName}"`, {
      type: 'lock.renewed',
      ...eventFields,
      ttlMs: event.remainingMs,
    })
    // Ignore a renewal that arrives after the termination deadline. The watchdog may have signalled
    // the command while this process was paused, and an interrupted command that exits with 0 must
    // not count as a success.
    if (killTimer.isTerminationDue) return
    killTimer.setDeadline(computeDeadline())
    watchdog.update(computeDeadline())
  })
  const leaseListenerRemovers = [
    lease.on('lost', () => {
      killTimer.setDeadline({ terminateAt: 0, killAt: 0 })
      killTimer.schedule()
    }),
    lease.on('release-requested', (by = 'another client') =>
      terminateCommand(logInfo, `${by} requested the release of "${lockName}"`, {
        type: 'lock.release_requested',
        by,
      }),
    ),
  ]
  const stopSupervising = (): void => {
    for (const remove of leaseListenerRemovers) remove()
    killTimer.stop()
  }

  try {
    const status = await child.exited
    const getSentSignal = (): NodeJS.Signals | undefined =>
      signalHandler.terminationSignal ?? (hasSentSignal ? stopSignal : undefined)
    const signalBeforeExit = getSentSignal()
    if (!task.ignoresDescendants && !killTimer.isTerminationDue) {
      if (signalBeforeExit) child.signalOtherGroups(signalBeforeExit)
      await waitForDescendants(child, lockName)
    }
    if (killTimer.isTerminationDue) {
      // Descendants get the same grace period as the command. The kill timer then kills the rest.
      await signalHandler.enterCleanupAndAwait(waitForTreeExit(child))
      await child.tree.kill()
      if (attempt) logJobFailure(attempt, status, 'it was terminated', logUnlessQuiet)
      const reason = isMaxHoldFirst
        ? maxHoldReason
        : `the lease on "${lockName}" was not renewed in time`
      const message = `${getLeaseLossMessage(lease) ?? reason}; the command was terminated`
      await recordFailure(task, attempt, isMaxHoldFirst && !lease.loss ? 'MAX_HOLD' : 'LEASE_LOST')
      throw new ExitError(EXIT_CODE.leaseLost, message)
    }
    stopSupervising()
    const finalStatus = attempt ? await finishJob(task, attempt, status, getSentSignal) : status
    const outcome = await signalHandler.enterCleanupAndAwait(lease.release())
    const lateLoss = attempt?.describeLateLoss()
    if (lateLoss) {
      logInfo(lateLoss)
      return finalStatus
    }
    // Check for a lost lease again, because the reply to the release may be the first sign of it. A
    // lease that expired while a job's record was being written has still covered the whole run.
    if (lease.loss && !(attempt && lease.loss.reason === 'expired'))
      throw lostBeforeEndError(lockName)
    const event = { type: 'lock.released', ...eventFields, outcome }
    const consequence = task.backend.policy?.detectsProcessExit
      ? 'the lock is freed when this process exits'
      : 'if the server stays unavailable, the lock is freed when its lease expires'
    if (outcome && outcome !== 'released')
      logInfo(`"${lockName}" is not released yet; ${consequence}`, event)
    else if (outcome) logDebug(`released "${lockName}"`, event)
    return finalStatus
  } finally {
    stopWatchingFailures()
    stopWatchingRenewals()
    stopSupervising()
  }
}

/**
 * Records the outcome of a job whose command has ended under its lease.
 *
 * @param getSentSignal - Returns the signal by which holdfast told the command to stop, if any.
 * @returns The exit status for holdfast, which is 0 only after a success.
 */
async function finishJob(
  task: Task,
  attempt: ActiveAttempt,
  status: ExitStatus,
  getSentSignal: () => NodeJS.Signals | undefined,
): Promise<ExitStatus> {
  const { lockName, signalHandler } = task
  const hasExitedWithZero = 'code' in status && status.code === 0
  const end = attempt.captureEnd()
  await waitForPendingSignals()
  // A signal that was sent after the command exited has interrupted its descendants.
  const sentSignal = getSentSignal()
  if (sentSignal) {
    // Many programs exit with 0 after a graceful shutdown, although their work is incomplete.
    logJobFailure(attempt, status, `it was interrupted by ${sentSignal}`)
    await recordFailure(task, attempt, signalHandler.terminationSignal ?? 'RELEASE_REQUESTED')
    return hasExitedWithZero ? { signal: sentSignal } : status
  }
  if (!hasExitedWithZero) {
    const [cause, code] =
      'code' in status
        ? [`exit code ${status.code}`, `EXIT_${status.code}`]
        : [status.signal, status.signal]
    logJobFailure(attempt, status, cause)
    await recordFailure(task, attempt, code)
    return status
  }
  let noticeAt = readMachineClockMs() + RECORD_NOTICE_DELAY_MS
  const reportWait = (reason: string): void => {
    if (readMachineClockMs() < noticeAt) return
    noticeAt = Infinity
    const message = `"${lockName}" has succeeded; waiting to record the run, for up to ${formatElapsed(attempt.lease.remainingMs)} (${reason})`
    logUnlessQuiet(message)
  }
  const recording = attempt.recordSuccess(end, reportWait).then(
    (problem) => ({ problem }),
    (error: unknown) => {
      throw getErrorCode(error) === 'LEASE_LOST' ? lostBeforeEndError(lockName) : error
    },
  )
  const { problem } = (await signalHandler.enterCleanupAndAwait(recording)) ?? {
    problem: `"${lockName}" has succeeded, but holdfast was terminated before the server confirmed its record. It may run again for this occurrence.`,
  }
  const eventFields = toJobEventFields(attempt)
  if (problem) logInfo(problem, { type: 'job.unconfirmed', ...eventFields })
  else
    logDebug(`recorded the success of "${lockName}"`, {
      type: 'job.succeeded',
      ...eventFields,
    })
  return status
}

/**
 * Records why a job has failed, unless it has an outcome already. Call this before the release, or
 * the next holder takes the attempt for a crash. The command line may contain secrets, so the
 * record has only a code.
 */
async function recordFailure(
  { signalHandler }: Task,
  attempt: ActiveAttempt | undefined,
  code: string,
): Promise<void> {
  if (attempt)
    await signalHandler.enterCleanupAndAwait(attempt.recordFailure({ name: 'Command', code }))
}

/** @param log - Pass `logUnlessQuiet` if an error reports the failure too. */
function logJobFailure(
  attempt: ActiveAttempt,
  status: ExitStatus,
  cause: string,
  log: typeof logInfo = logInfo,
): void {
  const name = attempt.lease.name
  // A triggered run may repeat an occurrence that is done, or belong to a paused job.
  const message = attempt.isTriggered
    ? `the triggered run of "${name}" has failed (${cause})`
    : `"${name}" is not done (${cause}), so the next call runs it again`
  log(message, {
    type: 'job.failed',
    ...toJobEventFields(attempt),
    ...status,
  })
}

function toJobEventFields({ lease, scheduledAt, number: attempt }: ActiveAttempt): object {
  return { name: lease.name, fencingToken: String(lease.fencingToken), scheduledAt, attempt }
}

function lostBeforeEndError(name: string): ExitError {
  return new ExitError(EXIT_CODE.leaseLost, `"${name}" was lost before the command ended`)
}

/**
 * Waits for descendants that outlive the command. As with flock(1), they keep the lock held, and
 * they are terminated if the lease is lost.
 */
async function waitForDescendants({ tree }: ChildCommand, name: string): Promise<void> {
  const timer = setTimeout(() => {
    const all = tree.liveNonDaemons
    // Name a topmost process. The lowest pid may be a short-lived child, because pids wrap around.
    const first = all.find(({ parentPid }) => !all.some(({ pid }) => pid === parentPid))
    if (!first) return
    const others = all.filter((each) => each !== first)
    const summary = `${first.name} (pid ${first.pid})${others.length > 0 ? ` and ${others.length} more` : ''}`
    logInfo(
      `the command exited, but left ${summary} running. "${name}" stays held while descendants run. ` +
        'Press Ctrl-C to terminate them, or use --no-wait-children to let them run without the lock',
    )
  }, DESCENDANT_NOTICE_DELAY_MS)
  await tree.waitForNonDaemons()
  clearTimeout(timer)
}

async function waitForTreeExit({ tree }: ChildCommand): Promise<void> {
  while (tree.isAlive) await sleep(TREE_EXIT_POLL_MS)
}

/** Returns why the lease was lost, or `undefined` if it was not. */
function getLeaseLossMessage({ loss }: LeaseHandle): string | undefined {
  return loss && loss.message.replace(/\.$/, '')
}
