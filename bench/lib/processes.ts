/** The benchmark's worker processes: the parent's handle and the worker's message loop. */
import type { ChildProcess } from 'node:child_process'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { Socket } from 'node:net'
import { createInterface } from 'node:readline'
import type { Duplex } from 'node:stream'
import { inspect } from 'node:util'

/** The file descriptor on which a worker receives jobs and replies, one JSON object per line. */
const CHANNEL_FD = 3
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
  readonly #channel: Duplex
  readonly #replies: AsyncIterator<string>
  #stderr = ''

  private constructor(program: string, args: readonly string[]) {
    this.#child = spawn(program, args, { stdio: ['ignore', 'ignore', 'pipe', 'pipe'] })
    this.#channel = this.#child.stdio[CHANNEL_FD] as Duplex
    this.#replies = createInterface(this.#channel)[Symbol.asyncIterator]()
    this.#child.stderr!.setEncoding('utf8').on('data', (text: string) => (this.#stderr += text))
    running.add(this.#child)
    this.#child.once('exit', () => running.delete(this.#child))
  }

  static async start(program: string, args: readonly string[]): Promise<Worker> {
    const worker = new Worker(program, args)
    await worker.#answer()
    return worker
  }

  get pid(): number {
    return this.#child.pid!
  }

  /** Runs a job in the worker. Only one job may be in flight at a time. */
  ask<T>(job: string, options: object = {}): Promise<T> {
    this.#channel.write(`${JSON.stringify({ job, options })}\n`)
    return this.#answer() as Promise<T>
  }

  kill(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  async end(): Promise<void> {
    if (!running.has(this.#child)) return
    const ended = once(this.#child, 'exit')
    this.#channel.end()
    const late = setTimeout(() => this.#child.kill('SIGKILL'), 10_000)
    await ended
    clearTimeout(late)
  }

  async #answer(): Promise<unknown> {
    const reply = await this.#replies.next()
    if (reply.done) throw new Error(`the worker exited: ${this.#stderr}`)
    const { answer, error } = JSON.parse(reply.value) as { answer?: unknown; error?: string }
    if (error !== undefined) throw new Error(error)
    return answer
  }
}

/** Runs in the worker: executes the job that each message names and replies with its result. */
export function serve(
  jobs: Readonly<Record<string, (options: never) => unknown>>,
  close: () => unknown,
): void {
  const channel = new Socket({ fd: CHANNEL_FD })
  const reply = (message: object): void => void channel.write(`${JSON.stringify(message)}\n`)
  const run = async (line: string): Promise<void> => {
    const { job, options } = JSON.parse(line) as { job: string; options: never }
    try {
      reply({ answer: await jobs[job]!(options) })
    } catch (error) {
      reply({ error: inspect(error) })
    }
  }
  createInterface(channel)
    .on('line', (line) => void run(line))
    // Exit without waiting for pending acquisitions.
    .on('close', () => void Promise.resolve(close()).finally(() => process.exit()))
  reply({})
}
