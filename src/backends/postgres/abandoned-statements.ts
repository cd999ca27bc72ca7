import { BackendError } from '../../errors/errors.ts'
import type { Connection, ResultRow } from './client.ts'
import { isServerError } from './errors.ts'

/**
 * The number of abandoned statements at which the client stops sending. One is tolerated, because a
 * single stuck server process need not affect a new one.
 */
const MAX_ABANDONED_STATEMENTS = 2

const LIST_WAIT_EVENTS_SQL = `SELECT (
  SELECT json_agg(coalesce(wait_event, 'CPU'))::text FROM pg_catalog.pg_stat_activity
    WHERE state = 'active' AND pid <> pg_backend_pid() AND strpos(query, $1) > 0
) AS wait_events`

export class AbandonedStatementGuard {
  /** The SQL comment that identifies this client in `pg_stat_activity`. */
  readonly comment: string
  #mustCheck = false

  /** @param clientId - Must consist of letters, digits and underscores. */
  constructor(clientId: string) {
    this.comment = `/*${clientId}*/ `
  }

  /** Whether `check` must succeed before the next statement is sent. */
  get mustCheck(): boolean {
    return this.#mustCheck
  }

  /** Records that a connection has closed, possibly with a statement in flight. */
  handleDisconnect(): void {
    this.#mustCheck = true
  }

  /**
   * Checks that few enough abandoned statements are still running.
   *
   * @param query - Runs a SELECT on the primary.
   * @throws BackendError `UNAVAILABLE` if too many are, and otherwise the error of `query`.
   */
  async check(query: Connection['query']): Promise<void> {
    const [row] = await query(LIST_WAIT_EVENTS_SQL, [this.comment]).catch(
      (error: unknown): ResultRow[] => {
        // Locks must also work for a role that may not read `pg_stat_activity`.
        if (isServerError(error)) return []
        throw error
      },
    )
    const waitEvents = JSON.parse((row?.['wait_events'] ?? '[]') as string) as string[]
    if (waitEvents.length >= MAX_ABANDONED_STATEMENTS) throw stuckStatementsError(waitEvents)
    this.#mustCheck = false
  }
}

function stuckStatementsError(waitEvents: readonly string[]): BackendError {
  const advice = waitEvents.includes('SyncRep')
    ? 'check the synchronous standby'
    : 'see pg_stat_activity for what blocks them'
  const events = [...new Set(waitEvents)].join(', ')
  return new BackendError(
    'UNAVAILABLE',
    `postgres: earlier statements are still waiting on the server (${events}); ${advice}`,
  )
}
