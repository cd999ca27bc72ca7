/**
 * The worker's side of the protocol: replies to calls, one line of JSON each, until stdin closes.
 */
import { createInterface } from 'node:readline'
import { realRuntime } from '../../src/runtime/runtime.ts'

/** A line of the worker's output: first its pid, then one reply for each call. */
export interface Answer {
  readonly pid?: number
  readonly id?: number
  readonly value?: unknown
  readonly error?: {
    readonly name: string
    readonly code?: string | undefined
    readonly message: string
    readonly stack?: string | undefined
  }
}

interface Call {
  readonly id: number
  readonly act: string
  readonly word: unknown
}

/** The time within which a worker must exit after closing its client. */
const LINGERS_MS = 10_000

/**
 * @param perform - Executes a command.
 * @param left - Whether the worker has closed its client, and so must exit on its own.
 */
export function serve(perform: (act: string, word: unknown) => unknown, left: () => boolean): void {
  const say = (message: Answer): void =>
    // JSON has no bigint. A fencing token is below 2^53, so it fits into a number.
    void process.stdout.write(
      `${JSON.stringify(message, (_, value: unknown) => (typeof value === 'bigint' ? Number(value) : value))}\n`,
    )
  const lines = createInterface({ input: process.stdin })
  lines.on('line', (line) => {
    const { id, act, word } = JSON.parse(line) as Call
    Promise.resolve()
      .then(() => perform(act, word))
      .then(
        (value) => say({ id, value }),
        (error: unknown) => {
          const { name, code, message, stack } = error as Error & { code?: string }
          say({ id, error: { name, code, message, stack } })
        },
      )
  })
  // A worker that has closed its client must exit on its own, which proves that no handle leaked.
  lines.on('close', () => {
    if (!left()) process.exit()
    realRuntime.after(LINGERS_MS, () => {
      process.stderr.write(
        `handles that prevent the exit: ${process.getActiveResourcesInfo().join(', ')}\n`,
      )
      process.exit(1)
    })
  })
  say({ pid: process.pid })
}
