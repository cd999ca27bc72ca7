/**
 * What is special to each client of `postgresGuard` and `mysqlGuard`: its types, its own API, and
 * its ways around the guard. promises.proc.test.ts has what all of them share.
 */

import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import * as mikroOrm from '@mikro-orm/postgresql'
import { eq } from 'drizzle-orm'
import * as mysqlCore from 'drizzle-orm/mysql-core'
import { drizzle as drizzleMysql } from 'drizzle-orm/mysql2'
import { drizzle } from 'drizzle-orm/node-postgres'
import { integer, pgTable } from 'drizzle-orm/pg-core'
import express from 'express'
import createKnex, { type Knex } from 'knex'
import {
  CamelCasePlugin,
  CompiledQuery,
  Kysely,
  MysqlDialect,
  PostgresDialect,
  type Transaction,
} from 'kysely'
import mysql from 'mysql2'
import { createPool, type PoolConnection, type RowDataPacket } from 'mysql2/promise'
import pg from 'pg'
import {
  DataSource,
  type EntityManager,
  EntitySchema,
  type EntitySubscriberInterface,
} from 'typeorm'
import {
  afterAll,
  beforeAll,
  beforeEach,
  describe,
  expect,
  expectTypeOf,
  onTestFinished,
  test,
  vi,
} from 'vitest'
import {
  type Holder,
  mysqlGuard,
  postgresGuard,
  type TransactionGuard,
} from '../../src/fencing/index.ts'
import { connect, httpStatus, type Locks } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import {
  openMikroOrm,
  openPrisma,
  type PrismaClient,
  readDocumentedAdapter,
  removePrismaClients,
} from './helpers/clients.ts'
import { TestDatabase } from './helpers/database.ts'
import { testSeveralNames } from './helpers/guard-suite.ts'

/** The part of the generated client that these tests use. */
interface Prisma extends PrismaClient {
  readonly write: { create(args: object): PromiseLike<unknown> }
  readonly account: Record<
    'findUniqueOrThrow' | 'update',
    (args: object) => PromiseLike<{ balance: number }>
  >
  $executeRaw(strings: TemplateStringsArray): PromiseLike<unknown>
  $extends(extension: object): Prisma
  $transaction<T>(fn: (tx: Prisma) => Promise<T>): Promise<T>
}

let lockCount = 0
let name: string
let locks: Locks

beforeEach(() => {
  name = `lock:${(lockCount += 1)}`
  locks = closeAfterTest(connect('memory:'))
})
afterAll(removePrismaClients)

function holder(fencingToken: bigint): Holder {
  return { prefix: '', name, fencingToken }
}

const ignore = (): void => {}
const LATE = 'after its function had ended'

for (const dialect of ['postgres', 'mysql'] as const)
  describe.skipIf(TestDatabase.isMissing(dialect))(`on ${dialect}`, () => {
    const isPostgres = dialect === 'postgres'
    const createGuard = isPostgres ? postgresGuard : mysqlGuard
    const db = new TestDatabase(dialect)
    const { getUrl, readRows, readWrites } = db

    describe('on a pool, with a function that sometimes throws', () => {
      let guard: TransactionGuard<unknown>
      let callCount = 0
      beforeAll(() => {
        const pool = isPostgres ? new pg.Pool({ connectionString: getUrl() }) : createPool(getUrl())
        guard = createGuard<unknown>(pool, { idleTimeout: '5m' })
        return () => pool.end()
      })

      // The tokens are stored even if the function throws.
      testSeveralNames(async (lease) => {
        const failure = new Error('not found')
        const work = vi.fn<() => unknown>(
          () => (callCount += 1) % 3 === 0 && Promise.reject(failure),
        )
        await guard.transaction(lease, work).catch((error: unknown) => {
          if (error === failure) return
          expect(work).not.toHaveBeenCalled()
          throw error
        })
        expect(work).toHaveBeenCalledOnce()
      })
    })

    test('in any nesting of three locks on two pools, only the enclosing locks are refused', async () => {
      const guards = [0, 1].map(() => {
        // A call that is not refused waits for a row lock, which only MySQL limits by default.
        const pool = isPostgres
          ? new pg.Pool({ connectionString: getUrl(), lock_timeout: 10_000 })
          : createPool(getUrl())
        onTestFinished(() => pool.end())
        return createGuard<unknown>(pool, { idleTimeout: '5m' })
      })
      const holders = ['a', 'b', 'c'].map((suffix) => ({ ...holder(1n), name: name + suffix }))
      const nestEach = async (enclosing: readonly Holder[]): Promise<void> => {
        for (const outer of enclosing)
          for (const guard of guards)
            await expect(guard.transaction(outer, ignore)).rejects.toThrow('would deadlock')
        for (const next of holders.filter((each) => !enclosing.includes(each)))
          await guards[enclosing.length % 2]!.transaction(next, () =>
            nestEach([...enclosing, next]),
          )
      }
      await nestEach([])
    })

    /** Serves `withdraw` over HTTP, and checks that concurrent requests lose no update. */
    async function expectService<Tx>(
      guard: TransactionGuard<Tx>,
      withdraw: (tx: Tx, id: number) => Promise<unknown>,
    ): Promise<void> {
      const app = express()
      app.post('/accounts/:id/withdraw', (request, response) => {
        const id = Number(request.params.id)
        void locks
          .run(`${name}:${id}`, (lease) => guard.transaction(lease, (tx) => withdraw(tx, id)))
          .then(
            () => response.sendStatus(204),
            (error: unknown) => response.sendStatus(httpStatus(error)),
          )
      })
      const listener = closeAfterTest(app.listen(0, '127.0.0.1'))
      await once(listener, 'listening')
      const { port } = listener.address() as AddressInfo
      const post = async (id: number): Promise<number> =>
        (await fetch(`http://127.0.0.1:${port}/accounts/${id}/withdraw`, { method: 'POST' })).status
      expect(await Promise.all([1, 1, 1, 404].map(post))).toEqual([204, 204, 204, 500])
      expect(await readRows('SELECT balance FROM account WHERE id = 1')).toEqual([{ balance: 97 }])
    }

    interface Tables {
      account: { id: number; balance: number }
    }

    async function withdrawWithKysely(tx: Transaction<Tables>, id: number): Promise<void> {
      const row = await tx.selectFrom('account').selectAll().where('id', '=', id).execute()
      const balance = row[0]!.balance - 1
      await tx.updateTable('account').set({ balance }).where('id', '=', id).execute()
    }

    describe.runIf(isPostgres)('a service', () => {
      const openPool = (config?: pg.PoolConfig): pg.Pool =>
        closeAfterTest(new pg.Pool({ connectionString: getUrl(), ...config }))

      test('runs on pg', async () => {
        const guard = postgresGuard(openPool())
        expectTypeOf(guard).toEqualTypeOf<TransactionGuard<pg.PoolClient>>()
        await expectService(guard, async (tx, id) => {
          const { rows } = await tx.query('SELECT balance FROM account WHERE id = $1', [id])
          await tx.query('UPDATE account SET balance = $1 WHERE id = $2', [rows[0].balance - 1, id])
        })
        await expect(guard.transaction(holder(1n), (tx) => tx.release())).rejects.toThrow(
          'does not allow release()',
        )
      })

      test('a commit that times out in the client is reported as an unknown outcome', async () => {
        const proxy = closeAfterTest(await TcpProxy.start(db.port))
        const pool = openPool({
          connectionString: getUrl({ port: proxy.port }),
          query_timeout: 2000,
        })
        // The connection heals as soon as the guard has given up on its commit.
        pool.on('connect', (client) => {
          const query = client.query.bind(client) as (...args: unknown[]) => never
          vi.spyOn(client, 'query').mockImplementation((...args: unknown[]) => {
            if (args[0] === 'ROLLBACK') proxy.heal()
            return query(...args)
          })
        })
        void proxy.stall(/COMMIT/, 'up')
        await expect(
          postgresGuard(pool).transaction(holder(1n), (tx) =>
            tx.query('INSERT INTO writes VALUES (1)'),
          ),
        ).rejects.toMatchObject({ code: 'UNKNOWN' })
        expect(await readWrites()).toEqual([1])
      })

      test('runs on Drizzle, with relational queries and nested transactions', async () => {
        const account = pgTable('account', {
          id: integer().primaryKey(),
          balance: integer().notNull(),
        })
        const guard = postgresGuard(drizzle(openPool(), { schema: { account } }))
        await expectService(guard, async (tx, id) => {
          const row = await tx.query.account.findFirst({ where: eq(account.id, id) })
          expectTypeOf(row!.balance).toEqualTypeOf<number>()
          const balance = row!.balance - 1
          await tx.update(account).set({ balance }).where(eq(account.id, id))
          const undone = tx.transaction(async (nested) => {
            await nested.delete(account)
            nested.rollback()
          })
          await expect(undone).rejects.toThrow('Rollback')
        })
      })

      test('no query of Drizzle outlives the function, not even in a nested transaction', async () => {
        const writes = pgTable('writes', { id: integer() })
        const guard = postgresGuard(drizzle(openPool()))
        let late!: Promise<unknown[]>
        const failing = guard.transaction(holder(1n), async (tx) => {
          const lazy = tx.insert(writes).values({ id: 1 })
          const ended = sleep(0).then(() => failing.catch(ignore))
          late = Promise.allSettled([
            ended.then(() => lazy),
            tx.transaction((nested) => ended.then(() => nested.insert(writes).values({ id: 2 }))),
          ])
          throw new Error('declined')
        })
        await expect(failing).rejects.toThrow('declined')
        expect(await late).toMatchObject([{ status: 'rejected' }, { status: 'rejected' }])
        expect(await readWrites()).toEqual([])
      })

      test("a version of Drizzle whose session's client cannot be replaced gets a clear error", async () => {
        const pool = openPool()
        const withSession = (session: object) =>
          Object.create(drizzle(pool), { session: { value: session } })
        expect(() => postgresGuard(withSession({}))).toThrow('no replaceable client')
        const fn = vi.fn<() => void>()
        const guard = postgresGuard(
          withSession({
            client: pool,
            transaction: (use: () => Promise<void>) => drizzle(pool).transaction(use),
          }),
        )
        await expect(guard.transaction(holder(1n), fn)).rejects.toThrow('no replaceable client')
        expect(fn).not.toHaveBeenCalled()
      })

      test('runs on Kysely, with plugins, a query log and a query timeout', async () => {
        const logged = new Set<string>()
        const db = new Kysely<Tables>({
          dialect: new PostgresDialect({ pool: async () => pool }),
          plugins: [new CamelCasePlugin()],
          log: ({ query }) => void logged.add(typeof query.sql),
        })
        const pool = openPool({ query_timeout: 60_000 })
        const guard = postgresGuard(db, { pool })
        expectTypeOf(guard).toEqualTypeOf<TransactionGuard<Transaction<Tables>>>()
        await expectService(guard, withdrawWithKysely)
        expect([...logged]).toEqual(['string'])
      })

      test('gets a clear error for a client, a transaction or the wrong database', async () => {
        const pool = openPool()
        const kysely = new Kysely<Tables>({ dialect: new PostgresDialect({ pool }) })
        const expectRefused = async (db: unknown): Promise<void> =>
          expect(() => postgresGuard(db as never)).toThrow(/needs a pool of pg.*pass an adapter/)
        for (const wrong of [db.admin, drizzle(db.admin as pg.Client), getUrl(), undefined])
          await expectRefused(wrong)
        await drizzle(pool).transaction(expectRefused)
        await kysely.transaction().execute(expectRefused)
        for (const db of [pool, drizzle(pool), kysely])
          expect(() => mysqlGuard<unknown>(db)).toThrow('use postgresGuard')
      })
    })

    describe.runIf(!isPostgres)('a service', () => {
      function openCallbackPool(options?: mysql.PoolOptions): mysql.Pool {
        const pool = mysql.createPool({ uri: getUrl(), ...options })
        onTestFinished(() => pool.promise().end())
        return pool
      }

      test('runs on mysql2', async () => {
        const guard = mysqlGuard(closeAfterTest(createPool(getUrl())))
        expectTypeOf(guard).toEqualTypeOf<TransactionGuard<PoolConnection>>()
        await expectService(guard, async (tx, id) => {
          const [[row]] = await tx.execute<RowDataPacket[]>(
            'SELECT balance FROM account WHERE id = ?',
            [id],
          )
          await tx.execute('UPDATE account SET balance = ? WHERE id = ?', [row!['balance'] - 1, id])
        })
        await expect(guard.transaction(holder(1n), (tx) => tx.commit())).rejects.toThrow(
          'does not allow commit()',
        )
      })

      test('a prepared statement works only until the function has ended', async () => {
        const guard = mysqlGuard(closeAfterTest(createPool(getUrl())))
        const statement = await guard.transaction(holder(1n), async (tx) => {
          const prepared = await tx.prepare('INSERT INTO writes VALUES (LENGTH(?))')
          await prepared.execute(['commit'])
          return prepared
        })
        await expect(statement.execute(['late'])).rejects.toThrow('after its function had ended')
        expect(await readWrites()).toEqual([6])
      })

      test('no probe comes between a long statement and the next one', async () => {
        const guard = mysqlGuard(closeAfterTest(createPool(getUrl())), { idleTimeout: '2s' })
        const [rows] = await guard.transaction(holder(1n), async (tx) => {
          await tx.query('UPDATE account SET balance = SLEEP(4.5) WHERE id = 1')
          return tx.query('SELECT ROW_COUNT() AS count')
        })
        expect(rows).toEqual([{ count: 1 }])
      })

      test('runs on a callback pool, whatever the shape of its rows', async () => {
        const guard = mysqlGuard(openCallbackPool({ rowsAsArray: true }))
        expectTypeOf(guard).toEqualTypeOf<TransactionGuard<PoolConnection>>()
        await guard.transaction(holder(1n), (tx) => tx.query('INSERT INTO writes VALUES (1)'))
        expect(await readWrites()).toEqual([1])
      })

      test('runs on Drizzle', async () => {
        const account = mysqlCore.mysqlTable('account', {
          id: mysqlCore.int().primaryKey(),
          balance: mysqlCore.int().notNull(),
        })
        const guard = mysqlGuard(drizzleMysql(closeAfterTest(createPool(getUrl()))))
        await expectService(guard, async (tx, id) => {
          const [row] = await tx.select().from(account).where(eq(account.id, id))
          expectTypeOf(row!.balance).toEqualTypeOf<number>()
          const balance = row!.balance - 1
          await tx.update(account).set({ balance }).where(eq(account.id, id))
        })
      })

      test('runs on Kysely', async () => {
        const db = new Kysely<Tables>({ dialect: new MysqlDialect({ pool: openCallbackPool() }) })
        await expectService(mysqlGuard(db), withdrawWithKysely)
      })

      test('gets a clear error for a connection, a transaction or the wrong database', async () => {
        const pool = openCallbackPool()
        const kysely = new Kysely<Tables>({ dialect: new MysqlDialect({ pool }) })
        const expectRefused = async (db: unknown): Promise<void> =>
          expect(() => mysqlGuard(db as never)).toThrow(/needs a pool of mysql2.*pass an adapter/)
        await expectRefused(db.admin)
        await drizzleMysql(pool).transaction(expectRefused)
        await kysely.transaction().execute(expectRefused)
        for (const db of [pool, drizzleMysql(pool), kysely])
          expect(() => postgresGuard<unknown>(db)).toThrow('use mysqlGuard')
      })
    })

    describe('Prisma', () => {
      const open = (clientOptions?: object): Promise<Prisma> =>
        openPrisma({ dialect, url: getUrl(), poolSize: 2, isTextProtocol: true }, clientOptions)
      const write = (tx: Prisma, id = 1) => tx.write.create({ data: { id } })

      test("runs a service, with the application's own extension", async () => {
        const models = new Set<unknown>()
        const $allOperations = ({
          model,
          args,
          query,
        }: {
          model: string
          args: object
          query(args: object): unknown
        }) => {
          models.add(model)
          return query(args)
        }
        const prisma = (await open()).$extends({ query: { $allModels: { $allOperations } } })
        await expectService(createGuard(prisma), async (tx, id) => {
          const { balance } = await tx.account.findUniqueOrThrow({ where: { id } })
          await tx.account.update({ where: { id }, data: { balance: balance - 1 } })
        })
        expect([...models]).toEqual(['Account'])
      })

      test("the client's timeout does not end a guarded transaction", async () => {
        const guard = createGuard(
          await open({ transactionOptions: { timeout: 50, maxWait: 60_000 } }),
        )
        await guard.transaction(holder(1n), (tx) => sleep(200).then(() => write(tx)))
        expect(await readWrites()).toEqual([1])
      })

      test('an explicit timeout rolls back a function that hangs', async () => {
        const prisma = await open()
        const guard = createGuard(prisma)
        const hanging = guard.transaction(
          holder(1n),
          (tx) => write(tx).then(() => new Promise(ignore)),
          { timeout: 200 },
        )
        await expect(hanging).rejects.toMatchObject({
          code: 'ROLLED_BACK',
          message: expect.stringMatching(/timeout \(200 ?ms\)/),
        })
        await Promise.all([write(prisma, 2), write(prisma, 3)])
        expect(await readWrites()).toEqual([2, 3])
      })

      test('maxWait limits the wait for a connection', async () => {
        const prisma = await open()
        const guard = createGuard(prisma)
        await prisma.$transaction(() =>
          prisma.$transaction(() =>
            expect(guard.transaction(holder(1n), ignore, { maxWait: 50 })).rejects.toMatchObject({
              code: 'P2028',
            }),
          ),
        )
      })

      test('an operation of several statements is not committed with the check of a failed function', async () => {
        // On MySQL, `update` reads the row, writes it, and reads it again.
        const failing = createGuard(await open()).transaction(holder(1n), async (tx) => {
          for (const id of [1, 2])
            tx.account.update({ where: { id }, data: { balance: 0 } }).then(ignore, ignore)
          await sleep(0)
          throw new Error('declined')
        })
        await expect(failing).rejects.toThrow('declined')
        expect(await readRows('SELECT 1 FROM account WHERE balance = 0')).toEqual([])
      })

      test('a lazy operation cannot start after the function, and raw SQL cannot commit', async () => {
        const guard = createGuard(await open())
        const { lazy } = await guard.transaction(holder(1n), (tx) => ({ lazy: write(tx) }))
        await expect(async () => lazy).rejects.toThrow(LATE)
        await expect(guard.transaction(holder(1n), (tx) => tx.$executeRaw`COMMIT`)).rejects.toThrow(
          'does not allow COMMIT',
        )
        expect(await readWrites()).toEqual([])
      })

      test('an unfinished nested transaction is undone, and does not hide the error of the function', async () => {
        const guard = createGuard(await open())
        const failing = guard.transaction(holder(2n), (tx) =>
          Promise.all([
            tx.$transaction((nested) => sleep(50).then(() => write(nested))),
            sleep(10).then(() => Promise.reject(new Error('declined'))),
          ]),
        )
        await expect(failing).rejects.toThrow(/^declined$/)
        await expect(guard.transaction(holder(1n), write)).rejects.toMatchObject({
          code: 'STALE_FENCING_TOKEN',
        })
        await guard.transaction(holder(2n), (tx) =>
          tx.$transaction(async (nested) => write(nested, 2)),
        )
        expect(await readWrites()).toEqual([2])
      })

      test('an extension may add a comment to raw SQL', async () => {
        const $queryRawUnsafe = ({
          args,
          query,
        }: {
          args: string[]
          query(args: object): unknown
        }) => query([`${args[0]} /* app */`, ...args.slice(1)])
        const prisma = (await open()).$extends({ query: { $queryRawUnsafe } })
        await createGuard(prisma).transaction(holder(1n), write)
        expect(await readWrites()).toEqual([1])
      })

      test('a transaction client is refused', async () => {
        await (
          await open()
        ).$transaction(async (tx) =>
          expect(() => createGuard(tx)).toThrow('not a single connection or a transaction'),
        )
      })
    })

    describe('Kysely', () => {
      function openGuard(): TransactionGuard<Transaction<Tables>> {
        if (!isPostgres) {
          const pool = mysql.createPool({ uri: getUrl() })
          onTestFinished(() => pool.promise().end())
          return mysqlGuard(new Kysely<Tables>({ dialect: new MysqlDialect({ pool }) }))
        }
        const pool = closeAfterTest(new pg.Pool({ connectionString: getUrl() }))
        return postgresGuard(new Kysely<Tables>({ dialect: new PostgresDialect({ pool }) }), {
          pool,
        })
      }

      test('no view of tx can commit, or write after the function', async () => {
        const guard = openGuard()
        const commit = CompiledQuery.raw('COMMIT')
        await expect(
          guard.transaction(holder(1n), (tx) => tx.withoutPlugins().executeQuery(commit)),
        ).rejects.toThrow('does not allow COMMIT')
        const { lazy } = await guard.transaction(holder(1n), async (tx) => {
          await tx.selectFrom('account').select(tx.fn.countAll().as('count')).execute()
          return { lazy: tx.withoutPlugins().deleteFrom('account') }
        })
        await expect(lazy.execute()).rejects.toThrow(LATE)
      })

      test.runIf(!isPostgres)('refuses DDL, except for a temporary table', async () => {
        const guard = openGuard()
        const create = (tx: Transaction<Tables>) =>
          tx.schema.createTable('t').addColumn('id', 'integer')
        await expect(guard.transaction(holder(1n), (tx) => create(tx).execute())).rejects.toThrow(
          'does not allow CREATE',
        )
        await guard.transaction(holder(1n), (tx) => create(tx).temporary().execute())
      })
    })

    describe('an adapter', () => {
      function openKnex(): Knex {
        const knex = createKnex({
          client: isPostgres ? 'pg' : 'mysql2',
          connection: getUrl(),
          pool: { min: 0, max: 1 },
        })
        onTestFinished(() => knex.destroy())
        return knex
      }
      const query = (tx: Knex, sql: string) =>
        tx.raw(sql).then((result) => result.rows ?? result[0])

      test('runs on Knex, whose tx cannot commit or be called later', async () => {
        const knex = openKnex()
        const guard = createGuard<Knex.Transaction>({
          transact: (fn) => knex.transaction(fn),
          query,
        })
        await expectService(guard, async (tx, id) => {
          const { balance } = await tx('account').where({ id }).first()
          await tx.transaction((nested) =>
            nested('account')
              .where({ id })
              .update({ balance: balance - 1 }),
          )
        })
        await expect(guard.transaction(holder(1n), (tx) => tx.commit())).rejects.toThrow(
          'does not allow commit()',
        )
        const { tx } = await guard.transaction(holder(1n), (lent) => ({ tx: lent }))
        expect(() => tx('account')).toThrow(LATE)
      })

      test.runIf(!isPostgres)(
        "a write that escapes the guard fails until the client's transaction has ended",
        async () => {
          const knex = openKnex()
          let id = 0
          // Tries to write after each of the guard's statements that follow the function.
          let hasEnded = false
          const guard = mysqlGuard<Knex.Transaction>({
            transact: (fn) => knex.transaction(fn),
            async query(tx, sql) {
              const rows = await query(tx, sql)
              hasEnded ||= sql === 'COMMIT'
              if (hasEnded)
                await tx('writes')
                  .insert({ id: (id += 1) })
                  .catch(ignore)
              return rows
            },
          })
          await guard.transaction(holder(1n), ignore)
          await knex('writes').insert({ id: 0 })
          expect([id > 1, await readWrites()]).toEqual([true, [0]])
        },
      )

      test("TypeORM: a repository's operation does not outlast a function that throws", async () => {
        const entity = new EntitySchema<{ id: number }>({
          name: 'writes',
          columns: { id: { type: Number, primary: true } },
        })
        const dataSource = await new DataSource({
          type: dialect,
          url: getUrl(),
          entities: [entity],
        }).initialize()
        onTestFinished(() => dataSource.destroy())
        const guard = createGuard<EntityManager>({
          transact: (fn) => dataSource.transaction(fn),
          query: (tx, sql) => tx.query(sql),
        })
        let saving!: Promise<unknown>
        const failing = guard.transaction(holder(1n), async (tx) => {
          // `save` reads first, and then inserts.
          saving = tx.getRepository(entity).save({ id: 1 }).catch(ignore)
          await sleep(0)
          throw new Error('declined')
        })
        await expect(failing).rejects.toThrow('declined')
        await saving
        expect(await readWrites()).toEqual([])
      })

      test('TypeORM: a query builder does not outlast a function that throws', async () => {
        const dataSource = await new DataSource({ type: dialect, url: getUrl() }).initialize()
        onTestFinished(() => dataSource.destroy())
        const guard = createGuard<EntityManager>({
          transact: (fn) => dataSource.transaction(fn),
          query: (tx, sql) => tx.query(sql),
        })
        let loop!: Promise<unknown>
        const failing = guard.transaction(holder(1n), (tx) => {
          const builder = tx.createQueryBuilder()
          loop = (async () => {
            for (let id = 1; ; id += 1)
              await builder.insert().into('writes', ['id']).values({ id }).execute()
          })()
          return Promise.all([loop, Promise.reject(new Error('declined'))])
        })
        await expect(failing).rejects.toThrow('declined')
        await expect(loop).rejects.toThrow(/./)
        expect(await readWrites()).toEqual([])
      })

      const FAILED_AFTER_COMMIT = {
        code: 'UNKNOWN',
        message: expect.stringMatching(/Earlier statements may have committed.*flush/),
      }

      test.for<[string, EntitySubscriberInterface, RegExp]>([
        [
          'writes',
          {
            beforeTransactionCommit: ({ manager }) =>
              manager.query('INSERT INTO writes VALUES (2)'),
          },
          /read.only/i,
        ],
        [
          'throws an error without an SQL state',
          { beforeTransactionCommit: () => Promise.reject(new Error('declined')) },
          /declined/,
        ],
        [
          'loses a connection to another service',
          {
            afterTransactionCommit: () =>
              Promise.reject(
                new TypeError('fetch failed', { cause: new Error('read ECONNRESET') }),
              ),
          },
          /fetch failed/,
        ],
        [
          'throws the error of another socket',
          { beforeTransactionCommit: () => Promise.reject(new Error('read ECONNRESET')) },
          /ECONNRESET/,
        ],
      ])(
        'TypeORM: a subscriber that %s at the commit is reported',
        async ([, subscriber, cause]) => {
          const dataSource = await new DataSource({ type: dialect, url: getUrl() }).initialize()
          onTestFinished(() => dataSource.destroy())
          dataSource.subscribers.push(subscriber)
          const guard = createGuard(
            readDocumentedAdapter<EntityManager>('typeorm-adapter', dataSource),
          )
          await expect(
            guard.transaction(holder(1n), (tx) => tx.query('INSERT INTO writes VALUES (1)')),
          ).rejects.toMatchObject({
            ...FAILED_AFTER_COMMIT,
            cause: { message: expect.stringMatching(cause) },
          })
          expect(await readWrites()).toEqual([1])
        },
      )

      test('MikroORM: a change that is not flushed is reported, and the documented guard flushes', async () => {
        const account = new mikroOrm.EntitySchema<Tables['account']>({
          name: 'Account',
          properties: { id: { type: 'integer', primary: true }, balance: { type: 'integer' } },
        })
        const withdraw = async (tx: mikroOrm.EntityManager, id = 1): Promise<void> => {
          const row = await tx.findOneOrFail(account, id)
          row.balance -= 1
        }
        const orm = await openMikroOrm({ dialect, url: getUrl(), poolSize: 1 }, [account])
        const adapter = readDocumentedAdapter<mikroOrm.EntityManager>('mikro-orm-adapter', orm)
        const unflushed = createGuard({ ...adapter, flush: async () => {} })
        await expect(unflushed.transaction(holder(1n), withdraw)).rejects.toMatchObject(
          FAILED_AFTER_COMMIT,
        )

        const guard = createGuard(adapter)
        const duplicating = guard.transaction(holder(1n), async (tx) => {
          await withdraw(tx)
          tx.create(account, { id: 2, balance: 0 })
        })
        await expect(duplicating).rejects.toThrow(mikroOrm.UniqueConstraintViolationException)
        await expectService(guard, withdraw)
      })

      test.runIf(isPostgres)('a late statement that fails does not fake a commit', async () => {
        const knex = openKnex()
        const guard = postgresGuard<Knex.Transaction>({
          transact: (fn) => knex.transaction(fn),
          async query(tx, sql) {
            const rows = await query(tx, sql)
            if (sql.startsWith('RELEASE')) await tx.raw('SELECT 1 / 0').catch(ignore)
            return rows
          },
        })
        await expect(
          guard.transaction(holder(1n), (tx) => tx('writes').insert({ id: 1 })),
        ).rejects.toThrow('aborted')
        expect(await readWrites()).toEqual([])
      })

      test('a faulty adapter gets a clear error, and does not run the function', async () => {
        const knex = openKnex()
        const fn = vi.fn<() => void>()
        const transact = (use: (tx: Knex) => Promise<void>) => knex.transaction(use)
        expect(() => createGuard({ transact } as never)).toThrow('transact(fn) and query(tx, sql)')
        await expect(
          createGuard<Knex>({ transact: async () => {}, query }).transaction(holder(1n), fn),
        ).rejects.toThrow('return the promise')
        await expect(
          createGuard<Knex>({ transact, query: (tx, sql) => tx.raw(sql) }).transaction(
            holder(1n),
            fn,
          ),
        ).rejects.toThrow('must return the rows')
        expect(fn).not.toHaveBeenCalled()
      })
    })
  })
