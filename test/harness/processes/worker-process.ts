/**
 * The parent's handle on a worker process. It sends commands as lines of JSON, and can pause,
 * resume and kill the worker, which it records in the history. `serve.ts` is the worker's side.
 */

import { type ChildProcess, spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { hostNow, until } from '../clocks/host-clock.ts'
import type { Event } from '../history/history.ts'
import { killOnExit } from './kill-on-exit.ts'
import type { WorkerReply, WorkerRequest } from './serve.ts'

export interface WorkerProcessOptions {
  /** Its name in the history. */
  readonly name: string
  /** The command line that starts the worker. */
  readonly argv: readonly string[]
  readonly env?: NodeJS.ProcessEnv | undefined
  /** Whether the worker leads a new session, which has no process of another test. */
  readonly hasOwnSession?: boolean | undefined
}

/** The worker was killed, or exited unexpectedly. */
export class WorkerExitedError extends Error {
  override readonly name = 'WorkerExitedError'
}

/** An error that was thrown in a worker. */
class WorkerError extends Error {
  readonly code: string | undefined

  constructor({ name, code, message, stack }: NonNullable<WorkerReply['error']>) {
    super(message)
    this.name = name
    this.code = code
    if (stack !== undefined) this.stack = `${stack}\n(in a worker)`
  }
}

/** The environment variable with the settings of a worker, as JSON. */
export const SETUP_ENV = 'HOLDFAST_VERIFY_SETUP'

export class WorkerProcess {
  readonly name: string
  /** Resolves when the worker accepts requests. */
  readonly ready: Promise<void>
  readonly exited: Promise<void>
  readonly #child: ChildProcess
  readonly #record: (event: Event) => void
  readonly #calls = new Map<number, { resolve(value: unknown): void; reject(error: Error): void }>()
  #pid = 0
  #callCount = 0
  #isKilled = false
  #hasExited = false
  #stderr = ''
  #pausedAt: number | undefined

  constructor(options: WorkerProcessOptions, record: (event: Event) => void) {
    const { name, argv, env, hasOwnSession } = options
    const [program, ...args] = argv as [string, ...string[]]
    this.name = name
    this.#record = record
    this.#child = spawn(program, args, {
      stdio: ['pipe', 'pipe', 'pipe'],
      env: env ?? process.env,
      detached: hasOwnSession,
    })
    killOnExit(this.#child)
    this.#child.stderr!.setEncoding('utf8').on('data', (text: string) => (this.#stderr += text))
    // Writing to a dying process fails. The `close` handler rejects the pending call.
    this.#child.stdin!.on('error', () => {})
    this.exited = new Promise((resolve) => {
      this.#child.on('error', (error) => (this.#stderr += error.message))
      this.#child.on('close', () => {
        this.#hasExited = true
        for (const call of this.#calls.values()) call.reject(this.#createExitError())
        this.#calls.clear()
        resolve()
      })
    })
    this.ready = new Promise((resolve, reject) => {
      createInterface({ input: this.#child.stdout! }).on('line', (line) =>
        this.#handleLine(line, resolve),
      )
      void this.exited.then(() => reject(this.#createExitError()))
    })
  }

  get pid(): number {
    return this.#pid
  }

  get isAlive(): boolean {
    return !this.#hasExited && !this.#isKilled
  }

  /** Runs a command in the worker. The argument and result are sent as JSON. */
  call<T = unknown>(command: string, argument?: unknown): Promise<T> {
    const reply = new Promise<unknown>((resolve, reject) => {
      if (this.#hasExited) return reject(this.#createExitError())
      this.#callCount += 1
      this.#calls.set(this.#callCount, { resolve, reject })
      const request: WorkerRequest = { id: this.#callCount, command, argument }
      this.#child.stdin!.write(`${JSON.stringify(request)}\n`)
    })
    // A caller that kills the worker need not handle the rejection of its pending requests.
    reply.catch(() => {})
    return reply as Promise<T>
  }

  /** Sends SIGSTOP. Resolves when the kernel reports that the process is stopped. */
  async pause(): Promise<void> {
    this.#pausedAt = hostNow()
    process.kill(this.#pid, 'SIGSTOP')
    await until(
      () => readProcessState(this.#pid) !== 'running',
      `the halt of ${this.name}`,
      undefined,
      2,
    )
  }

  resume(): void {
    if (!this.isAlive) return
    process.kill(this.#pid, 'SIGCONT')
    if (this.#pausedAt === undefined) return
    const at = this.#pausedAt
    this.#pausedAt = undefined
    this.#record({ kind: 'pause', process: this.name, at, until: hostNow(), isSuspended: false })
  }

  /** Sends SIGKILL. Resolves when the process has exited. */
  async kill(): Promise<void> {
    if (this.isAlive) {
      this.#isKilled = true
      // Record the crash first, so that the history never shows a dead process as a holder.
      this.#record({ kind: 'crash', process: this.name, at: hostNow() })
      this.#signal('SIGKILL')
    }
    await this.exited
  }

  /**
   * Waits for a worker that has closed its client to exit on its own.
   *
   * @throws WorkerExitedError if an open handle kept the worker alive.
   */
  async waitForExit(): Promise<void> {
    this.#isKilled = true
    this.#child.stdin!.end()
    await this.exited
    if (this.#child.exitCode !== 0)
      throw new WorkerExitedError(`${this.name} did not exit by itself: ${this.#stderr}`)
  }

  /** @throws If the process has exited although nobody ended it. The error has its stderr. */
  checkNotCrashed(): void {
    if (this.#hasExited && !this.#isKilled) throw this.#createExitError()
  }

  #signal(signal: NodeJS.Signals): void {
    // A command prefix may have started Node as its child, so signal both processes.
    for (const pid of new Set([this.#pid, this.#child.pid])) {
      try {
        if (pid !== undefined && pid > 0) process.kill(pid, signal)
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error
      }
    }
  }

  #handleLine(line: string, ready: () => void): void {
    const reply = JSON.parse(line) as WorkerReply
    if (reply.pid !== undefined) {
      this.#pid = reply.pid
      return ready()
    }
    const call = this.#calls.get(reply.id!)
    this.#calls.delete(reply.id!)
    if (reply.error) call?.reject(new WorkerError(reply.error))
    else call?.resolve(reply.value)
  }

  #createExitError(): WorkerExitedError {
    if (this.#isKilled) return new WorkerExitedError(`${this.name} was killed`)
    const status = this.#child.signalCode ?? `exit code ${this.#child.exitCode}`
    return new WorkerExitedError(`${this.name} has exited: ${this.#stderr} (${status})`)
  }
}

function readProcessState(pid: number): 'running' | 'stopped' | 'gone' {
  if (process.platform !== 'linux') return 'stopped'
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
    const letter = stat.slice(stat.lastIndexOf(')') + 2, stat.lastIndexOf(')') + 3)
    return letter === 'T' ? 'stopped' : 'running'
  } catch {
    return 'gone'
  }
}
