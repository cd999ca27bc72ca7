/** Guarded transactions on PostgreSQL, with the clients that `npm test` installs. */

import { AsyncLocalStorage } from 'node:async_hooks'
import type * as KyselyModule from 'kysely'
import pg from 'pg'
import postgres from 'postgres'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import {
  type Holder,
  mysqlGuard,
  type PostgresFencingOptions,
  postgresGuard,
  type SqlAdapter,
  sqlGuard,
} from '../../src/fencing/index.ts'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { startOrSkipFile } from '../harness/helpers/installed-server.ts'
import { requireSqlClient } from '../harness/helpers/require-sql-client.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, POSTGRES } from '../harness/servers/database.ts'
import { TestDatabase } from './helpers/database.ts'
import { describePromises } from './helpers/promises-suite.ts'

const { CompiledQuery, Kysely, PostgresDialect } = requireSqlClient('kysely') as typeof KyselyModule
const SETTING = 'idle_in_transaction_session_timeout'
const LATE = 'after its function had ended'
const INSERT_SQL = 'INSERT INTO writes VALUES (1)'

const server = await startOrSkipFile('PostgreSQL', () => DatabaseServer.start(POSTGRES))

let lockCount = 0
beforeEach(() => void (lockCount += 1))
const holder = (fencingToken: bigint): Holder => ({
  prefix: '',
  name: `own:${lockCount}`,
  fencingToken,
})
const ignore = (): void => {}

function checkGuard(
  client: pg.Client,
  holder: Holder,
  options?: PostgresFencingOptions,
): Promise<void> {
  return sqlGuard('postgres', options).check(
    holder,
    async (text, params) => (await client.query<object>(text, params)).rows,
  )
}

async function readTimeout(client: pg.Client): Promise<string | undefined> {
  return (await client.query<Record<string, string>>(`SHOW ${SETTING}`)).rows[0]![SETTING]
}

describe.runIf(server)('on PostgreSQL', () => {
  const db = new TestDatabase('postgres', server)
  const { getUrl, readWrites } = db
  const openPool = (config?: pg.PoolConfig): pg.Pool =>
    closeAfterTest(new pg.Pool({ connectionString: getUrl(), max: 1, ...config }))

  // One client that the gate sees completely, and one behind an adapter.
  describePromises(db, ['pg', 'postgres.js'], { untimedOnly: true })

  test('a query with a callback gets its refusal through that callback', async () => {
    const tx = await postgresGuard(openPool()).transaction(holder(1n), (client) => client)
    const error = await new Promise((resolve) => tx.query('SELECT 1', resolve))
    expect(error).toMatchObject({ message: expect.stringContaining('after its function') })
  })

  test('a function that fails on a closed connection is reported as UNAVAILABLE', async () => {
    const cause = new Error('not found')
    const failing = postgresGuard(openPool()).transaction(holder(1n), async (tx) => {
      await tx.query('SELECT pg_terminate_backend(pg_backend_pid())').catch(ignore)
      throw cause
    })
    await expect(failing).rejects.toMatchObject({ code: 'UNAVAILABLE', cause })
  })

  test('all guards share one AsyncLocalStorage', async () => {
    const pool = openPool()
    const run = vi.spyOn(AsyncLocalStorage.prototype, 'run')
    onTestFinished(() => run.mockRestore())
    for (const token of [1n, 2n, 3n]) await postgresGuard(pool).transaction(holder(token), ignore)
    expect(new Set(run.mock.contexts).size).toBe(1)
  })

  test('a transaction that succeeds sends three queries of the guard', async () => {
    const pool = openPool()
    const statements: string[] = []
    pool.on('connect', (client) => {
      const query = client.query.bind(client) as (...args: unknown[]) => never
      vi.spyOn(client, 'query').mockImplementation((...args: unknown[]) => {
        statements.push(String(args[0]).split(' ', 1).join())
        return query(...args)
      })
    })
    await postgresGuard(pool).transaction(holder(1n), ignore)
    expect(statements).toEqual(['BEGIN;', 'RELEASE', 'COMMIT'])
  })

  test('postgres.js: the function may return an array of queries', async () => {
    const client = closeAfterTest(postgres(getUrl()))
    const guard = postgresGuard<postgres.TransactionSql>({
      transact: (fn) => client.begin(fn),
      query: (tx, sql) => tx.unsafe(sql),
    })
    await guard.transaction(holder(1n), (tx) =>
      [1, 2].map((id): unknown => tx`INSERT INTO writes VALUES (${id})`),
    )
    expect(await readWrites()).toEqual([1, 2])
  })

  test('the commit waits for an array of promises, and one rejection rolls back', async () => {
    const { transaction } = postgresGuard(openPool())
    async function insertLater(tx: pg.PoolClient, id: number): Promise<void> {
      await tx.query('SELECT 1')
      if (id === 4) throw new Error('bad row')
      await tx.query(`INSERT INTO writes VALUES (${id})`)
    }
    const passing = transaction(holder(1n), (tx) => [insertLater(tx, 1), insertLater(tx, 2)])
    expect(await passing).toHaveLength(2)
    const failing = transaction(holder(1n), (tx) => [insertLater(tx, 3), insertLater(tx, 4)])
    await expect(failing).rejects.toThrow('bad row')
    expect(await readWrites()).toEqual([1, 2])
  })

  test('a function that returns lazy work is rolled back, and that work never runs', async () => {
    // eslint-disable-next-line unicorn/no-thenable -- stands in for a query builder
    const builder = { then: vi.fn<() => void>() }
    for (const lazy of [[builder], (async function* () {})()]) {
      const failing = postgresGuard(openPool()).transaction(holder(1n), async (tx) => {
        await tx.query(INSERT_SQL)
        return lazy
      })
      await expect(failing).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
    }
    expect([await readWrites(), builder.then.mock.calls]).toEqual([[], []])
  })

  test('Kysely commits and rejects a stale holder, and no view of tx bypasses the gate', async () => {
    const pool = openPool()
    const kysely = new Kysely<{ writes: { id: number } }>({
      dialect: new PostgresDialect({ pool }),
    })
    const { transaction } = postgresGuard(kysely, { pool })
    const { lazy } = await transaction(holder(2n), async (tx) => {
      await tx.insertInto('writes').values({ id: 1 }).execute()
      expect(await tx.selectFrom('writes').selectAll().execute()).toEqual([{ id: 1 }])
      return { lazy: tx.withoutPlugins().deleteFrom('writes') }
    })
    await expect(lazy.execute()).rejects.toThrow(LATE)
    await expect(transaction(holder(1n), ignore)).rejects.toMatchObject({ latestToken: 2n })
    const commit = CompiledQuery.raw('COMMIT')
    await expect(transaction(holder(2n), (tx) => tx.executeQuery(commit))).rejects.toThrow(
      'does not allow COMMIT',
    )
    const failing = transaction(holder(3n), () => Promise.reject(new Error('not found')))
    await expect(failing).rejects.toThrow('not found')
    await expect(transaction(holder(2n), ignore)).rejects.toMatchObject({ latestToken: 3n })
    expect(await readWrites()).toEqual([1])
  })

  test("Kysely's checked-out client has one error listener, however many guards there are", async () => {
    const pool = openPool()
    const kysely = new Kysely({ dialect: new PostgresDialect({ pool }) })
    for (const guard of [1, 2].map(() => postgresGuard(kysely, { pool })))
      await guard.transaction(holder(1n), ignore)
    const client = await pool.connect()
    onTestFinished(() => client.release())
    expect(client.listenerCount('error')).toBe(1)
  })

  test('a wrong client, option or argument gets advice', async () => {
    const pool = openPool()
    const kysely = new Kysely({ dialect: new PostgresDialect({ pool }) })
    for (const wrong of [db.admin, getUrl(), undefined])
      expect(() => postgresGuard(wrong as never)).toThrow(/needs a pool of pg.*pass an adapter/)
    for (const wrong of [pool, kysely])
      expect(() => mysqlGuard<unknown>(wrong)).toThrow('use postgresGuard')
    for (const half of [{ transact: ignore }, { transact: true, query: ignore }])
      expect(() => postgresGuard(half as never)).toThrow('an adapter needs two functions')
    expect(() => postgresGuard(pool, { timeout: 1 } as never)).toThrow("unknown option 'timeout'")
    expect(() => postgresGuard(kysely)).toThrow('call postgresGuard(db, { pool })')
    expect(() => postgresGuard(pool, { pool })).toThrow('only for Kysely')
    const { transaction } = postgresGuard(pool)
    await expect(transaction(ignore as never, ignore)).rejects.toThrow('pass a lease')
    await expect(transaction(holder(1n), undefined as never)).rejects.toThrow('a function')
    await expect(transaction(holder(1n), function* () {})).rejects.toThrow('generator')
  })

  test.for([
    ['a conflict is repeated until it passes', '40001', 2, 'passed', 3],
    ['endless conflicts end with their error', '40P01', 1000, '40P01', 100],
    ['another error is not repeated', '22012', 1, '22012', 1],
  ] as const)('in the check, %s', async ([, state, failureCount, outcome, checkCount]) => {
    const schema = `failing_${state.toLowerCase()}`
    const guard = postgresGuard(openPool(), { schema })
    // A sequence is not rolled back.
    await db.admin.query(`${guard.schema}; CREATE SEQUENCE ${schema}.checks;
      CREATE FUNCTION ${schema}.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF nextval('${schema}.checks') <= ${failureCount} THEN RAISE SQLSTATE '${state}'; END IF;
        RETURN NEW;
      END $$;
      CREATE TRIGGER fail BEFORE INSERT ON ${schema}.holdfast_fencing_tokens
        FOR EACH ROW EXECUTE FUNCTION ${schema}.fail()`)
    const checking = guard.transaction(holder(1n), () => 'passed')
    expect(await checking.catch((error: pg.DatabaseError) => error.code)).toBe(outcome)
    expect(await db.readRows(`SELECT last_value::int FROM ${schema}.checks`)).toEqual([
      { last_value: checkCount },
    ])
  })

  describe('an adapter', () => {
    function adapt(afterFunction: (client: pg.PoolClient) => unknown): SqlAdapter<pg.PoolClient> {
      const pool = openPool()
      return {
        query: async (tx, sql) => (await tx.query(sql)).rows,
        async transact(fn) {
          const client = await pool.connect()
          onTestFinished(() => client.release(true))
          await client.query('BEGIN')
          await fn(client)
          await afterFunction(client)
          await client.query('COMMIT')
        },
      }
    }

    test('that writes at its commit is reported, and one that flushes is not', async () => {
      const write = (tx: pg.PoolClient) => tx.query(INSERT_SQL)
      await expect(
        postgresGuard(adapt(write)).transaction(holder(1n), ignore),
      ).rejects.toMatchObject({
        code: 'UNKNOWN',
        message: expect.stringContaining('flush(tx)'),
        cause: { code: '25006' },
      })
      await postgresGuard({ ...adapt(ignore), flush: write }).transaction(holder(1n), ignore)
      expect(await readWrites()).toEqual([1])
    })

    test('whose commit hook throws is reported, although that error has no SQL state', async () => {
      const guard = postgresGuard(adapt(() => Promise.reject(new Error('declined'))))
      await expect(guard.transaction(holder(1n), ignore)).rejects.toMatchObject({ code: 'UNKNOWN' })
    })

    test('that does not wait for its transaction gets advice', async () => {
      const guard = postgresGuard({ ...adapt(ignore), transact: async () => {} })
      await expect(guard.transaction(holder(1n), ignore)).rejects.toThrow('return the promise')
    })
  })

  describe('while the function is idle', () => {
    const HOUR_MS = 3_600_000
    beforeEach(() => {
      vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'hrtime'] })
      return () => void vi.useRealTimers()
    })

    /** Returns the `tx` of a function that runs until `finish` is called. */
    async function begin(config: pg.PoolConfig = {}, idleTimeout = HOUR_MS) {
      const pool = openPool({ idleTimeoutMillis: 0, ...config })
      let finish!: () => void
      let outcome!: Promise<unknown>
      const tx = await new Promise<pg.PoolClient>((resolve) => {
        outcome = postgresGuard(pool, { idleTimeout })
          .transaction(holder(1n), (lent) => {
            resolve(lent)
            return new Promise<void>((end) => (finish = end))
          })
          .catch((error: unknown) => error)
      })
      return { tx, outcome, finish }
    }

    test.for([HOUR_MS, Infinity])(
      'with idleTimeout %d, a closed connection ends the transaction',
      async (idleTimeout) => {
        const { tx, outcome } = await begin({}, idleTimeout)
        await tx.query('SELECT pg_terminate_backend(pg_backend_pid())').catch(ignore)
        vi.advanceTimersByTime(2 * HOUR_MS)
        expect(await outcome).toMatchObject({ code: 'UNAVAILABLE', lockName: holder(1n).name })
      },
    )

    test('no probe resets the idle timeout before it has elapsed, and none follows the function', async () => {
      const { tx, outcome, finish } = await begin()
      const query = vi.spyOn(pg.Client.prototype, 'query')
      onTestFinished(() => query.mockRestore())
      for (let step = 0; step < 4; step += 1) {
        vi.advanceTimersByTime(HOUR_MS - 1)
        await tx.query('SELECT 2')
      }
      expect(query).toHaveBeenCalledTimes(4)
      vi.advanceTimersByTime(2 * HOUR_MS)
      expect(query).toHaveBeenCalledTimes(5)
      finish()
      expect(await outcome).toBeUndefined()
      query.mockClear()
      vi.advanceTimersByTime(4 * HOUR_MS)
      expect(query).not.toHaveBeenCalled()
    })

    // A closed connection would refuse the statement by itself, and hide an open gate.
    test('a connection that was given up, and recovers in the pool, takes no more statements', async () => {
      const proxy = closeAfterTest(await TcpProxy.start(db.port))
      const connectionString = getUrl({ port: proxy.port })
      const { tx, outcome } = await begin({ connectionString, query_timeout: 2 * HOUR_MS })
      const probed = proxy.stall(/SELECT 1/, 'up')
      vi.advanceTimersByTime(2 * HOUR_MS)
      await probed
      // The probe times out in the client, and the guard's rollback then succeeds.
      vi.advanceTimersByTime(2 * HOUR_MS)
      proxy.heal()
      expect(await outcome).toMatchObject({ code: 'UNAVAILABLE' })
      const refusal = await tx.query(INSERT_SQL).catch(String)
      expect([await readWrites(), refusal]).toEqual([[], expect.stringContaining(LATE)])
    })
  })

  describe('the idle timeout of sqlGuard', () => {
    let client: pg.Client
    beforeEach(() => {
      client = db.admin as pg.Client
      return () => client.query('ROLLBACK; RESET ALL')
    })

    test.for<[string, PostgresFencingOptions, string]>([
      ['0', {}, '45s'],
      ['1d', {}, '45s'],
      ['2min', {}, '45s'],
      ['20001ms', {}, '20001ms'],
      ['0', { idleTimeout: '2m' }, '2min'],
      ['1min', { idleTimeout: '2m' }, '1min'],
      ['0', { idleTimeout: 20_000.5 }, '20001ms'],
      ['0', { idleTimeout: '100d' }, '2147483647ms'],
      ['0', { idleTimeout: Infinity }, '0'],
      ['1h', { idleTimeout: Infinity }, '1h'],
    ])(
      'with a TTL of 45s, a session timeout of %s and %o, only this transaction has %s',
      async ([sessionTimeout, options, expected]) => {
        await client.query(`SET ${SETTING} = '${sessionTimeout}'`)
        await closeAfterTest(connect('memory:')).run('setting', { ttl: '45s' }, async (lease) => {
          await client.query('BEGIN')
          await checkGuard(client, lease, options)
          expect(await readTimeout(client)).toBe(expected)
          await client.query('COMMIT')
        })
        expect(await readTimeout(client)).toBe(sessionTimeout)
      },
    )

    test('a holder without a TTL gets 15 seconds, and a second check does not extend them', async () => {
      const detached = await closeAfterTest(connect('memory:')).acquire('seat', {
        detached: true,
        ttl: '1h',
      })
      for (const holder of [detached, { prefix: '', name: 'header', fencingToken: 1n }]) {
        await client.query('BEGIN')
        await checkGuard(client, holder)
        await checkGuard(client, holder, { idleTimeout: '1h' })
        expect(await readTimeout(client)).toBe('15s')
        await client.query('COMMIT')
      }
    })

    test('the term of an election gets its TTL', async () => {
      const election = closeAfterTest(connect('memory:')).election('leader')
      await election.run({ ttl: '45s' }, async (term) => {
        await client.query('BEGIN')
        await checkGuard(client, term)
        expect(await readTimeout(client)).toBe('45s')
      })
    })
  })
})
