/**
 * Counts the rows that a command reads. The lock tables can grow a thousandfold between two runs of
 * autovacuum, and a session keeps its plans meanwhile, so no plan may depend on the statistics.
 */

import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { buildInstallStatement } from '../../../src/backends/postgres/install.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { connectLocks, serverUrl, useServer } from './helpers.ts'

useServer(POSTGRES)

const HOUR_US = 3600e6
const HOLDERS = 500
const WAITERS = 500
/** Two of these lie on either side of the end of a page, and the third page has none. */
const HELD_NAMES = ['lock:10001', 'lock:15000', 'lock:15001', 'lock:26000']
const ROWS_READ_SQL = `SELECT sum(pg_stat_get_xact_tuples_returned(oid))::integer AS count
  FROM pg_class WHERE relnamespace = 'holdfast'::regnamespace AND starts_with(relname, $1)`

let session: pg.Client

const acquire = (owner: number, capacity: number, fields?: object): object => ({
  op: 'acquire',
  owner_token: `owner ${owner}`,
  weight: 1,
  capacity,
  blocking: true,
  ttl_us: 2 * HOUR_US,
  waiter_ttl_us: 2 * HOUR_US,
  claim_timeout_us: HOUR_US,
  channel: '',
  ...fields,
})
const renew = (owner: number): object => ({
  op: 'renew',
  owner_token: `owner ${owner}`,
  ttl_us: 2 * HOUR_US,
})
const release = (owner: number, retainUs = 0): object => ({
  op: 'release',
  owner_token: `owner ${owner}`,
  retain_us: retainUs,
})

async function execute(name: string, ...commands: object[]): Promise<unknown[][]> {
  const { rows } = await session.query('SELECT holdfast.execute_1($1, true, 0)::json AS replies', [
    JSON.stringify([{ name, commands }]),
  ])
  return rows[0].replies[0]
}

async function fillQueue(name: string, holders: number, waiters: number): Promise<void> {
  const commands = Array.from({ length: holders + waiters }, (_, owner) => acquire(owner, holders))
  await execute(name, ...commands)
}

/** Counts the rows and index entries of a table that `action` reads, and undoes its changes. */
async function countRowsRead(table: string, action: () => Promise<unknown>): Promise<number> {
  const read = async (): Promise<number> =>
    (await session.query(ROWS_READ_SQL, [table])).rows[0].count
  await session.query('BEGIN')
  try {
    const before = await read()
    await action()
    return (await read()) - before
  } finally {
    await session.query('ROLLBACK')
  }
}

/** What can happen to a full semaphore with at least three holders and three waiters. */
const listCommands = (holders: number, waiters: number): Record<string, object> => ({
  'a new waiter': acquire(-1, holders),
  'a rejected tryAcquire': acquire(-1, holders, { blocking: false }),
  "a holder's renewal": renew(holders - 1),
  "the first waiter's poll": renew(holders),
  "the last waiter's poll": renew(holders + waiters - 1),
  'a timeout': release(holders + waiters - 2),
  "the first holder's handover": release(0),
  "the last holder's handover": release(holders - 1),
  'a retained release': release(1, HOUR_US),
})

const listPage = (prefix: string, after = ''): Promise<unknown> =>
  session.query('SELECT holdfast.list_1($1, $2)', [prefix, after])

const analyze = (): Promise<unknown> =>
  session.query('VACUUM ANALYZE holdfast.names, holdfast.requests')

describe
  .skipIf(DatabaseServer.isMissing(POSTGRES))
  .each([
    { statistics: 'no statistics' },
    { statistics: 'statistics of empty tables', analyzedQueues: 0 },
    { statistics: 'statistics of three short queues', analyzedQueues: 3 },
    { statistics: 'statistics of many short queues', analyzedQueues: 300 },
    { statistics: 'current statistics', isCurrent: true },
  ])('with $statistics', ({ analyzedQueues, isCurrent }) => {
  beforeAll(async () => {
    session = new pg.Client({ connectionString: serverUrl() })
    await session.connect()
    await session.query(`DROP SCHEMA IF EXISTS holdfast CASCADE;
      ${buildInstallStatement('holdfast')};
      ALTER TABLE holdfast.names SET (autovacuum_enabled = off);
      ALTER TABLE holdfast.requests SET (autovacuum_enabled = off)`)
    if (analyzedQueues !== undefined) {
      for (let index = 0; index < analyzedQueues; index += 1)
        await execute(`short:${index}`, acquire(-2, 1), acquire(-3 - index, 1))
      await analyze()
    }
    // A session settles on a plan after five executions.
    await fillQueue('small', 3, 3)
    for (let round = 0; round < 6; round += 1) {
      for (const command of Object.values(listCommands(3, 3)))
        await countRowsRead('requests', () => execute('small', command))
      await execute('small', { op: 'inspect' })
      await listPage('small')
    }
    await fillQueue('large', HOLDERS, WAITERS)
    for (const name of HELD_NAMES) await fillQueue(name, 1, 0)
    await session.query(`INSERT INTO holdfast.names (name, last_fencing_token)
      SELECT 'lock:' || id, ${Date.now() * 1000} FROM generate_series(10001, 26000) AS id
      ON CONFLICT DO NOTHING`)
    if (isCurrent) await analyze()
  })
  afterAll(() => session.end())

  test.each(Object.entries(listCommands(HOLDERS, WAITERS)))(
    '%s reads neither all holders nor all waiters',
    async (_, command) => {
      expect(await countRowsRead('requests', () => execute('large', command))).toBeLessThan(20)
    },
  )

  test.each([
    { prefix: '', maxRows: 5100 },
    { prefix: 'lock:', maxRows: 5100 },
    { prefix: 'lock:2', maxRows: 5100 },
    { prefix: 'election:', maxRows: 100 },
    { prefix: 'lock:2000', maxRows: 100 },
    { prefix: 'semaphore:', maxRows: 100 },
  ])(
    'a page of the names under $prefix reads at most $maxRows rows',
    async ({ prefix, maxRows }) => {
      for (const after of ['', 'lock:15000'])
        expect(await countRowsRead('names', () => listPage(prefix, after))).toBeLessThan(maxRows)
    },
  )

  test('a listing finds each lock among the unused names, once', async () => {
    const listed = await Array.fromAsync(connectLocks().admin.list())
    expect(listed.map(({ name }) => `lock:${name}`)).toEqual(HELD_NAMES)
  })

  test('inspecting a queue reads no other queue', async () => {
    const inspect = (): Promise<unknown> => execute('small', { op: 'inspect' })
    expect(await countRowsRead('requests', inspect)).toBeLessThan(20)
    // The index of owner tokens has the name too, but the entries that it skips are not counted.
    expect(await countRowsRead('requests_owner_token', inspect)).toBe(0)
  })

  test('the first waiter knows its position, and polls before a holder can expire', async () => {
    const [[status, , , ahead, retryAfterUs] = []] = await execute('large', renew(HOLDERS))
    expect({ status, ahead }).toEqual({ status: 'waiting', ahead: HOLDERS })
    expect(retryAfterUs).toBeGreaterThan(0)
    expect(retryAfterUs).toBeLessThan(2 * HOUR_US)
  })

  test("a rejection has the first holder's expiry, not a lower bound", async () => {
    const [, , [status, , expiresInUs] = []] = await execute(
      'large',
      acquire(-1, HOLDERS, { waiter_ttl_us: HOUR_US }),
      release(-1),
      acquire(-1, HOLDERS, { blocking: false }),
    )
    expect(status).toBe('rejected')
    expect(expiresInUs).toBeGreaterThan(HOUR_US)
  })
})
