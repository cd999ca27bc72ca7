/** Follows the advice of the PostgreSQL backend's messages. */

import { readFileSync, writeFileSync } from 'node:fs'
import { describe, expect, test } from 'vitest'
import { admin, server, serverUrl, urlForPort, useServer } from '../../backends/postgres/helpers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliProcess } from '../../harness/helpers/cli.ts'
import { queryPostgres } from '../../harness/servers/admin.ts'
import { DatabaseServer, POSTGRES, pgbouncer } from '../../harness/servers/database.ts'
import { startPostgresStandby } from '../../harness/servers/replication.ts'
import {
  expectFixed,
  expectLock,
  extract,
  getCommands,
  readError,
  readFinding,
  readFindings,
  withLocks,
} from './helpers.ts'

// A setting on the command line would override ALTER SYSTEM.
useServer({
  ...POSTGRES,
  args: (...location) =>
    POSTGRES.args(...location).map((arg) => arg.replace(/^fsync=.*/, 'jit=off')),
})

const getUrl = (database: string, user = 'test'): string =>
  `postgres://${user}@127.0.0.1:${server.port}/${database}`

async function setAndReload(settings: readonly string[], value: string): Promise<void> {
  for (const setting of settings) await admin.query(`ALTER SYSTEM SET ${setting} = ${value}`)
  await admin.query('SELECT pg_reload_conf()')
}

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('postgres', () => {
  test('a role that may not create the schema', async () => {
    await admin.query('CREATE ROLE app LOGIN')
    const [command, grants] = getCommands(await readError(getUrl('postgres', 'app'), 'denied'))
    await admin.query((await new CliProcess(command!.split(' ').slice(1)).ended).stdout)
    await admin.query(grants!.replaceAll('role_name', 'app'))
    await expectLock(getUrl('postgres', 'app'))
  })

  test.each([
    ['holdfast', ''],
    ['shop', '?lockSchema=shop'],
  ])('the functions in %s were restored without their permissions', async (name, query) => {
    await expectLock(serverUrl(query))
    await admin.query(`GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA ${name} TO PUBLIC`)
    const [revoke] = getCommands(await readFinding(serverUrl(query), 'may take and end locks'))
    await admin.query(revoke!)
    await expectFixed(serverUrl(query), 'may take and end locks')
  })

  test('a role that may not connect gets no advice about schemas', async () => {
    await admin.query('CREATE ROLE outsider LOGIN')
    await admin.query('CREATE DATABASE private')
    await admin.query('REVOKE CONNECT ON DATABASE private FROM PUBLIC')
    const acquiring = withLocks(getUrl('private', 'outsider'), (locks) => locks.acquire('a'))
    await expect(acquiring).rejects.toMatchObject({
      code: 'PERMISSION_DENIED',
      message: 'postgres: permission denied for database "private"',
    })
  })

  test("a table of the application in the way is not blamed on the server's version", async () => {
    await admin.query(`CREATE SCHEMA taken; CREATE TABLE taken.holdfast_names ();
      CREATE TABLE taken.holdfast_requests (); CREATE TABLE taken.holdfast_tombstones ()`)
    const acquiring = withLocks(serverUrl('?lockSchema=taken'), (locks) => locks.acquire('a'))
    await expect(acquiring).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.not.stringContaining('PostgreSQL 12'),
    })
  })

  test('a missing password', async () => {
    await admin.query("CREATE ROLE secured LOGIN SUPERUSER PASSWORD 'secret'")
    const { rows } = await admin.query<{ hba_file: string }>('SHOW hba_file')
    const path = rows[0]!.hba_file
    writeFileSync(path, `host all secured 127.0.0.1/32 md5\n${readFileSync(path, 'utf8')}`)
    await admin.query('SELECT pg_reload_conf()')
    await readError(getUrl('postgres', 'secured'), 'password')
    await expectLock(getUrl('postgres', 'secured:secret'))
  })

  test('a role that is read-only', async () => {
    await admin.query(`CREATE ROLE reader LOGIN SUPERUSER;
      ALTER ROLE reader SET default_transaction_read_only = on`)
    const url = getUrl('postgres', 'reader')
    const setting = extract(await readError(url, 'read-only for this user'), /turn off (\w+)/)
    await readFinding(url, `turn off ${setting}`)
    await admin.query(`ALTER ROLE reader SET ${setting} = off`)
    await expectFixed(url, 'read-only')
  })

  test('a database with another encoding', async () => {
    await admin.query("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0")
    const [command] = getCommands(await readFinding(getUrl('latin'), 'encoding'))
    await readError(getUrl('latin'), command!, '订单')
    await admin.query(command!)
    const url = getUrl(extract(command!, /DATABASE (\w+)/))
    await expectLock(url, '订单')
    await expectFixed(url, 'encoding')
  })

  test('fsync and full_page_writes are off', async () => {
    await setAndReload(['fsync', 'full_page_writes'], 'off')
    await expect.poll(() => readFindings(serverUrl())).toContain('after a crash')
    const message = await readFinding(serverUrl(), 'set both to on')
    await setAndReload(extract(message, /^(.*) is off/).split(' or '), 'on')
    await expect.poll(() => readFindings(serverUrl())).not.toContain('after a crash')
    await expectLock(serverUrl())
  })

  test('a pooler', async ({ skip }) => {
    skip(DatabaseServer.isMissing(pgbouncer(0)))
    const url = urlForPort(closeAfterTest(await DatabaseServer.start(pgbouncer(server.port))).port)
    const query = '?options=-c%20search_path%3Dpublic'
    await readError(url + query, 'remove it, or connect without the pooler')
    await expectLock(url)
    await expectLock(serverUrl(query))
    await readFinding(url, 'connect directly to the database')
    await expectFixed(serverUrl(), 'notifications')
  })

  test('a standby: the primary, and synchronous replication', async () => {
    await expectLock(serverUrl())
    const standby = closeAfterTest(await startPostgresStandby(server.port))
    await readError(urlForPort(standby.port), 'use the URL of the primary')
    await readFinding(urlForPort(standby.port), 'use the URL of the primary')
    await expectFixed(serverUrl(), 'use the URL of the primary')

    const problem = 'no standby is synchronous'
    await expect.poll(() => readFindings(serverUrl())).toContain(problem)
    const advice = await readFinding(serverUrl(), problem)
    await setAndReload(['synchronous_commit'], extract(advice, /synchronous_commit to (\w+)/))
    await setAndReload(['synchronous_standby_names'], `'${extract(advice, /now: (".*")/)}'`)
    await expect.poll(() => readFindings(serverUrl())).not.toContain(problem)
    await expectLock(serverUrl())

    // The application's own commits do not depend on the standby.
    await standby.stop('SIGQUIT')
    await queryPostgres(server.port, 'CREATE TABLE orders ()')
    await setAndReload(['synchronous_standby_names', 'synchronous_commit'], 'DEFAULT')
  })
})
