import type { Runtime } from '../runtime/runtime.ts'
import { getErrorMessage } from '../util/error-info.ts'

/** The pause after a slow read, as a multiple of the time that it took. */
const DELAY_FACTOR = 20
/** Once a read has taken this long, pages get the previous rows instead of waiting for it. */
const MAX_WAIT_MS = 2000

/** The range of the pause between two reads. */
export interface Pace {
  readonly minDelayMs: number
  readonly maxDelayMs: number
}

/** Shares one read of the server among all open pages. While no page is open, nothing is read. */
export class RowCache<T> {
  /** The result of the last successful read. */
  rows: readonly T[] = []
  readAt: number | undefined
  /** Why the last read failed, if it did. */
  error: string | undefined
  readonly #runtime: Runtime
  readonly #pace: Pace
  readonly #read: () => Promise<readonly T[]>
  #expiresAt = -Infinity
  #pending: Promise<void> | undefined
  /** The updates since the read in flight began, which its result must not undo. */
  readonly #updates: ((rows: readonly T[]) => T[])[] = []

  constructor(runtime: Runtime, pace: Pace, read: () => Promise<readonly T[]>) {
    this.#runtime = runtime
    this.#pace = pace
    this.#read = read
  }

  /** Whether the rows are missing, or much older than the pace allows. */
  get isStale(): boolean {
    return this.#runtime.wallMs() - (this.readAt ?? -Infinity) > 3 * this.#pace.maxDelayMs
  }

  /** Reads again if the rows are too old. Never rejects. */
  async refresh(): Promise<void> {
    if (this.#runtime.monotonicMs() < this.#expiresAt) return
    this.#pending ??= new Promise((resolve) => {
      const timer = this.#runtime.after(MAX_WAIT_MS, resolve)
      void this.#load().finally(() => {
        timer.cancel()
        this.#pending = undefined
        resolve()
      })
    })
    await this.#pending
  }

  /** Replaces the rows that `isOutdated` selects, without waiting for the next read. */
  replace(isOutdated: (row: T) => boolean, current: readonly T[]): void {
    const update = (rows: readonly T[]): T[] => [
      ...rows.filter((row) => !isOutdated(row)),
      ...current,
    ]
    this.rows = update(this.rows)
    if (this.#pending) this.#updates.push(update)
  }

  async #load(): Promise<void> {
    const startedAt = this.#runtime.monotonicMs()
    this.#updates.length = 0
    try {
      this.rows = await this.#read()
      for (const update of this.#updates) this.rows = update(this.rows)
      this.readAt = this.#runtime.wallMs()
      this.error = undefined
    } catch (error) {
      this.error = getErrorMessage(error)
    }
    const now = this.#runtime.monotonicMs()
    const delayMs = Math.min(DELAY_FACTOR * (now - startedAt), this.#pace.maxDelayMs)
    this.#expiresAt = now + Math.max(this.#pace.minDelayMs, delayMs)
  }
}
