/** The guard on a real PostgreSQL, through `pg`. Skipped if the server is not installed. */

import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { type Holder, sqlGuard } from '../../src/fencing/index.ts'
import type { SqlRows } from '../../src/fencing/sql.ts'
import { connect } from '../harness/connect.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DatabaseServer, POSTGRES } from '../harness/servers/database.ts'
import {
  type AccessResult,
  type Register,
  testGuard,
  testSeveralNames,
} from './helpers/guard-suite.ts'
import { readPruneStatement, testPruning } from './helpers/pruning.ts'

const guard = sqlGuard('postgres')

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('PostgreSQL', () => {
  let server: DatabaseServer
  let pool: pg.Pool

  beforeAll(async () => {
    server = await DatabaseServer.start(POSTGRES)
    pool = new pg.Pool({
      host: '127.0.0.1',
      port: server.port,
      user: 'test',
      database: 'postgres',
      max: 20,
    })
    await pool.query(guard.schema)
    await pool.query(
      'CREATE TABLE cell (name TEXT PRIMARY KEY, version INT NOT NULL, accesses INT NOT NULL)',
    )
  })
  afterAll(async () => {
    await pool.end()
    await server.end()
  })

  const queryWith =
    (client: pg.ClientBase) =>
    async (sql: string, params: (string | bigint)[]): Promise<SqlRows> =>
      (await client.query(sql, params)).rows as object[]

  async function transaction<T>(
    work: (client: pg.PoolClient) => Promise<T>,
    isolation = 'READ COMMITTED',
  ): Promise<T> {
    const client = await pool.connect()
    try {
      await client.query(`BEGIN ISOLATION LEVEL ${isolation}`)
      const result = await work(client)
      await client.query('COMMIT')
      return result
    } catch (error) {
      await client.query('ROLLBACK')
      throw error
    } finally {
      client.release()
    }
  }

  async function touch(client: pg.ClientBase, name: string): Promise<AccessResult> {
    const sql =
      'UPDATE cell SET accesses = accesses + 1 WHERE name = $1 RETURNING version, accesses AS "order"'
    return (await client.query<AccessResult>(sql, [name])).rows[0]!
  }

  testSeveralNames((lease) => transaction((client) => guard.check(lease, queryWith(client))))

  describe.each(['READ COMMITTED', 'SERIALIZABLE'])('%s', (isolation) => {
    testGuard(
      async (shortName): Promise<Register> => {
        const name = `${shortName} ${isolation}`
        await pool.query('INSERT INTO cell VALUES ($1, 0, 0)', [name])
        const access = (holder: Holder, version?: number): Promise<AccessResult> =>
          withRetries(() =>
            transaction(async (client) => {
              await guard.check(
                { ...holder, name: `${holder.name} ${isolation}` },
                queryWith(client),
              )
              const result = await touch(client, name)
              if (version !== undefined)
                await client.query('UPDATE cell SET version = $1 WHERE name = $2', [version, name])
              return result
            }, isolation),
          ).catch((error: unknown) => {
            // The lock of the test has a shorter name.
            if ((error as { lockName?: string }).lockName === name)
              Object.assign(error as object, { lockName: shortName })
            throw error
          })
        return {
          read: (holder) => access(holder),
          write: (holder, version) => access(holder, version),
        }
      },
      { runs: 10 },
    )
  })

  test('no other holder is accepted between a check and its commit', async () => {
    const staleHolder = { prefix: '', name: 'gap', fencingToken: 1n }
    let waiting: Promise<void> | undefined
    const events: string[] = []
    await transaction(async (client) => {
      await guard.check(staleHolder, queryWith(client))
      waiting = transaction(async (other) => {
        await guard.check({ prefix: '', name: 'gap', fencingToken: 2n }, queryWith(other))
        events.push('the new holder is let in')
      })
      await expect
        .poll(async () => (await pool.query(`SELECT 1 FROM pg_locks WHERE NOT granted`)).rowCount)
        .toBe(1)
      events.push('the old holder commits')
    })
    await waiting
    expect(events).toEqual(['the old holder commits', 'the new holder is let in'])
    await expect(
      transaction((client) => guard.check(staleHolder, queryWith(client))),
    ).rejects.toMatchObject({
      code: 'STALE_FENCING_TOKEN',
    })
  })

  test("the table depends on neither the search_path nor the database's collation", async () => {
    await transaction(async (client) => {
      await client.query("SET LOCAL search_path = ''")
      await client.query(guard.schema)
      await guard.check({ prefix: '', name: 'path', fencingToken: 1n }, queryWith(client))
    })
    const sql = 'SELECT pg_collation_for(name) AS name FROM holdfast.fencing_tokens LIMIT 1'
    expect((await pool.query(sql)).rows).toEqual([{ name: '"C"' }])
  })

  testPruning('postgres', (sql, params) => transaction((client) => queryWith(client)(sql, params)))

  test('pruning keeps an old row that an open transaction has checked', async () => {
    await pool.query(`INSERT INTO holdfast.fencing_tokens VALUES ('revived', 1, 1, '2001-01-01')`)
    let pruning: Promise<unknown> | undefined
    await transaction(async (client) => {
      await guard.check({ prefix: '', name: 'revived', fencingToken: 2n }, queryWith(client))
      pruning = pool.query(readPruneStatement('postgres'))
      await expect
        .poll(async () => (await pool.query(`SELECT 1 FROM pg_locks WHERE NOT granted`)).rowCount)
        .toBe(1)
    })
    await pruning
    await expect(
      transaction((client) =>
        guard.check({ prefix: '', name: 'revived', fencingToken: 1n }, queryWith(client)),
      ),
    ).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
  })

  test('guards and locks share one schema, which concurrent clients can create together', async () => {
    await pool.query('CREATE DATABASE fresh')
    const url = `postgres://test@127.0.0.1:${server.port}/fresh`
    const freshPool = closeAfterTest(new pg.Pool({ connectionString: url, max: 20 }))
    const locks = Array.from({ length: 10 }, () =>
      closeAfterTest(connect(url, { requestTimeoutMs: 30_000 })),
    )
    await Promise.all(
      locks.flatMap((client) => [
        freshPool.query(guard.schema),
        client.run('a', { wait: '1m' }, () => {}),
      ]),
    )
    const { rows } = await freshPool.query("SELECT FROM pg_tables WHERE schemaname = 'public'")
    expect(rows).toEqual([])
  })

  test('a role that may only read and write the table can still run the schema statement', async () => {
    await pool.query(`CREATE ROLE few LOGIN; GRANT USAGE ON SCHEMA holdfast TO few;
      GRANT SELECT, INSERT, UPDATE ON holdfast.fencing_tokens TO few`)
    await transaction(async (client) => {
      await client.query('SET LOCAL ROLE few')
      await client.query(guard.schema)
      await guard.check({ prefix: '', name: 'few', fencingToken: 1n }, queryWith(client))
    })
  })
})

/** Repeats a transaction after a serialization failure, as the manual of PostgreSQL advises. */
async function withRetries<T>(work: () => Promise<T>): Promise<T> {
  for (;;) {
    try {
      return await work()
    } catch (error) {
      if ((error as { code?: string }).code !== '40001') throw error
    }
  }
}
