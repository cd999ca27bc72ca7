/** The undocumented members of mysql2. The matrix repeats this with other versions. */
/* oxlint-disable vitest/no-standalone-expect -- `test.for` runs the checks. */

import { once } from 'node:events'
import { Socket } from 'node:net'
import type * as Mysql from 'mysql2'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import {
  getCurrentSocket,
  getPoolOptions,
  type Mysql2Internals,
} from '../../../src/backends/mysql/driver-internals.ts'
import type { MysqlPool } from '../../../src/backends/mysql/url.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { requireSqlClient } from '../../harness/helpers/require-sql-client.ts'
import { DatabaseServer, MARIADB } from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

const mysql = requireSqlClient('mysql2') as typeof Mysql
const REFUSAL = { code: 'INVALID_CONFIG', message: expect.stringMatching(/pass .*URL/) as string }
let server: DatabaseServer
let url: string

const tryLock = (target: string | MysqlPool, name = 'a'): Promise<unknown> =>
  closeAfterTest(connect(target, { ttl: '1h', requestTimeoutMs: 60_000 })).tryAcquire(name)

async function expectSameLocksAsUrl(pool: MysqlPool): Promise<void> {
  const name = crypto.randomUUID()
  expect(await tryLock(pool, name)).toBeTruthy()
  expect(await tryLock(url, name)).toBeFalsy()
}

const CHECKS = {
  pool: () => expectSameLocksAsUrl(mysql.createPool(url).promise()),
  config: () => expectSameLocksAsUrl(mysql.createPool(url)),
  stream: async () => {
    const connection = mysql.createConnection(url)
    onTestFinished(() => connection.destroy())
    await once(connection, 'connect')
    expect(getCurrentSocket(connection)).toBeInstanceOf(Socket)
    expect(getCurrentSocket(connection)?.remotePort).toBe(server.port)
  },
} satisfies Record<keyof Mysql2Internals, () => unknown>

describe.skipIf(DatabaseServer.isMissing(MARIADB))('mysql', () => {
  beforeAll(async () => void ({ server, url } = await startMariadb()))
  afterAll(() => server?.end())

  test.for(Object.entries(CHECKS))('mysql2 has %s', ([, check]) => check())

  test('a promise pool without its callback pool is refused', async () => {
    const pool = mysql.createPool(url).promise()
    Reflect.deleteProperty(pool, 'pool')
    await expect(tryLock(pool)).rejects.toMatchObject(REFUSAL)
  })

  test('a pool without config is refused', async () => {
    const pool = mysql.createPool(url)
    Reflect.deleteProperty(pool, 'config')
    await expect(tryLock(pool)).rejects.toMatchObject(REFUSAL)
  })

  test.for(['host', 'port', 'socketPath', 'stream', 'database'])(
    'a pool without the option %s is refused',
    async (option) => {
      const pool = mysql.createPool(url)
      Reflect.deleteProperty(getPoolOptions(pool), option)
      await expect(tryLock(pool)).rejects.toMatchObject(REFUSAL)
    },
  )
})
