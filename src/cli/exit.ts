/** Exit codes, and how the program ends: with a code or by a signal. */
import { constants } from 'node:os'
import { codeOf } from '../util/error-info.ts'

export const EXIT = {
  usage: 64,
  unavailable: 69,
  ourBug: 70,
  held: 75,
  denied: 77,
  config: 78,
  lost: 79,
  notExecutable: 126,
  notFound: 127,
} as const

/** All exit codes, as --help prints them, and the errors of the library that lead to them. */
export const EXITS: readonly (readonly [code: string | number, when: string, errors?: string])[] = [
  ['0', 'success. run and lead end as their command did, even by the same signal'],
  [EXIT.usage, 'wrong arguments', 'INVALID_ARGUMENT CAPACITY_MISMATCH'],
  [
    EXIT.unavailable,
    'the server cannot be reached or used',
    'UNAVAILABLE NOT_REPLICATED STORE_NOT_FOUND STORE_FULL STORE_CORRUPT UNKNOWN',
  ],
  [EXIT.ourBug, 'a bug in holdfast'],
  [
    EXIT.held,
    'somebody else has the lock; holdfast run -E changes this code',
    'LOCK_HELD WAIT_TIMEOUT FORCE_RELEASED',
  ],
  [EXIT.denied, 'the server refused access', 'PERMISSION_DENIED'],
  [
    EXIT.config,
    'a wrong URL, a setting that endangers the locks, or a Node.js that is too old',
    'INVALID_CONFIG INCOMPATIBLE_VERSION STORE_MISMATCH',
  ],
  [
    EXIT.lost,
    'the lock was lost while the command ran, whatever the command exited with',
    'LEASE_LOST',
  ],
  [EXIT.notExecutable, 'the command cannot be executed'],
  [EXIT.notFound, 'the command was not found'],
  ['130, 143', 'INT or TERM ended holdfast'],
]

/** A process ends with a code or by a signal. */
export type Ending = { readonly code: number } | { readonly signal: NodeJS.Signals }

/** Ends the program with a line for people and a code for scripts. An empty message is not printed. */
export class ExitError extends Error {
  readonly exitCode: number

  constructor(exitCode: number, message: string) {
    super(message)
    this.exitCode = exitCode
  }
}

export function usageError(message: string): ExitError {
  return new ExitError(EXIT.usage, message)
}

/** The exit code for an error. An unknown error gets 70: a bug in holdfast. */
export function exitCodeOf(error: unknown): number {
  if (error instanceof ExitError) return error.exitCode
  const [code] =
    EXITS.find(([, , errors]) => errors?.split(' ').includes(codeOf(error) ?? '-')) ?? []
  return Number(code ?? EXIT.ourBug)
}

/**
 * A shell stops its script only if we die by the signal itself, and only then does systemd call it a normal end. For other signals, the
 * exit code says enough, and our core file does not overwrite that of the command.
 */
const PASSED_ON: readonly NodeJS.Signals[] = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGPIPE']

/** Ends this process as the command ended, so that our parent process sees the same. */
export async function end(ending: Ending): Promise<never> {
  if ('code' in ending) process.exit(ending.code)
  const { signal } = ending
  if (PASSED_ON.includes(signal)) {
    process.removeAllListeners(signal)
    process.kill(process.pid, signal)
    // We get here if the signal does nothing. The kernel protects the first process of a container from it.
    await new Promise((resolve) => setTimeout(resolve, 200))
  }
  process.exit(128 + constants.signals[signal])
}
