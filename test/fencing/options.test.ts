import { createPool } from 'mysql2'
import { expect, onTestFinished, test } from 'vitest'
import { mysqlGuard, postgresGuard, sqlGuard } from '../../src/fencing/index.ts'
import { parseTransactionOptions } from '../../src/fencing/transaction/options.ts'

const parse = (options: object) => parseTransactionOptions(options, ['maxWait', 'timeout'])

test.for<[object, object]>([
  [{}, {}],
  [{ isolationLevel: 'read uncommitted' }, { isolationLevel: 'READ UNCOMMITTED' }],
  [{ isolationLevel: 'ReadCommitted' }, { isolationLevel: 'READ COMMITTED' }],
  [
    { maxWait: '2s', timeout: 300 },
    { maxWaitMs: 2000, timeoutMs: 300 },
  ],
  [{ timeout: Infinity }, { timeoutMs: 2 ** 31 - 1 }],
])('a transaction accepts %o', ([options, settings]) => {
  expect(parse(options)).toEqual(settings)
})

test.for<[object, string]>([
  [{ isolationLevel: 'serializable; COMMIT' }, 'pass one of: read uncommitted, read committed'],
  [{ isolationLevel: 'not serializable' }, 'isolationLevel is'],
  [{ isolationLevel: ['serializable'] }, 'isolationLevel is'],
  [{ maxWait: 0 }, 'maxWait is 0'],
])('a transaction refuses %o', ([options, message]) => {
  expect(() => parse(options)).toThrow(message)
})

test('a schema must be a plain name, on PostgreSQL', () => {
  for (const schema of ['a"b', '', 7])
    expect(() => sqlGuard('postgres', { schema } as never)).toThrow('schema is')
  expect(() => sqlGuard('sqlite', { schema: 'app' })).toThrow("not supported for 'sqlite'")
})

test('both kinds of mysql2 pool are for mysqlGuard, which takes idleTimeout but no schema', () => {
  const callbackPool = createPool({})
  onTestFinished(() => callbackPool.end())
  for (const pool of [callbackPool, callbackPool.promise()]) {
    expect(mysqlGuard<unknown>(pool, { idleTimeout: '1m' }).schema).toBe(sqlGuard('mysql').schema)
    expect(() => mysqlGuard<unknown>(pool, { schema: 'app' })).toThrow("not supported for 'mysql'")
    expect(() => postgresGuard<unknown>(pool)).toThrow('a database on MySQL; use mysqlGuard')
  }
})
