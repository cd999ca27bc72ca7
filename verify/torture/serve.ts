/** The inside of a worker process: it answers calls, a line of JSON each, until its parent is gone. */
import { createInterface } from 'node:readline'
import { realRuntime } from '../../src/runtime/runtime.ts'

/** A line that it prints: first its pid, then an answer to each call. */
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

/** A worker that has released everything must end within this time. */
const LINGERS_MS = 10_000

/**
 * @param perform carries out a request
 * @param left whether the worker has released everything, so that it must end by itself
 */
export function serve(perform: (act: string, word: unknown) => unknown, left: () => boolean): void {
  const say = (message: Answer): void =>
    // A fence is below 2^53, so it fits into a number. JSON has no bigint.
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
  // The parent is gone. A worker that has left must end by itself: this shows that nothing keeps its process alive.
  lines.on('close', () => {
    if (!left()) process.exit()
    realRuntime.after(LINGERS_MS, () => {
      process.stderr.write(`it does not end: ${process.getActiveResourcesInfo().join(', ')}\n`)
      process.exit(1)
    })
  })
  say({ pid: process.pid })
}
