import { type ChildProcess, fork } from 'node:child_process'
import type { CaseCounts } from '../../harness/history/exemptions.ts'
import type { EffectCounts } from '../fault-effects.ts'
import type { ModelName } from '../models.ts'
import type { Sizes } from '../sizes.ts'
import type { Coverage } from './coverage.ts'

export interface ScheduleId {
  readonly model: ModelName
  readonly seed: number
}

export interface Failure {
  readonly checker: string
  readonly text: string
}

export interface ScheduleOutcome {
  readonly violations: readonly Failure[]
  /** Unknown after a crash or a hang. */
  readonly reached?: { readonly server: string; readonly sizes: Sizes }
  readonly cases: CaseCounts
  /** A crash, a hang or an unhandled rejection. */
  readonly error: Failure | undefined
  readonly effects: EffectCounts
  /** Includes the start of the process, for its first schedule. 0 after a crash or a hang. */
  readonly cpuMs: number
}

export type RunnerRequest = ScheduleId | 'coverage'

interface RunnerOptions {
  readonly sourceDir: string
  /** Kills the process. The call in flight then rejects with the signal's reason. */
  readonly signal: AbortSignal
  readonly hasCoverage?: boolean | undefined
  /** The real time after which a schedule counts as hung. */
  readonly timeoutMs?: number | undefined
}

/** A schedule takes less than a few seconds, even on a busy machine. */
const TIMEOUT_MS = 120_000
const MAX_STDERR_LENGTH = 10_000

/** Runs one schedule at a time in a child process, and replaces it if it crashes or hangs. */
export class Runner {
  readonly #options: RunnerOptions
  #child: ChildProcess | undefined
  #closed: Promise<void> = Promise.resolve()
  #stderr = ''
  /** Receives the next message, or `undefined` if the process ends first. */
  #onReply: (reply: unknown) => void = () => {}

  constructor(options: RunnerOptions) {
    this.#options = options
  }

  /** @throws If the sources cannot be loaded. */
  async run(schedule: ScheduleId): Promise<ScheduleOutcome> {
    const { timeoutMs = TIMEOUT_MS } = this.#options
    const child = this.#child ?? (await this.#start())
    const timer = setTimeout(() => child.kill('SIGKILL'), timeoutMs)
    child.send(schedule)
    const outcome = await this.#receive<ScheduleOutcome>().finally(() => clearTimeout(timer))
    // The reply may have crossed the timeout.
    if (child.killed) await this.#closed
    if (outcome) return outcome
    const message = /^(?:\w*Error|FATAL ERROR)\b.*/m.exec(this.#stderr)?.[0]
    const error = child.killed
      ? { checker: 'hang', text: `no result within ${timeoutMs / 1000} s` }
      : { checker: 'crash', text: message ?? `ended with ${child.signalCode ?? child.exitCode}` }
    return { violations: [], cases: {}, error, effects: {}, cpuMs: 0 }
  }

  /** Returns the coverage of the schedules since the last crash or hang. */
  async takeCoverage(): Promise<Coverage | undefined> {
    if (!this.#child) return undefined
    this.#child.send('coverage')
    return this.#receive()
  }

  /** A server that the process has started ends with it. */
  close(): Promise<void> {
    this.#child?.kill('SIGKILL')
    return this.#closed
  }

  async #start(): Promise<ChildProcess> {
    const { sourceDir, hasCoverage, signal } = this.#options
    signal.throwIfAborted()
    const args = hasCoverage ? [sourceDir, '--coverage'] : [sourceDir]
    const child = fork(new URL('runner-process.ts', import.meta.url), args, {
      execArgv: [],
      serialization: 'advanced',
      stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
      // Node warns if more than ten runners listen to the same signal.
      signal: AbortSignal.any([signal]),
      killSignal: 'SIGKILL',
    })
    this.#child = child
    this.#stderr = ''
    const log = (text: unknown): void => {
      this.#stderr = `${this.#stderr}${String(text)}`.slice(-MAX_STDERR_LENGTH)
    }
    child.stderr!.on('data', log)
    child.on('error', log).on('message', (reply) => this.#onReply(reply))
    this.#closed = new Promise((resolve) => {
      child.on('close', () => {
        this.#child = undefined
        this.#onReply(undefined)
        resolve()
      })
    })
    if (!(await this.#receive())) throw new Error(`a worker did not start:\n${this.#stderr}`)
    return child
  }

  async #receive<T>(): Promise<T | undefined> {
    const reply = await new Promise((resolve) => (this.#onReply = resolve))
    this.#options.signal.throwIfAborted()
    return reply as T | undefined
  }
}

/**
 * Calls `work` `count` times concurrently, and waits for all calls. The first error aborts the
 * others, and is thrown. An abort of `signal` is no error.
 */
export async function runConcurrently(
  count: number,
  signal: AbortSignal,
  work: (signal: AbortSignal) => Promise<void>,
): Promise<void> {
  const failed = new AbortController()
  const either = AbortSignal.any([signal, failed.signal])
  const handleError = (error: unknown): void => {
    if (!either.aborted) failed.abort(error)
  }
  await Promise.all(Array.from({ length: count }, () => work(either).catch(handleError)))
  failed.signal.throwIfAborted()
}
