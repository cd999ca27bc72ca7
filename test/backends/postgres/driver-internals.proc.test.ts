/** The undocumented members of `pg` and postgres.js. The matrix repeats this with other versions. */
/* oxlint-disable vitest/no-standalone-expect -- `test.for` runs the checks. */

import { chownSync, copyFileSync, mkdtempSync, rmSync, statSync } from 'node:fs'
import { Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { TLSSocket } from 'node:tls'
import type Pg from 'pg'
import type Postgres from 'postgres'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import type { PgInternals } from '../../../src/backends/postgres/connection.ts'
import type { PostgresLike } from '../../../src/backends/postgres/index.ts'
import type { PostgresJsInternals } from '../../../src/backends/postgres/postgres-js.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { requireSqlClient } from '../../harness/helpers/require-sql-client.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { admin, server, serverUrl, useServer } from './helpers.ts'

const pg = requireSqlClient('pg') as typeof Pg
const { default: postgres } = requireSqlClient('postgres') as { default: typeof Postgres }
const REFUSAL = { code: 'INVALID_CONFIG', message: expect.stringMatching(/pass .*URL/) as string }

const certificates = mkdtempSync(join(tmpdir(), 'holdfast-certificates-'))
beforeAll(() => createCertificates(certificates))
afterAll(() => rmSync(certificates, { recursive: true }))
useServer({
  ...POSTGRES,
  args(directory, port) {
    const { uid, gid } = statSync(directory)
    for (const file of ['server.crt', 'server.key']) {
      copyFileSync(join(certificates, file), join(directory, file))
      chownSync(join(directory, file), uid, gid)
    }
    return [...POSTGRES.args(directory, port), '-c', 'ssl=on']
  },
})

const shopUrl = (): string => serverUrl().replace(/postgres$/, 'shop')
const getInternals = (owner: object): PgInternals => owner as PgInternals
const tryLock = (target: string | PostgresLike, name = 'a'): Promise<unknown> =>
  closeAfterTest(connect(target, { ttl: '1h', requestTimeoutMs: 60_000 })).tryAcquire(name)

async function expectSameLocks(client: PostgresLike, url: string): Promise<void> {
  const name = crypto.randomUUID()
  expect(await tryLock(client, name)).toBeTruthy()
  expect(await tryLock(url, name)).toBeFalsy()
}

function createClient(options: Pg.ClientConfig = {}): Pg.Client {
  const client = new pg.Client({ connectionString: serverUrl(), ...options })
  onTestFinished(() => client.end())
  return client
}

const PG_CHECKS = {
  Client: () => expect(getInternals(new pg.Pool()).Client).toBe(pg.Client),
  options: async () => {
    const options = { connectionString: shopUrl(), host: 'unused.invalid', password: 'secret' }
    const pool = new pg.Pool(options)
    expect(getInternals(pool).options).toMatchObject(options)
    await expectSameLocks(pool, shopUrl())
  },
  connection: async () => {
    const client = createClient({ ssl: { rejectUnauthorized: false } })
    const connecting = client.connect()
    const { connection } = getInternals(client)
    const sockets = [connection?.stream]
    connection?.once('sslconnect', () => sockets.push(connection.stream))
    await connecting
    expect(sockets).toEqual([expect.any(Socket), expect.any(TLSSocket)])
  },
  processID: async () => {
    const client = createClient()
    await client.connect()
    const { rows } = await client.query('SELECT pg_backend_pid() AS pid')
    expect(rows).toEqual([{ pid: getInternals(client).processID }])
  },
  host: () => expect(getInternals(new pg.Client(serverUrl())).host).toBe('127.0.0.1'),
  port: () => expect(getInternals(new pg.Client(serverUrl())).port).toBe(server.port),
} satisfies Record<keyof PgInternals, () => unknown>

const POSTGRES_JS_CHECKS = {
  options: () => expectSameLocks(postgres(shopUrl()), shopUrl()),
  onnotify: async () => {
    const received: string[][] = []
    const onnotify: PostgresJsInternals['onnotify'] = (channel, payload) =>
      void received.push([channel, payload])
    const sql = postgres(serverUrl(), { max: 1, onnotify })
    onTestFinished(() => sql.end())
    await sql.unsafe('LISTEN news')
    await admin.query("NOTIFY news, 'hello'")
    await expect.poll(() => received).toEqual([['news', 'hello']])
  },
} satisfies Record<keyof PostgresJsInternals, () => unknown>

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('postgres', () => {
  beforeAll(async () => void (await admin.query('CREATE DATABASE shop')))

  test.for(Object.entries(PG_CHECKS))('pg has %s', ([, check]) => check())

  test.for(Object.entries(POSTGRES_JS_CHECKS))('postgres.js has %s', ([, check]) => check())

  test.for(['Client', 'options'])('a pool without %s is refused', async (member) => {
    const pool = new pg.Pool({ connectionString: serverUrl() })
    Reflect.deleteProperty(pool, member)
    await expect(tryLock(pool)).rejects.toMatchObject(REFUSAL)
  })

  test('locks work with only the documented members of a pg client', async () => {
    function Client(options: Pg.ClientConfig): object {
      const client = new pg.Client(options)
      const methods = ['connect', 'query', 'end', 'on'] as const
      return Object.fromEntries(methods.map((name) => [name, client[name].bind(client)]))
    }
    await expectSameLocks(new pg.Pool({ connectionString: shopUrl(), Client } as object), shopUrl())
  })

  test('a postgres.js instance without options is refused', async () => {
    const sql = postgres(serverUrl())
    Reflect.deleteProperty(sql, 'options')
    await expect(tryLock(sql)).rejects.toMatchObject(REFUSAL)
  })

  test.for(['host', 'port', 'path', 'socket', 'database', 'connection'])(
    'a postgres.js instance without options.%s is refused',
    async (option) => {
      const sql = postgres(serverUrl())
      Reflect.deleteProperty(sql.options, option)
      await expect(tryLock(sql)).rejects.toMatchObject(REFUSAL)
    },
  )

  test('the host of postgres.js is not used in place of an unusual socket path', async () => {
    const sql = postgres(serverUrl(), { path: '/run/tunnel.sock' })
    await expect(tryLock(sql)).rejects.toMatchObject(REFUSAL)
  })

  test('a client is refused if it would not find the database of the same URL', async () => {
    const clients = [
      postgres(serverUrl('?database=shop')),
      new pg.Pool({ connectionString: serverUrl('?dbname=shop') }),
    ]
    for (const client of clients)
      await expect(tryLock(client)).rejects.toThrow('put the database in the path')
    await expectSameLocks(postgres(shopUrl()), serverUrl('?dbname=shop'))
  })

  test('a postgres.js instance uses the lockSchema of its URL', () =>
    expectSameLocks(postgres(serverUrl('?lockSchema=other')), serverUrl('?lockSchema=other')))
})
