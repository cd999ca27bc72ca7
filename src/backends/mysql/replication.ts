/** Detects replication settings with which locks do not reach the other servers. */

import { warningDiagnostic, errorDiagnostic } from '../../backend-kit/diagnostics.ts'
import type { Diagnostic } from '../../contract.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import type { Query } from './table.ts'

type Row = Readonly<Record<string, unknown>>

const SEMI_SYNC_VARIABLES_SQL = "SHOW GLOBAL VARIABLES LIKE 'rpl\\_semi\\_sync\\_%'"
const MEMBER_COUNTS_SQL = `SHOW GLOBAL STATUS WHERE Variable_name IN
  ('wsrep_cluster_size', 'Rpl_semi_sync_master_clients', 'Rpl_semi_sync_source_clients')`
const CONNECTED_REPLICAS_SQL =
  "SELECT 1 FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'"
const BINLOG_ENABLED_SQL = 'SELECT 1 FROM DUAL WHERE @@log_bin'
/** Fails without the privilege `PROCESS`, whereas the process list only omits other users. */
const PROCESS_PRIVILEGE_SQL = 'SELECT COUNT(*) FROM information_schema.innodb_trx'
/**
 * Diagnostics warn about a semi-synchronous replication timeout below this. A replica outage is
 * likely to outlast it, and replication then becomes asynchronous, so a failover can lose locks.
 */
const MIN_SEMI_SYNC_TIMEOUT_MS = 3_600_000

export const READ_ONLY_MESSAGE =
  'this server is a replica, or read-only. If this persists, use the URL of the primary. If this is the primary, turn off read_only'
const HIDDEN_REPLICAS_MESSAGE =
  'this user cannot see whether there are replicas, and a failover to an asynchronous one can lose the newest locks; check by hand, or run doctor as a user with the privilege PROCESS'
const MISSING_REPLICAS_MESSAGE =
  'too few semi-synchronous replicas are connected, so locks either stop, or can be lost in a failover; start the replicas, with semi-synchronous replication enabled'
const BINLOG_EXCLUDES_DATABASE_MESSAGE =
  'the binary log excludes this database, so its locks are not replicated; change binlog_do_db or binlog_ignore_db'

/**
 * Checks that the binary log includes the locks. For servers with synchronous replication.
 *
 * @throws BackendError `INVALID_CONFIG` if a binary log filter excludes the locks.
 */
export async function assertLocksAreReplicated(query: Query): Promise<void> {
  if (await isExcludedFromBinlog(query))
    throw new BackendError('INVALID_CONFIG', `mysql: ${BINLOG_EXCLUDES_DATABASE_MESSAGE}`)
}

export async function diagnoseReplication(query: Query): Promise<Diagnostic[]> {
  if (await isExcludedFromBinlog(query))
    return [errorDiagnostic('replication', BINLOG_EXCLUDES_DATABASE_MESSAGE)]

  const tryQuery = (sql: string): Promise<readonly Row[]> => queryIfPermitted(query, sql)
  const variables = [
    ...(await tryQuery(SEMI_SYNC_VARIABLES_SQL)),
    ...(await tryQuery(MEMBER_COUNTS_SQL)),
  ]
  const getValue = (name: RegExp): unknown =>
    variables.find((row) => name.test(String(row['Variable_name'])))?.['Value']
  const getVariable = (suffix: string): unknown =>
    getValue(new RegExp(`_(?:master|source)_${suffix}$`))
  // Galera replicates synchronously.
  if (Number(getValue(/^wsrep_cluster_size$/)) > 0) return []
  if (getVariable('enabled') === 'ON') {
    // MariaDB always waits for one replica.
    const requiredCount = Number(getVariable('wait_for_(?:slave|replica)_count') ?? 1)
    // This comes first, because without replicas a longer timeout would stop every write.
    if (Number(getVariable('clients')) < requiredCount)
      return [warningDiagnostic('replication', MISSING_REPLICAS_MESSAGE)]
    const timeoutMs = Number(getVariable('timeout'))
    const message = `semi-synchronous replication becomes asynchronous after ${timeoutMs} ms, and a failover can then lose locks; set its timeout to hours if you accept that all writes on this server stop while no replica is up`
    return timeoutMs < MIN_SEMI_SYNC_TIMEOUT_MS ? [warningDiagnostic('replication', message)] : []
  }
  // A change feed or a backup of the binary log looks like a replica, but never acknowledges.
  const message =
    'replication is asynchronous, so a failover can lose the newest locks; if a replica may be promoted, enable semi-synchronous replication on the replicas first, and then on the primary, where every commit then waits for a replica'
  if ((await tryQuery(CONNECTED_REPLICAS_SQL)).length > 0)
    return [warningDiagnostic('replication', message)]
  const mayHaveHiddenReplicas =
    (await tryQuery(BINLOG_ENABLED_SQL)).length > 0 &&
    (await tryQuery(PROCESS_PRIVILEGE_SQL)).length === 0
  return mayHaveHiddenReplicas ? [warningDiagnostic('replication', HIDDEN_REPLICAS_MESSAGE)] : []
}

/**
 * Runs a diagnostic statement that may need more privileges than locking does. Returns no rows if
 * the statement fails, unless the server is unavailable.
 */
function queryIfPermitted(query: Query, sql: string): Promise<readonly Row[]> {
  return query(sql).catch((cause: unknown) => {
    if (getErrorCode(cause) === 'UNAVAILABLE') throw cause
    return []
  })
}

async function isExcludedFromBinlog(query: Query): Promise<boolean> {
  const [current] = await query('SELECT DATABASE() AS name')
  // Try both names: MySQL 8.4 renamed `SHOW MASTER STATUS` to `SHOW BINARY LOG STATUS`.
  const [binlog] = [
    ...(await queryIfPermitted(query, 'SHOW MASTER STATUS')),
    ...(await queryIfPermitted(query, 'SHOW BINARY LOG STATUS')),
  ]
  return binlog !== undefined && !isIncludedInBinlog(String(current?.['name']), binlog)
}

/** If `binlog_do_db` is set, the server ignores `binlog_ignore_db`. */
function isIncludedInBinlog(database: string, binlog: Row): boolean {
  const parseList = (column: string): string[] => String(binlog[column]).split(',').filter(Boolean)
  const included = parseList('Binlog_Do_DB')
  return included.length > 0
    ? included.includes(database)
    : !parseList('Binlog_Ignore_DB').includes(database)
}
