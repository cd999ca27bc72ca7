/**
 * The documented snippets for ORMs, on a real PostgreSQL: `connect` with the database object, and a
 * guard in a transaction.
 */

import { execFileSync } from 'node:child_process'
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest'
import { mysqlGuard, sqlGuard } from '../../src/fencing/index.ts'
import { readSnippet } from '../../tools/docs/pages.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { IS_MATRIX } from '../harness/helpers/settings.ts'
import { DatabaseServer, POSTGRES, SECURED_MARIADB } from '../harness/servers/database.ts'
import { createPrismaProject, type PrismaProject } from './helpers/prisma.ts'

interface Orm {
  /** The code that creates the database object, and the code that closes it. */
  readonly setupCode: string
  readonly teardownCode: string
  /** The call that creates a client of holdfast from that object. */
  readonly connectCode?: string
  /** The method that runs a transaction, for an ORM whose `sqlGuard` check is documented. */
  readonly transaction?: string
  /** The ID of the function that runs a statement in that transaction. */
  readonly querySnippet?: string
}

const ORMS: Readonly<Record<string, Orm>> = {
  Drizzle: {
    setupCode: `const { drizzle } = await import('drizzle-orm/node-postgres')
      const db = drizzle(url)`,
    connectCode: 'connect(db)',
    teardownCode: 'await db.$client.end()',
  },
  Kysely: {
    setupCode: `const { Kysely, PostgresDialect } = await import('kysely')
      const pool = new Pool({ connectionString: url })
      const db = new Kysely({ dialect: new PostgresDialect({ pool }) })`,
    connectCode: 'connect(pool)',
    teardownCode: 'await db.destroy()',
  },
  Knex: {
    setupCode: `const { default: Knex } = await import('knex')
      const knex = Knex({ client: 'pg', connection: async () => ({ connectionString: url }) })`,
    connectCode: 'connect(url)',
    transaction: 'knex.transaction',
    querySnippet: 'knex-query',
    teardownCode: 'await knex.destroy()',
  },
  TypeORM: {
    setupCode: `const { DataSource } = await import('typeorm')
      const dataSource = await new DataSource({ type: 'postgres', url }).initialize()`,
    connectCode: 'connect(dataSource.driver.master)',
    transaction: 'dataSource.transaction',
    querySnippet: 'typeorm-query',
    teardownCode: 'await dataSource.destroy()',
  },
  'postgres.js': {
    setupCode: `const { default: postgres } = await import('postgres')
      const client = postgres(url)`,
    transaction: 'client.begin',
    querySnippet: 'postgres-js-query',
    teardownCode: 'await client.end()',
  },
  'Prisma 7': {
    setupCode: `const { PrismaPg } = await import('@prisma/adapter-pg')
      const { PrismaClient } = await import('./generated/client.js')
      const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: url }) })`,
    transaction: 'prisma.$transaction',
    querySnippet: 'prisma-7-query',
    teardownCode: 'await prisma.$disconnect()',
  },
}

const PRISMA_EXAMPLES: Readonly<Record<string, string>> = {
  'Prisma 7': readSnippet('prisma-7-guard'),
  'Prisma 8': readSnippet('prisma-8-guard'),
}

const PRISMA_8_CONTRACT = `
  import { defineContract, postgres15, postgresDriver } from '@prisma/orm-postgres/contract-builder'

  export const contract = defineContract(
    { requiredCapabilities: [...postgres15, ...postgresDriver] },
    ({ field, model, type }) => ({
      models: {
        Account: model('Account', {
          fields: { id: field.column(type.Int()).id(), balance: field.column(type.Int()) },
        }).sql({ table: 'account' }),
      },
    }),
  )`

const PRISMA_8: Orm = {
  setupCode: `import postgres from '@prisma/orm-postgres/runtime'
    import { mysqlGuard, postgresGuard } from 'holdfast/fencing'
    import { contract } from './prisma/contract.js'
    const db = postgres({ contract, url })
    const holder = { prefix: '', name: 'Prisma 8', fencingToken: 2n }`,
  teardownCode: 'await db.close()',
}

/** Must compile: `tx` is inferred, also for an extended client. */
const PRISMA_TYPES = `
  import type { Holder } from 'holdfast/fencing'
  import { postgresGuard } from 'holdfast/fencing'
  import type { Prisma, PrismaClient } from './generated/client.js'

  declare const [prisma, holder]: [PrismaClient, Holder]
  const count = (tx: Prisma.TransactionClient) => tx.account.count()
  const guard = postgresGuard(prisma)
  const options = { isolationLevel: 'Serializable', timeout: 1, maxWait: 1 } as const
  export const total: number = await guard.transaction(holder, count, options)
  // @ts-expect-error There is no such model.
  await guard.transaction(holder, (tx) => tx.acount)
  // @ts-expect-error A transaction cannot connect.
  await guard.transaction(holder, (tx) => tx.$connect())

  const label = { needs: { id: true }, compute: () => 'label' } as const
  const extended = prisma.$extends({ result: { account: { label } } })
  export const row: { label: string } = await postgresGuard(extended).transaction(holder, (tx) =>
    tx.account.findFirstOrThrow(),
  )`

const isMissing = DatabaseServer.isMissing(POSTGRES)
let server: DatabaseServer
beforeAll(async () => {
  if (!isMissing) server = await DatabaseServer.start(POSTGRES)
})
let prismaProject: PrismaProject | undefined
afterAll(async () => {
  prismaProject?.end()
  await server?.end()
})

/** @param cwd the folder from which the program imports packages */
function runWithOrm(
  { setupCode, teardownCode }: Orm,
  code: string,
  cwd: string = resolve('.'),
): string {
  const distUrl = (file: string): string =>
    JSON.stringify(pathToFileURL(resolve('dist', file)).href)
  const program = `
    import pg from 'pg'
    import { connect } from ${distUrl('index.js')}
    import { sqlGuard } from ${distUrl('fencing/index.js')}
    const { Pool } = pg
    const url = 'postgres://test@127.0.0.1:${server.port}/postgres'
    ${setupCode}
    ${code}
    ${teardownCode}`
  return runProgram(program, cwd)
}

function runProgram(program: string, cwd: string): string {
  const args = ['--no-warnings', '--input-type=module-typescript', '-e', program]
  return execFileSync(process.execPath, args, {
    cwd,
    encoding: 'utf8',
    stdio: 'pipe',
    timeout: 120_000,
  })
}

/** Returns the folder of a project with a generated client, in which the example has compiled. */
async function getPrismaFolder(): Promise<string> {
  if (prismaProject) return prismaProject.folder
  prismaProject = await createPrismaProject('postgres')
  const { folder } = prismaProject
  const compilerOptions = {
    target: 'es2023',
    module: 'nodenext',
    strict: true,
    skipLibCheck: true,
    types: ['node'],
    lib: ['es2023', 'esnext.disposable'],
  }
  writeFileSync(join(folder, 'tsconfig.json'), JSON.stringify({ compilerOptions }))
  for (const [name, code] of Object.entries(PRISMA_EXAMPLES))
    writeFileSync(join(folder, `${name}.ts`), code)
  mkdirSync(join(folder, 'prisma'))
  writeFileSync(join(folder, 'prisma/contract.ts'), PRISMA_8_CONTRACT)
  writeFileSync(join(folder, 'types.ts'), PRISMA_TYPES)
  mkdirSync(join(folder, 'node_modules'))
  symlinkSync(resolve('.'), join(folder, 'node_modules/holdfast'))
  execFileSync(process.execPath, [resolve('node_modules/typescript/bin/tsc'), '-p', folder], {
    stdio: 'inherit',
  })
  return folder
}

const ormEntries = Object.entries(ORMS)

test.skipIf(isMissing).for(ormEntries.filter(([, { connectCode }]) => connectCode))(
  '%s: connect accepts its database',
  ([, orm]) => {
    const code = `const locks = ${orm.connectCode}
    console.log(await locks.run('a', ({ fencingToken }) => typeof fencingToken))
    await locks.close()`
    expect(runWithOrm(orm, code)).toBe('bigint\n')
  },
)

test.skipIf(isMissing).for(ormEntries.filter(([, { transaction }]) => transaction))(
  '%s: a stale holder is rejected inside the transaction',
  async ([name, orm]) => {
    const code = `
    const guard = sqlGuard('postgres')
    const pool2 = new Pool({ connectionString: url })
    await pool2.query(guard.schema)
    await pool2.end()
    const access = (fencingToken, end) => ${orm.transaction}(async (tx) => {
      const lease = { prefix: '', name: '${name}', fencingToken }
      await guard.check(lease, ${readSnippet(orm.querySnippet!)})
      end?.()
    })
    await access(2n)
    await access(1n).catch(({ code }) => console.log(code))
    // A transaction that fails also takes back what the check remembered.
    await access(9n, () => { throw new Error('mine') }).catch(({ message }) => console.log(message))
    await access(3n)`
    expect(runWithOrm(orm, code, name === 'Prisma 7' ? await getPrismaFolder() : undefined)).toBe(
      'STALE_FENCING_TOKEN\nmine\n',
    )
  },
)

/**
 * Code that waits until the server has closed the session of the open transaction. The additional
 * round trip lets the client receive that while it has no statement in flight, which is when `pg`
 * emits `error`.
 */
const AWAIT_IDLE_TIMEOUT = `{
  const { Client } = await import('pg')
  const observer = new Client(process.env.DATABASE_URL)
  await observer.connect()
  const isOpen = "SELECT pg_sleep(0.02) FROM pg_stat_activity WHERE state = 'idle in transaction'"
  while ((await observer.query(isOpen)).rowCount > 0);
  await observer.query('SELECT 1')
  await observer.end()
}`

/** Returns the statement of an example that runs the critical section. */
function findCriticalSection(example: string): string {
  return /^await locks\.run\([\s\S]*?^\}?\)$/m.exec(example)![0]
}

test.skipIf(isMissing).for(['pg', 'Prisma 7', 'Prisma 8'])(
  '%s: in the example, an idle transaction rejects and commits nothing, and the next one commits',
  async (name) => {
    const url = `postgres://test@127.0.0.1:${server.port}/postgres`
    const admin = closeAfterTest(new pg.Pool({ connectionString: url }))
    await admin.query(`DROP TABLE IF EXISTS account;
      CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
      INSERT INTO account VALUES (7, 100)`)
    const example = name === 'pg' ? readSnippet('pg-own-transaction') : PRISMA_EXAMPLES[name]!
    const healthy = findCriticalSection(example)
    // Stall after the write, with a short TTL. Renewals continue, so the holder stays healthy.
    const stalled = healthy
      .replace(`'account:7',`, `'account:7', { ttl: '2s' },`)
      .replace(/^.*balance - 30.*$/m, (write) => `${write}\n;${AWAIT_IDLE_TIMEOUT}`)
    const program = example
      .replace(healthy, () => `${stalled}.catch(() => console.log('rejected'))\n${healthy}`)
      .replace('postgres://localhost', url)
      .replace('process.env.DATABASE_URL', `'${url}'`)
    const cwd = name === 'pg' ? resolve('.') : await getPrismaFolder()
    expect(runProgram(program, cwd)).toBe('rejected\n')
    expect((await admin.query('SELECT balance FROM account')).rows).toEqual([{ balance: 70 }])
  },
)

test.skipIf(isMissing)('Prisma 8: a transaction, or the guard of MySQL, is refused', async () => {
  const code = `for (const create of [(tx) => postgresGuard(tx), () => mysqlGuard(db)])
    await db.transaction(create).catch(({ message }) => console.log(message))`
  expect(runWithOrm(PRISMA_8, code, await getPrismaFolder())).toMatch(
    /or a transaction.*\n.*use postgresGuard\n$/,
  )
})

test.skipIf(isMissing)(
  "Prisma 8: a busy nested transaction survives the guard's probe",
  async () => {
    // The probe is due two seconds after the idle timeout.
    const code = `await postgresGuard(db, { idleTimeout: '4s' }).transaction(holder, (tx) =>
      tx.transaction((nested) =>
        nested.execute(nested.raw.sql(['SELECT pg_sleep(7)']).affectedCount().build()),
      ),
    )
    console.log('committed')`
    expect(runWithOrm(PRISMA_8, code, await getPrismaFolder())).toBe('committed\n')
  },
)

// Only in the matrix, because Prisma downloads its engine for migrations.
test.runIf(IS_MATRIX && !DatabaseServer.isMissing(SECURED_MARIADB))(
  "Prisma on MariaDB: the documented model creates the guard's table, and keeps prisma migrate quiet",
  async () => {
    const mariadb = closeAfterTest(await DatabaseServer.start(SECURED_MARIADB))
    const getUrl = (database: string) => `mysql://root@127.0.0.1:${mariadb.port}/${database}`
    const admin = closeAfterTest(createPool(getUrl('mysql')))
    await admin.query('CREATE DATABASE app')
    const model = readSnippet('prisma-token-model')
    const project = await createPrismaProject('mysql', model)
    onTestFinished(() => project.end())
    const config = { schema: 'schema.prisma', datasource: { url: getUrl('app') } }
    writeFileSync(
      join(project.folder, 'prisma.config.js'),
      `export default ${JSON.stringify(config)}`,
    )
    await project.prisma('migrate', 'dev', '--name', 'first')

    const pool = closeAfterTest(createPool(getUrl('app')))
    const check = (fencingToken: bigint) =>
      mysqlGuard(pool).transaction({ prefix: '', name: 'a', fencingToken }, () => {})
    await check(2n)
    await expect(check(1n)).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
    // The table that the guard creates must match the model too.
    await pool.query('DROP TABLE holdfast_fencing_tokens')
    await pool.query(sqlGuard('mysql').schema)
    expect(await project.prisma('migrate', 'dev', '--name', 'second')).toContain('Already in sync')
  },
)
