/** Replication of PostgreSQL and MariaDB. A primary's port may be that of a proxy in front of it. */

import { eventually } from '../clocks/host-clock.ts'
import { queryMysql, queryPostgres } from './admin.ts'
import { DatabaseServer, postgresStandby, withArgs } from './database.ts'

/**
 * Starts a standby. With `isSynchronous`, resolves once the primary's commits wait for it. `name`
 * is its name in `synchronous_standby_names`.
 */
export async function startPostgresStandby(
  primaryPort: number,
  { isSynchronous = false, name = 'walreceiver' } = {},
): Promise<DatabaseServer> {
  const spec = withArgs(postgresStandby(primaryPort), '-c', `cluster_name=${name}`)
  const standby = await DatabaseServer.start(spec)
  if (!isSynchronous) return standby
  const query = (sql: string): Promise<unknown[]> => queryPostgres(primaryPort, sql)
  await query("ALTER SYSTEM SET synchronous_standby_names = '*'")
  await query('SELECT pg_reload_conf()')
  const synchronous = "SELECT FROM pg_stat_replication WHERE sync_state = 'sync'"
  await eventually(async () => (await query(synchronous)).length > 0, 'a synchronous standby')
  return standby
}

/** Turns a running MariaDB into a replica, which receives what the primary writes from now on. */
export async function startMariadbReplication(ports: {
  readonly primary: number
  readonly replica: number
}): Promise<void> {
  const position = await queryMysql(ports.primary, 'SHOW MASTER STATUS')
  await queryMysql(
    ports.replica,
    `CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = ${ports.primary}, MASTER_USER = 'root',
      MASTER_USE_GTID = no, MASTER_LOG_FILE = '${position!['File']}', MASTER_LOG_POS = ${position!['Position']}`,
    'START SLAVE',
  )
}
