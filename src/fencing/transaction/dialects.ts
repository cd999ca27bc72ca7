/** How a guard begins a transaction on each server, and proves that it is still the same one. */
import type { Connection, ServerDialect } from './connection.ts'
import { IN_FAILED_TRANSACTION, MYSQL_IMPLICIT_COMMIT } from './statement-gate.ts'

export interface TransactionDialect {
  /** Changes the session's settings, and returns the statement that restores them. */
  readonly configureSession?: (query: Connection['query'], idleTimeoutMs: number) => Promise<string>
  /** Leaves a mark that disappears when the transaction ends. */
  readonly markSql: string
  /** Fails unless the mark exists and the transaction can commit. */
  readonly assertMarkSql: string
  /** The code with which that fails after a rollback, if it differs from that after a commit. */
  readonly rolledBackCode?: string
  readonly implicitCommit?: RegExp
  readonly missingTableCode: string
  readonly deniedCode: string
}

export const TRANSACTION_DIALECTS: Readonly<Record<ServerDialect, TransactionDialect>> = {
  // Nothing outlives the transaction, as PgBouncer requires. A savepoint would also do as the mark,
  // but would make each write part of a subtransaction, which is slow on a busy server.
  postgres: {
    markSql: `SET LOCAL holdfast.is_fenced = 'true'`,
    assertMarkSql: `SELECT current_setting('holdfast.is_fenced')::boolean`,
    rolledBackCode: IN_FAILED_TRANSACTION,
    missingTableCode: '42P01',
    deniedCode: '42501',
  },
  mysql: {
    configureSession: configureMysqlSession,
    markSql: 'SAVEPOINT holdfast_fenced',
    assertMarkSql: 'RELEASE SAVEPOINT holdfast_fenced',
    implicitCommit: MYSQL_IMPLICIT_COMMIT,
    missingTableCode: 'ER_NO_SUCH_TABLE',
    deniedCode: 'ER_TABLEACCESS_DENIED_ERROR',
  },
}

/**
 * After a deadlock, MySQL rolls back and would commit each later statement on its own. Without
 * autocommit, they form a new transaction, which lacks the mark and is rolled back too.
 *
 * `wait_timeout` is the only idle timeout that both MySQL and MariaDB have.
 */
async function configureMysqlSession(
  query: Connection['query'],
  idleTimeoutMs: number,
): Promise<string> {
  // As text, the values do not depend on the pool's `typeCast` option.
  const [row] = await query(
    `SELECT CONCAT(@@autocommit + 0) AS autocommit, CONCAT(@@wait_timeout) AS timeout`,
    [],
  )
  const { autocommit, timeout } = row as Record<'autocommit' | 'timeout', unknown>
  const timeoutSeconds = Math.min(Number(timeout), Math.ceil(idleTimeoutMs / 1000))
  await query(`SET SESSION autocommit = 0, wait_timeout = ${timeoutSeconds}`, [])
  return `SET SESSION autocommit = ${Number(autocommit)}, wait_timeout = ${Number(timeout)}`
}
