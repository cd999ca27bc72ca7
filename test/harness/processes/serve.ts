/**
 * The worker's side of the protocol: replies to calls, one line of JSON each, until stdin closes.
 */

import { createInterface } from 'node:readline'
import { realRuntime } from '../../../src/runtime/runtime.ts'

/** A line of the worker's output: first its pid, then one reply for each call. */
export interface WorkerReply {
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

export interface WorkerRequest {
  readonly id: number
  readonly command: string
  readonly argument: unknown
}

/** The time within which a worker must exit after closing its client. */
const EXIT_TIMEOUT_MS = 10_000

/**
 * @param execute - Executes a command.
 * @param hasClosed - Whether the worker has closed its client, and so must exit on its own.
 */
export function serve(
  execute: (command: string, argument: unknown) => unknown,
  hasClosed: () => boolean,
): void {
  const send = (message: WorkerReply): void =>
    // JSON has no bigint. A fencing token is below 2^53, so it fits into a number.
    void process.stdout.write(
      `${JSON.stringify(message, (_, value: unknown) => (typeof value === 'bigint' ? Number(value) : value))}\n`,
    )
  const lines = createInterface({ input: process.stdin })
  lines.on('line', (line) => {
    const { id, command, argument } = JSON.parse(line) as WorkerRequest
    Promise.resolve()
      .then(() => execute(command, argument))
      .then(
        (value) => send({ id, value }),
        (error: unknown) => {
          const { name, code, message, stack } = error as Error & { code?: string }
          send({ id, error: { name, code, message, stack } })
        },
      )
  })
  // A worker that has closed its client must exit on its own, which proves that no handle leaked.
  lines.on('close', () => {
    if (!hasClosed()) process.exit()
    realRuntime.after(EXIT_TIMEOUT_MS, () => {
      process.stderr.write(
        `handles that prevent the exit: ${process.getActiveResourcesInfo().join(', ')}\n`,
      )
      process.exit(1)
    })
  })
  send({ pid: process.pid })
}
