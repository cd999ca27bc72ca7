/** Connections that a firewall drops, poolers, and transient and permanent connection errors. */

import { setTimeout as sleep } from 'node:timers/promises'
import { PGlite } from '@electric-sql/pglite'
import pg from 'pg'
import postgresJs from 'postgres'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { LookupTracker } from '../../../src/backend-kit/connection/lookup-tracker.ts'
import { PostgresBackend } from '../../../src/backends/postgres/backend.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import type { PostgresLike } from '../../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { expectSurvivesDroppedConnections } from '../../harness/helpers/idle-connections.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, POSTGRES, pgbouncer } from '../../harness/servers/database.ts'
import {
  urlForPort,
  admin,
  connectLocks,
  createPool,
  server,
  setRoleParameter,
  serverUrl,
  useServer,
} from './helpers.ts'

const isMissing = DatabaseServer.isMissing(POSTGRES)
const hasNoPooler = isMissing || DatabaseServer.isMissing(pgbouncer(0))
useServer(POSTGRES)
let proxy: TcpProxy
beforeAll(async () => {
  if (isMissing) return
  proxy = await TcpProxy.start(server.port)
})
afterAll(async () => {
  await proxy?.end()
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
    '%s: a silently dropped connection delays a tryAcquire and a waiter, but loses no lease',
    async (...row) => {
      const [name, target] = row
      const locks = closeAfterTest(
        connect(target(urlForPort(proxy.port)), { requestTimeoutMs: 20_000 }),
      )
      await expectSurvivesDroppedConnections(locks, proxy, name)
    },
  )

  describe('a connection that is silent, but works,', () => {
    /** Makes a try wait for long enough to start a race, and returns its result and the debug log. */
    const tryDuringStall = async (url: string, begin: () => unknown, end: () => unknown) => {
      const messages: string[] = []
      const logger = { warn() {}, debug: (message: string) => messages.push(message) }
      const locks = closeAfterTest(connect(url, { requestTimeoutMs: 20_000, logger }))
      await locks.run('stalled', () => {})
      messages.length = 0
      await begin()
      const trying = locks.tryRun('stalled', () => 'ran').catch(String)
      await expect.poll(() => messages.join(), { timeout: 15_000 }).toContain('opening another')
      await sleep(2000)
      await end()
      return { result: await trying, log: messages.join('\n') }
    }

    test('stays while the server refuses more connections', async () => {
      await connectLocks().run('installs-the-schema', () => {})
      await admin.query('CREATE ROLE limited LOGIN IN ROLE test')
      const { result, log } = await tryDuringStall(
        urlForPort(proxy.port).replace('test@', 'limited@'),
        async () => {
          await admin.query('ALTER ROLE limited CONNECTION LIMIT 0')
          void proxy.stall(/stalled/, 'up')
        },
        () => proxy.heal(),
      )
      expect(result).toEqual({ value: 'ran' })
      expect(log).toContain('too many connections')
    })

    test.skipIf(hasNoPooler)('does not lose to the instant login of a busy pooler', async () => {
      const bouncer = closeAfterTest(
        await DatabaseServer.start(pgbouncer(server.port, 'default_pool_size=1')),
      )
      const url = urlForPort(bouncer.port)
      const application = closeAfterTest(new pg.Pool({ connectionString: url, max: 1 }))
      const { result, log } = await tryDuringStall(
        url,
        () => application.query('BEGIN'),
        () => application.query('COMMIT'),
      )
      expect(result).toEqual({ value: 'ran' })
      expect(log).not.toContain('resending')
    })
  })

  // The socket server of PGlite, as in `prisma dev`, gives all connections the same session.
  describe('prepared statements in a shared session', () => {
    const connectWithSession = async () => {
      const sessions: pg.Client[] = []
      class Client extends pg.Client {
        constructor(options?: pg.ClientConfig) {
          super(options)
          sessions.push(this)
        }
      }
      const locks = connectLocks(new pg.Pool({ connectionString: urlForPort(server.port), Client }))
      await locks.run('shared', () => {})
      const session = sessions.at(-1)!
      return { locks, session }
    }

    test('do not collide with those of another client', async () => {
      const [first, second] = [await connectWithSession(), await connectWithSession()]
      await first.locks.run('shared', () => {})
      const { rows } = await first.session.query('SELECT name FROM pg_prepared_statements')
      expect(rows).not.toEqual([])
      for (const { name } of rows) await second.session.query(`PREPARE "${name}" AS SELECT`)
      expect(await second.locks.run('shared', () => 'ran')).toBe('ran')
    })

    test('may be deallocated by another client', async () => {
      const { locks, session } = await connectWithSession()
      await locks.run('shared', () => {})
      await session.query('DEALLOCATE ALL')
      expect(await locks.run('shared', () => 'ran')).toBe('ran')
    })
  })

  test.skipIf(hasNoPooler)('statements are prepared only on a direct connection', async () => {
    const countPrepared = async (port: number): Promise<number> => {
      const closing = new AbortController()
      onTestFinished(() => closing.abort())
      const connection = await connectToFirstWritableServer(
        parsePostgresUrl(urlForPort(port)),
        { lookups: new LookupTracker(), onNotification: () => {}, onLost: () => {} },
        closing.signal,
      )
      await connection.query('SELECT pg_backend_pid() AS pid')
      const sql = 'SELECT FROM pg_prepared_statements'
      await connection.query(sql)
      return (await connection.query(sql)).length
    }
    const pooler = closeAfterTest(
      await DatabaseServer.start(pgbouncer(server.port, 'default_pool_size=1')),
    )
    expect(await countPrepared(server.port)).toBe(1)
    expect(await countPrepared(pooler.port)).toBe(0)
  })

  test.skipIf(hasNoPooler)(
    'an exhausted pooler is named in the error, and a waiting caller gets a connection later',
    async () => {
      const exhaustedPooler = closeAfterTest(
        await DatabaseServer.start(
          pgbouncer(server.port, 'pool_mode=session', 'default_pool_size=1'),
        ),
      )
      const [first, second] = [
        connect(urlForPort(exhaustedPooler.port)),
        connect(urlForPort(exhaustedPooler.port), { requestTimeoutMs: 2000 }),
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
    'an acquire fails at once if the pooler rejects a parameter or a database',
    async () => {
      const bouncer = closeAfterTest(await DatabaseServer.start(pgbouncer(server.port)))
      const url = urlForPort(bouncer.port)
      for (const target of [
        `${url}?options=-c%20search_path%3Dpublic`,
        url.replace(/postgres$/, 'nowhere'),
      ]) {
        const locks = closeAfterTest(connect(target))
        await expect(locks.acquire('a', { wait: '10m' })).rejects.toMatchObject({
          code: 'INVALID_CONFIG',
        })
      }
    },
  )

  test("a pool's query timeouts do not apply to locks", async () => {
    const pool = closeAfterTest(
      new pg.Pool({
        connectionString: urlForPort(server.port),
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
])('%s is rejected at once, with a list of what connect accepts', (_, client) => {
  expect(() => connect(client as never)).toThrow(/pass a URL, a backend, or a client of ioredis/)
})

test('a waiter fails with CLOSED if the database is closed before the locks', async () => {
  const database = new PGlite()
  const locks = connect(database)
  const otherLocks = connect(database)
  onTestFinished(async () => void (await Promise.all([locks.close(), otherLocks.close()])))
  await otherLocks.acquire('a', { ttl: '5m' })
  const waiting = locks.acquire('a')
  await expect.poll(async () => (await otherLocks.admin.inspect('a'))?.waiters.length).toBe(1)
  await database.close()
  await expect(waiting).rejects.toMatchObject({
    code: 'CLOSED',
    message: 'postgres: PGlite is closed; close the locks before their client',
  })
})

describe.skipIf(isMissing)('postgres: pools, poolers and sessions', () => {
  test('if notifications are dropped, diagnose gives the advice for PostgreSQL', async () => {
    const location = parsePostgresUrl(serverUrl())
    const backend = new PostgresBackend((events, closing) =>
      connectToFirstWritableServer(location, { ...events, onNotification: () => {} }, closing),
    )
    expect(await closeAfterTest(connect(backend)).admin.diagnose()).toContainEqual({
      severity: 'warning',
      check: 'messages',
      message: expect.stringMatching(
        /^notifications do not arrive.*connect directly to the database/,
      ) as string,
    })
  })

  test('a lease survives a pool that is busy for longer than the TTL', async () => {
    const pool = closeAfterTest(createPool({ max: 1 }))
    const locks = connectLocks(pool)
    const lease = await locks.acquire('busy', { ttl: '6s' })
    await pool.query('SELECT pg_sleep(9)')
    expect(lease.state).toBe('held')
    expect(await lease.release()).toBe('released')
  })

  test('holders and waiters survive when the server terminates their connections', async () => {
    const [locks, otherLocks] = [connectLocks(), connectLocks()]
    const lease = await locks.acquire('cut')
    const next = otherLocks.acquire('cut')
    await expect.poll(async () => (await locks.admin.inspect('cut'))?.waiters.length).toBe(1)
    await admin.query(
      "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'holdfast'",
    )
    await lease.renew()
    expect(await lease.release()).toBe('released')
    expect((await next).fencingToken).toBeGreaterThan(lease.fencingToken)
  })

  test('a caller waits for a read-only server, and a timeout names the cause', async () => {
    await connectLocks().run('a', () => {})
    await setRoleParameter('default_transaction_read_only', 'on')
    await expect(connectLocks().acquire('a', { wait: '2s' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('use the URL of the primary') as string,
    })
    const waiting = connectLocks().run('a', { wait: '10m' }, () => 'ran')
    await sleep(1000)
    await admin.query('ALTER ROLE test RESET default_transaction_read_only')
    expect(await waiting).toBe('ran')
  })

  test('behind a pooler, waiters poll, and diagnose recommends a direct connection', async ({
    skip,
  }) => {
    if (DatabaseServer.isMissing(pgbouncer(0))) return skip('pgbouncer is not installed')
    const bouncer = closeAfterTest(await DatabaseServer.start(pgbouncer(server.port)))
    const poolerUrl = serverUrl().replace(`:${server.port}`, `:${bouncer.port}`)
    // The leases last long, so that no renewal notifies a waiter.
    const clients = Array.from({ length: 5 }, () =>
      connect(poolerUrl, { ttl: '1h', waiterTtlMs: 3_600_000 }),
    )
    onTestFinished(async () => void (await Promise.all(clients.map((locks) => locks.close()))))
    const order: number[] = []
    await Promise.all(clients.map((locks, index) => locks.run('pooled', () => order.push(index))))
    expect(order).toHaveLength(5)
    expect(await clients[0]!.admin.diagnose()).toContainEqual({
      severity: 'warning',
      check: 'messages',
      message: expect.stringContaining('connect directly to the database') as string,
    })
  })
})
