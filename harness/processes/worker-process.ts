/**
 * The parent's handle on a worker process. It sends commands as lines of JSON, and can pause,
 * resume and kill the worker, which it records in the history. `serve.ts` is the worker's side.
 */
import type { ChildProcess } from 'node:child_process'
import { spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import type { Event } from '../history/history.ts'
import { machineNow, until } from '../clocks/host-clock.ts'
import type { Answer } from './serve.ts'

export interface Launch {
  /** Its name in the history. */
  readonly name: string
  /** The command line that starts the worker. */
  readonly line: readonly string[]
  readonly env?: NodeJS.ProcessEnv | undefined
}

/** The worker was killed, or exited unexpectedly. */
export class WorkerGone extends Error {
  override readonly name = 'WorkerGone'
}

/** An error that was thrown in a worker. */
class WorkerError extends Error {
  readonly code: string | undefined

  constructor({ name, code, message, stack }: NonNullable<Answer['error']>) {
    super(message)
    this.name = name
    this.code = code
    if (stack !== undefined) this.stack = `${stack}\n(in a worker)`
  }
}

/** The environment variable with the settings of a worker, as JSON. */
export const SETUP = 'HOLDFAST_VERIFY_SETUP'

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
  #killed = false
  #gone = false
  #stderr = ''
  #stoppedAt: number | undefined

  constructor({ name, line, env }: Launch, record: (event: Event) => void) {
    const [command, ...words] = line as [string, ...string[]]
    this.name = name
    this.#record = record
    this.#child = spawn(command, words, {
      stdio: ['pipe', 'pipe', 'pipe'],
      env: env ?? process.env,
    })
    this.#child.stderr!.setEncoding('utf8').on('data', (text: string) => (this.#stderr += text))
    // Writing to a dying process fails. The `close` handler rejects the pending call.
    this.#child.stdin!.on('error', () => {})
    this.exited = new Promise((resolve) => {
      this.#child.on('error', (error) => (this.#stderr += error.message))
      this.#child.on('close', () => {
        this.#gone = true
        for (const call of this.#calls.values()) call.reject(this.#goneError())
        this.#calls.clear()
        resolve()
      })
    })
    this.ready = new Promise((resolve, reject) => {
      createInterface({ input: this.#child.stdout! }).on('line', (line) =>
        this.#hear(line, resolve),
      )
      void this.exited.then(() => reject(this.#goneError()))
    })
  }

  get pid(): number {
    return this.#pid
  }

  get alive(): boolean {
    return !this.#gone && !this.#killed
  }

  /** Runs the command `act` with the argument `word`. The argument and result are sent as JSON. */
  ask(act: string, word?: unknown): Promise<unknown> {
    const answer = new Promise<unknown>((resolve, reject) => {
      if (this.#gone) return reject(this.#goneError())
      this.#callCount += 1
      this.#calls.set(this.#callCount, { resolve, reject })
      this.#child.stdin!.write(`${JSON.stringify({ id: this.#callCount, act, word })}\n`)
    })
    // A caller that kills the worker need not handle the rejection of its pending requests.
    answer.catch(() => {})
    return answer
  }

  /** Sends SIGSTOP. Resolves when the kernel reports that the process is stopped. */
  async stop(): Promise<void> {
    this.#stoppedAt = machineNow()
    process.kill(this.#pid, 'SIGSTOP')
    await until(() => stateOf(this.#pid) !== 'running', `the halt of ${this.name}`, undefined, 2)
  }

  continue(): void {
    if (!this.alive) return
    process.kill(this.#pid, 'SIGCONT')
    if (this.#stoppedAt === undefined) return
    const at = this.#stoppedAt
    this.#stoppedAt = undefined
    this.#record({ kind: 'pause', process: this.name, at, until: machineNow(), asleep: false })
  }

  /** Sends SIGKILL. Resolves when the process has exited. */
  async kill(): Promise<void> {
    if (this.alive) {
      this.#killed = true
      // Record the crash first, so that the history never shows a dead process as a holder.
      this.#record({ kind: 'crash', process: this.name, at: machineNow() })
      this.#signal('SIGKILL')
    }
    await this.exited
  }

  /**
   * Waits for a worker that has closed its client to exit on its own.
   *
   * @throws WorkerGone if an open handle kept the worker alive.
   */
  async ends(): Promise<void> {
    this.#killed = true
    this.#child.stdin!.end()
    await this.exited
    if (this.#child.exitCode !== 0)
      throw new WorkerGone(`${this.name} did not exit by itself: ${this.#stderr}`)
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

  #hear(line: string, ready: () => void): void {
    const answer = JSON.parse(line) as Answer
    if (answer.pid !== undefined) {
      this.#pid = answer.pid
      return ready()
    }
    const call = this.#calls.get(answer.id!)
    this.#calls.delete(answer.id!)
    if (answer.error) call?.reject(new WorkerError(answer.error))
    else call?.resolve(answer.value)
  }

  #goneError(): WorkerGone {
    if (this.#killed) return new WorkerGone(`${this.name} was killed`)
    const status = this.#child.signalCode ?? `exit code ${this.#child.exitCode}`
    return new WorkerGone(`${this.name} has exited: ${this.#stderr} (${status})`)
  }
}

function stateOf(pid: number): 'running' | 'stopped' | 'gone' {
  if (process.platform !== 'linux') return 'stopped'
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
    const letter = stat.slice(stat.lastIndexOf(')') + 2, stat.lastIndexOf(')') + 3)
    return letter === 'T' ? 'stopped' : 'running'
  } catch {
    return 'gone'
  }
}
