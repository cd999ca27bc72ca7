/** The options that `run` and `acquire` share for a busy lock, and the error that reports it. */

import { withoutRetries } from '../admin/admin.ts'
import type { QueueKind } from '../core/request/lock-types.ts'
import type { Locks } from '../locks.ts'
import { formatDuration } from '../util/format.ts'
import type { ParsedArgs } from './args.ts'
import { EXIT_CODE, ExitError, usageError } from './exit.ts'
import { formatLockDetails } from './format-lock.ts'
import { isInteractive } from './output.ts'

export const WAIT_OPTIONS = {
  wait: {
    short: 'w',
    value: 'DURATION',
    help: 'how long to wait for the lock; default: forever, or 5s if the server is unavailable',
  },
  nonblock: { short: 'n', help: 'do not wait; the same as --wait 0' },
  'conflict-exit-code': {
    short: 'E',
    value: 'N',
    help: 'exit code if the lock is held; default: 75, or 0 with --cron. 0 is silent in cron',
  },
} as const

/** What a command does if the lock is busy. */
export interface WaitPolicy {
  /** How long to wait, or `undefined` for the client's default. */
  readonly waitMs: number | undefined
  readonly conflictCode: number
  readonly isQuiet: boolean
}

/**
 * Validates the wait options.
 *
 * @param isJob - Whether `--cron` is set. By default, a job does not wait, and a skipped run is a success.
 * @throws ExitError with code 64 if the options conflict or are out of range.
 */
export function parseWaitPolicy(
  values: ParsedArgs<typeof WAIT_OPTIONS>['values'] & { readonly quiet: boolean },
  isJob = false,
): WaitPolicy {
  const { wait, nonblock, quiet } = values
  const conflictCode = values['conflict-exit-code'] ?? (isJob ? 0 : EXIT_CODE.lockHeld)
  if (nonblock && wait !== undefined)
    throw usageError('--nonblock does not wait; omit it or --wait')
  if (!Number.isInteger(conflictCode) || conflictCode > 255)
    throw usageError(`--conflict-exit-code is ${conflictCode}; use a number from 0 to 255`)
  return { waitMs: nonblock ? 0 : wait, conflictCode, isQuiet: quiet }
}

/** A conflict is silent with `--quiet`, and with `-E 0` outside a terminal (as in cron). */
export function isConflictSilent({ conflictCode, isQuiet }: WaitPolicy): boolean {
  return isQuiet || (conflictCode === 0 && !isInteractive())
}

/** Creates the error for a lock that stayed busy, with its holders and how to release it. */
export async function createConflictError(
  locks: Locks,
  name: string,
  kind: QueueKind,
  policy: WaitPolicy,
): Promise<ExitError> {
  const { waitMs, conflictCode } = policy
  if (isConflictSilent(policy)) return new ExitError(conflictCode, '')
  const outcome = waitMs ? `timed out after ${formatDuration(waitMs)}` : 'did not wait'
  const details = await describeHolders(locks, name, kind)
  return new ExitError(conflictCode, `"${name}" is held; ${outcome}${details}`)
}

/** Returns the lines that follow the error for a busy lock, or `''` if its holders are unknown. */
export async function describeHolders(
  locks: Locks,
  name: string,
  kind: QueueKind,
): Promise<string> {
  // The holder's details are optional, so a failed lookup must not change the exit code.
  const lock = await withoutRetries(locks.admin)
    .inspect(name, { kind })
    .catch(() => undefined)
  return lock ? `\n${formatLockDetails({ ...lock, waiters: [] }).trimEnd()}` : ''
}
