/** Connections that a firewall forgets, errors that pass by themselves, and errors that never do. */
import { setTimeout as sleep } from 'node:timers/promises'
import { PGlite } from '@electric-sql/pglite'
import pg from 'pg'
import postgresJs from 'postgres'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import type { PostgresLike } from '../../../src/backends/postgres/index.ts'
import { connect } from '../../../harness/connect.ts'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, POSTGRES, pgbouncer } from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { expectSurvivesDroppedConnections } from '../../helpers/idle-connections.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { PostgresBackend } from '../../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { address, admin, locksAt, poolOf, server, set, url, useServer } from './helpers.ts'

const isMissing = DatabaseServer.isMissing(POSTGRES)
const hasNoPooler = isMissing || DatabaseServer.isMissing(pgbouncer(0))
useServer(POSTGRES)
let wire: TcpProxy
beforeAll(async () => {
  if (isMissing) return
  wire = await TcpProxy.start(server.port)
})
afterAll(async () => {
  await wire?.end()
})

const CLIENTS: [string, (url: string) => string | PostgresLike][] = [
  ['a URL', (url) => url],
  [
    'a pool of pg',
    (connectionString) => {
      return closeAfterTest(new pg.Pool({ connectionString }))
    },
  ],
  [
    'postgres.js',
    (url) => {
      const sql = postgresJs(url)
      onTestFinished(() => sql.end())
      return sql
    },
  ],
]

describe.skipIf(isMissing)('postgres', () => {
  test.each(CLIENTS)(
    '%s: a forgotten connection costs a try and a waiter some time, and not the lock',
    async (...row) => {
      const [name, target] = row
      const locks = closeAfterTest(
        connect(target(address(wire.port)), { requestTimeoutMs: 20_000 }),
      )
      await expectSurvivesDroppedConnections(locks, wire, name)
    },
  )

  test.skipIf(hasNoPooler)(
    'a pooler has no free connection: the error says so, and a waiter gets one',
    async () => {
      const busy = closeAfterTest(
        await DatabaseServer.start(
          pgbouncer(server.port, 'pool_mode=session', 'default_pool_size=1'),
        ),
      )
      const [first, second] = [
        connect(address(busy.port)),
        connect(address(busy.port), { requestTimeoutMs: 2000 }),
      ]
      onTestFinished(() => Promise.all([first.close(), second.close()]).then(() => {}))
      await first.run('a', () => {})
      const error = { code: 'UNAVAILABLE', message: expect.stringContaining('pooler') as string }
      await expect(second.tryAcquire('b')).rejects.toMatchObject(error)
      const waiting = second.run('b', { wait: '1m' }, () => 'ran')
      await first.close()
      expect(await waiting).toBe('ran')
    },
  )

  test.skipIf(hasNoPooler)(
    'a pooler refuses a parameter or a database: the longest wait ends at once',
    async () => {
      const bouncer = closeAfterTest(await DatabaseServer.start(pgbouncer(server.port)))
      const url = address(bouncer.port)
      for (const target of [
        `${url}?options=-c%20search_path%3Dshop`,
        url.replace(/postgres$/, 'nowhere'),
      ]) {
        const locks = closeAfterTest(connect(target))
        await expect(locks.acquire('a', { wait: '10m' })).rejects.toMatchObject({
          code: 'INVALID_CONFIG',
        })
      }
    },
  )

  test('the limits that a pool has for queries do not hold for locks', async () => {
    const pool = closeAfterTest(
      new pg.Pool({
        connectionString: address(server.port),
        query_timeout: 1,
        statement_timeout: 1,
      }),
    )
    const locks = closeAfterTest(connect(pool))
    expect(await locks.run('limits', () => 'ran')).toBe('ran')
  })
})

test.each([
  ['a database of SQLite', { exec() {}, prepare() {}, transaction() {}, close() {} }],
  ['an ORM', { execute() {}, select() {}, insert() {} }],
])('%s is refused at once, with what connect takes', (_, client) => {
  expect(() => connect(client as never)).toThrow(/pass a URL, a backend, or a client of ioredis/)
})

test('a caller that waits hears that the database was closed before the locks', async () => {
  const database = new PGlite()
  const locks = connect(database)
  const others = connect(database)
  onTestFinished(async () => void (await Promise.all([locks.close(), others.close()])))
  await others.acquire('a')
  const waiting = locks.acquire('a', { ttl: '3s' })
  await expect.poll(async () => (await others.inspect('a'))?.waiters.length).toBe(1)
  await database.close()
  await expect(waiting).rejects.toMatchObject({
    code: 'CLOSED',
    message: 'postgres: PGlite is closed; close the locks before their client',
  })
})

describe.skipIf(isMissing)('postgres: pools, poolers and sessions', () => {
  test('if notifications are dropped, diagnose gives the advice for PostgreSQL', async () => {
    const location = parsePostgresUrl(url())
    const backend = new PostgresBackend((events, closing) =>
      connectToFirstWritableServer(location, { ...events, onNotification: () => {} }, closing),
    )
    expect(await closeAfterTest(connect(backend)).diagnose()).toContainEqual({
      severity: 'warning',
      check: 'messages',
      message: expect.stringContaining('connect directly to the database') as string,
    })
  })

  test('a pool that is busy for longer than a ttl costs no lease', async () => {
    const pool = closeAfterTest(poolOf({ max: 1 }))
    const locks = locksAt(pool)
    const lease = await locks.acquire('busy', { ttl: '6s' })
    await pool.query('SELECT pg_sleep(9)')
    expect(lease.state).toBe('held')
    expect(await lease.release()).toBe('released')
  })

  test('connections that the server ends cost no lease and no place', async () => {
    const [locks, others] = [locksAt(), locksAt()]
    const lease = await locks.acquire('cut')
    const next = others.acquire('cut')
    await expect.poll(async () => (await locks.inspect('cut'))?.waiters.length).toBe(1)
    await admin.query(
      "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'holdfast'",
    )
    await lease.renew()
    expect(await lease.release()).toBe('released')
    expect((await next).fencingToken).toBeGreaterThan(lease.fencingToken)
  })

  test('a server that only reads for a while is waited for, and a short wait says why it ended', async () => {
    await locksAt().run('a', () => {})
    await set('default_transaction_read_only', 'on')
    await expect(locksAt().acquire('a', { wait: '2s' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('use the URL of the primary') as string,
    })
    const waiting = locksAt().run('a', { wait: '10m' }, () => 'ran')
    await sleep(1000)
    await admin.query('ALTER ROLE test RESET default_transaction_read_only')
    expect(await waiting).toBe('ran')
  })

  test('behind a pooler, waiters ask, and diagnose says what would be quicker', async ({
    skip,
  }) => {
    if (DatabaseServer.isMissing(pgbouncer(0))) return skip('pgbouncer is not installed')
    const bouncer = closeAfterTest(await DatabaseServer.start(pgbouncer(server.port)))
    const address = url().replace(`:${server.port}`, `:${bouncer.port}`)
    // The leases last long, so that no renewal notifies a waiter.
    const all = Array.from({ length: 5 }, () =>
      connect(address, { ttl: '1h', waiterTtlMs: 3_600_000 }),
    )
    onTestFinished(async () => void (await Promise.all(all.map((locks) => locks.close()))))
    const order: number[] = []
    await Promise.all(all.map((locks, index) => locks.run('pooled', () => order.push(index))))
    expect(order).toHaveLength(5)
    expect(await all[0]!.diagnose()).toContainEqual({
      severity: 'warning',
      check: 'messages',
      message: expect.stringContaining('connect directly to the database') as string,
    })
  })
})
