/** Connections that a firewall forgets, errors that pass by themselves, and errors that never do. */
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

const isMissing = DatabaseServer.isMissing(POSTGRES)
const hasNoPooler = isMissing || DatabaseServer.isMissing(pgbouncer(0))
let server: DatabaseServer
let wire: TcpProxy
beforeAll(async () => {
  if (isMissing) return
  server = await DatabaseServer.start(POSTGRES)
  wire = await TcpProxy.start(server.port)
})
afterAll(async () => {
  await wire?.end()
  await server?.end()
})

const address = (port: number): string => `postgres://test@127.0.0.1:${port}/postgres`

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
