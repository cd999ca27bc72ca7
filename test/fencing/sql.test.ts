import { DatabaseSync } from 'node:sqlite'
import { describe, expect, test } from 'vitest'
import { type Holder, sqlGuard } from '../../src/fencing/index.ts'
import { connect, type Locks } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DAILY } from '../harness/helpers/jobs.ts'
import { type Register, testGuard, testSeveralNames } from './helpers/guard-suite.ts'
import { testPruning } from './helpers/pruning.ts'

const guard = sqlGuard('sqlite')

describe('SQLite', () => {
  testGuard(async (name) => createSqliteRegister(new DatabaseSync(':memory:'), name))

  const database = new DatabaseSync(':memory:')
  database.exec(guard.schema)
  testPruning('sqlite', async (sql, params) => database.prepare(sql).all(...params))

  testSeveralNames(
    async (lease) => {
      database.exec('BEGIN IMMEDIATE')
      try {
        guard.check(lease, (sql, params) => database.prepare(sql).all(...params))
        database.exec('COMMIT')
      } catch (error) {
        database.exec('ROLLBACK')
        throw error
      }
    },
    { runs: 50 },
  )
})

function createSqliteRegister(database: DatabaseSync, name: string): Register {
  database.exec(guard.schema)
  database.exec('CREATE TABLE cell (name TEXT PRIMARY KEY, version INTEGER, accesses INTEGER)')
  database.prepare('INSERT INTO cell VALUES (?, 0, 0)').run(name)
  const touch = database.prepare(
    'UPDATE cell SET accesses = accesses + 1 WHERE name = ? RETURNING version, accesses AS "order"',
  )
  const put = database.prepare('UPDATE cell SET version = ? WHERE name = ?')
  const access = (holder: Holder, version?: number): { version: number; order: number } => {
    database.exec('BEGIN IMMEDIATE')
    try {
      guard.check(holder, (sql, params) => database.prepare(sql).all(...params))
      const result = touch.get(name) as { version: number; order: number }
      if (version !== undefined) put.run(version, name)
      database.exec('COMMIT')
      return result
    } catch (error) {
      database.exec('ROLLBACK')
      throw error
    }
  }
  return {
    read: async (holder) => access(holder),
    write: async (holder, version) => access(holder, version),
  }
}

describe('a client with a prefix', () => {
  function createCheck(): (holder: Holder) => void {
    const database = new DatabaseSync(':memory:')
    database.exec(guard.schema)
    return (holder) => guard.check(holder, (sql, params) => database.prepare(sql).all(...params))
  }
  const throughJson = (holder: Holder): Holder => JSON.parse(JSON.stringify(holder)) as Holder
  const detach = (locks: Locks) => locks.acquire('a', { detached: true, ttl: '1m' })

  test.each<[string, (locks: Locks) => Promise<Holder>]>([
    ['a lease', (locks) => locks.acquire('a')],
    ['a copy of a lease', async (locks) => ({ ...(await locks.acquire('a')) })],
    ['a lease in JSON', async (locks) => throughJson(await locks.acquire('a'))],
    ['a write lock', (locks) => locks.readWriteLock('a').writeLock().acquire()],
    ['a detached lease', detach],
    ['a detached lease in JSON', async (locks) => throughJson(await detach(locks))],
    ['a renewed lease', async (locks) => locks.renew('a', (await detach(locks)).token, '1m')],
    ['the term of an election', (locks) => locks.election('a').acquire()],
    [
      'the lease of a job',
      async (locks) => {
        const result = await locks.job('a', DAILY, ({ lease }) => lease).run()
        return (result as { value: Holder }).value
      },
    ],
    [
      'a lease on several names',
      async (locks) => {
        const { prefix, fencingTokens } = await locks.acquire(['a', 'b'])
        return { prefix, name: 'a', fencingToken: fencingTokens.get('a')! }
      },
    ],
  ])('%s shares its record with a hand-built holder, and no other prefix', async (_, acquire) => {
    const check = createCheck()
    const locks = closeAfterTest(connect('memory:', { prefix: 'shop:' }))
    const stale = await locks.run('a', ({ fencingToken }) => fencingToken)
    check(await acquire(locks))
    for (const [prefix, name] of [
      ['shop:', 'a'],
      ['', 'shop:a'],
    ] as const)
      expect(() => check({ prefix, name, fencingToken: stale })).toThrow(
        expect.objectContaining({ code: 'STALE_FENCING_TOKEN', lockName: name }),
      )
    for (const prefix of ['', 'blog:']) check({ prefix, name: 'a', fencingToken: stale })
  })

  test.each([[[]], [['a']], [3]])('a holder whose own field parts is %j is checked', (parts) => {
    const check = createCheck()
    const payload = { prefix: 'shop:', name: 'a', parts }
    check({ ...payload, fencingToken: 9n })
    expect(() => check({ ...payload, fencingToken: 1n })).toThrow(
      expect.objectContaining({ code: 'STALE_FENCING_TOKEN' }),
    )
  })

  test('a holder without a prefix is neither compiled nor accepted', () => {
    // @ts-expect-error -- the prefix is required
    expect(() => createCheck()({ name: 'a', fencingToken: 1n })).toThrow(
      expect.objectContaining({ code: 'INVALID_ARGUMENT' }),
    )
  })
})

test.each(['a', 'b'])('a lease on several names is rejected if %s is stale', async (taken) => {
  const database = new DatabaseSync(':memory:')
  database.exec(guard.schema)
  const query = (sql: string, params: (string | bigint)[]) => database.prepare(sql).all(...params)
  const locks = closeAfterTest(connect('memory:'))
  const both = await locks.run(['a', 'b'], (lease) => lease)
  expect(guard.check(both, query)).toBeUndefined()
  await locks.run(taken, (lease) => guard.check(lease, query))
  const rejection = { code: 'STALE_FENCING_TOKEN', lockName: taken }
  expect(() => guard.check(both, query)).toThrow(expect.objectContaining(rejection))
  await expect(guard.check(both, async (...call) => query(...call))).rejects.toMatchObject(
    rejection,
  )
})

test('a driver may return bigints, strings or promises', async () => {
  const database = new DatabaseSync(':memory:')
  database.exec(guard.schema)
  const queryBigInts = (sql: string, params: (string | bigint)[]): { x: bigint; s: bigint }[] => {
    const statement = database.prepare(sql)
    statement.setReadBigInts(true)
    return statement.all(...params) as { x: bigint; s: bigint }[]
  }
  expect(guard.check({ prefix: '', name: 'a', fencingToken: 7n }, queryBigInts)).toBeUndefined()
  const queryStrings = async (sql: string, params: (string | bigint)[]): Promise<object[]> =>
    queryBigInts(sql, params).map(({ x, s }) => ({ x: String(x), s: String(s) }))
  await expect(
    guard.check({ prefix: '', name: 'a', fencingToken: 8n }, queryStrings),
  ).resolves.toBeUndefined()
  await expect(
    guard.check({ prefix: '', name: 'a', fencingToken: 7n }, queryStrings),
  ).rejects.toMatchObject({
    code: 'STALE_FENCING_TOKEN',
    latestToken: 8n,
  })
})

test.each([
  [undefined],
  [[]],
  [{ rows: [] }],
  [[{ x: 1 }]],
  [[{ x: null, s: null }]],
  [
    [
      { x: 1, s: 1 },
      { x: 1, s: 1 },
    ],
  ],
])('a query result that is not the rows rejects the access: %j', (result) => {
  expect(() =>
    guard.check({ prefix: '', name: 'a', fencingToken: 1n }, () => result as never),
  ).toThrow('query must return the rows of its statement')
})

test("MySQL's table has row locks and long keys, whatever the defaults of the server", () => {
  expect(sqlGuard('mysql').schema).toMatch(/^CREATE TABLE .* InnoDB ROW_FORMAT = DYNAMIC$/s)
})

test('invalid arguments are rejected with advice', () => {
  expect(() => sqlGuard('oracle' as never)).toThrow(
    "unknown dialect 'oracle'; expected one of: postgres, sqlite, mysql",
  )
  expect(() => sqlGuard('mysql', { idleTimeout: '1s' })).toThrow("not supported for 'mysql'")
  expect(() => sqlGuard('postgres', { idleTimeout: 0 })).toThrow('idleTimeout is 0')
  expect(() => sqlGuard('postgres', { timeout: 1 } as never)).toThrow("unknown option 'timeout'")
  expect(() => sqlGuard('toString' as never)).toThrow('unknown dialect')
  expect(() =>
    guard.check({ prefix: '', name: 'a', fencingToken: 1n }, undefined as never),
  ).toThrow('check needs a function')
  expect(() => guard.check({} as never, () => [])).toThrow("the holder's name is undefined")
})
