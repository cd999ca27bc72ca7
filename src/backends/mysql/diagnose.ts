/** Checks a MySQL or MariaDB server for settings that weaken the locking guarantees. */

import type { PoolOptions } from 'mysql2'
import {
  warningDiagnostic,
  errorDiagnostic,
  namespaceDiagnostic,
  okDiagnostic,
} from '../../backend-kit/diagnostics.ts'
import type { Diagnostic } from '../../contract.ts'
import { READ_ONLY_MESSAGE, diagnoseReplication } from './replication.ts'
import { formatSharedDatabaseWarning, hasOtherTables, type Query } from './table.ts'

const SHOW_SETTINGS_SQL = `SHOW GLOBAL VARIABLES
  WHERE Variable_name IN ('version', 'read_only', 'innodb_flush_log_at_trx_commit')`
const HIDDEN_RESTARTS_MESSAGE =
  'this server or its proxy hides restarts and failovers, so no lock delay follows them; if they can lose commits, connect to the primary directly, or use fencing tokens'

export async function diagnose(
  query: Query,
  tableName: string,
  { host, port, socketPath, database }: PoolOptions,
  seesRestarts: boolean,
): Promise<Diagnostic[]> {
  const rows = await query(SHOW_SETTINGS_SQL)
  const settings = new Map(rows.map((row) => [row['Variable_name'], String(row['Value'])]))
  const server = socketPath ?? `${host}:${port}`
  const diagnostics = [
    okDiagnostic('version', settings.get('version')!),
    namespaceDiagnostic(`the table "${tableName}" in the database "${database}" of ${server}`),
  ]
  if (settings.get('read_only') !== 'OFF')
    diagnostics.push(errorDiagnostic('replica', READ_ONLY_MESSAGE))
  if (settings.get('innodb_flush_log_at_trx_commit') !== '1')
    diagnostics.push(
      errorDiagnostic(
        'disk',
        'the newest locks can be missing after a crash; set innodb_flush_log_at_trx_commit to 1, its default',
      ),
    )
  if (!seesRestarts) diagnostics.push(warningDiagnostic('restarts', HIDDEN_RESTARTS_MESSAGE))
  diagnostics.push(...(await diagnoseReplication(query)))
  if (await hasOtherTables(query, tableName))
    diagnostics.push(warningDiagnostic('table', formatSharedDatabaseWarning(tableName)))
  return diagnostics
}
