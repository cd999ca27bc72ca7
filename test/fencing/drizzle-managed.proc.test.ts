/** Attempts to write unfenced through Drizzle on postgres.js and on PGlite. */

import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { PGlite } from '@electric-sql/pglite'
import type { ExtractTablesWithRelations } from 'drizzle-orm'
import {
  type PgDatabase,
  type PgQueryResultHKT,
  pgTable,
  type PgTransaction,
  text,
} from 'drizzle-orm/pg-core'
import { drizzle as drizzlePglite } from 'drizzle-orm/pglite'
import { drizzle } from 'drizzle-orm/postgres-js'
import postgres from 'postgres'
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { mysqlGuard, postgresGuard, type TransactionGuardOptions } from '../../src/fencing/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DatabaseServer, POSTGRES } from '../harness/servers/database.ts'

const log = pgTable('log', { what: text() })
const schema = { log }
type Schema = typeof schema
type Tx = PgTransaction<PgQueryResultHKT, Schema, ExtractTablesWithRelations<Schema>>
type Work = (tx: Tx) => unknown

let db: PgDatabase<PgQueryResultHKT, Schema>
let name: string

const ignore = (): void => {}
const holder = (fencingToken: bigint) => ({ prefix: '', name, fencingToken })
const write = (tx: Tx, what = 'row') => tx.insert(log).values({ what })
const readLog = async () => (await db.select().from(log)).map(({ what }) => what)
const transact = (fn: Work, options: TransactionGuardOptions = { idleTimeout: Infinity }) =>
  postgresGuard<Tx>(db, options).transaction(holder(2n), fn)

beforeEach(async () => {
  name = randomUUID()
  await db.execute('CREATE TABLE IF NOT EXISTS log (what text)')
  await db.delete(log)
})

function defineCommonTests(): void {
  test('commits a returned lazy query, and maps rows as Drizzle does', async () => {
    await transact(write)
    expect(await transact((tx) => tx.select().from(log))).toEqual([{ what: 'row' }])
    expect(await transact((tx) => tx.query.log.findFirst())).toEqual({ what: 'row' })
  })

  test('rejects a stale holder', async () => {
    await transact(ignore)
    await expect(postgresGuard<Tx>(db).transaction(holder(1n), write)).rejects.toMatchObject({
      code: 'STALE_FENCING_TOKEN',
    })
    expect(await readLog()).toEqual([])
  })

  test('a nested transaction that fails rolls back only its own writes', async () => {
    await transact(async (tx) => {
      const nested = tx.transaction((inner) => write(inner).then(() => inner.execute('SELECT 1/0')))
      await expect(nested).rejects.toThrow('1/0')
      await write(tx, 'outer')
    })
    expect(await readLog()).toEqual(['outer'])
  })

  test.for<[string, Work, object]>([
    ['throws', () => Promise.reject(new Error('mine')), { message: 'mine' }],
    ['calls rollback()', (tx) => tx.rollback(), { message: 'Rollback' }],
    ['catches an error', (tx) => tx.execute('SELECT 1/0').catch(ignore), { code: 'ROLLED_BACK' }],
    [
      'sends COMMIT and continues',
      (tx) => tx.execute('commit').catch(() => write(tx)),
      { message: expect.stringContaining('does not allow COMMIT') },
    ],
  ])('a function that %s writes nothing', async ([, end, error]) => {
    await expect(transact((tx) => write(tx).then(() => end(tx)))).rejects.toMatchObject(error)
    expect(await readLog()).toEqual([])
  })

  test.for<[string, Work]>([
    ['transaction', (tx) => ({ execute: async () => write(tx) })],
    ['query builder', (tx) => ({ execute: write(tx).execute })],
    ['prepared query', (tx) => write(tx).prepare('kept')],
    ['transaction that nests', (tx) => ({ execute: () => tx.transaction(write) })],
    [
      'nested transaction',
      (tx) => tx.transaction(async (inner) => ({ execute: async () => write(inner) })),
    ],
  ])('a kept %s is refused after the function has ended', async ([, keep]) => {
    const kept = (await transact(keep)) as { execute(): Promise<unknown> }
    const refusal = await kept.execute().catch((error: Error) => error.cause ?? error)
    expect(String(refusal)).toContain('after its function had ended')
    expect(await readLog()).toEqual([])
  })

  test('a nested transaction that is not awaited writes nothing', async () => {
    let nested: Promise<unknown> | undefined
    await transact((tx) => {
      nested = tx.transaction(write).catch((error: Error) => error.cause)
    }).catch(ignore)
    expect(String(await nested)).toContain('after its function had ended')
    expect(await readLog()).toEqual([])
  })

  test('refuses a transaction, and the guard of MySQL', async () => {
    await db.transaction(async (tx) => expect(() => postgresGuard(tx)).toThrow('or a transaction'))
    expect(() => mysqlGuard(db)).toThrow('use postgresGuard')
  })

  test('refuses a version of Drizzle that ignores the replaced client', async () => {
    const session = Object.create(db._.session, {
      transaction: { value: (use: Work) => use(db as Tx) },
    })
    const guard = postgresGuard(Object.create(db, { session: { value: session } }))
    const fn = vi.fn<() => void>()
    await expect(guard.transaction(holder(1n), fn)).rejects.toThrow('no replaceable client')
    expect(fn).not.toHaveBeenCalled()
  })
}

describe('Drizzle on PGlite', () => {
  beforeAll(() => {
    const client = new PGlite()
    db = drizzlePglite(client, { schema })
    return () => client.close()
  })

  defineCommonTests()

  test('a function that is idle for longer than idleTimeout commits', async () => {
    await transact((tx) => sleep(50).then(() => write(tx)), { idleTimeout: 1 })
    expect(await readLog()).toEqual(['row'])
  })
})

describe.skipIf(DatabaseServer.isMissing(POSTGRES))('Drizzle on postgres.js', () => {
  let server: DatabaseServer
  let client: postgres.Sql
  const open = (options = {}) =>
    postgres(`postgres://test@127.0.0.1:${server.port}/postgres`, {
      max: 1,
      onnotice: ignore,
      ...options,
    })
  beforeAll(async () => {
    server = await DatabaseServer.start(POSTGRES)
    client = open()
    db = drizzle(client, { schema })
  })
  afterAll(async () => {
    await client.end({ timeout: 0 })
    await server.end()
  })

  defineCommonTests()

  test('checks tokens if the client renames columns', async () => {
    const guard = postgresGuard(drizzle(closeAfterTest(open({ transform: postgres.pascal }))))
    await guard.transaction(holder(2n), ignore)
    await expect(guard.transaction(holder(1n), ignore)).rejects.toMatchObject({
      code: 'STALE_FENCING_TOKEN',
    })
  })

  test('a nested transaction fails with an error that it has caught, and undoes its writes', async () => {
    await transact(async (tx) => {
      const nested = tx.transaction(async (inner) => {
        await write(inner)
        await inner.execute('SELECT 1/0').catch(ignore)
      })
      await expect(nested).rejects.toMatchObject({ code: '22012' })
      await write(tx, 'outer')
    })
    expect(await readLog()).toEqual(['outer'])
  })

  test('nested transactions may be concurrent, and survive a failure of their own nested one', async () => {
    await transact(async (tx) => {
      await Promise.all(['a', 'b'].map((what) => tx.transaction(async (one) => write(one, what))))
      await tx.transaction(async (middle) => {
        await write(middle, 'c')
        const failing = middle.transaction((inner) => write(inner).then(() => inner.execute('?')))
        await expect(failing).rejects.toThrow('?')
      })
    })
    expect(await readLog()).toEqual(['a', 'b', 'c'])
  })

  test('a branch that outlives its failed nested transaction cannot write', async () => {
    const failed = Promise.withResolvers<void>()
    await transact(async (tx) => {
      let branch: Promise<unknown> | undefined
      const nested = tx.transaction(async (inner) => {
        await write(inner, 'debit')
        branch = failed.promise.then(() => write(inner, 'credit'))
        throw new Error('invalid')
      })
      await expect(nested).rejects.toThrow('invalid')
      failed.resolve()
      await expect(branch).rejects.toThrow('insert into')
      await write(tx, 'outer')
    })
    expect(await readLog()).toEqual(['outer'])
  })

  test('a closed connection rejects with its cause, although the function hangs', async () => {
    const admin = closeAfterTest(open())
    const terminated = transact(async (tx) => {
      const [row] = (await tx.execute('SELECT pg_backend_pid() AS pid')) as [{ pid: number }]
      await admin`SELECT pg_terminate_backend(${row.pid})`
      await new Promise(ignore)
    })
    await expect(terminated).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      cause: { code: '57P01' },
    })
  })

  // The function shortens the timeout itself, so that a busy machine cannot trigger it earlier.
  const expireSession = (tx: Tx) => tx.execute('SET LOCAL idle_in_transaction_session_timeout = 20')

  describe.each<[string, (tx: Tx) => Promise<unknown>]>([
    [
      'its connection is killed',
      () =>
        closeAfterTest(open()).unsafe(
          "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE state LIKE 'idle in%'",
        ),
    ],
    ['the idle timeout', expireSession],
    [
      'a pause that hides the closed connection from its retries',
      async (tx) => {
        await expireSession(tx)
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200)
        // Another caller makes the pool reconnect between the retries.
        void readLog().catch(ignore)
        for (let attempt = 0; attempt < 30; attempt += 1) {
          void write(tx).catch(ignore)
          await sleep(attempt % 5)
        }
      },
    ],
  ])('after %s', (_title, loseConnection) => {
    test.for(['function', 'nested transaction'])(
      'a %s cannot write on the next connection',
      async (kind) => {
        let staleWork: Promise<unknown> | undefined
        const continueAfterLoss = async (tx: Tx) => {
          await loseConnection(tx)
          // Another caller waits for the pool's only slot, and reconnects it.
          await expect.poll(readLog).toEqual([])
          await write(tx)
        }
        const start = (tx: Tx) => (staleWork = continueAfterLoss(tx))
        const outcome = transact(kind === 'function' ? start : (tx) => tx.transaction(start))
        await expect(outcome).rejects.toMatchObject({ code: 'UNAVAILABLE' })
        await expect(staleWork).rejects.toThrow('insert into')
        expect(await readLog()).toEqual([])
      },
    )
  })
})
