/** `holdfast acquire NAME`: acquires a detached lease, and prints its token. */

import { isLockBusyError } from '../../errors/error-info.ts'
import type { Locks } from '../../locks.ts'
import type { DetachedLease } from '../../primitives/detached-lease.ts'
import { pollForSignals } from '../../runtime/next-tick.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand, DURATION_HELP } from '../args.ts'
import { EXIT_CODE, ExitError, usageError } from '../exit.ts'
import { checkNameHasNoPassword } from '../misplaced-url.ts'
import { closeClient, openClient } from '../open-client.ts'
import { logInfo, printResult, setLogBlocking } from '../output.ts'
import { SignalHandler } from '../supervisor/signals.ts'
import { QUIET_HELP_TEXT, TASK_OPTIONS } from '../supervisor/task.ts'
import { checkNameIsNotToken } from '../token.ts'
import { WAIT_OPTIONS, createConflictError, parseWaitPolicy } from '../wait-options.ts'
import { logAcquired, startWaitProgressReporter } from '../wait-progress.ts'

export const acquire: CliCommand = defineCommand({
  positional: 'NAME',
  summary: 'acquire and print a token',
  description: [
    'Acquire NAME as a detached lease, print its token and exit. The lock stays held until holdfast release receives that token, or --ttl elapses.',
    'Nothing renews the lease, and nothing stops your commands when it expires. If the work is a single command, prefer holdfast run. Locks are not reentrant: holdfast run with the same name waits until this lease ends.',
    'The token is a secret, and the only output on stdout. With --json, the output has name, prefix, token, fencingToken and expiresAt. If holdfast cannot write it, or is interrupted first, it releases the lock. If you discard the output, the lock stays held until it expires.',
    QUIET_HELP_TEXT,
    DURATION_HELP,
  ],
  options: {
    ttl: { value: 'DURATION', help: 'how long the lock is held without renewal; required' },
    ...WAIT_OPTIONS,
    'conflict-exit-code': {
      ...WAIT_OPTIONS['conflict-exit-code'],
      help: 'exit code if the lock is held, in which case no token is printed; default: 75',
    },
    label: TASK_OPTIONS.label,
    quiet: TASK_OPTIONS.quiet,
    verbose: TASK_OPTIONS.verbose,
    ...COMMON_OPTIONS,
  },
  examples: [
    {
      text: 'hold a lock across the steps of a pipeline',
      line: 'TOKEN=$(holdfast acquire deploy --ttl 30m) || exit',
    },
    {
      text: 'at most one alert in ten minutes',
      line: 'holdfast acquire alert --ttl 10m -n -q > /dev/null && ./alert.sh',
    },
  ],
  async execute({ values, positional: name }) {
    const { url, ttl, label } = values
    checkNameIsNotToken(name)
    checkNameHasNoPassword(name)
    if (ttl === undefined)
      throw usageError('--ttl is missing; nothing renews this lease, so set one such as --ttl 30m')
    const policy = parseWaitPolicy(values)
    const { waitMs, isQuiet } = policy
    const signalHandler = new SignalHandler()
    const { abortSignal: signal } = signalHandler
    const { locks } = await openClient(url)
    setLogBlocking(false)
    const stopProgress = startWaitProgressReporter(isQuiet || waitMs === 0)
    const startedAt = performance.now()
    try {
      const lease = await locks
        .acquire(name, { detached: true, ttl: `${ttl}ms`, label, signal, wait: waitMs })
        .finally(stopProgress)
      const waitedMs = Math.round(performance.now() - startedAt)
      const remainingMs = lease.expiresAt.getTime() - Date.now()
      logAcquired({
        name,
        fencingToken: lease.fencingToken,
        mode: 'exclusive',
        waitedMs,
        remainingMs,
      })
      await printTokenOrRelease(locks, lease, signal)
      return { code: 0 }
    } catch (error) {
      if (signal.aborted && error === signal.reason) return { signal: error as NodeJS.Signals }
      if (!isLockBusyError(error)) throw error
      throw await createConflictError(locks, name, 'lock', policy)
    } finally {
      await closeClient(locks, signalHandler)
    }
  },
})

/**
 * Hands the lease over to the caller. If that fails, releases it, because a lease whose token is
 * unknown would block the lock for its whole TTL.
 *
 * @throws `signal.reason` if a termination signal has arrived since the grant.
 * @throws ExitError with code 74 if stdout cannot be written.
 */
async function printTokenOrRelease(
  locks: Locks,
  lease: DetachedLease,
  signal: AbortSignal,
): Promise<void> {
  const { name, token, fencingToken } = lease
  // Node delivers a pending signal in the poll phase, which this waits for.
  await pollForSignals()
  if (!signal.aborted && printResult(`${token}\n`, lease)) return
  await locks.release(name, token).catch((error: unknown) => {
    logInfo(
      `"${name}" may stay held until its lease expires; to free it, use holdfast release with --force --fencing-token ${fencingToken}`,
    )
    throw error
  })
  signal.throwIfAborted()
  throw new ExitError(
    EXIT_CODE.outputFailed,
    `the token could not be written to stdout, so "${name}" was released`,
  )
}
