/** The guard on a real MariaDB, through `mysql2`. Skipped if the server is not installed. */

import { createPool, type Pool, type PoolConnection, type RowDataPacket } from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { type Holder, sqlGuard } from '../../src/fencing/index.ts'
import type { SqlRows } from '../../src/fencing/sql.ts'
import { readSnippet } from '../../tools/docs/pages.ts'
import { DatabaseServer, MARIADB } from '../harness/servers/database.ts'
import {
  type AccessResult,
  type Register,
  testGuard,
  testSeveralNames,
} from './helpers/guard-suite.ts'
import { testPruning } from './helpers/pruning.ts'

const guard = sqlGuard('mysql')

describe.skipIf(DatabaseServer.isMissing(MARIADB))('MariaDB', () => {
  let server: DatabaseServer
  let pool: Pool

  beforeAll(async () => {
    server = await DatabaseServer.start(MARIADB)
    const login = { host: '127.0.0.1', port: server.port, user: 'root' }
    const bootstrapPool = createPool(login)
    await bootstrapPool.query('CREATE DATABASE app')
    await bootstrapPool.end()
    pool = createPool({ ...login, database: 'app', connectionLimit: 20 })
    await pool.query(guard.schema)
    await pool.query(
      'CREATE TABLE cell (name VARCHAR(50) PRIMARY KEY, version INT NOT NULL, accesses INT NOT NULL)',
    )
  })
  afterAll(async () => {
    await pool.end()
    await server.end()
  })

  const queryWith =
    (connection: PoolConnection) =>
    async (sql: string, params: (string | bigint)[]): Promise<SqlRows> =>
      (await connection.query<RowDataPacket[]>(sql, params))[0]
  const executeWith =
    (connection: PoolConnection) =>
    async (sql: string, params: (string | bigint)[]): Promise<SqlRows> =>
      (await connection.execute<RowDataPacket[]>(sql, params))[0]

  async function transaction<T>(work: (connection: PoolConnection) => Promise<T>): Promise<T> {
    const connection = await pool.getConnection()
    try {
      await connection.beginTransaction()
      const result = await work(connection)
      await connection.commit()
      return result
    } catch (error) {
      await connection.rollback()
      throw error
    } finally {
      connection.release()
    }
  }

  async function touch(connection: PoolConnection, name: string): Promise<AccessResult> {
    await connection.query('UPDATE cell SET accesses = accesses + 1 WHERE name = ?', [name])
    const sql = 'SELECT version, accesses AS `order` FROM cell WHERE name = ? FOR UPDATE'
    return (await connection.query<(AccessResult & RowDataPacket)[]>(sql, [name]))[0][0]!
  }

  testSeveralNames((lease) =>
    transaction((connection) => guard.check(lease, queryWith(connection))),
  )

  describe('without RETURNING, as on MySQL', () => {
    testSeveralNames((lease) =>
      transaction((connection) =>
        guard.check(lease, (sql, params) =>
          queryWith(connection)(sql.replace('/*M!100500', '/*'), params),
        ),
      ),
    )
  })

  testGuard(
    async (name): Promise<Register> => {
      await pool.query('INSERT INTO cell VALUES (?, 0, 0)', [name])
      const access = (holder: Holder, version?: number): Promise<AccessResult> =>
        withRetries(() =>
          transaction(async (connection) => {
            await guard.check(holder, queryWith(connection))
            const result = await touch(connection, name)
            if (version !== undefined)
              await connection.query('UPDATE cell SET version = ? WHERE name = ?', [version, name])
            return result
          }),
        )
      return {
        read: (holder) => access(holder),
        write: (holder, version) => access(holder, version),
      }
    },
    { runs: 10 },
  )

  test('a transaction whose snapshot predates the new holder does not accept a stale token', async () => {
    await transaction((connection) =>
      guard.check({ prefix: '', name: 'old', fencingToken: 1n }, queryWith(connection)),
    )
    const staleCheck = transaction(async (connection) => {
      await connection.query('SELECT * FROM holdfast_fencing_tokens')
      await transaction((other) =>
        guard.check({ prefix: '', name: 'old', fencingToken: 2n }, queryWith(other)),
      )
      await guard.check({ prefix: '', name: 'old', fencingToken: 1n }, queryWith(connection))
    })
    await expect(staleCheck).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN', latestToken: 2n })
  })

  test('prepared statements work, and names that differ in case are distinct', async () => {
    await transaction(async (connection) => {
      await guard.check(
        { prefix: '', name: 'Name', fencingToken: 2n ** 53n - 1n },
        executeWith(connection),
      )
      await guard.check({ prefix: '', name: 'name', fencingToken: 1n }, executeWith(connection))
      await guard.check({ prefix: '', name: 'name ', fencingToken: 1n }, executeWith(connection))
    })
    const staleCheck = transaction((connection) =>
      guard.check(
        { prefix: '', name: 'Name', fencingToken: 2n ** 53n - 2n },
        executeWith(connection),
      ),
    )
    await expect(staleCheck).rejects.toMatchObject({
      code: 'STALE_FENCING_TOKEN',
      latestToken: 2n ** 53n - 1n,
    })
  })

  test('the longest full names are not truncated, even without a strict sql_mode', async () => {
    const connection = await pool.getConnection()
    onTestFinished(() => connection.destroy())
    await connection.query("SET SESSION sql_mode = ''")
    const check = (lastCharacter: string, fencingToken: bigint): Promise<void> =>
      guard.check(
        { prefix: 'p'.repeat(512), name: 'n'.repeat(511) + lastCharacter, fencingToken },
        queryWith(connection),
      )
    await check('a', 2n)
    await check('b', 1n)
    await expect(check('a', 1n)).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
  })

  /** Returns a connection to a new, empty database. */
  async function connectToNewDatabase(database: string): Promise<PoolConnection> {
    const connection = await pool.getConnection()
    onTestFinished(() => connection.destroy())
    await connection.query(`CREATE DATABASE ${database}`)
    await connection.query(`USE ${database}`)
    return connection
  }

  test.for(['MyISAM', 'MEMORY'])(
    'the table has transactions, although the default engine is %s',
    async (engine) => {
      const connection = await connectToNewDatabase(`default_${engine}`)
      await connection.query(`SET SESSION default_storage_engine = ${engine}`)
      await connection.query(guard.schema)
      await connection.beginTransaction()
      await guard.check({ prefix: '', name: 'a', fencingToken: 2n }, queryWith(connection))
      await connection.rollback()
      await guard.check({ prefix: '', name: 'a', fencingToken: 1n }, queryWith(connection))
    },
  )

  test('an existing table without transactions fails every check, until the advice is followed', async () => {
    const connection = await connectToNewDatabase('existing')
    await connection.query(`CREATE TABLE holdfast_fencing_tokens
      (name VARBINARY(512) PRIMARY KEY, x BIGINT, s BIGINT, checked_at DATETIME) ENGINE = MyISAM`)
    await connection.query(guard.schema)
    // MariaDB's ANSI mode omits the engine from SHOW CREATE TABLE.
    await connection.query("/*M! SET SESSION sql_mode = 'ANSI' */")
    const newGuard = sqlGuard('mysql')
    const check = (): Promise<void> =>
      newGuard.check({ prefix: '', name: 'a', fencingToken: 1n }, executeWith(connection))
    await expect(check()).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
    const message = await check().catch(String)
    await connection.query(/ALTER TABLE .*/.exec(String(message))![0])
    await check()
  })

  test.for(['READ UNCOMMITTED', 'READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'])(
    'under %s, a read after the checks of two names sees the previous holder of the second',
    async (isolation) => {
      const [first, second] = [`first ${isolation}`, `second ${isolation}`]
      await pool.query('INSERT INTO cell VALUES (?, 0, 0)', [second])
      const connection = await pool.getConnection()
      onTestFinished(() => connection.destroy())
      await connection.query(`SET SESSION TRANSACTION ISOLATION LEVEL ${isolation}`)
      await connection.beginTransaction()
      // Even the first check of a guard must not start the transaction's snapshot.
      await sqlGuard('mysql').check(
        { prefix: '', name: first, fencingToken: 2n },
        queryWith(connection),
      )
      await transaction(async (other) => {
        await guard.check({ prefix: '', name: second, fencingToken: 1n }, queryWith(other))
        await other.query('UPDATE cell SET version = 1 WHERE name = ?', [second])
      })
      await guard.check({ prefix: '', name: second, fencingToken: 2n }, queryWith(connection))
      const rows = await queryWith(connection)('SELECT version FROM cell WHERE name = ?', [second])
      expect(rows).toEqual([{ version: 1 }])
    },
  )

  testPruning('mysql', (sql, params) =>
    transaction((connection) => queryWith(connection)(sql, params)),
  )

  test.for(['MariaDB', 'MySQL'])(
    'with the documented timeout for %s, an idle holder is rolled back and gets an error',
    async (product, { skip }) => {
      const [versions] = await pool.query<RowDataPacket[]>('SELECT version() AS version')
      if (product === 'MariaDB' && !String(versions[0]!['version']).includes('MariaDB'))
        return skip('MySQL does not have this setting')
      const statement = readSnippet(`${product.toLowerCase()}-idle-timeout`)
      const idle = await pool.getConnection()
      onTestFinished(() => idle.destroy())
      await idle.beginTransaction()
      await guard.check({ prefix: '', name: product, fencingToken: 2n }, queryWith(idle))
      // Set last, so that the timeout cannot elapse before the check on a busy machine.
      await idle.query(statement.replace('30', '1'))
      // The lower token passes only if the idle transaction was rolled back.
      await transaction((next) =>
        guard.check({ prefix: '', name: product, fencingToken: 1n }, queryWith(next)),
      )
      await expect(idle.commit()).rejects.toBeInstanceOf(Error)
    },
  )

  test('two connections with different charsets share the token of a name', async () => {
    const login = { host: '127.0.0.1', port: server.port, user: 'root', database: 'app' }
    const latin1Pool = createPool({ ...login, charset: 'latin1' })
    onTestFinished(() => latin1Pool.end())
    await transaction((connection) =>
      guard.check({ prefix: '', name: 'José', fencingToken: 2n }, queryWith(connection)),
    )
    const staleCheck = guard.check(
      { prefix: '', name: 'José', fencingToken: 1n },
      queryWith(await latin1Pool.getConnection()),
    )
    await expect(staleCheck).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN', latestToken: 2n })
  })
})

/** Repeats a transaction that the server has ended because of a deadlock, as its manual advises. */
async function withRetries<T>(work: () => Promise<T>): Promise<T> {
  for (;;) {
    try {
      return await work()
    } catch (error) {
      if ((error as { code?: string }).code !== 'ER_LOCK_DEADLOCK') throw error
    }
  }
}
