import { getErrorMessage } from '../errors/error-info.ts'
import type { Runtime } from '../runtime/runtime.ts'

/** The rows of one table, as they were last read from the server. */
export class RowCache<T> {
  /** The result of the last successful read. */
  rows: readonly T[] = []
  readAt: number | undefined
  /** Why the last read failed, if it did. */
  error: string | undefined
  readonly #runtime: Runtime
  readonly #getTtlMs: (readMs: number) => number
  readonly #read: () => Promise<readonly T[]>
  #expiresAt = -Infinity
  /** The updates since the read in flight began, which its result must not undo. */
  #updates: ((rows: readonly T[]) => T[])[] | undefined

  /** @param getTtlMs - Returns how long to keep the result of a read that took `readMs`. */
  constructor(
    runtime: Runtime,
    getTtlMs: (readMs: number) => number,
    read: () => Promise<readonly T[]>,
  ) {
    this.#runtime = runtime
    this.#getTtlMs = getTtlMs
    this.#read = read
  }

  /** The time since the last successful read, or `Infinity` if there was none. */
  get ageMs(): number {
    return this.#runtime.wallMs() - (this.readAt ?? -Infinity)
  }

  /** Whether the last read has succeeded, and found no rows. */
  get isKnownEmpty(): boolean {
    return this.readAt !== undefined && !this.error && this.rows.length === 0
  }

  /** Reads again if the TTL has passed. Calls must not overlap. Never rejects. */
  async refresh(): Promise<void> {
    const startedAt = this.#runtime.monotonicMs()
    if (startedAt < this.#expiresAt) return
    this.#updates = []
    try {
      this.rows = await this.#read()
      for (const update of this.#updates) this.rows = update(this.rows)
      this.readAt = this.#runtime.wallMs()
      this.error = undefined
    } catch (error) {
      this.error = getErrorMessage(error)
    }
    this.#updates = undefined
    const endedAt = this.#runtime.monotonicMs()
    this.#expiresAt = endedAt + this.#getTtlMs(endedAt - startedAt)
  }

  /** Makes the next call of `refresh` read again. */
  expire(): void {
    this.#expiresAt = -Infinity
  }

  /** Replaces the rows that `isOutdated` selects, without waiting for the next read. */
  replace(isOutdated: (row: T) => boolean, current: readonly T[]): void {
    const update = (rows: readonly T[]): T[] => [
      ...rows.filter((row) => !isOutdated(row)),
      ...current,
    ]
    this.rows = update(this.rows)
    this.#updates?.push(update)
  }
}
