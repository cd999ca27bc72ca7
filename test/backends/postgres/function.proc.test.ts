/** Compares the functions in the database with the reference. */
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import { PostgresBackend } from '../../../src/backends/postgres/index.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { buildInstallStatement, schema } from '../../../src/backends/postgres/schema.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { DatabaseServer, POSTGRES } from '../../../harness/servers/database.ts'
import type { Step, SystemUnderTest } from '../../helpers/differential.ts'
import { START_MS, expectMatchesReference, testClockSkew } from '../../helpers/differential.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { bindCommands } from '../../helpers/commands.ts'

const isMissing = DatabaseServer.isMissing(POSTGRES)
let server: DatabaseServer
let admin: pg.Client
beforeAll(async () => {
  if (isMissing) return
  server = await DatabaseServer.start(POSTGRES)
  admin = new pg.Client({ connectionString: url() })
  await admin.connect()
  await admin.query(
    'CREATE TABLE server_clock (us bigint NOT NULL); INSERT INTO server_clock VALUES (0)',
  )
  await admin.query(buildInstallStatement(schema('(SELECT us FROM public.server_clock)')))
})
afterAll(async () => {
  await admin?.end()
  await server?.end()
})

const url = (): string => `postgres://test@127.0.0.1:${server.port}/postgres`
let processNow = START_MS
const runtime = { ...realRuntime, wallMs: () => processNow }
const backendAt = (): PostgresBackend =>
  new PostgresBackend(
    (...way) => connectToFirstWritableServer(parsePostgresUrl(url()), ...way),
    runtime,
  )

async function setClock(serverMs: number, processMs: number = serverMs): Promise<void> {
  processNow = processMs
  await admin.query(`UPDATE server_clock SET us = ${serverMs * 1000}`)
}

const open = (): SystemUnderTest => ({
  backends: [backendAt()],
  setClock,
  end: async () =>
    void (await admin.query('TRUNCATE holdfast.names, holdfast.requests, holdfast.tombstones')),
})

const terms = { weight: 1, capacity: 1, ttlMs: 1000, waiterTtlMs: 1000, blocking: true }
const joins = [0, 1].map(
  (n) => ({ op: 'acquire', name: 0, requestIndex: n, options: terms }) as const,
)
const renews = (n: number, ttlMs: number) =>
  ({ op: 'renew', name: 0, requestIndex: n, ttlMs }) as const

/** Rare cases that random tests found. In each, the third renewal is like the first, but has another answer. */
const examples: readonly Step[][] = [
  // It has the answer of the second, because a renewal never makes a lease shorter.
  [
    { process: 0, request: joins.slice(0, 1) },
    { process: 0, request: [renews(0, 1), renews(0, 5000), renews(0, 1)] },
  ],
  // A waiter renews, then the holder, then the waiter again. Now the holder ends later.
  [
    { process: 0, request: joins },
    { process: 0, request: [renews(1, 250), renews(0, 5000), renews(1, 250)] },
  ],
]

describe.skipIf(isMissing)('postgres', () => {
  test('a list of commands is answered as by the reference, and leaves the same queues', () =>
    expectMatchesReference(open, { runs: 150, examples }))

  testClockSkew(open)

  test('a command of a later version gets no answer, and the others in its list do', async () => {
    const commands = [{ op: 'guess' }, { op: 'inspect' }]
    const { rows } = await admin.query<{ answers: string }>(
      'SELECT holdfast.execute_1($1, true, 0) AS answers',
      [JSON.stringify([{ name: 'a', commands }])],
    )
    expect(JSON.parse(rows[0]!.answers)).toEqual([[null, [0, 0, [], 0]]])
  })

  const count = async (what: string): Promise<number> => {
    const { rows } = await admin.query<{ count: string }>(`SELECT count(*) FROM holdfast.${what}`)
    return Number(rows[0]!.count)
  }

  test('as many old names are forgotten as new ones come', async () => {
    const backend = closeAfterTest(backendAt())
    const { acquire, release } = bindCommands(backend)
    const use = async (day: number): Promise<number> => {
      await setClock(START_MS + day * 86_400_000)
      for (let from = 0; from < 4000; from += 100) {
        const entries = Array.from({ length: 100 }, (_, index) => {
          const name = `${day}:${from + index}`
          return {
            name,
            ownerToken: name,
            weight: MAX_CAPACITY,
            capacity: MAX_CAPACITY,
            ttlMs: 1000,
            waiterTtlMs: 1000,
            blocking: false,
          }
        })
        await Promise.all(entries.map((entry) => acquire(entry)))
        // Some are released, some are retained, and some expire with a waiter behind them.
        const waiters = entries
          .slice(80)
          .map((entry) => ({ ...entry, ownerToken: `${entry.ownerToken} waits`, blocking: true }))
        await Promise.all(waiters.map((entry) => acquire(entry)))
        await Promise.all(
          entries.slice(0, 80).map((entry, index) => release(entry, index < 40 ? 1000 : 0)),
        )
      }
      return count('names')
    }
    expect(await use(10)).toBe(4000)
    // It remembers a name for a day, because the clock may be set back.
    expect(await use(10.9)).toBe(8000)
    for (const day of [12, 14, 16]) expect(await use(day)).toBeLessThan(8000)
    // A waiter is forgotten with its name.
    expect(await count('requests')).toBe(await count('names WHERE request_count > 1'))
  })

  test('the short path for a free lock keeps the rules: fences grow, leases end, and a late join is refused', async () => {
    const backend = closeAfterTest(backendAt())
    const { acquire, release } = bindCommands(backend)
    const entryOf = (id: string) => ({ name: 'short', ownerToken: id, ...terms })
    await setClock(START_MS)
    for (const [index, id] of ['first', 'second', 'third'].entries()) {
      expect(await acquire(entryOf(id))).toMatchObject({
        status: 'held',
        fencingToken: START_MS * 1000 + index,
      })
      expect(await release(entryOf('stranger'), 0)).toBe(false)
      if (id === 'third') await setClock(START_MS + terms.ttlMs)
      expect(await release(entryOf(id), 0)).toBe(id !== 'third')
    }
    await backend.execute([
      { op: 'release', ref: entryOf('late'), retainMs: 0, tombstone: true },
    ])[0]
    expect(await acquire(entryOf('late'))).toMatchObject({ status: 'not-found' })
  })

  test('a try that is refused writes nothing, and neither does whoever waits and has asked before', async () => {
    const { acquire, renew } = bindCommands(closeAfterTest(backendAt()))
    const entry = {
      name: 'full',
      ownerToken: 'holds',
      ...terms,
      ttlMs: 30_000,
      waiterTtlMs: 120_000,
    }
    const waiter = { ...entry, ownerToken: 'waits' }
    const versions = async (): Promise<unknown> => {
      const both = 'SELECT ctid FROM holdfast.names UNION ALL SELECT ctid FROM holdfast.requests'
      return (await admin.query(both)).rows
    }
    await admin.query('TRUNCATE holdfast.names, holdfast.requests')
    await setClock(START_MS)
    await acquire(entry)
    await acquire(waiter)
    const before = await versions()
    await setClock(START_MS + 29_000)
    expect(await acquire({ ...entry, ownerToken: 'tries', blocking: false })).toMatchObject({
      status: 'rejected',
    })
    expect(await renew(waiter, 120_000)).toMatchObject({ status: 'waiting' })
    expect(await versions()).toEqual(before)
  })

  test('whoever looks at a name that nobody uses leaves nothing in the database', async () => {
    await admin.query('TRUNCATE holdfast.names, holdfast.requests')
    expect(await bindCommands(closeAfterTest(backendAt())).inspect('seen')).toBeNull()
    expect(await count('names')).toBe(0)
  })

  test('whoever holds for days is not forgotten when the clock of the server jumps by days', async () => {
    const { acquire, renew } = bindCommands(closeAfterTest(backendAt()))
    const entry = {
      name: 'old',
      ownerToken: 'old',
      weight: MAX_CAPACITY,
      capacity: MAX_CAPACITY,
      ttlMs: 1000,
      waiterTtlMs: 1000,
      blocking: false,
    }
    const day = 86_400_000
    await admin.query('TRUNCATE holdfast.names, holdfast.requests')
    await setClock(START_MS)
    await acquire(entry)
    await setClock(START_MS + 500)
    await renew(entry, 3 * day)
    await setClock(START_MS + 2 * day)
    await renew(entry, 2 * day)
    await setClock(START_MS + 9 * day, START_MS + 2 * day)
    // The table has one page.
    await admin.query('SELECT holdfast.delete_unused_names_1($1, 1)', [processNow * 1000])
    expect(await renew(entry, 1000)).toMatchObject({ status: 'held' })
    await setClock(START_MS + 99 * day)
    await admin.query('SELECT holdfast.delete_unused_names_1($1, 1)', [processNow * 1000])
    expect(await count(`names WHERE name = 'old'`)).toBe(0)
  })
})
