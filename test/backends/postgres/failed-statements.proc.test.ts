/** A failed statement fills the server's log, and aborts the transaction that it runs in. */

import { PGlite } from '@electric-sql/pglite'
import pg from 'pg'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { expectFixed, getCommands, readFinding, readFindings } from '../../docs/advice/helpers.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DatabaseServer, POSTGRES, pgbouncer } from '../../harness/servers/database.ts'
import {
  admin,
  connectLocks,
  createPool,
  server,
  serverUrl,
  setRoleParameter,
  urlForPort,
  useServer,
} from './helpers.ts'

useServer(POSTGRES)

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('a default isolation level', () => {
  test.each([
    ['read committed', 0],
    ['repeatable read', 1],
    ['serializable', 1],
  ])('of %s fails at most %d statements of a connection', async (level, limit) => {
    await setRoleParameter('default_transaction_isolation', level)
    await connectLocks().run('install', { wait: '1m' }, () => {})
    const query = vi.spyOn(pg.Client.prototype, 'query')
    onTestFinished(() => query.mockRestore())
    const work = async (_: unknown, client: number): Promise<void> => {
      const locks = connectLocks()
      for (let round = 0; round < 20; round += 1)
        for (const name of ['hot', `${client}:${round}`])
          await locks.run(name, { wait: '1m' }, () => {})
    }
    await Promise.all(Array.from({ length: 6 }, work))
    const { settledResults, contexts } = query.mock
    // On a busy machine, the wait for a row can time out at any level.
    const failures = settledResults.filter(
      ({ type, value }) => type === 'rejected' && value.code !== '55P03',
    )
    expect(failures.length).toBeLessThanOrEqual(limit * new Set(contexts).size)
    expect(await readFindings(serverUrl())).not.toContain('isolation')
  })

  test("stays as it is in a pooler's sessions, and doctor names it", async ({ skip }) => {
    skip(DatabaseServer.isMissing(pgbouncer(0)))
    const startPooler = async (): Promise<string> => {
      const pooler = await DatabaseServer.start(pgbouncer(server.port, 'default_pool_size=1'))
      return urlForPort(closeAfterTest(pooler).port)
    }
    await setRoleParameter('default_transaction_isolation', 'serializable')
    const url = await startPooler()
    const finding = await readFinding(url, 'default_transaction_isolation is serializable')
    const application = closeAfterTest(createPool({ connectionString: url, options: '' }))
    const { rows } = await application.query('SHOW transaction_isolation')
    expect(rows).toEqual([{ transaction_isolation: 'serializable' }])

    await admin.query(getCommands(finding)[0]!.replace('role_name', 'test'))
    await expectFixed(await startPooler(), 'isolation')
  })
})

test("the first lock on PGlite does not abort the application's transaction", async () => {
  const database = closeAfterTest(new PGlite())
  await database.exec('CREATE TABLE orders (id int)')
  await using locks = connect(database, { requestTimeoutMs: 60_000 })
  // The rollback removes holdfast's schema again.
  for (const end of ['ROLLBACK', 'COMMIT']) {
    await database.exec('BEGIN')
    await locks.run('a', () => database.exec('INSERT INTO orders VALUES (1)'))
    await database.exec(end)
  }
  expect((await database.query('SELECT id FROM orders')).rows).toEqual([{ id: 1 }])

  await expect(database.exec('BEGIN; SELECT 1 / 0')).rejects.toThrow('division by zero')
  await expect(locks.acquire('a')).rejects.toThrow('roll it back')
  await database.exec('ROLLBACK')
  await locks.run('a', () => {})
})
