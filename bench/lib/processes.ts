/** The benchmark's worker processes: the parent's handle and the worker's message loop. */
import type { ChildProcess } from 'node:child_process'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { inspect } from 'node:util'

const PROGRAM = fileURLToPath(new URL('../worker.ts', import.meta.url))
const running = new Set<ChildProcess>()
process.on('exit', () => {
  for (const child of running) child.kill('SIGKILL')
})

/** Returns nanoseconds on the monotonic clock that all processes on this host share. */
export function now(): number {
  return Number(process.hrtime.bigint())
}

export function median(samples: readonly number[]): number {
  const sorted = samples.filter((each) => !Number.isNaN(each)).sort((a, b) => a - b)
  return sorted[Math.floor(sorted.length / 2)] ?? Number.NaN
}

export class Worker {
  readonly #child: ChildProcess
  #stderr = ''

  private constructor(words: readonly string[]) {
    const options = {
      execArgv: ['--no-warnings'],
      stdio: ['ignore', 'ignore', 'pipe', 'ipc'] as const,
    }
    this.#child = fork(PROGRAM, words, { ...options, stdio: [...options.stdio] })
    this.#child.stderr!.setEncoding('utf8').on('data', (text: string) => (this.#stderr += text))
    running.add(this.#child)
    this.#child.once('exit', () => running.delete(this.#child))
  }

  static async start(...words: readonly string[]): Promise<Worker> {
    const worker = new Worker(words)
    await worker.#answer()
    return worker
  }

  get pid(): number {
    return this.#child.pid!
  }

  /** Runs a job in the worker. Only one job may be in flight at a time. */
  ask<T>(job: string, options: object = {}): Promise<T> {
    this.#child.send({ job, options })
    return this.#answer() as Promise<T>
  }

  async end(): Promise<void> {
    if (!running.has(this.#child)) return
    const ended = once(this.#child, 'exit')
    this.#child.disconnect()
    const late = setTimeout(() => this.#child.kill('SIGKILL'), 10_000)
    await ended
    clearTimeout(late)
  }

  async #answer(): Promise<unknown> {
    const gone = new AbortController()
    const exit = once(this.#child, 'exit', { signal: gone.signal }).then(() => [
      { error: `it ended: ${this.#stderr}` },
    ])
    exit.catch(() => {})
    const [{ answer, error }] = (await Promise.race([once(this.#child, 'message'), exit])) as [
      { readonly answer?: unknown; readonly error?: string },
    ]
    gone.abort()
    if (error !== undefined) throw new Error(error)
    return answer
  }
}

/** Runs in the worker: executes the job that each message names and replies with its result. */
export function serve(
  jobs: Readonly<Record<string, (options: never) => unknown>>,
  close: () => unknown,
): void {
  const run = async ({ job, options }: { job: string; options: never }): Promise<void> => {
    try {
      process.send!({ answer: await jobs[job]!(options) })
    } catch (error) {
      process.send!({ error: inspect(error) })
    }
  }
  process.on('message', (message: { job: string; options: never }) => void run(message))
  // Exit without waiting for pending acquisitions.
  process.on('disconnect', () => void Promise.resolve(close()).finally(() => process.exit()))
  process.send!({})
}
