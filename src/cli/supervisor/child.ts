/**
 * Starts the command, forwards signals to it, and notices its end.
 *
 * If stdin is a terminal, the command stays in our process group. In its own group it would lose the terminal, and Ctrl-C. Otherwise it
 * leads its own group.
 */
import type { ChildProcess, SpawnOptions } from 'node:child_process'
import { closeSync, openSync } from 'node:fs'
import type { Lease } from '../../core/lease.ts'
import { WINDOWS } from '../../backends/shared/platform.ts'
import { codeOf, messageOf } from '../../util/error-info.ts'
import { EXIT, ExitError } from '../exit.ts'
import type { Ending } from '../exit.ts'
import { typed } from '../terminal.ts'
import { INHERITED, IN_FOREGROUND, fromProc, inheritedFile, send, startOf } from './processes.ts'
import type { Task } from './task.ts'
import type { Started } from './process-tree.ts'
import { Tree } from './process-tree.ts'

/** The processes that the command left running get these instead, because background jobs ignore INT and QUIT. */
const FOR_JOBS: Partial<Record<NodeJS.Signals, NodeJS.Signals>> = {
  SIGINT: 'SIGTERM',
  SIGQUIT: 'SIGTERM',
  SIGTSTP: 'SIGSTOP',
}

export class Child {
  readonly tree: Tree = new Tree(process.pid)
  /** Resolves with the code or signal of the command. */
  readonly ended: Promise<Ending>
  readonly #pid: number | undefined
  #hasEnded = false

  /**
   * Starts the command.
   *
   * @param lifeline inherited as well. Otherwise: 1. `pkill -9 -f holdfast` kills us and the guardian;  2. the command goes on, and the next one
   *   holds
   * @param told called with its pid and start time, before anything else can happen in this process
   */
  constructor(
    { command, descriptors, spawn }: Pick<Task, 'command' | 'descriptors' | 'spawn'>,
    lease: Lease,
    lifeline: number | string | undefined,
    told: (self: Started) => void,
  ) {
    const [name = '', ...args] = command
    // Where there is no /proc, we find the command's processes by pid and group.
    const inherited = fromProc(() => openSync(inheritedFile(process.pid), 'r'))
    const child = spawnChecked(spawn, name, args, {
      env: {
        ...process.env,
        HOLDFAST_NAME: lease.name,
        HOLDFAST_FENCING_TOKEN: String(lease.fencingToken),
      },
      stdio: Array.from({ length: Math.max(INHERITED + 1, ...descriptors) + 1 }, (_, fd) => {
        if (fd === INHERITED + 1) return typeof lifeline === 'number' ? lifeline : 'ignore'
        if (fd === INHERITED) return inherited ?? 'ignore'
        return fd < 3 || descriptors.includes(fd) ? fd : 'ignore'
      }),
      detached: !IN_FOREGROUND,
    })
    if (inherited !== undefined) closeSync(inherited)
    this.#pid = child.pid
    if (child.pid !== undefined) {
      // The command may be dead already. It keeps its pid and its start time until we collect it.
      const self = { pid: child.pid, startedAt: startOf(child.pid) }
      told(self)
      this.tree.plant(self)
    }
    this.ended = new Promise((resolve, reject) => {
      child.once('error', (error) => reject(notStarted(name, error)))
      child.once('exit', (code, signal) => {
        this.#hasEnded = true
        resolve(signal === null ? { code: code ?? 0 } : { signal })
      })
    })
  }

  /** Forwards a signal that was sent to us. @param isShared the command has got it, too */
  forward(signal: NodeJS.Signals, isShared: boolean): void {
    // The command could not be started. A signal to pid 0 would go to our own group.
    if (this.#pid === undefined || WINDOWS) return
    const forJobs = FOR_JOBS[signal] ?? signal
    if (isShared && !(this.#hasEnded && forJobs !== signal)) return
    if (this.#hasEnded) for (const { pid } of this.tree.left) send(pid, forJobs)
    // The kernel ignores TSTP in a group whose leader has its parent in another session.
    else if (!IN_FOREGROUND) send(-this.#pid, signal === 'SIGTSTP' ? 'SIGSTOP' : signal)
    // A signal to the group would also reach us, and the other commands of a pipeline.
    else this.tree.signal(signal)
  }

  /**
   * Sends a signal that has ended the command to what it left in other groups. Otherwise: 1. `timeout` sends TERM, once, and the command ends.
   * 2. A job that it started with `setsid` works on, and nobody ever gets the lock.
   */
  endOtherGroups(signal: NodeJS.Signals): void {
    if (IN_FOREGROUND) return
    for (const { pid, group } of this.tree.left)
      if (group !== this.#pid) send(pid, FOR_JOBS[signal] ?? signal)
  }
}

/** @throws ExitError 126 if the command or an argument cannot be quoted safely for `cmd.exe` */
function spawnChecked(
  spawn: Task['spawn'],
  file: string,
  args: string[],
  options: SpawnOptions,
): ChildProcess {
  try {
    return spawn(file, args, options)
  } catch (error) {
    if (codeOf(error) !== 'ERR_INVALID_ARG_VALUE') throw error
    throw new ExitError(
      EXIT.notExecutable,
      `${typed(file)}: cannot be executed: ${messageOf(error)}`,
    )
  }
}

function notStarted(file: string, error: NodeJS.ErrnoException): unknown {
  if (!error.syscall?.startsWith('spawn')) return error
  if (error.code !== 'ENOENT')
    return new ExitError(EXIT.notExecutable, `${typed(file)}: cannot be executed: ${error.code}`)
  const why = /\s/.test(file)
    ? 'it is one word with spaces; leave out the quotes'
    : 'or its interpreter is missing'
  return new ExitError(EXIT.notFound, `${typed(file)}: command not found, ${why}`)
}
