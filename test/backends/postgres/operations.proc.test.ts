/**
 * Follows the docs on operating the database: backups, replicas, new databases, and unsupported
 * servers.
 */

import { execFile, execFileSync } from 'node:child_process'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { buildMigration } from '../../../src/backends/postgres/install.ts'
import { sqlGuard } from '../../../src/fencing/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliProcess } from '../../harness/helpers/cli.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, POSTGRES, pgbouncer, pgpool } from '../../harness/servers/database.ts'

const LOGICAL_WAL_POSTGRES: typeof POSTGRES = {
  ...POSTGRES,
  args: (directory, port) => [...POSTGRES.args(directory, port), '-c', 'wal_level=logical'],
}

const isMissing = DatabaseServer.isMissing(POSTGRES)
let server: DatabaseServer
beforeAll(async () => {
  if (!isMissing) server = await DatabaseServer.start(LOGICAL_WAL_POSTGRES)
})
afterAll(() => server?.end())

const databaseUrl = (database: string, user = 'test', port = server.port): string =>
  `postgres://${user}@127.0.0.1:${port}/${database}`

async function runQuery(url: string, text: string): Promise<readonly object[]> {
  const client = new pg.Client({ connectionString: url })
  await client.connect()
  const { rows } = await client.query<object>(text).finally(() => void client.end())
  return rows
}

/** Runs a PostgreSQL client program. */
function runTool(name: string, ...args: string[]): Promise<{ stdout: string }> {
  return promisify(execFile)(join(dirname(POSTGRES.program!), name), args)
}

/** Runs a snippet that calls a PostgreSQL client program, with further arguments. */
function runToolSnippet(id: string, ...args: string[]): Promise<{ stdout: string }> {
  const [name, ...options] = readSnippet(id).split(' ')
  return runTool(name!, ...options, ...args)
}

async function runUnderLock(url: string): Promise<unknown> {
  const locks = closeAfterTest(connect(url, { requestTimeoutMs: 30_000 }))
  return locks.run('a', () => 'ran')
}

describe.skipIf(isMissing)('postgres', () => {
  test('with the documented setting of PgBouncer, a lease survives a restart of the server', async ({
    skip,
  }) => {
    skip(DatabaseServer.isMissing(pgbouncer(0)))
    const settings = readSnippet('pgbouncer-settings').split('\n')
    const restarted = closeAfterTest(await DatabaseServer.start(POSTGRES))
    const pooler = closeAfterTest(
      await DatabaseServer.start(pgbouncer(restarted.port, ...settings)),
    )
    const url = `postgres://test@127.0.0.1:${pooler.port}/postgres`
    const locks = closeAfterTest(connect(url))
    const lease = await locks.acquire('held')

    await restarted.stop('SIGINT')
    // PgBouncer pauses its logins only after one has failed.
    const probe = closeAfterTest(connect(url, { requestTimeoutMs: 500 }))
    await expect(probe.ping()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    await restarted.restart()

    await locks.run('free', { wait: '10s' }, () => {})
    await lease.renew()
    expect(await lease.release()).toBe('released')
  })

  test('an application with minimal permissions backs up its database as documented', async () => {
    await runQuery(databaseUrl('postgres'), 'CREATE ROLE app LOGIN')
    await runQuery(databaseUrl('postgres'), 'CREATE DATABASE shop')
    await runQuery(databaseUrl('shop'), 'CREATE TABLE orders (); ALTER TABLE orders OWNER TO app')
    await runQuery(databaseUrl('shop'), buildMigration('holdfast'))
    await runQuery(databaseUrl('shop'), readSnippet('postgres-grants'))
    expect(await runUnderLock(databaseUrl('shop', 'app'))).toBe('ran')
    const dump = ['--file=/dev/null', databaseUrl('shop', 'app')]
    await expect(runTool('pg_dump', ...dump)).rejects.toThrow('permission denied')
    await runToolSnippet('postgres-dump', ...dump)
  })

  test('a database that is restored as documented still rejects a stale holder', async () => {
    const guard = sqlGuard('postgres')
    const [sourceUrl, targetUrl] = [databaseUrl('original'), databaseUrl('restored')]
    const check = async (url: string, fencingToken: bigint): Promise<void> => {
      const pool = closeAfterTest(new pg.Pool({ connectionString: url }))
      await guard.check(
        { prefix: '', name: 'a', fencingToken },
        async (text, params) => (await pool.query<object>(text, params)).rows,
      )
    }
    for (const name of ['original', 'restored'])
      await runQuery(databaseUrl('postgres'), `CREATE DATABASE ${name}`)
    await runQuery(sourceUrl, `CREATE TABLE orders (); ${guard.schema}`)
    await runUnderLock(sourceUrl)
    await check(sourceUrl, 2n)
    for (const id of ['postgres-dump', 'postgres-dump-tokens']) {
      const { stdout } = await runToolSnippet(id, sourceUrl)
      execFileSync(join(dirname(POSTGRES.program!), 'psql'), ['--set=ON_ERROR_STOP=1', targetUrl], {
        input: stdout,
      })
      await runQuery(targetUrl, guard.schema)
    }
    expect(await runQuery(targetUrl, 'SELECT FROM orders')).toEqual([])
    await expect(check(targetUrl, 1n)).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
    expect(await runUnderLock(targetUrl)).toBe('ran')
  })

  test('logical replication of all tables continues once the subscriber has the schema', async () => {
    const subscriber = closeAfterTest(await DatabaseServer.start(POSTGRES))
    const [sourceUrl, targetUrl] = [
      databaseUrl('postgres'),
      databaseUrl('postgres', 'test', subscriber.port),
    ]
    for (const url of [sourceUrl, targetUrl])
      await runQuery(url, 'CREATE TABLE orders (id int PRIMARY KEY)')
    await runQuery(sourceUrl, 'CREATE PUBLICATION everything FOR ALL TABLES')
    await runQuery(
      targetUrl,
      `CREATE SUBSCRIPTION orders CONNECTION '${sourceUrl}' PUBLICATION everything`,
    )
    const expectReplicated = async (id: number): Promise<void> => {
      await runQuery(sourceUrl, `INSERT INTO orders VALUES (${id})`)
      await expect
        .poll(() => runQuery(targetUrl, `SELECT FROM orders WHERE id = ${id}`))
        .toHaveLength(1)
    }
    await expectReplicated(1)
    await runUnderLock(sourceUrl)
    const { stdout } = await new CliProcess(['schema', 'postgres']).ended
    await runQuery(targetUrl, stdout)
    await expectReplicated(2)
    await runQuery(targetUrl, readSnippet('postgres-refresh-subscription'))
    await expect(runUnderLock(targetUrl)).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
    await runUnderLock(sourceUrl)
    await expectReplicated(3)
    await runQuery(targetUrl, 'DROP SUBSCRIPTION orders')
    expect(await runUnderLock(targetUrl)).toBe('ran')
  })

  test('a logical subscriber refuses locks until its subscription to them is disabled', async () => {
    const subscriber = closeAfterTest(await DatabaseServer.start(POSTGRES))
    await runQuery(databaseUrl('postgres'), 'CREATE DATABASE published')
    const [sourceUrl, targetUrl] = [
      databaseUrl('published'),
      databaseUrl('postgres', 'test', subscriber.port),
    ]
    // The functions run with the rights of their owner, who is rarely a superuser.
    const asOwner = databaseUrl('postgres', 'owner', subscriber.port)
    await runQuery(targetUrl, 'CREATE ROLE owner LOGIN; GRANT CREATE ON DATABASE postgres TO owner')
    for (const url of [sourceUrl, asOwner]) await runQuery(url, buildMigration('holdfast'))
    for (const url of [sourceUrl, targetUrl])
      await runQuery(url, 'CREATE TABLE prices (id int PRIMARY KEY)')
    const subscribe = async (name: string, tables: string): Promise<void> => {
      await runQuery(sourceUrl, `CREATE PUBLICATION ${name} FOR TABLE ${tables}`)
      await runQuery(
        targetUrl,
        `CREATE SUBSCRIPTION ${name} CONNECTION '${sourceUrl}' PUBLICATION ${name}`,
      )
    }
    await subscribe('prices', 'prices')
    const locks = closeAfterTest(connect(asOwner))
    expect(await locks.run('a', () => 'ran')).toBe('ran')

    await subscribe('locks', 'holdfast.names, holdfast.requests, holdfast.tombstones')
    const reason = expect.stringMatching(/logical replication.*subscription "locks"/) as string
    await expect(locks.acquire('a')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: reason,
    })
    expect(await locks.admin.diagnose()).toContainEqual({
      severity: 'error',
      check: 'setup',
      message: reason,
    })

    // The client does not stay with the subscriber once its address leads elsewhere.
    const endpoint = closeAfterTest(await TcpProxy.start(subscriber.port))
    const moving = closeAfterTest(connect(databaseUrl('postgres', 'test', endpoint.port)))
    await expect(moving.acquire('a')).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
    endpoint.redirectNew(server.port)
    expect(await moving.run('a', () => 'ran')).toBe('ran')

    await runQuery(targetUrl, 'ALTER SUBSCRIPTION locks DISABLE')
    expect(await locks.run('a', () => 'ran')).toBe('ran')
  })

  test('Pgpool sends locks to the primary even if it ignores comments', async ({ skip }) => {
    if (DatabaseServer.isMissing(pgpool(0, 0))) return skip()
    // A subscriber that has the schema but does not replicate it looks like any other database.
    const subscriber = closeAfterTest(await DatabaseServer.start(POSTGRES))
    for (const port of [server.port, subscriber.port])
      await runQuery(databaseUrl('postgres', 'test', port), buildMigration('holdfast'))
    const settings = {
      backend_clustering_mode: 'logical_replication',
      allow_sql_comments: 'on',
      write_function_list: 'nextval,setval',
    }
    const proxy = closeAfterTest(
      await DatabaseServer.start(pgpool(server.port, subscriber.port, settings)),
    )
    const pooled = closeAfterTest(connect(databaseUrl('postgres', 'test', proxy.port)))
    await pooled.acquire('pgpool')
    expect(
      await closeAfterTest(connect(databaseUrl('postgres'))).tryAcquire('pgpool'),
    ).toBeUndefined()
  })

  test('if the migration creates the database, the error says where to lock', async () => {
    await expect(runUnderLock(databaseUrl('preview'))).rejects.toThrow(
      'lock in another database, such as postgres',
    )
    const args = [
      'run',
      'migrate',
      '--',
      join(dirname(POSTGRES.program!), 'createdb'),
      '--maintenance-db',
    ]
    const env = { HOLDFAST_URL: databaseUrl('postgres') }
    expect(
      await new CliProcess([...args, databaseUrl('postgres'), 'preview'], { env }).ended,
    ).toMatchObject({ code: 0 })
    expect(await runUnderLock(databaseUrl('preview'))).toBe('ran')
  })

  test('a server that cannot create the functions says so at once, and so does diagnose', async () => {
    await runQuery(databaseUrl('postgres'), 'CREATE DATABASE bare')
    await runQuery(databaseUrl('bare'), 'DROP EXTENSION plpgsql')
    const locks = closeAfterTest(connect(databaseUrl('bare')))
    const reason = expect.stringContaining('holdfast needs PostgreSQL 12 or later') as string
    await expect(locks.acquire('a', { wait: '1h' })).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: reason,
    })
    expect(await locks.admin.diagnose()).toContainEqual({
      severity: 'error',
      check: 'setup',
      message: reason,
    })
    await runQuery(databaseUrl('bare'), 'CREATE EXTENSION plpgsql')
    expect(await runUnderLock(databaseUrl('bare'))).toBe('ran')
  })
})
