/** Compares the functions in the database with the reference. */

import * as fc from 'fast-check'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { PostgresBackend } from '../../../src/backends/postgres/backend.ts'
import { connectToFirstWritableServer } from '../../../src/backends/postgres/connection.ts'
import { buildInstallStatement } from '../../../src/backends/postgres/install.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../harness/helpers/commands.ts'
import {
  expectMatchesReference,
  START_MS,
  type Step,
  type SystemUnderTest,
  testClockSkew,
} from '../../harness/helpers/differential.ts'
import { startOrSkipFile } from '../../harness/helpers/installed-server.ts'
import { IS_QUICK } from '../../harness/helpers/settings.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'

const server = await startOrSkipFile('PostgreSQL', () => DatabaseServer.start(POSTGRES))
let admin: pg.Client
beforeAll(async () => {
  if (!server) return
  admin = new pg.Client({ connectionString: url() })
  await admin.connect()
  await admin.query(
    'CREATE TABLE server_clock (us bigint NOT NULL); INSERT INTO server_clock VALUES (0)',
  )
  await admin.query(buildInstallStatement('holdfast', '(SELECT us FROM public.server_clock)'))
})
afterAll(() => admin?.end())

const url = (): string => `postgres://test@127.0.0.1:${server!.port}/postgres`
let clientNowMs = START_MS
const runtime = { ...realRuntime, wallMs: () => clientNowMs }
const createBackend = (): PostgresBackend =>
  new PostgresBackend(
    (...args) => connectToFirstWritableServer(parsePostgresUrl(url()), ...args),
    runtime,
  )

async function setClock(serverMs: number, processMs: number = serverMs): Promise<void> {
  clientNowMs = processMs
  await admin.query(`UPDATE server_clock SET us = ${serverMs * 1000}`)
}

const openSubject = (): SystemUnderTest => ({
  backends: [createBackend()],
  setClock,
  end: async () =>
    void (await admin.query('TRUNCATE holdfast.names, holdfast.requests, holdfast.tombstones')),
})

const requestDefaults = { weight: 1, capacity: 1, ttlMs: 1000, waiterTtlMs: 1000, blocking: true }
const acquires = [0, 1].map(
  (n) => ({ op: 'acquire', name: 0, requestIndex: n, options: requestDefaults }) as const,
)
const renewCommand = (n: number, ttlMs: number) =>
  ({ op: 'renew', name: 0, requestIndex: n, ttlMs }) as const

/**
 * Rare cases that random tests found. In each, the third renewal repeats the first, but has another
 * result.
 */
const examples: readonly Step[][] = [
  // It has the result of the second, because a renewal never shortens a lease.
  [
    { process: 0, request: acquires.slice(0, 1) },
    { process: 0, request: [renewCommand(0, 1), renewCommand(0, 5000), renewCommand(0, 1)] },
  ],
  // A waiter renews, then the holder, then the waiter again. Now the holder ends later.
  [
    { process: 0, request: acquires },
    { process: 0, request: [renewCommand(1, 250), renewCommand(0, 5000), renewCommand(1, 250)] },
  ],
]

describe('postgres', () => {
  test('a batch has the same results as on the reference, and leaves the same queues', () =>
    expectMatchesReference(openSubject, { runs: IS_QUICK ? 40 : 150, examples }))

  testClockSkew(openSubject)

  test('an unknown command of a later version gets no result, and the rest of its batch does', async () => {
    const commands = [{ op: 'guess' }, { op: 'inspect' }]
    const { rows } = await admin.query<{ answers: string }>(
      'SELECT holdfast.execute_1($1, true, 0) AS answers',
      [JSON.stringify([{ name: 'a', commands }])],
    )
    expect(JSON.parse(rows[0]!.answers)).toEqual([[null, [0, 0, [], 0]]])
  })

  test('a commit is synchronous only if losing it would be unsafe', async () => {
    const request = { weight: 1, capacity: 1, ttl_us: 1e9, waiter_ttl_us: 1e9, claim_timeout_us: 0 }
    const acquire = { op: 'acquire', ...request, channel: '', blocking: true }
    const renew = { op: 'renew', ttl_us: 1e9 }
    const release = { op: 'release', retain_us: 0, tombstone: false, durable: false }
    const steps: readonly (readonly [command: object, ownerToken: string, expected: string])[] = [
      [acquire, 'holder', 'on'],
      [acquire, 'waiter', 'on'],
      [{ ...acquire, blocking: false }, 'try', 'off'],
      [{ op: 'inspect' }, '', 'off'],
      [renew, 'holder', 'on'],
      [renew, 'waiter', 'off'],
      [renew, 'unknown', 'on'],
      [{ op: 'forceRelease', fencing_token: 1 }, '', 'on'],
      [{ ...release, durable: true }, 'unknown', 'on'],
      [{ ...release, tombstone: true }, 'unknown', 'on'],
      [release, 'holder', 'off'],
      [{ ...release, retain_us: 1 }, 'waiter', 'on'],
    ]
    await admin.query('BEGIN')
    onTestFinished(async () => void (await admin.query('ROLLBACK')))
    for (const [command, ownerToken, expected] of steps) {
      const commands = [{ ...command, owner_token: ownerToken }]
      const batch = JSON.stringify([{ name: 'durability', commands }])
      await admin.query('SELECT holdfast.execute_1($1, false, 0)', [batch])
      const { rows } = await admin.query('SHOW synchronous_commit')
      expect(rows, batch).toEqual([{ synchronous_commit: expected }])
    }
  })

  test('a batch commits synchronously if any command of any name needs that', async () => {
    const release = { op: 'release', owner_token: 'unknown' }
    const durableCommands = [
      { ...release, durable: true },
      { op: 'renew', owner_token: 'unknown', ttl_us: 1e9 },
      { op: 'forceRelease', fencing_token: 1 },
    ]
    const command = fc.oneof(
      { weight: 3, arbitrary: fc.constantFrom<object>(release, { op: 'inspect' }) },
      fc.constantFrom(...durableCommands),
    )
    const size = { minLength: 1, maxLength: 3 }
    await admin.query('BEGIN')
    onTestFinished(async () => void (await admin.query('ROLLBACK')))
    const property = fc.property(fc.array(fc.array(command, size), size), async (groups) => {
      const batch = groups.map((commands, index) => ({ name: `mixed ${index}`, commands }))
      await admin.query('SELECT holdfast.execute_1($1, false, 0)', [JSON.stringify(batch)])
      const { rows } = await admin.query('SHOW synchronous_commit')
      const isDurable = durableCommands.some((each) => groups.flat().includes(each))
      expect(rows).toEqual([{ synchronous_commit: isDurable ? 'on' : 'off' }])
    })
    await fc.assert(property, { plugins: [fc.unbiased()] })
  })

  test('a batch keeps a stricter commit mode of its session', async () => {
    const release = { op: 'release', owner_token: 'unknown' }
    const commands = [release, { ...release, durable: true }, release]
    await admin.query('BEGIN; SET LOCAL synchronous_commit = remote_apply')
    onTestFinished(async () => void (await admin.query('ROLLBACK')))
    await admin.query('SELECT holdfast.execute_1($1, true, 0)', [
      JSON.stringify([{ name: 'a', commands }]),
    ])
    const { rows } = await admin.query('SHOW synchronous_commit')
    expect(rows).toEqual([{ synchronous_commit: 'remote_apply' }])
  })

  const countRows = async (source: string): Promise<number> => {
    const { rows } = await admin.query<{ count: string }>(`SELECT count(*) FROM holdfast.${source}`)
    return Number(rows[0]!.count)
  }

  test.skipIf(IS_QUICK)('unused names are deleted as fast as new ones are created', async () => {
    const backend = closeAfterTest(createBackend())
    const { acquire, release } = bindCommands(backend)
    const useNamesOnDay = async (day: number): Promise<number> => {
      await setClock(START_MS + day * 86_400_000)
      for (let from = 0; from < 4000; from += 100) {
        const requests = Array.from({ length: 100 }, (_, index) => {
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
        await Promise.all(requests.map((request) => acquire(request)))
        // Some are released, some are retained, and some expire with a waiter behind them.
        const waiters = requests.slice(80).map((request) => ({
          ...request,
          ownerToken: `${request.ownerToken} waits`,
          blocking: true,
        }))
        await Promise.all(waiters.map((request) => acquire(request)))
        await Promise.all(
          requests.slice(0, 80).map((request, index) => release(request, index < 40 ? 1000 : 0)),
        )
      }
      return countRows('names')
    }
    expect(await useNamesOnDay(10)).toBe(4000)
    // A name is kept for a day, because the clock may be set back.
    expect(await useNamesOnDay(10.9)).toBe(8000)
    for (const day of [12, 14, 16]) expect(await useNamesOnDay(day)).toBeLessThan(8000)
    // A waiter is deleted with its name.
    expect(await countRows('requests')).toBe(await countRows('names WHERE request_count > 1'))
  })

  test('for single commands, fencing tokens increase, leases expire, and a tombstone rejects a late acquire', async () => {
    const backend = closeAfterTest(createBackend())
    const { acquire, release } = bindCommands(backend)
    const requestBy = (ownerToken: string) =>
      createRequest('short', { ownerToken, ...requestDefaults })
    await setClock(START_MS)
    for (const [index, ownerToken] of ['first', 'second', 'third'].entries()) {
      expect(await acquire(requestBy(ownerToken))).toMatchObject({
        status: 'held',
        fencingToken: START_MS * 1000 + index,
      })
      expect(await release(requestBy('stranger'), 0)).toBe(false)
      if (ownerToken === 'third') await setClock(START_MS + requestDefaults.ttlMs)
      expect(await release(requestBy(ownerToken), 0)).toBe(ownerToken !== 'third')
    }
    await backend.execute([
      { op: 'release', ref: requestBy('late'), retainMs: 0, tombstone: true },
    ])[0]
    expect(await acquire(requestBy('late'))).toMatchObject({ status: 'not-found' })
  })

  test('a rejected tryAcquire writes nothing, and neither does an early renewal of a waiter', async () => {
    const { acquire, renew } = bindCommands(closeAfterTest(createBackend()))
    const request = {
      name: 'full',
      ownerToken: 'holds',
      ...requestDefaults,
      ttlMs: 30_000,
      waiterTtlMs: 120_000,
    }
    const waiter = { ...request, ownerToken: 'waits' }
    const getRowVersions = async (): Promise<unknown> => {
      const sql = 'SELECT ctid FROM holdfast.names UNION ALL SELECT ctid FROM holdfast.requests'
      return (await admin.query(sql)).rows
    }
    await admin.query('TRUNCATE holdfast.names, holdfast.requests')
    await setClock(START_MS)
    await acquire(request)
    await acquire(waiter)
    const versionsBefore = await getRowVersions()
    await setClock(START_MS + 29_000)
    expect(await acquire({ ...request, ownerToken: 'tries', blocking: false })).toMatchObject({
      status: 'rejected',
    })
    expect(await renew(waiter, 120_000)).toMatchObject({ status: 'waiting' })
    expect(await getRowVersions()).toEqual(versionsBefore)
  })

  test('inspecting an unused name writes nothing', async () => {
    await admin.query('TRUNCATE holdfast.names, holdfast.requests')
    expect(await bindCommands(closeAfterTest(createBackend())).inspect('seen')).toBeNull()
    expect(await countRows('names')).toBe(0)
  })

  test("a lease of several days is not deleted when the server's clock jumps by days", async () => {
    const { acquire, renew } = bindCommands(closeAfterTest(createBackend()))
    const request = {
      name: 'old',
      ownerToken: 'old',
      weight: MAX_CAPACITY,
      capacity: MAX_CAPACITY,
      ttlMs: 1000,
      waiterTtlMs: 1000,
      blocking: false,
    }
    const dayMs = 86_400_000
    await admin.query('TRUNCATE holdfast.names, holdfast.requests')
    await setClock(START_MS)
    await acquire(request)
    await setClock(START_MS + 500)
    await renew(request, 3 * dayMs)
    await setClock(START_MS + 2 * dayMs)
    await renew(request, 2 * dayMs)
    await setClock(START_MS + 9 * dayMs, START_MS + 2 * dayMs)
    // The table has one page.
    await admin.query('SELECT holdfast.delete_unused_names_1($1)', [clientNowMs * 1000])
    expect(await renew(request, 1000)).toMatchObject({ status: 'held' })
    await setClock(START_MS + 99 * dayMs)
    await admin.query('SELECT holdfast.delete_unused_names_1($1)', [clientNowMs * 1000])
    expect(await countRows(`names WHERE name = 'old'`)).toBe(0)
  })
})
