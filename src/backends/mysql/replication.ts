/** Reports replication settings with which a failover loses locks. */
import type { Finding } from '../../contract.ts'
import { advice, error } from '../shared/findings.ts'

type Row = Readonly<Record<string, unknown>>
type Query = (sql: string) => Promise<readonly Row[]>

const SEMI_SYNC = "SHOW GLOBAL VARIABLES LIKE 'rpl\\_semi\\_sync\\_%'"
const REPLICAS = "SELECT 1 FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'"
/** An outage of a replica can be expected to last longer than a timeout below this. */
const SHORT_TIMEOUT_MS = 3_600_000

export async function diagnoseReplication(query: Query): Promise<Finding[]> {
  // These statements need privileges that locks do not. Without them, there is nothing to report.
  const tryQuery = (sql: string): Promise<readonly Row[]> => query(sql).catch(() => [])
  const [current] = await query('SELECT DATABASE() AS name')
  // MySQL 8.4 renamed the statement.
  const [binlog] = [...(await tryQuery('SHOW MASTER STATUS')), ...(await tryQuery('SHOW BINARY LOG STATUS'))]
  if (binlog && !isLogged(String(current?.['name']), binlog)) {
    const text =
      'the binary log excludes this database, so a failover loses all locks; change binlog_do_db or binlog_ignore_db'
    return [error('replication', text)]
  }

  const variables = await tryQuery(SEMI_SYNC)
  const getVariable = (suffix: string): unknown =>
    variables.find((row) => new RegExp(`_(?:master|source)_${suffix}$`).test(String(row['Variable_name'])))?.['Value']
  if (getVariable('enabled') === 'ON') {
    const timeoutMs = Number(getVariable('timeout'))
    const text = `semi-synchronous replication becomes asynchronous after ${timeoutMs} ms, and a failover can then lose locks; set its timeout to hours`
    return timeoutMs < SHORT_TIMEOUT_MS ? [advice('replication', text)] : []
  }
  const text =
    'replication is asynchronous, so a failover can lose the newest locks; enable semi-synchronous replication'
  return (await tryQuery(REPLICAS)).length > 0 ? [advice('replication', text)] : []
}

/** If `binlog_do_db` is set, the server ignores `binlog_ignore_db`. */
function isLogged(database: string, binlog: Row): boolean {
  const parseList = (column: string): string[] => String(binlog[column]).split(',').filter(Boolean)
  const included = parseList('Binlog_Do_DB')
  return included.length > 0 ? included.includes(database) : !parseList('Binlog_Ignore_DB').includes(database)
}
