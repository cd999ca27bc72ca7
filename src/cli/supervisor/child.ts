/**
 * Spawns the child command, forwards signals to it, and reports its exit.
 *
 * If stdin is a terminal, the command stays in the supervisor's process group, so that it keeps the
 * terminal and receives Ctrl-C. Otherwise it leads a new session and process group.
 */

import type { ChildProcess, SpawnOptions } from 'node:child_process'
import { closeSync, openSync } from 'node:fs'
import type { Lease } from '../../core/lease/lease.ts'
import { getErrorCode, getErrorMessage } from '../../errors/error-info.ts'
import type { ActiveAttempt } from '../../jobs/attempt.ts'
import { IS_WINDOWS } from '../../runtime/platform.ts'
import { tryReadProc } from '../../runtime/procfs.ts'
import { EXIT_CODE, ExitError, type ExitStatus } from '../exit.ts'
import { redactSecrets } from '../terminal.ts'
import { type ProcessIdentity, ProcessTree } from './process-tree.ts'
import {
  DESCENDANT_MARKER_FD,
  CHILD_SHARES_TERMINAL,
  getDescendantMarkerPath,
  trySignal,
  getProcessStartTime,
} from './processes.ts'
import type { Task } from './task.ts'

/**
 * The signal to send instead of each forwarded signal to descendants that outlive the command. They
 * are often a shell's background jobs, which ignore INT and QUIT.
 */
const BACKGROUND_SIGNAL_SUBSTITUTES: Partial<Record<NodeJS.Signals, NodeJS.Signals>> = {
  SIGINT: 'SIGTERM',
  SIGQUIT: 'SIGTERM',
  SIGTSTP: 'SIGSTOP',
}

export class ChildCommand {
  readonly tree: ProcessTree = new ProcessTree(process.pid)
  /** Resolves with the exit code or signal of the command. */
  readonly exited: Promise<ExitStatus>
  readonly #pid: number | undefined
  #hasExited = false

  /**
   * Spawns the command.
   *
   * @param attempt - The occurrence and the attempt, if the command is a job.
   * @param lockLivenessHandle - With the `file:` backend, the socket by which other clients tell
   *   that the holder is alive. The command inherits it, so that the lock stays held even if both
   *   the supervisor and the watchdog are killed.
   * @param onSpawn - Called synchronously with the command's pid and start time.
   */
  constructor(
    { command, inheritedFds, spawn }: Pick<Task, 'command' | 'inheritedFds' | 'spawn'>,
    lease: Lease,
    attempt: ActiveAttempt | undefined,
    lockLivenessHandle: number | string | undefined,
    onSpawn: (identity: ProcessIdentity) => void,
  ) {
    const [name = '', ...args] = command
    // Open a marker file descriptor that the command and its descendants inherit, and by which they
    // are identified. Without /proc it cannot be opened, and they are found by pid and process
    // group.
    const markerFd = tryReadProc(() => openSync(getDescendantMarkerPath(process.pid), 'r'))
    const child = spawnOrThrowExitError(spawn, name, args, {
      env: {
        ...process.env,
        HOLDFAST_NAME: lease.name,
        HOLDFAST_MODE: lease.mode,
        HOLDFAST_FENCING_TOKEN: String(lease.fencingToken),
        // `undefined` removes the values of an enclosing job, which do not belong to this lock.
        HOLDFAST_SCHEDULED_AT: attempt?.scheduledAt.toISOString(),
        HOLDFAST_ATTEMPT: attempt?.number.toString(),
        HOLDFAST_TRIGGERED: attempt?.isTriggered ? '1' : undefined,
      },
      stdio: Array.from(
        { length: Math.max(DESCENDANT_MARKER_FD + 1, ...inheritedFds) + 1 },
        (_, fd) => {
          if (fd === DESCENDANT_MARKER_FD + 1)
            return typeof lockLivenessHandle === 'number' ? lockLivenessHandle : 'ignore'
          if (fd === DESCENDANT_MARKER_FD) return markerFd ?? 'ignore'
          return fd < 3 || inheritedFds.includes(fd) ? fd : 'ignore'
        },
      ),
      detached: !CHILD_SHARES_TERMINAL,
    })
    if (markerFd !== undefined) closeSync(markerFd)
    this.#pid = child.pid
    if (child.pid !== undefined) {
      // Even if the command has exited, its pid and start time stay valid until it is reaped.
      const identity = { pid: child.pid, startedAt: getProcessStartTime(child.pid) }
      onSpawn(identity)
      this.tree.addRoot(identity)
    }
    this.exited = new Promise((resolve, reject) => {
      child.once('error', (error) => reject(toSpawnError(name, error)))
      child.once('exit', (code, signal) => {
        this.#hasExited = true
        resolve(signal === null ? { code: code ?? 0 } : { signal })
      })
    })
  }

  /**
   * Forwards a signal that the supervisor received.
   *
   * @param wasBroadcast - Whether the sender also delivered the signal to the command.
   */
  forwardSignal(signal: NodeJS.Signals, wasBroadcast: boolean): void {
    // There is no pid if the spawn failed. Signalling pid 0 would hit the supervisor's own group.
    if (this.#pid === undefined || IS_WINDOWS) return
    const backgroundSignal = BACKGROUND_SIGNAL_SUBSTITUTES[signal] ?? signal
    if (wasBroadcast && !(this.#hasExited && backgroundSignal !== signal)) return
    if (this.#hasExited)
      for (const { pid } of this.tree.liveNonDaemons) trySignal(pid, backgroundSignal)
    // The kernel ignores TSTP in an orphaned process group, so send STOP instead.
    else if (!CHILD_SHARES_TERMINAL)
      trySignal(-this.#pid, signal === 'SIGTSTP' ? 'SIGSTOP' : signal)
    // Signalling the shared group would also hit the supervisor and the rest of its pipeline.
    else this.tree.sendSignal(signal)
  }

  /**
   * Sends the signal that terminated the command to its descendants in other process groups. A
   * descendant started with `setsid` would otherwise miss a single TERM, such as that of
   * timeout(1), and hold the lock indefinitely.
   */
  signalOtherGroups(signal: NodeJS.Signals): void {
    if (CHILD_SHARES_TERMINAL) return
    for (const { pid, processGroupId } of this.tree.liveNonDaemons)
      if (processGroupId !== this.#pid)
        trySignal(pid, BACKGROUND_SIGNAL_SUBSTITUTES[signal] ?? signal)
  }
}

/** @throws ExitError with code 126 if an argument cannot be quoted safely for `cmd.exe`. */
function spawnOrThrowExitError(
  spawn: Task['spawn'],
  file: string,
  args: string[],
  options: SpawnOptions,
): ChildProcess {
  try {
    return spawn(file, args, options)
  } catch (error) {
    if (getErrorCode(error) !== 'ERR_INVALID_ARG_VALUE') throw error
    throw new ExitError(
      EXIT_CODE.notExecutable,
      `${redactSecrets(file)}: cannot be executed: ${getErrorMessage(error)}`,
    )
  }
}

function toSpawnError(file: string, error: NodeJS.ErrnoException): unknown {
  if (!error.syscall?.startsWith('spawn')) return error
  if (error.code !== 'ENOENT')
    return new ExitError(
      EXIT_CODE.notExecutable,
      `${redactSecrets(file)}: cannot be executed: ${error.code}`,
    )
  // Without the quotes, the caller's shell would run the second step of `a && b` after the release.
  const shellCommand = IS_WINDOWS ? 'cmd /c "COMMAND"' : "sh -c 'COMMAND'"
  const hint = /\s/.test(file)
    ? `because it is a single argument with spaces; to run all of it under the lock, write -- ${shellCommand}`
    : 'or its interpreter is missing'
  return new ExitError(EXIT_CODE.notFound, `${redactSecrets(file)}: command not found, ${hint}`)
}
