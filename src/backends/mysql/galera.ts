/** Detects Galera settings with which two nodes can grant the same lock. */

import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { Query } from './table.ts'

/** Reads Galera's provider options with SELECT, because `SHOW VARIABLES` may truncate them. */
const PROVIDER_OPTIONS_SQL = 'SELECT @@GLOBAL.wsrep_provider_options AS options'
/**
 * Matches an enabled `pc.ignore_sb` or `pc.ignore_quorum`, which lets a node write without a
 * quorum. Galera reports booleans as the operator spelled them, so all spellings are matched.
 */
const IGNORE_QUORUM_OPTION_PATTERN =
  /\b(pc\.ignore_(?:sb|quorum))\s*=\s*(?:true|yes|on|y|1)\s*(?:;|$)/i

const NOT_REPLICATED_MESSAGE = 'holdfast: not replicated'
/**
 * Tests whether Galera replicates writes to the table: inserts and deletes a row, and fails if the
 * session's last written global transaction ID (GTID) did not change. Reading the settings is not
 * enough: binary log filters stop replication even if the binary log is off, but
 * `SHOW MASTER STATUS` does not show them then.
 *
 * The probe is one compound statement, so that a proxy cannot split it across sessions.
 */
const toReplicationProbeSql = (table: string): string => `BEGIN NOT ATOMIC
  DECLARE previous_id BLOB DEFAULT WSREP_LAST_WRITTEN_GTID();
  INSERT INTO ${table} (name, version, value, summary, expires_at)
    VALUES (?, '', '', '', '2000-01-01');
  DELETE FROM ${table} WHERE name = ?;
  IF WSREP_LAST_WRITTEN_GTID() = previous_id THEN
    SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = '${NOT_REPLICATED_MESSAGE}';
  END IF;
END`
/**
 * Errors that mean the server cannot run the replication probe: it lacks compound statements
 * (Percona), or `WSREP_LAST_WRITTEN_GTID()` (MariaDB before 10.4).
 */
const PROBE_UNSUPPORTED_ERROR_CODES: ReadonlySet<unknown> = new Set([
  'ER_PARSE_ERROR',
  'ER_SP_DOES_NOT_EXIST',
  'ER_PROCACCESS_DENIED_ERROR',
])

/**
 * Checks that a Galera node replicates locks and needs a quorum. Writes to `table`.
 *
 * @throws BackendError `INVALID_CONFIG` if the node is unsafe
 */
export async function assertGaleraIsSafe(query: Query, table: string): Promise<void> {
  const [row] = await query(PROVIDER_OPTIONS_SQL)
  const options = row?.['options']
  // With `wsrep_provider = none`, the server is not part of a cluster.
  if (typeof options !== 'string' || options === '') return

  const [, option] = IGNORE_QUORUM_OPTION_PATTERN.exec(options) ?? []
  if (option !== undefined) {
    throw new BackendError(
      'INVALID_CONFIG',
      `mysql: this Galera node has ${option} enabled, so both sides of a network partition can grant the same lock; disable it in wsrep_provider_options, and give a two-node cluster an arbitrator (garbd)`,
    )
  }
  if (await probeForUnreplicatedWrites(query, table)) {
    throw new BackendError(
      'INVALID_CONFIG',
      'mysql: this Galera node does not replicate writes to this database, so each node can grant the same lock; change binlog_do_db or binlog_ignore_db',
    )
  }
}

/**
 * Whether a test write shows that Galera does not replicate `table`. Returns `false`
 * if the server cannot run the test.
 */
async function probeForUnreplicatedWrites(query: Query, table: string): Promise<boolean> {
  const name = `probe:${realRuntime.token()}`
  try {
    await query(toReplicationProbeSql(table), [name, name])
    return false
  } catch (thrown) {
    const { cause, message } = thrown as BackendError
    if (PROBE_UNSUPPORTED_ERROR_CODES.has(getErrorCode(cause))) return false
    if (message.includes(NOT_REPLICATED_MESSAGE)) return true
    throw thrown
  }
}
