/**
 * The session of a guarded transaction on MySQL and MariaDB.
 *
 * After a deadlock, MySQL rolls back and would commit each later statement on its own. Without
 * autocommit, they form a new transaction, which lacks the guard's savepoint and is rolled back too.
 *
 * Later transactions are also read-only. If a client returns the connection to its pool before the
 * session is restored, the next caller then gets an error, instead of writes that never commit.
 * Read-only alone is not enough, because MariaDB lets the first statement after a deadlock write.
 *
 * `wait_timeout` is the only idle timeout that both MySQL and MariaDB have.
 *
 * Each statement is a round trip, so user variables keep the previous settings on the server.
 */

import type { Ending, SessionPlan } from './session.ts'
import { isTransactionInProgress } from './sql-state.ts'
import type { StatementSender } from './statement-sender.ts'

/** The greatest `wait_timeout`, a year. */
const MAX_TIMEOUT_SECONDS = 31_536_000

/**
 * Returns one more assignment of a `SET`, for the read-only setting, which has two names. Only
 * MariaDB runs a comment that starts with `M!`, and only MySQL 5.7.20 or later one with `!50720`.
 */
function formatReadOnly(formatAssignment: (name: string) => string): string {
  const mariaDb = formatAssignment('tx_read_only')
  return `/*M! , ${mariaDb} */ /*!50720 , ${formatAssignment('transaction_read_only')} */`
}

const RESTORE_AUTOCOMMIT = '@@session.autocommit = @holdfast_autocommit'
const RESTORE_OTHERS =
  '@@session.wait_timeout = @holdfast_wait_timeout ' +
  formatReadOnly((name) => `@@session.${name} = @holdfast_read_only`)

const RESTORE_SQLS = [`SET ${RESTORE_AUTOCOMMIT}, ${RESTORE_OTHERS}`]
/** A late write must fail until the client's own commit or rollback has ended its transaction. */
const RESTORE_AND_REFUSE_WRITES_SQLS = [
  `SET ${RESTORE_AUTOCOMMIT}`,
  'START TRANSACTION READ ONLY',
  `SET ${RESTORE_OTHERS}`,
]

/**
 * The guard always commits by itself. The session's timeout must last until the commit, and must be
 * restored before the client returns the connection, which it does right after its own commit.
 *
 * Turning autocommit on would also commit, and save a round trip. But the isolation level would
 * then leak into the next transaction, and MySQL could keep its metadata locks.
 */
export async function beginOnMysql(sender: StatementSender, plan: SessionPlan): Promise<Ending> {
  const { isBare, isolationLevel, idleTimeoutMs, expectsLateStatements } = plan
  const restoreSqls = expectsLateStatements ? RESTORE_AND_REFUSE_WRITES_SQLS : RESTORE_SQLS
  const ending = { commitSql: 'COMMIT', restoreSqls }
  const configureSql = formatConfigure(idleTimeoutMs)
  const isolationSql = isolationLevel && `SET TRANSACTION ISOLATION LEVEL ${isolationLevel}`
  if (isBare) {
    if (await tryConfigureNextTransaction(sender, configureSql)) {
      if (isolationSql) sender.defer(isolationSql)
      return ending
    }
    sender.defer('BEGIN')
  }
  // MySQL cannot change the level of an open transaction, even if it is empty.
  if (isolationSql) sender.defer('ROLLBACK', isolationSql, 'START TRANSACTION')
  await sender.execute(configureSql)
  return ending
}

function formatConfigure(idleTimeoutMs: number): string {
  const timeoutSeconds = Math.min(Math.ceil(idleTimeoutMs / 1000), MAX_TIMEOUT_SECONDS)
  return (
    'SET @holdfast_autocommit = @@autocommit, @holdfast_wait_timeout = @@wait_timeout, ' +
    '@@session.autocommit = 0, ' +
    `@@session.wait_timeout = CAST(LEAST(@@wait_timeout, ${timeoutSeconds}) AS UNSIGNED) ` +
    formatReadOnly((name) => `@holdfast_read_only = @@${name}, @@session.${name} = 1`)
  )
}

/**
 * Saves `BEGIN`: without autocommit, the check begins the transaction. That one keeps the session's
 * previous access mode, because `@@name` without a scope applies only to the next transaction. The
 * server evaluates all values of a `SET` before it assigns any.
 *
 * @returns `false`, with nothing changed, if the connection's last user has left a transaction
 *   open, whose snapshot would predate the check.
 */
async function tryConfigureNextTransaction(
  sender: StatementSender,
  configureSql: string,
): Promise<boolean> {
  try {
    await sender.execute(`${configureSql} ${formatReadOnly((name) => `@@${name} = @@${name}`)}`)
    return true
  } catch (error) {
    if (isTransactionInProgress(error)) return false
    throw error
  }
}
