/** The options that `run` and `lead` share, and the task that is built from them. */

import { spawn } from 'node:child_process'
import { IS_WINDOWS } from '../../runtime/platform.ts'
import type { ParsedArgs } from '../args.ts'
import { usageError } from '../exit.ts'
import { checkNameHasNoPassword } from '../misplaced-url.ts'
import { type CliClient, COMMAND_TTL_MS, openClient } from '../open-client.ts'
import { listInheritedFds } from './processes.ts'
import { SignalHandler } from './signals.ts'

export const TASK_OPTIONS = {
  ttl: {
    value: 'DURATION',
    help: 'how long the lease lasts without renewal; default: 30s, or 10m with a local store',
  },
  'max-hold': {
    value: 'DURATION',
    help: 'terminate the command after this time',
  },
  signal: { value: 'SIG', help: 'the signal that stops the command; default: TERM' },
  'no-wait-children': {
    short: 'o',
    help: 'release the lock when the command exits, even if its child processes are still running',
  },
  label: { value: 'TEXT', help: 'a description of the holder, shown by ls, show and ui' },
  quiet: { short: 'q', help: 'hide only progress and normal outcomes' },
  verbose: { short: 'v', help: 'log each acquire, renewal and release' },
} as const

export const CHILD_ENV_HELP_TEXT =
  'The command receives the environment variables HOLDFAST_NAME, HOLDFAST_MODE and HOLDFAST_FENCING_TOKEN. holdfast itself writes only to stderr.'

export const QUIET_HELP_TEXT =
  '--quiet hides only progress and normal outcomes, such as a wait for a busy lock. It never hides an error or a warning, such as a lost lease, a long outage or a deadlock.'

/** A command to run under a lock, with its lock client and settings. */
export interface Task extends CliClient {
  readonly lockName: string
  readonly command: readonly string[]
  /** Spawns the command. On Windows, Node's `spawn` cannot run batch files such as `npx.cmd`. */
  readonly spawn: typeof spawn
  /** The lease TTL. The grace period between `stopSignal` and KILL is at most a quarter of it. */
  readonly ttlMs: number
  /** How long the command may run before it is sent `stopSignal`, or `Infinity`. */
  readonly maxHoldMs: number
  readonly stopSignal: NodeJS.Signals
  /** Whether to release the lock when the command exits, even if descendants are running. */
  readonly ignoresDescendants: boolean
  /** Descriptors to pass to the command in addition to stdin, stdout and stderr. */
  readonly inheritedFds: readonly number[]
  readonly isQuiet: boolean
  readonly signalHandler: SignalHandler
}

/**
 * Builds a task from parsed arguments, installs signal handlers and opens the lock client.
 *
 * @param url - The value of `--url`.
 */
export async function createTaskAndOpenClient(
  url: string | undefined,
  { values, positional, childCommand }: ParsedArgs<typeof TASK_OPTIONS>,
): Promise<Task> {
  const { ttl, signal = 'SIGTERM', label, quiet, 'max-hold': maxHoldMs = Infinity } = values
  checkNameHasNoPassword(positional)
  if (maxHoldMs === 0)
    throw usageError('--max-hold is 0; use a longer time, or omit it for no limit')
  return {
    lockName: positional,
    command: childCommand,
    spawn: IS_WINDOWS ? (await import('cross-spawn')).spawn : spawn,
    // The grace period does not grow on a backend whose default lease is longer.
    ttlMs: ttl ?? COMMAND_TTL_MS,
    maxHoldMs,
    stopSignal: signal,
    // On Windows, never wait for the command's descendants, because listing processes is too slow.
    ignoresDescendants: values['no-wait-children'] || IS_WINDOWS,
    inheritedFds: listInheritedFds(),
    isQuiet: quiet,
    signalHandler: new SignalHandler(),
    ...(await openClient(url, { ttl, label })),
  }
}
