/** Guarded transactions on a pool whose sessions have unusual settings, or an unusual past. */

import { createPool, type Pool, type PoolConnection } from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, onTestFinished, test } from 'vitest'
import { mysqlGuard, postgresGuard, sqlGuard } from '../../src/fencing/index.ts'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { TestDatabase } from './helpers/database.ts'

const ODD_NAMES = [`'; SELECT 1/0; --`, `\\'`, 'a\\', '$1 $& ?', '{"a",NULL}', 'José', '/* é']
const ignore = (): void => {}

let lockCount = 0
const createHolder = () => ({ prefix: '', name: `lock:${(lockCount += 1)}`, fencingToken: 1n })

function acquireOddNames() {
  const prefix = `${(lockCount += 1)}:`
  return closeAfterTest(connect('memory:', { ttl: '5m', prefix })).acquire(ODD_NAMES)
}

describe.skipIf(TestDatabase.isMissing('postgres'))('on postgres', () => {
  const db = new TestDatabase('postgres')

  test.for([
    'standard_conforming_strings = off',
    `client_encoding = 'LATIN1'`,
    `client_encoding = 'SJIS'`,
  ])('with %s, each name has the row that it has as a parameter', async (setting) => {
    const pool = closeAfterTest(new pg.Pool({ connectionString: db.getUrl(), max: 1 }))
    await pool.query(`SET ${setting}`)
    const lease = await acquireOddNames()
    await postgresGuard(pool).transaction(lease, ignore)
    for (const [name, token] of lease.fencingTokens) {
      const sql = 'SELECT x FROM holdfast.fencing_tokens WHERE name = $1'
      expect((await pool.query(sql, [lease.prefix + name])).rows).toEqual([{ x: String(token) }])
    }
  })

  test('a check of many names has no placeholder above $9, as the query for Knex requires', async () => {
    await sqlGuard('postgres').check(await acquireOddNames(), async (sql, params) => {
      expect(sql.match(/\$\d+/g)).toEqual(['$1', '$2', '$3', '$4'])
      return ((await db.admin.query(sql, params)) as pg.QueryResult).rows
    })
  })

  test('a check locks the rows in the order of their names, and none after one that it waits for', async () => {
    const guard = postgresGuard(closeAfterTest(new pg.Pool({ connectionString: db.getUrl() })))
    await expectLockOrder(db, guard, 'holdfast.fencing_tokens')
  })
})

describe.skipIf(TestDatabase.isMissing('mysql'))('on mysql', () => {
  const db = new TestDatabase('mysql')
  const SETTINGS_SQL = `SHOW VARIABLES WHERE variable_name IN ('autocommit', 'wait_timeout', 'tx_read_only', 'transaction_read_only')`
  const write = (tx: PoolConnection) => tx.query('INSERT INTO writes VALUES (1)')
  const readSettings = async (pool: Pool) => (await pool.query(SETTINGS_SQL))[0]

  async function openPool(...sqls: string[]): Promise<Pool> {
    const pool = closeAfterTest(createPool({ uri: db.getUrl(), connectionLimit: 1 }))
    for (const sql of sqls) await pool.query(sql)
    return pool
  }

  test.for([
    `sql_mode = 'NO_BACKSLASH_ESCAPES,ANSI'`,
    `sql_mode = ''`,
    'NAMES gbk',
    'autocommit = 0',
    'wait_timeout = 200',
  ])('after SET %s, it commits, keeps the names, and restores the session', async (setting) => {
    const pool = await openPool(`SET ${setting}`)
    const before = await readSettings(pool)
    const lease = await acquireOddNames()
    await mysqlGuard(pool).transaction(lease, write)
    expect([await db.readWrites(), await readSettings(pool)]).toEqual([[1], before])
    const rows = await db.readRows(
      `SELECT name FROM holdfast_fencing_tokens WHERE name LIKE '${lease.prefix}%'`,
    )
    expect(rows.map(({ name }) => String(name)).toSorted()).toEqual(
      ODD_NAMES.map((name) => lease.prefix + name).toSorted(),
    )
  })

  describe.each([undefined, 'repeatable read'] as const)('at the level %s', (isolationLevel) => {
    test.for(['BEGIN', 'SET autocommit = 0'])(
      'the snapshot that an earlier caller has left after %s is not used',
      async (sql) => {
        const pool = await openPool(sql, 'SELECT * FROM account')
        const before = await readSettings(pool)
        await db.admin.query('UPDATE account SET balance = 7')
        const [rows] = await mysqlGuard(pool).transaction(
          createHolder(),
          (tx) => write(tx).then(() => tx.query('SELECT balance FROM account WHERE id = 1')),
          { isolationLevel },
        )
        expect([rows, await db.readWrites()]).toEqual([[{ balance: 7 }], [1]])
        expect(await readSettings(pool)).toEqual(before)
      },
    )
  })

  test('a session without autocommit keeps no lock on its tables after the commit', async () => {
    await mysqlGuard(await openPool('SET autocommit = 0')).transaction(createHolder(), write)
    const migrator = closeAfterTest(await db.openAdmin())
    await migrator.query('SET lock_wait_timeout = 5')
    await expect(migrator.query(`ALTER TABLE writes COMMENT 'altered'`)).resolves.toBeDefined()
  })

  test('a read-only session stays read-only', async () => {
    const pool = await openPool('SET SESSION TRANSACTION READ ONLY')
    const before = await readSettings(pool)
    const failing = mysqlGuard(pool).transaction(createHolder(), write)
    await expect(failing).rejects.toMatchObject({ errno: 1792 })
    expect(await readSettings(pool)).toEqual(before)
  })

  // On MySQL, such a transaction inherits the access mode of the one that it ends.
  test.skipIf(process.env['MYSQLD'])(
    'a procedure cannot write in a transaction of its own',
    async () => {
      await db.admin.query(
        'CREATE PROCEDURE write_alone() BEGIN START TRANSACTION; INSERT INTO writes VALUES (1); COMMIT; END',
      )
      const guard = mysqlGuard(await openPool())
      const failing = guard.transaction(createHolder(), (tx) => tx.query('CALL write_alone()'))
      await expect(failing).rejects.toMatchObject({ code: 'UNKNOWN' })
      expect(await db.readWrites()).toEqual([])
    },
  )

  test('a commit that the server refuses gives its error, and the session is restored', async () => {
    const pool = await openPool('SET lock_wait_timeout = 1')
    const before = await readSettings(pool)
    onTestFinished(() => db.admin.query('UNLOCK TABLES').then(ignore))
    const failing = mysqlGuard(pool).transaction(createHolder(), async (tx) => {
      await write(tx)
      // Blocks all commits, as a backup does.
      await db.admin.query('FLUSH TABLES WITH READ LOCK')
    })
    await expect(failing).rejects.toMatchObject({ errno: 1205 })
    await db.admin.query('UNLOCK TABLES')
    expect([await db.readWrites(), await readSettings(pool)]).toEqual([[], before])
  })

  test('a check locks the rows in the order of their names, and none after one that it waits for', async () => {
    const guard = mysqlGuard(closeAfterTest(createPool(db.getUrl())))
    await expectLockOrder(db, guard, 'holdfast_fencing_tokens')
  })
})

/** Holds the row of a name in the middle, and looks which others the waiting check has locked. */
async function expectLockOrder(
  db: TestDatabase,
  guard: Pick<ReturnType<typeof mysqlGuard<unknown>>, 'transaction'>,
  table: string,
): Promise<void> {
  const prefix = `${(lockCount += 1)}:`
  const locks = closeAfterTest(connect('memory:', { ttl: '5m', prefix }))
  const lease = await locks.acquire(['e', 'b', 'c', 'a', 'd'])
  await guard.transaction(lease, ignore)
  const formatLock = (name: string) =>
    `SELECT 1 FROM ${table} WHERE name = '${prefix}${name}' FOR UPDATE`
  const rival = closeAfterTest(await db.openAdmin())
  await rival.query('BEGIN')
  await rival.query(formatLock('c'))
  const waiting = guard.transaction(lease, ignore)
  const prober = closeAfterTest(await db.openAdmin())
  await prober.query(
    db.dialect === 'mysql' ? 'SET innodb_lock_wait_timeout = 1' : 'SET lock_timeout = 1000',
  )
  const isLocked = (name: string) =>
    prober.query(formatLock(name)).then(
      () => false,
      () => true,
    )
  await expect.poll(() => isLocked('b'), { timeout: 20_000 }).toBe(true)
  expect([await isLocked('a'), await isLocked('d'), await isLocked('e')]).toEqual([
    true,
    false,
    false,
  ])
  await rival.query('ROLLBACK')
  await waiting
}
