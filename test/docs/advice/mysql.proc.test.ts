/** Follows the advice of the MySQL backend's messages. */

import { createConnection } from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { queryMysql } from '../../harness/servers/admin.ts'
import { DatabaseServer, SECURED_MARIADB, withArgs } from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { startMariadbReplication } from '../../harness/servers/replication.ts'
import {
  expectFixed,
  expectLock,
  extract,
  readError,
  readFinding,
  readFindings,
} from './helpers.ts'

/** Some tests use MariaDB's syntax for accounts and replication. */
const IS_MYSQL = process.env['MYSQLD'] !== undefined

describe.skipIf(DatabaseServer.isMissing(SECURED_MARIADB))('mysql', () => {
  let server: DatabaseServer
  beforeAll(async () => {
    const spec = withArgs(SECURED_MARIADB, '--server-id=1', '--log-bin=binlog')
    server = await DatabaseServer.start(spec)
    await query('CREATE DATABASE shop')
  })
  afterAll(() => server?.end())

  const query = (...statements: string[]) => queryMysql(server.port, ...statements)
  const getUrl = (database = 'shop', user = 'root'): string =>
    `mysql://${user}@127.0.0.1:${server.port}/${database}`

  test('a missing database, and one that has tables of the application', async () => {
    await readError(getUrl('app'), 'create it first')
    await query('CREATE DATABASE app', 'CREATE TABLE app.orders (id INT)')
    await expectLock(getUrl('app'))
    await readFinding(getUrl('app'), 'Give the locks a database of their own')
    await expectFixed(getUrl(), 'shares a database')
  })

  test('a log that is not flushed at each commit', async () => {
    await query('SET GLOBAL innodb_flush_log_at_trx_commit = 2')
    const message = await readFinding(getUrl(), 'after a crash')
    await query(`SET GLOBAL ${extract(message, /set (\w+ to \d)/).replace(' to ', ' = ')}`)
    await expectFixed(getUrl(), 'after a crash')
  })

  test('a primary that is read-only', async () => {
    await query('SET GLOBAL read_only = ON')
    const setting = extract(await readError(getUrl(), 'read-only'), /turn off (\w+)/)
    await query(`SET GLOBAL ${setting} = OFF`)
    await expectFixed(getUrl(), 'read-only')
  })

  test('a user that cannot see replicas', async () => {
    await query("CREATE USER viewer IDENTIFIED BY 'secret'", 'GRANT ALL ON shop.* TO viewer')
    const url = getUrl('shop', 'viewer:secret')
    const message = await readFinding(url, 'cannot see whether there are replicas')
    await query(`GRANT ${extract(message, /the privilege (\w+)/)} ON *.* TO viewer`)
    await expectFixed(url, 'cannot see')
  })

  test('a row that another transaction has locked', async () => {
    await expectLock(getUrl(), 'blocked')
    const other = await createConnection(getUrl())
    other.on('error', () => {})
    await other.query('BEGIN')
    await other.query("SELECT 1 FROM holdfast WHERE name = 'lock:blocked' FOR UPDATE")
    const message = await readError(getUrl(), 'has locked the row', 'blocked', 5000)
    const view = extract(message, /find it in ([\w.]+)/)
    const oldest = await query(
      `SELECT trx_mysql_thread_id AS id FROM ${view} WHERE trx_state = 'RUNNING' ORDER BY trx_started`,
    )
    await query(`KILL ${oldest!['id']}`)
    await expectLock(getUrl(), 'blocked')
  })

  test('a row that holdfast did not write', async () => {
    await expectLock(getUrl(), 'foreign')
    await query("UPDATE shop.holdfast SET value = 'text' WHERE name = 'lock:foreign'")
    const message = await readError(getUrl(), 'delete it', 'foreign')
    await query(`DELETE FROM shop.holdfast WHERE name = ${extract(message, /for ('.*?')/)}`)
    await expectLock(getUrl(), 'foreign')
  })

  test.skipIf(IS_MYSQL)('a socket login, a wrong password, and too many of them', async () => {
    await query('GRANT ALL ON shop.* TO os IDENTIFIED VIA unix_socket')
    await readError(getUrl('shop', 'os'), 'create another user')
    await query("GRANT ALL ON shop.* TO app IDENTIFIED BY 'secret'")
    await expectLock(getUrl('shop', 'app:secret'))

    await readError(getUrl('shop', 'app:wrong'), 'check the user and the password')
    await query('SET GLOBAL max_password_errors = 1')
    await readError(getUrl('shop', 'app:secret'), 'unlock this user')
    await query('ALTER USER app ACCOUNT UNLOCK')
    await expectLock(getUrl('shop', 'app:secret'))
  })

  test.skipIf(IS_MYSQL)(
    'a replica: no TLS, the primary, semi-synchronous replication',
    async () => {
      const { server: replica, url } = await startMariadb()
      closeAfterTest(replica)
      await readError(`${url}?ssl=true`, 'remove ssl from the URL')
      await expectLock(url)

      await queryMysql(replica.port, 'SET GLOBAL server_id = 2, GLOBAL read_only = ON')
      await startMariadbReplication({ primary: server.port, replica: replica.port })
      await readError(url, 'use the URL of the primary')
      await expectFixed(getUrl(), 'use the URL of the primary')

      await expect
        .poll(() => readFindings(getUrl()))
        .toContain('enable semi-synchronous replication')
      await query('SET GLOBAL rpl_semi_sync_master_enabled = ON')
      // No replica acknowledges yet, so a long timeout would stop every write on this server.
      await query('SET GLOBAL rpl_semi_sync_master_timeout = 1')
      const findings = await readFindings(getUrl())
      expect(findings).toContain('too few semi-synchronous replicas')
      expect(findings).not.toContain('hours')
      const enable = 'SET GLOBAL rpl_semi_sync_slave_enabled = ON'
      await queryMysql(replica.port, enable, 'STOP SLAVE IO_THREAD', 'START SLAVE IO_THREAD')
      await expect.poll(() => readFindings(getUrl())).toContain('set its timeout to hours')
      await query(`SET GLOBAL rpl_semi_sync_master_timeout = ${2 * 3_600_000}`)
      await expectFixed(getUrl(), 'asynchronous')

      // With this setting, the primary grants locks that no replica has.
      await query('SET GLOBAL rpl_semi_sync_master_wait_no_slave = OFF')
      await queryMysql(replica.port, 'STOP SLAVE IO_THREAD')
      await expect.poll(() => readFindings(getUrl())).toContain('too few semi-synchronous replicas')
      await queryMysql(replica.port, 'START SLAVE IO_THREAD')
      await expect.poll(() => readFindings(getUrl())).not.toContain('semi-synchronous')
      await expectLock(getUrl())
      await query('SET GLOBAL rpl_semi_sync_master_enabled = OFF')
    },
  )
})
