import type { Store } from './store.ts'

/** Internal extensions of `Store`, for the built-in stores that have a connection pool. */
export interface PooledStore extends Store {
  /**
   * Reads the summaries of many documents in one request.
   *
   * @returns The summaries by document key. Documents that do not exist are omitted.
   */
  readSummaries?(names: readonly string[]): Promise<ReadonlyMap<string, string>>

  /**
   * Called before `reconnect`, when a request has been stalled for `idleMs`.
   *
   * @returns `true` if the store knows a cause that new connections would not remove, such as a
   *   locked row. The connections are then kept.
   */
  isStallExpected?(idleMs: number): boolean
}
