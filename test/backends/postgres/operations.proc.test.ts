/** The documents tell people how to run a database with locks: backups, copies, new databases, and servers that cannot lock. */
import { execFile, execFileSync } from 'node:child_process'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { schema } from '../../../src/backends/postgres/index.ts'
import { sqlGuard } from '../../../src/fencing/index.ts'
import { connect } from '../../../harness/connect.ts'
import { CliProcess } from '../../cli/helpers/holdfast.ts'
import { readSection, readPage } from '../../../tools/docs/pages.ts'
import { DatabaseServer, POSTGRES, pgpool } from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'

const PAGE = 'docs/backends/postgres.md'
const PUBLISHING: typeof POSTGRES = {
  ...POSTGRES,
  args: (directory, port) => [...POSTGRES.args(directory, port), '-c', 'wal_level=logical'],
}

const isMissing = DatabaseServer.isMissing(POSTGRES)
let server: DatabaseServer
beforeAll(async () => {
  if (!isMissing) server = await DatabaseServer.start(PUBLISHING)
})
afterAll(() => server?.end())

const address = (database: string, user = 'test', port = server.port): string =>
  `postgres://${user}@127.0.0.1:${port}/${database}`

async function run(url: string, text: string): Promise<readonly object[]> {
  const client = new pg.Client({ connectionString: url })
  await client.connect()
  const { rows } = await client.query<object>(text).finally(() => void client.end())
  return rows
}

/** Starts a program of PostgreSQL. */
function tool(name: string, ...words: string[]): Promise<{ stdout: string }> {
  return promisify(execFile)(join(dirname(POSTGRES.program!), name), words)
}

async function lockAt(url: string): Promise<unknown> {
  const locks = closeAfterTest(connect(url, { requestTimeoutMs: 30_000 }))
  return locks.run('a', () => 'ran')
}

describe.skipIf(isMissing)('postgres', () => {
  test('an application with the least rights backs up its database as the page says', async () => {
    await run(address('postgres'), 'CREATE ROLE app LOGIN')
    await run(address('postgres'), 'CREATE DATABASE shop')
    await run(address('shop'), 'CREATE TABLE orders (); ALTER TABLE orders OWNER TO app')
    await run(address('shop'), schema())
    const [grants] = /GRANT [^`]*/.exec(readSection(PAGE, 'Permissions and settings'))!
    await run(address('shop'), grants)
    expect(await lockAt(address('shop', 'app'))).toBe('ran')
    const dump = ['--file=/dev/null', address('shop', 'app')]
    await expect(tool('pg_dump', ...dump)).rejects.toThrow('permission denied')
    const [option] = /--exclude-schema=holdfast/.exec(readSection(PAGE, 'Backups'))!
    await tool('pg_dump', option, ...dump)
  })

  test('a database that is restored as the page says still rejects a stale holder', async () => {
    const guard = sqlGuard('postgres')
    const [from, to] = [address('original'), address('restored')]
    const check = async (url: string, fencingToken: bigint): Promise<void> => {
      const pool = closeAfterTest(new pg.Pool({ connectionString: url }))
      await guard.check(
        { prefix: '', name: 'a', fencingToken },
        async (text, params) => (await pool.query<object>(text, params)).rows,
      )
    }
    for (const name of ['original', 'restored'])
      await run(address('postgres'), `CREATE DATABASE ${name}`)
    await run(from, `CREATE TABLE orders (); ${guard.schema}`)
    await lockAt(from)
    await check(from, 2n)
    const commands = [...readSection(PAGE, 'Backups').matchAll(/`pg_dump ([^`]+)`/g)]
    for (const [, options] of commands) {
      const { stdout } = await tool('pg_dump', ...options!.split(' '), from)
      execFileSync(join(dirname(POSTGRES.program!), 'psql'), ['--set=ON_ERROR_STOP=1', to], {
        input: stdout,
      })
      await run(to, guard.schema)
    }
    expect(await run(to, 'SELECT FROM orders')).toEqual([])
    await expect(check(to, 1n)).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
    expect(await lockAt(to)).toBe('ran')
  })

  test('a copy of all tables goes on when it has the schema', async () => {
    const copy = closeAfterTest(await DatabaseServer.start(POSTGRES))
    const [from, to] = [address('postgres'), address('postgres', 'test', copy.port)]
    for (const url of [from, to]) await run(url, 'CREATE TABLE orders (id int PRIMARY KEY)')
    await run(from, 'CREATE PUBLICATION everything FOR ALL TABLES')
    await run(to, `CREATE SUBSCRIPTION orders CONNECTION '${from}' PUBLICATION everything`)
    const arrives = async (id: number): Promise<void> => {
      await run(from, `INSERT INTO orders VALUES (${id})`)
      await expect.poll(() => run(to, `SELECT FROM orders WHERE id = ${id}`)).toHaveLength(1)
    }
    await arrives(1)
    await lockAt(from)
    const { stdout } = await new CliProcess(['schema', 'postgres']).ended
    await run(to, stdout)
    await arrives(2)
    const [refresh] = /ALTER SUBSCRIPTION \S+ REFRESH PUBLICATION/.exec(
      readSection(PAGE, 'Permissions and settings'),
    )!
    await run(to, refresh.replace('…', 'orders'))
    await expect(lockAt(to)).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
    await lockAt(from)
    await arrives(3)
    await run(to, 'DROP SUBSCRIPTION orders')
    expect(await lockAt(to)).toBe('ran')
  })

  test('a logical subscriber refuses locks until its subscription to them is disabled', async () => {
    const subscriber = closeAfterTest(await DatabaseServer.start(POSTGRES))
    await run(address('postgres'), 'CREATE DATABASE published')
    const [from, to] = [address('published'), address('postgres', 'test', subscriber.port)]
    // The functions run with the rights of their owner, who is rarely a superuser.
    const asOwner = address('postgres', 'owner', subscriber.port)
    await run(to, 'CREATE ROLE owner LOGIN; GRANT CREATE ON DATABASE postgres TO owner')
    for (const url of [from, asOwner]) await run(url, schema())
    for (const url of [from, to]) await run(url, 'CREATE TABLE prices (id int PRIMARY KEY)')
    const subscribe = async (name: string, tables: string): Promise<void> => {
      await run(from, `CREATE PUBLICATION ${name} FOR TABLE ${tables}`)
      await run(to, `CREATE SUBSCRIPTION ${name} CONNECTION '${from}' PUBLICATION ${name}`)
    }
    await subscribe('prices', 'prices')
    const locks = closeAfterTest(connect(asOwner))
    expect(await locks.run('a', () => 'ran')).toBe('ran')

    await subscribe('locks', 'holdfast.names, holdfast.requests, holdfast.tombstones')
    const text = expect.stringMatching(/logical replication.*subscription "locks"/) as string
    await expect(locks.acquire('a')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: text,
    })
    expect(await locks.diagnose()).toContainEqual({
      severity: 'error',
      check: 'setup',
      message: text,
    })

    await run(to, 'ALTER SUBSCRIPTION locks DISABLE')
    expect(await locks.run('a', () => 'ran')).toBe('ran')
  })

  test('Pgpool sends locks to the primary even if it ignores comments', async ({ skip }) => {
    if (DatabaseServer.isMissing(pgpool(0, 0))) return skip()
    // A subscriber that has the schema but does not replicate it looks like any other database.
    const subscriber = closeAfterTest(await DatabaseServer.start(POSTGRES))
    for (const port of [server.port, subscriber.port])
      await run(address('postgres', 'test', port), schema())
    const settings = {
      backend_clustering_mode: 'logical_replication',
      allow_sql_comments: 'on',
      write_function_list: 'nextval,setval',
    }
    const proxy = closeAfterTest(
      await DatabaseServer.start(pgpool(server.port, subscriber.port, settings)),
    )
    const pooled = closeAfterTest(connect(address('postgres', 'test', proxy.port)))
    await pooled.acquire('pgpool')
    expect(await closeAfterTest(connect(address('postgres'))).tryAcquire('pgpool')).toBeUndefined()
  })

  test('a database that the migration creates: the error and the page say where to lock', async () => {
    await expect(lockAt(address('preview'))).rejects.toThrow(
      'lock in another database, such as postgres',
    )
    expect(readPage('docs/database-migrations.md')).toContain('/postgres')
    const words = [
      'run',
      'migrate',
      '--',
      join(dirname(POSTGRES.program!), 'createdb'),
      '--maintenance-db',
    ]
    const env = { HOLDFAST_URL: address('postgres') }
    expect(
      await new CliProcess([...words, address('postgres'), 'preview'], { env }).ended,
    ).toMatchObject({ code: 0 })
    expect(await lockAt(address('preview'))).toBe('ran')
  })

  test('a server that cannot create the functions says so at once, and so does diagnose', async () => {
    await run(address('postgres'), 'CREATE DATABASE bare')
    await run(address('bare'), 'DROP EXTENSION plpgsql')
    const locks = closeAfterTest(connect(address('bare')))
    const reason = expect.stringContaining('holdfast needs PostgreSQL 12 or later') as string
    await expect(locks.acquire('a', { wait: '1h' })).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: reason,
    })
    expect(await locks.diagnose()).toContainEqual({
      severity: 'error',
      check: 'setup',
      message: reason,
    })
  })
})
