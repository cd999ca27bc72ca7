import { realRuntime } from '../../runtime/runtime.ts'
import { type ConnectionPool, MAX_CONNECTIONS, type RunningStatement } from './connection.ts'

const CHECK_INTERVAL_MS = 200
/** Every account can see its own threads, without the privilege `PROCESS`. */
const FIND_RUNNING_THREADS_SQL = `SELECT id AS id FROM information_schema.processlist
  WHERE id IN (?) AND id <> CONNECTION_ID() AND info LIKE '%holdfast%'`

/**
 * The server threads that were running a statement when this client dropped their connections.
 *
 * A thread that waits for a semi-synchronous replica or for the disk does not notice the
 * disconnect. If each new pool added more such threads, they would fill `max_connections`. They are
 * not killed, because that can make an unreplicated write visible.
 */
export class AbandonedThreads {
  readonly #threadIds = new Set<number>()
  #isOverLimit = false

  /** Whether the last check found too many abandoned threads that are still running. */
  get isOverLimit(): boolean {
    return this.#isOverLimit
  }

  add(statements: readonly RunningStatement[]): void {
    for (const { threadId, statement } of statements)
      if (statement.sql !== FIND_RUNNING_THREADS_SQL) this.#threadIds.add(threadId)
  }

  /** Resolves once at most one pool's worth of abandoned threads is still running. */
  async waitUntilWithinLimit(pool: ConnectionPool, closing: AbortSignal): Promise<void> {
    while (this.#threadIds.size > MAX_CONNECTIONS) {
      closing.throwIfAborted()
      const checkedIds = [...this.#threadIds]
      const rows = await pool
        .query<{ readonly id: unknown }[]>({ sql: FIND_RUNNING_THREADS_SQL, values: [checkedIds] })
        // A proxy or a compatible server may have no process list. Locking must work without it.
        .catch(() => [])
      closing.throwIfAborted()
      const runningIds = new Set(rows.map(({ id }) => Number(id)))
      for (const id of checkedIds) if (!runningIds.has(id)) this.#threadIds.delete(id)
      this.#isOverLimit = this.#threadIds.size > MAX_CONNECTIONS
      if (this.#isOverLimit)
        await new Promise<void>((resolve) => realRuntime.after(CHECK_INTERVAL_MS, resolve))
    }
  }
}
