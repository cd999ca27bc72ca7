/**
 * Writes log messages to stderr without blocking the event loop. A write blocks if a pipe is full or
 * a terminal is paused, and a supervisor that waited for it would miss its renewals.
 *
 * `process.stderr` cannot be used: it is synchronous for terminals, and for pipes it makes the
 * descriptor non-blocking for the child command too, which shares it. The thread pool has neither
 * problem.
 */

import { write } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { getErrorCode } from '../errors/error-info.ts'

const STDERR_FD = 2
/** Further messages are dropped until the reader catches up. */
const MAX_BACKLOG_LENGTH = 1_000_000
/** The delay before another write to a full descriptor that another process has made non-blocking. */
const RETRY_MS = 10

const writeAsync = promisify(write)

export class LogWriter {
  readonly #describeDropped: (count: number) => string
  #backlog = ''
  #droppedCount = 0
  #draining: Promise<void> | undefined

  /** @param describeDropped - Formats the message that replaces the dropped ones. */
  constructor(describeDropped: (count: number) => string) {
    this.#describeDropped = describeDropped
  }

  get isIdle(): boolean {
    return this.#draining === undefined
  }

  write(text: string): void {
    if (this.#backlog.length < MAX_BACKLOG_LENGTH) this.#backlog += text
    else this.#droppedCount += 1
    this.#draining ??= this.#drain()
  }

  /** Waits until everything is written, for `timeoutMs` at most. */
  async flush(timeoutMs: number): Promise<void> {
    if (this.#draining)
      await Promise.race([this.#draining, sleep(timeoutMs, undefined, { ref: false })])
  }

  async #drain(): Promise<void> {
    do {
      const notice = this.#droppedCount > 0 ? this.#describeDropped(this.#droppedCount) : ''
      const bytes = Buffer.from(this.#backlog + notice)
      this.#backlog = ''
      this.#droppedCount = 0
      await writeAll(bytes)
    } while (this.#backlog !== '')
    this.#draining = undefined
  }
}

async function writeAll(bytes: Buffer): Promise<void> {
  for (let offset = 0; offset < bytes.length;) {
    try {
      offset += (await writeAsync(STDERR_FD, bytes, offset)).bytesWritten
    } catch (error) {
      // Any other error means that the reader is gone, so there is no place to report it.
      if (getErrorCode(error) !== 'EAGAIN') return
      await sleep(RETRY_MS)
    }
  }
}
