/**
 * A guarded transaction sees what the client's own transaction sees: its filters, schema,
 * extensions, plugins and hooks. Each test runs with both, so the client itself confirms what is
 * expected. The adapters are read from the guide.
 */

import {
  type EntityManager as MikroManager,
  EntitySchema as MikroEntity,
  RequestContext,
} from '@mikro-orm/postgresql'
import * as mysqlCore from 'drizzle-orm/mysql-core'
import { drizzle as drizzleMysql } from 'drizzle-orm/mysql2'
import { drizzle } from 'drizzle-orm/node-postgres'
import { integer, pgTable, withReplicas } from 'drizzle-orm/pg-core'
import createKnex, { type Knex } from 'knex'
import { CamelCasePlugin, Kysely, PostgresDialect } from 'kysely'
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import postgres from 'postgres'
import { DataSource, type EntityManager, EntitySchema } from 'typeorm'
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from 'vitest'
import { mysqlGuard, postgresGuard, type TransactionGuard } from '../../src/fencing/index.ts'
import type { Prisma8Transaction } from '../../src/fencing/transaction/adapters/prisma8.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import {
  openMikroOrm,
  openPrisma,
  openPrisma8,
  type PrismaClient,
  readDocumentedAdapter,
  removePrismaClients,
} from './helpers/clients.ts'
import { TestDatabase } from './helpers/database.ts'

type Transact<Tx> = (fn: (tx: Tx) => Promise<unknown>) => Promise<unknown>

interface Invoice {
  id: number
  amountDue: number
}

interface Prisma extends PrismaClient {
  readonly account: Record<'findMany' | 'findOwn', () => Promise<unknown>>
  $getTenant(): string
  $extends(extension: object): Prisma
  $transaction<T>(fn: (tx: Prisma) => Promise<T>): Promise<T>
}

const HOLDER = { prefix: '', name: 'invoices', fencingToken: 1n }
const ACME_INVOICES = [{ id: 3, amountDue: 30 }]
const READ_TENANT = `SELECT current_setting('app.tenant', true) AS tenant`

interface Opener {
  readonly name: string
  select<Tx>(this: void, guard: TransactionGuard<Tx>, own: Transact<NoInfer<Tx>>): Transact<Tx>
}

const OPENERS: Opener[] = [
  { name: 'the client', select: (_guard, own) => own },
  { name: 'the guard', select: (guard) => (fn) => guard.transaction(HOLDER, fn) },
]

afterAll(removePrismaClients)

describe.skipIf(TestDatabase.isMissing('postgres'))('on postgres', () => {
  const database = new TestDatabase('postgres')
  const { getUrl, readRows, readWrites } = database
  const getTarget = () =>
    ({ dialect: 'postgres', url: getUrl(), poolSize: 2, isTextProtocol: false }) as const
  const openPool = (config?: pg.PoolConfig): pg.Pool =>
    closeAfterTest(new pg.Pool({ connectionString: getUrl(), ...config }))
  const readPaid = () =>
    readRows('SELECT id FROM (TABLE invoice UNION TABLE acme.invoice) i WHERE amount_due = 0')

  beforeEach(async () => {
    await database.admin.query(`
      CREATE SCHEMA IF NOT EXISTS acme;
      DROP TABLE IF EXISTS invoice, acme.invoice;
      CREATE TABLE invoice (id, amount_due) AS VALUES (1, 10), (2, 20);
      CREATE TABLE acme.invoice (id, amount_due) AS VALUES (3, 30)`)
  })

  async function openMikroInvoices() {
    const invoice = new MikroEntity<Invoice>({
      name: 'Invoice',
      schema: '*',
      properties: { id: { type: 'number', primary: true }, amountDue: { type: 'number' } },
    })
    const orm = await openMikroOrm(getTarget(), [invoice])
    const guard = postgresGuard(readDocumentedAdapter<MikroManager>('mikro-orm-adapter', orm))
    const payAll = async (tx: MikroManager): Promise<void> => {
      for (const each of await tx.findAll(invoice)) each.amountDue = 0
    }
    return { em: orm.em, invoice, guard, payAll }
  }

  describe.each(OPENERS)('a transaction of $name', ({ select }) => {
    test("pg: has the pool's search path and type parsers", async () => {
      const types = { getTypeParser: () => String } as never
      const pool = openPool({ options: '-c search_path=acme', types })
      const transact = select(postgresGuard(pool), async (fn) => {
        const client = await pool.connect()
        return fn(client).finally(() => client.release())
      })
      const result = await transact((tx) => tx.query('SELECT id FROM invoice'))
      expect(result).toMatchObject({ rows: [{ id: '3' }] })
    })

    test("Drizzle: has the primary's schema, casing and logger", async () => {
      const logged: string[] = []
      const config = {
        schema: { invoice: pgTable('invoice', { id: integer(), amountDue: integer() }) },
        casing: 'snake_case',
        logger: { logQuery: (sql: string) => void logged.push(sql) },
      } as const
      const primary = drizzle(openPool({ options: '-c search_path=acme' }), config)
      const db = withReplicas(primary, [drizzle(openPool(), config)])
      const transact = select(postgresGuard(db), (fn) => db.transaction(fn))
      expect(await transact((tx) => tx.query.invoice.findMany())).toEqual(ACME_INVOICES)
      expect(logged).toEqual(['begin', expect.stringContaining('amount_due'), 'commit'])
    })

    test('Kysely: has the schema, the plugins and the connection hook', async () => {
      const pool = openPool()
      let reservedCount = 0
      const onReserveConnection = async () => void (reservedCount += 1)
      const db = new Kysely<{ invoice: Invoice }>({
        dialect: new PostgresDialect({ pool, onReserveConnection }),
        plugins: [new CamelCasePlugin()],
      }).withSchema('acme')
      const transact = select(postgresGuard(db, { pool }), (fn) => db.transaction().execute(fn))
      const rows = await transact((tx) =>
        tx.selectFrom('invoice').select(tx.fn.max('amountDue').as('maxDue')).execute(),
      )
      expect(rows).toEqual([{ maxDue: 30 }])
      expect(reservedCount).toBe(1)
    })

    test('Prisma 7: has the omitted fields, and all four kinds of extension', async () => {
      const base = await openPrisma<Prisma>(getTarget(), { omit: { account: { balance: true } } })
      const findMany = ({ args, query }: { args: object; query: (args: object) => unknown }) =>
        query({ ...args, where: { id: 2 } })
      const label = { needs: { id: true }, compute: ({ id }: { id: number }) => `#${id}` }
      function findOwn(this: Prisma['account']) {
        return this.findMany()
      }
      const prisma = base.$extends({
        query: { account: { findMany } },
        result: { account: { label } },
        model: { account: { findOwn } },
        client: { $getTenant: () => 'acme' },
      })
      const transact = select(postgresGuard(prisma), (fn) => prisma.$transaction(fn))
      const seen = await transact(async (tx) => [tx.$getTenant(), await tx.account.findOwn()])
      expect(JSON.stringify(seen)).toBe('["acme",[{"id":2,"label":"#2"}]]')
    })

    test('Prisma 8: has the search path and the middleware', async () => {
      const observed: object[] = []
      const middleware = [{ name: 'audit', onRow: async (row: object) => observed.push(row) }]
      const url = `${getUrl()}?options=-c%20search_path%3Dacme`
      const { db } = await openPrisma8({ ...getTarget(), url }, { middleware })
      const guard = postgresGuard<Prisma8Transaction>(db as never)
      const transact = select(guard, (fn) => db.transaction(fn))
      const rows = await transact(async (tx) =>
        tx.query(tx.raw.sql(['SELECT id FROM invoice']).returnsRow({ id: 'pg/int4@1' }).build()),
      )
      expect(rows).toEqual([{ id: 3 }])
      expect(observed).toContainEqual({ id: expect.anything() })
    })

    test('Knex: has the search path, the user parameters and the hooks', async () => {
      const root = createKnex({
        client: 'pg',
        connection: getUrl(),
        searchPath: ['acme'],
        wrapIdentifier: (name, wrap) => wrap(name.replace('amountDue', 'amount_due')),
        postProcessResponse: (result) =>
          Array.isArray(result) ? result.map((row) => ({ amountDue: row.amount_due })) : result,
      })
      onTestFinished(() => root.destroy())
      const knex = root.withUserParams({ tenant: 'acme' })
      const guard = postgresGuard(readDocumentedAdapter<Knex.Transaction>('knex-adapter', knex))
      const transact = select(guard, (fn) => knex.transaction(fn))
      await transact(async (tx) => {
        expect(tx.userParams).toMatchObject({ tenant: 'acme' })
        expect(await tx('invoice').select('amountDue')).toEqual([{ amountDue: 30 }])
      })
    })

    test('TypeORM: has the schema, the custom repositories and the subscribers', async () => {
      const invoice = new EntitySchema<Invoice>({
        name: 'invoice',
        columns: {
          id: { type: 'int', primary: true },
          amountDue: { type: 'int', name: 'amount_due' },
        },
      })
      const options = { url: getUrl(), schema: 'acme', entities: [invoice] }
      const source = await new DataSource({ type: 'postgres', ...options }).initialize()
      onTestFinished(() => source.destroy())
      source.subscribers.push({
        afterTransactionStart: ({ manager }) => manager.query(`SET LOCAL app.tenant = 'acme'`),
        afterUpdate: ({ manager }) => manager.query('INSERT INTO writes VALUES (1)'),
        afterTransactionCommit: ({ manager }) => manager.query('INSERT INTO writes VALUES (2)'),
      })
      const invoices = source.getRepository(invoice).extend({
        async payAll() {
          for (const { id } of await this.find()) await this.save({ id, amountDue: 0 })
        },
      })
      const guard = postgresGuard(readDocumentedAdapter<EntityManager>('typeorm-adapter', source))
      const transact = select(guard, (fn) => source.transaction(fn))
      await transact(async (tx) => {
        expect(await tx.query(READ_TENANT)).toEqual([{ tenant: 'acme' }])
        await tx.withRepository(invoices).payAll()
      })
      expect(await readPaid()).toEqual([{ id: 3 }])
      expect(await readWrites()).toEqual([1, 2])
    })

    describe.each<[string, number, (em: MikroManager) => unknown]>([
      ['filter', 2, (em) => em.addFilter({ name: 'tenant', cond: { id: 2 } })],
      ['schema', 3, (em) => (em.schema = 'acme')],
    ])("MikroORM: has the tenant's %s", (_setting, id, selectTenant) => {
      test.for(['the request', 'tx'])('that is set on %s', async (owner) => {
        const { em, guard, payAll } = await openMikroInvoices()
        const transact = select(guard, (fn) => em.transactional(fn))
        await RequestContext.create(em, () => {
          if (owner === 'the request') selectTenant(em.getContext())
          return transact((tx) => {
            if (owner === 'tx') selectTenant(tx)
            return payAll(tx)
          })
        })
        expect(await readPaid()).toEqual([{ id }])
      })
    })

    test("MikroORM: has the request's session variables and subscribers", async () => {
      const { em, guard, payAll } = await openMikroInvoices()
      const session = { variables: { 'app.tenant': 'acme' } }
      const requestEm = em.fork({ session, cloneEventManager: true })
      requestEm.getEventManager().registerSubscriber({
        async afterUpdate({ em: tx, entity }) {
          await (tx as MikroManager).execute('INSERT INTO writes VALUES (?)', [entity.id])
        },
      })
      const transact = select(guard, (fn) => em.transactional(fn))
      const rows = await RequestContext.create(requestEm, () =>
        transact((tx) => payAll(tx).then(() => tx.execute(READ_TENANT))),
      )
      expect(rows).toEqual([{ tenant: 'acme' }])
      expect(await readWrites()).toEqual([1, 2])
    })

    test.for([
      ['camel', 'amountDue'],
      ['pascal', 'AmountDue'],
    ] as const)('postgres.js: has the search path and the %s transform', async ([name, column]) => {
      const options = { transform: postgres[name], connection: { search_path: 'acme' } }
      const client = postgres(getUrl(), options)
      onTestFinished(() => client.end({ timeout: 0 }))
      const guard = postgresGuard(
        readDocumentedAdapter<postgres.TransactionSql>('postgres-js-adapter', client),
      )
      const transact = select(guard, (fn) => client.begin(fn))
      const rows = await transact(async (tx) => [...(await tx`SELECT ${tx(column)} FROM invoice`)])
      expect(rows).toEqual([{ [column]: 30 }])
    })
  })

  test("MikroORM: the guard shares neither the request's entities nor its transaction", async () => {
    const { em, invoice, guard } = await openMikroInvoices()
    const failing = em.transactional(async (outer) => {
      await outer.findOneOrFail(invoice, 1)
      await database.admin.query('UPDATE invoice SET amount_due = 5')
      await guard.transaction(HOLDER, async (tx) => {
        const current = await tx.findOneOrFail(invoice, 1)
        current.amountDue -= 5
      })
      await outer.execute('INSERT INTO writes VALUES (1)')
      throw new Error('rolled back')
    })
    await expect(failing).rejects.toThrow('rolled back')
    expect(await readPaid()).toEqual([{ id: 1 }])
    expect(await readWrites()).toEqual([])
  })

  test('MikroORM: with session variables, the adapter sets the isolation level', async () => {
    const { em, guard } = await openMikroInvoices()
    const isolationLevel = 'serializable'
    const serializable = postgresGuard<MikroManager>({
      ...readDocumentedAdapter('mikro-orm-adapter', { em }),
      transact: (fn) => em.fork().transactional(fn, { isolationLevel }),
    })
    const sql = `${READ_TENANT}, current_setting('transaction_isolation') AS level`
    const session = { variables: { 'app.tenant': 'acme' } }
    await RequestContext.create(em.fork({ session }), async () => {
      const tooLate = guard.transaction(HOLDER, () => {}, { isolationLevel })
      await expect(tooLate).rejects.toThrow('before any query')
      const rows = await serializable.transaction(HOLDER, (tx) => tx.execute(sql))
      expect(rows).toEqual([{ tenant: 'acme', level: isolationLevel }])
    })
  })

  test('MikroORM: an entity of an earlier transaction is saved only with persist', async () => {
    const { invoice, guard } = await openMikroInvoices()
    const earlier = await guard.transaction(HOLDER, (tx) => tx.findOneOrFail(invoice, 1))
    await guard.transaction(HOLDER, () => void (earlier.amountDue = 0))
    expect(await readPaid()).toEqual([])
    await guard.transaction(HOLDER, (tx) => void tx.persist(earlier))
    expect(await readPaid()).toEqual([{ id: 1 }])
  })
})

describe.skipIf(TestDatabase.isMissing('mysql'))('on mysql', () => {
  const { getUrl } = new TestDatabase('mysql')

  describe.each(OPENERS)('a transaction of $name', ({ select }) => {
    test("mysql2: has the pool's placeholders, row format and connection hook", async () => {
      const options = { uri: getUrl(), namedPlaceholders: true, rowsAsArray: true }
      const pool = closeAfterTest(createPool(options))
      pool.pool.on('connection', (connection) => connection.query(`SET @tenant = 'acme'`))
      const transact = select(mysqlGuard(pool), async (fn) => {
        const connection = await pool.getConnection()
        return fn(connection).finally(() => connection.release())
      })
      const result = await transact((tx) => tx.query('SELECT @tenant, :id', { id: 3 }))
      expect(result).toEqual([[['acme', 3]], expect.anything()])
    })

    test('Drizzle: has the schema, casing and logger', async () => {
      const logged: string[] = []
      const db = drizzleMysql(closeAfterTest(createPool(getUrl())), {
        schema: { account: mysqlCore.mysqlTable('account', { Balance: mysqlCore.int() }) },
        mode: 'planetscale',
        casing: 'snake_case',
        logger: { logQuery: (sql) => void logged.push(sql) },
      })
      const transact = select(mysqlGuard(db), (fn) => db.transaction(fn))
      expect(await transact((tx) => tx.query.account.findFirst())).toEqual({ Balance: 100 })
      expect(logged).toEqual(['begin', expect.stringContaining('`balance`'), 'commit'])
    })
  })
})
