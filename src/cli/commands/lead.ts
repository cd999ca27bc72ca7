/** `holdfast lead NAME -- command…`: runs a command whenever this process is the leader. */

import { setTimeout as sleep } from 'node:timers/promises'
import { getErrorCode } from '../../errors/error-info.ts'
import { WarningLimiter } from '../../log/warning-limiter.ts'
import { shouldRetryCampaign } from '../../primitives/should-retry-campaign.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { subscribe } from '../../telemetry/subscribe.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand, DURATION_HELP } from '../args.ts'
import { EXIT_CODE, type ExitStatus, getExitCode } from '../exit.ts'
import { closeClient } from '../open-client.ts'
import { logDebug, logInfo } from '../output.ts'
import { runUnderLock } from '../supervisor/run-command.ts'
import {
  CHILD_ENV_HELP_TEXT,
  createTaskAndOpenClient,
  QUIET_HELP_TEXT,
  type Task,
  TASK_OPTIONS,
} from '../supervisor/task.ts'

/** The minimum time between two campaigns. Limits the restart rate of a crashing command. */
const MIN_CAMPAIGN_INTERVAL_MS = 5000

export const lead: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'run a command on one leader',
  description: [
    'Run the command while this process is the leader of the election NAME. Candidates that use the same server elect one leader.',
    'If leadership is lost, holdfast terminates the command before another candidate can be elected. After the command exits, or is terminated by --max-hold, holdfast campaigns again. Once it has joined the election, it also outlasts any error of the server. After TERM or INT, it waits for the command to exit, hands over and exits.',
    CHILD_ENV_HELP_TEXT,
    QUIET_HELP_TEXT,
    DURATION_HELP,
  ],
  options: { ...TASK_OPTIONS, ...COMMON_OPTIONS },
  hasChildCommand: true,
  examples: [
    {
      text: 'one scheduler among all pods',
      line: 'holdfast lead scheduler --url redis://my-redis -- ./scheduler.sh',
    },
  ],
  async execute(args) {
    const { url } = args.values
    const task = await createTaskAndOpenClient(url, args)
    const { locks, signalHandler } = task
    const election = locks.election(task.lockName)
    let hasJoined = false
    const markJoined = (): void => void (hasJoined = true)
    const unsubscribe = subscribe('holdfast:queued', markJoined)
    const limiter = new WarningLimiter(realRuntime)
    const handleError = (error: unknown): ExitStatus => {
      if (signalHandler.terminationSignal || !shouldRetryCampaign(error, hasJoined))
        return logTransientErrorOrThrow(task, error)
      if (limiter.reserve(error.code)) logInfo(`campaigning again after an error: ${error.message}`)
      return { code: getExitCode(error) }
    }
    try {
      for (;;) {
        const startedAt = realRuntime.monotonicMs()
        const status = await runUnderLock(task, async () => {
          const lease = await election.acquire({
            wait: Infinity,
            signal: signalHandler.abortSignal,
          })
          markJoined()
          return { lease }
        }).catch(handleError)
        if (signalHandler.terminationSignal) return status
        const cause = 'code' in status ? status.code : status.signal
        logDebug(`"${task.lockName}": the term ended (${cause})`)
        signalHandler.enterLockWaitPhase()
        const backoffMs = MIN_CAMPAIGN_INTERVAL_MS - (realRuntime.monotonicMs() - startedAt)
        // The sleep rejects only on a termination signal, which the next statement handles.
        await sleep(Math.max(0, backoffMs), undefined, { signal: signalHandler.abortSignal }).catch(
          () => {},
        )
        const signal = signalHandler.terminationSignal as NodeJS.Signals | undefined
        if (signal) return { signal }
      }
    } finally {
      unsubscribe()
      await closeClient(locks, signalHandler)
    }
  },
})

/** Logs a lost lease, an outage or a force release. Rethrows any other error. */
function logTransientErrorOrThrow({ lockName, signalHandler }: Task, error: unknown): ExitStatus {
  const code = getExitCode(error)
  const isForceReleased = getErrorCode(error) === 'FORCE_RELEASED'
  const isTransient =
    isForceReleased || code === EXIT_CODE.leaseLost || code === EXIT_CODE.unavailable
  if (signalHandler.terminationSignal || !isTransient) throw error
  logInfo(
    isForceReleased
      ? `an operator removed this candidate from "${lockName}"; campaigning again from the back of the queue`
      : (error as Error).message,
  )
  return { code }
}
