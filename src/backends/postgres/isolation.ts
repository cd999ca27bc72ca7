/**
 * The queue relies on row locks, and is correct at every isolation level. But above READ COMMITTED,
 * concurrent calls fail each other, even for different names, and the server logs each failure.
 */

import type { Connection } from './client.ts'
import { FOR_UPDATE_CLAUSE, NO_LOAD_BALANCE_COMMENT } from './primary.ts'

export const ISOLATION_ADVICE =
  "connect without a pooler, or give the locks their own role and run `ALTER ROLE role_name SET default_transaction_isolation = 'read committed'`"

/**
 * Changes nothing behind a pooler, whose handshake reports another process ID, or on PGlite, which
 * reports none. Their sessions also run the application's transactions.
 */
const SET_LEVEL_SQL = `SELECT set_config('default_transaction_isolation', 'read committed', false)
  WHERE pg_backend_pid()::text = $1`

const outcomes = new WeakMap<Connection, Promise<boolean>>()

/**
 * Switches a session to READ COMMITTED, unless it is shared, and returns whether it has done so.
 * Sends one statement per connection.
 */
export function lowerIsolationLevel(connection: Connection): Promise<boolean> {
  const sql = NO_LOAD_BALANCE_COMMENT + SET_LEVEL_SQL + FOR_UPDATE_CLAUSE
  const outcome =
    outcomes.get(connection) ??
    connection.query(sql, [String(connection.pid)]).then(
      (rows) => rows.length > 0,
      // Locks also work at the old level, and the next statement reports a broken connection.
      () => false,
    )
  outcomes.set(connection, outcome)
  return outcome
}
