/** Exit codes, and process termination with a code or by a signal. */

import { constants } from 'node:os'
import { getErrorCode } from '../errors/error-info.ts'
import { StoreRemovedError } from '../errors/errors.ts'

/** The CLI's exit codes. 64 to 78 follow sysexits(3), and 126 and 127 follow the shell. */
export const EXIT_CODE = {
  jobFailed: 1,
  usage: 64,
  unavailable: 69,
  internalError: 70,
  outputFailed: 74,
  lockHeld: 75,
  permissionDenied: 77,
  invalidConfig: 78,
  leaseLost: 79,
  notExecutable: 126,
  notFound: 127,
} as const

type ExitCodeRow = readonly [code: string | number, meaning: string, errorCodes?: string]

/** Every exit code, with its help text and the library error codes that map to it. */
export const EXIT_CODE_TABLE: readonly ExitCodeRow[] = [
  [
    '0',
    'success; run propagates the exit code or signal of the command, as does lead after TERM or INT',
  ],
  [EXIT_CODE.jobFailed, 'job trigger: the attempt has failed'],
  [EXIT_CODE.usage, 'invalid arguments, or an unknown job', 'INVALID_ARGUMENT JOB_NOT_FOUND'],
  [
    EXIT_CODE.unavailable,
    'the backend is unavailable or unusable',
    'UNAVAILABLE NOT_REPLICATED STORE_FULL STORE_CORRUPT UNKNOWN',
  ],
  [EXIT_CODE.internalError, 'internal error (a bug in holdfast)'],
  [
    EXIT_CODE.outputFailed,
    'ls, show, schema or acquire could not write to stdout; acquire has released the lock',
  ],
  [
    EXIT_CODE.lockHeld,
    'the lock is held by another process, a run of the job is overdue, or job trigger --follow has timed out; -E changes this code for run and acquire',
    'LOCK_BUSY FORCE_RELEASED',
  ],
  [EXIT_CODE.permissionDenied, 'authentication or authorization failed', 'PERMISSION_DENIED'],
  [
    EXIT_CODE.invalidConfig,
    'missing or invalid URL, unsafe server setting, or unsupported Node.js version',
    'INVALID_CONFIG INCOMPATIBLE_VERSION',
  ],
  [
    EXIT_CODE.leaseLost,
    'the lease was lost or --max-hold elapsed while the command ran, regardless of its exit code; or the token for renew or release does not hold the lock',
    'LEASE_LOST',
  ],
  [EXIT_CODE.notExecutable, 'the command cannot be executed'],
  [EXIT_CODE.notFound, 'the command was not found'],
  ['130, 143', 'holdfast was terminated by INT or TERM, or a job was interrupted by that signal'],
]

/** How a process ended: with an exit code, or by a signal. */
export type ExitStatus = { readonly code: number } | { readonly signal: NodeJS.Signals }

/** Makes the CLI print a message, unless it is empty, and exit with the given code. */
export class ExitError extends Error {
  readonly exitCode: number

  constructor(exitCode: number, message: string) {
    super(message)
    this.exitCode = exitCode
  }
}

export function usageError(message: string): ExitError {
  return new ExitError(EXIT_CODE.usage, message)
}

/** Maps an error to an exit code. An unrecognized error counts as an internal error (70). */
export function getExitCode(error: unknown): number {
  if (error instanceof ExitError) return error.exitCode
  // Unlike after other configuration errors, the next attempt may succeed.
  if (error instanceof StoreRemovedError) return EXIT_CODE.unavailable
  const libraryCode = getErrorCode(error) ?? '-'
  const row = EXIT_CODE_TABLE.find(([, , errorCodes]) =>
    errorCodes?.split(' ').includes(libraryCode),
  )
  return Number(row?.[0] ?? EXIT_CODE.internalError)
}

/**
 * Signals that the CLI re-raises on itself. A shell aborts its script, and systemd records a clean
 * stop, only if the process dies by the signal. Other signals become exit code 128 + n, so that a
 * core dump of the CLI does not overwrite that of the command.
 */
const RERAISED_SIGNALS: readonly NodeJS.Signals[] = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGPIPE']

/** Terminates this process so that its parent observes the given exit code or signal. */
export async function exitWith(status: ExitStatus): Promise<never> {
  // Node waits at exit for a blocked write to stderr. A termination signal must be able to end that.
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.removeAllListeners(signal)
  if ('code' in status) process.exit(status.code)
  const { signal } = status
  if (RERAISED_SIGNALS.includes(signal)) {
    process.removeAllListeners(signal)
    process.kill(process.pid, signal)
    // Wait for the signal to end this process. As PID 1 of a container, the process survives the
    // signal, and exits with code 128 + n instead.
    await new Promise((resolve) => setTimeout(resolve, 200))
  }
  process.exit(128 + constants.signals[signal])
}
