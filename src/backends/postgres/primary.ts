/** Keeps statements on the primary, and tells the primary from a standby. */

import { getErrorCode } from '../../errors/error-info.ts'
import type { Connection } from './client.ts'

/** Stops Pgpool from treating a SELECT as a read and routing it to a standby. */
export const NO_LOAD_BALANCE_COMMENT = '/*NO LOAD BALANCE*/ '
/**
 * Marks a SELECT as a write for proxies that ignore comments, such as Pgpool with
 * `allow_sql_comments`. The statements select from no table, so the clause locks nothing.
 */
export const FOR_UPDATE_CLAUSE = ' FOR UPDATE'

/**
 * Applies the test of libpq's `target_session_attrs=read-write`, which rejects a standby, and also
 * a server with `default_transaction_read_only`, such as the old primary during a switchover.
 *
 * @throws Error with SQLSTATE 25006, like a write on that server.
 */
export async function assertWritable(connection: Connection): Promise<void> {
  const sql = "SELECT current_setting('transaction_read_only') AS read_only"
  const [row] = await connection.query(NO_LOAD_BALANCE_COMMENT + sql + FOR_UPDATE_CLAUSE)
  if (row?.['read_only'] === 'on')
    throw Object.assign(new Error('the session is read-only'), { code: '25006' })
}

/**
 * Whether a server has refused a write, or failed {@link assertWritable}. At the isolation level
 * SERIALIZABLE, a standby refuses every statement as unsupported. That message may be translated.
 */
export function isReadOnlyError(error: unknown): boolean {
  const code = getErrorCode(error)
  if (code !== '0A000') return code === '25006'
  return (error as { routine?: string }).routine === 'GetSerializableTransactionSnapshot'
}
