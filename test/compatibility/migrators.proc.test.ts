/** The migration tools that the docs name. `npm run test:matrix loaders` installs them. */

import { execFile } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { delimiter, dirname, join, resolve } from 'node:path'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, describe, expect, onTestFinished, test } from 'vitest'
import { sqlGuard } from '../../src/fencing/index.ts'
import { connect } from '../../src/index.ts'
import { readSnippet } from '../../tools/docs/pages.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { DatabaseServer, SECURED_MARIADB, MONGODB, POSTGRES } from '../harness/servers/database.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const TOOLS = resolve('tools/deps/loaders/node_modules')

/**
 * Each tool's names for a database. The statement fails if it runs twice, and takes so long that
 * the other replicas start meanwhile.
 */
const DIALECTS = {
  postgres: {
    prisma: 'postgresql',
    client: 'pg',
    journal: '7',
    sql: 'CREATE TABLE account AS SELECT 1 AS id FROM pg_sleep(1)',
  },
  mysql: {
    prisma: 'mysql',
    client: 'mysql2',
    journal: '5',
    sql: 'CREATE TABLE account AS SELECT SLEEP(1) AS id',
  },
} as const

const PRISMA_EXCLUSION = readSnippet('prisma-external-tables')

type Files = Readonly<Record<string, string>>

/** The command of each tool, and the files of a project with one migration. */
const MIGRATORS: Readonly<
  Record<string, readonly [command: string, files: (dialect: keyof typeof DIALECTS) => Files]>
> = {
  Prisma: [
    'npx prisma migrate deploy',
    (dialect) => ({
      'prisma.config.js': `export default {
        schema: 'prisma/schema.prisma',
        datasource: { url: process.env.DATABASE_URL },
        ${dialect === 'mysql' ? PRISMA_EXCLUSION : ''}
      }`,
      'prisma/schema.prisma': `datasource db {\n  provider = "${DIALECTS[dialect].prisma}"\n}\n`,
      'prisma/migrations/migration_lock.toml': `provider = "${DIALECTS[dialect].prisma}"\n`,
      'prisma/migrations/1_account/migration.sql': DIALECTS[dialect].sql,
    }),
  ],
  Drizzle: [
    'npx drizzle-kit migrate',
    (dialect) => {
      const { prisma: name, journal: version, sql } = DIALECTS[dialect]
      const entries = [{ idx: 0, version, when: 1, tag: '0000_account', breakpoints: true }]
      return {
        'drizzle.config.js': `export default { dialect: '${name}', out: './drizzle', dbCredentials: { url: process.env.DATABASE_URL } }`,
        'drizzle/meta/_journal.json': JSON.stringify({ version, dialect: name, entries }),
        'drizzle/0000_account.sql': sql,
      }
    },
  ],
  Knex: [
    'npx knex migrate:latest',
    (dialect) => ({
      'knexfile.js': `export default { client: '${DIALECTS[dialect].client}', connection: process.env.DATABASE_URL }`,
      'migrations/1_account.js': `export const up = (knex) => knex.raw('${DIALECTS[dialect].sql}'); export const down = () => {}`,
    }),
  ],
  TypeORM: [
    'npx typeorm migration:run -d data-source.js',
    (dialect) => ({
      'data-source.js': `import { DataSource } from 'typeorm'
        class Account1700000000000 { async up(runner) { await runner.query('${DIALECTS[dialect].sql}') } async down() {} }
        export default new DataSource({ type: '${dialect}', url: process.env.DATABASE_URL, migrations: [Account1700000000000] })`,
    }),
  ],
  Sequelize: [
    'npx sequelize-cli db:migrate',
    (dialect) => ({
      'config/config.json': `{ "production": { "use_env_variable": "DATABASE_URL", "dialect": "${dialect}" } }`,
      'migrations/1-account.cjs': `exports.up = (query) => query.sequelize.query('${DIALECTS[dialect].sql}')`,
    }),
  ],
  Kysely: [
    'npx kysely migrate:latest',
    (dialect) => ({
      'kysely.config.js': `import { MysqlDialect, PostgresDialect } from 'kysely'
        import { defineConfig } from 'kysely-ctl'
        import mysql from 'mysql2'
        import pg from 'pg'
        const url = process.env.DATABASE_URL
        export default defineConfig({
          dialect: ${
            dialect === 'mysql'
              ? 'new MysqlDialect({ pool: mysql.createPool(url) })'
              : 'new PostgresDialect({ pool: new pg.Pool({ connectionString: url }) })'
          },
          migrations: { migrationFolder: 'migrations' },
        })`,
      'migrations/1_account.ts': `import { sql, type Kysely } from 'kysely'
        export const up = (db: Kysely<unknown>) => sql\`${DIALECTS[dialect].sql}\`.execute(db)`,
    }),
  ],
}

const MONGO_FILES: Files = {
  'migrate-mongo-config.js': `export default {
    mongodb: { url: process.env.DATABASE_URL, options: {} }, migrationsDir: 'migrations', changelogCollectionName: 'changelog', moduleSystem: 'esm' }`,
  'migrations/1-account.js': `export async function up(db) {
    await db.createCollection('account')
    await new Promise((go) => setTimeout(go, 1000))
  }`,
}

const isInstalled = existsSync(TOOLS)
// Prisma reads tables of MariaDB that only a server with users has.
const SERVER_SPECS = {
  postgres: POSTGRES,
  mysql: SECURED_MARIADB,
  mongodb: MONGODB,
  redis: undefined,
}
type ServerName = keyof typeof SERVER_SPECS
const isAvailable = (serverName: ServerName): boolean =>
  isInstalled && !(SERVER_SPECS[serverName] && DatabaseServer.isMissing(SERVER_SPECS[serverName]))

const servers = new Map<ServerName, DatabaseServer | RedisServer>()
afterAll(async () => {
  for (const server of servers.values()) await server.end()
})

/** Returns the URL of a database, and starts its server if necessary. */
async function getDatabaseUrl(serverName: ServerName, database: string): Promise<string> {
  const server =
    servers.get(serverName) ??
    (await (SERVER_SPECS[serverName]
      ? DatabaseServer.start(SERVER_SPECS[serverName])
      : RedisServer.start()))
  servers.set(serverName, server)
  const user = { postgres: 'test@', mysql: 'root@', mongodb: '', redis: '' }[serverName]
  return `${serverName}://${user}127.0.0.1:${server.port}/${serverName === 'redis' ? '' : database}`
}

/** Runs a statement, and returns the number of rows. */
async function countRows(url: string, sql: string): Promise<number> {
  if (url.startsWith('mysql')) {
    const connection = await createConnection(url)
    const [rows] = await connection.query(sql)
    await connection.end()
    return (rows as unknown[]).length
  }
  const client = new pg.Client(url)
  await client.connect()
  const { rows } = await client.query(sql)
  await client.end()
  return rows.length
}

/** Three replicas run this command behind `holdfast run` at the same time, in one project. */
async function deploy(command: string, files: Files, url: string, lockUrl: string): Promise<void> {
  const line = `holdfast run migrate --wait 10m -- ${command}`
  const script = line.replace('holdfast', `node ${resolve('bin/holdfast.cjs')}`)
  const runReplica = createProject(files, { DATABASE_URL: url, HOLDFAST_URL: lockUrl })
  const results = await Promise.all([runReplica(script), runReplica(script), runReplica(script)])
  expect(results.filter(({ error }) => error !== null)).toEqual([])
}

/** Makes a project with these files, and returns a function that runs a command in it. */
function createProject(
  files: Files,
  variables: Files,
): (script: string) => Promise<{ error: unknown; text: string }> {
  // The project is inside of the folder of the tools, so that it finds them.
  const project = mkdtempSync(join(dirname(TOOLS), 'project-'))
  onTestFinished(() => rmSync(project, { recursive: true, force: true }))
  for (const [file, text] of Object.entries({ 'package.json': '{ "type": "module" }', ...files })) {
    mkdirSync(dirname(join(project, file)), { recursive: true })
    writeFileSync(join(project, file), text)
  }
  const PATH = [resolve('node_modules/.bin'), dirname(process.execPath), process.env['PATH']].join(
    delimiter,
  )
  const env = { ...process.env, PATH, ...variables, NODE_ENV: 'production' }
  return (script) =>
    new Promise((resolve) =>
      execFile('sh', ['-c', script], { cwd: project, env }, (error, out, err) =>
        resolve({ error, text: out + err }),
      ),
    )
}

describe.each([
  ['postgres', 'postgres'],
  ['postgres', 'redis'],
  ['mysql', 'mysql'],
] as const)('a migration of %s at deploy, with the lock on %s', (serverName, lockServer) => {
  test.skipIf(!isAvailable(serverName)).each(Object.entries(MIGRATORS))(
    '%s',
    async (tool, [command, files]) => {
      const name = `${tool}_${lockServer}`.toLowerCase()
      await countRows(
        await getDatabaseUrl(serverName, serverName === 'mysql' ? '' : 'postgres'),
        `CREATE DATABASE ${name}`,
      )
      const url = await getDatabaseUrl(serverName, name)
      await deploy(command, files(serverName), url, await getDatabaseUrl(lockServer, name))
      expect(await countRows(url, 'SELECT * FROM account')).toBe(1)
    },
  )
})

/** Commands that make a database match its schema, and drop the rest. */
const PUSHES: Readonly<
  Record<
    'Prisma' | 'Drizzle',
    readonly [command: string, files: (dialect: keyof typeof DIALECTS, line: string) => Files]
  >
> = {
  Prisma: [
    'npx prisma db push --accept-data-loss',
    (dialect, line) => ({
      'prisma.config.js': `export default { schema: 'schema.prisma', datasource: { url: process.env.DATABASE_URL }, ${line} }`,
      'schema.prisma': `datasource db {\n  provider = "${DIALECTS[dialect].prisma}"\n}\nmodel account {\n  id Int @id\n}\n`,
    }),
  ],
  Drizzle: [
    'npx drizzle-kit push --force',
    (dialect, line) => {
      const [core, table] =
        dialect === 'mysql' ? ['mysql-core', 'mysqlTable'] : ['pg-core', 'pgTable']
      return {
        'drizzle.config.js': `export default {
          dialect: '${DIALECTS[dialect].prisma}', schema: './schema.js', dbCredentials: { url: process.env.DATABASE_URL }, ${line} }`,
        'schema.js': `import { ${table}, text } from 'drizzle-orm/${core}'
          export const account = ${table}('account', { name: text() })`,
      }
    },
  ],
}

describe.each([
  ['Prisma', 'mysql', 'prisma-external-tables'],
  ['Drizzle', 'mysql', 'drizzle-tables-filter'],
  ['Prisma', 'postgres', ''],
  ['Drizzle', 'postgres', ''],
  ['Drizzle', 'postgres', 'drizzle-schema-filter'],
] as const)('%s pushes its schema to %s', (tool, serverName, id) => {
  test.skipIf(!isAvailable(serverName))(
    `and leaves locks and fencing tokens alone${id && `, with ${id}`}`,
    async () => {
      const line = id && readSnippet(id)
      const name = `push_${tool}_${line.length}`.toLowerCase()
      await countRows(
        await getDatabaseUrl(serverName, serverName === 'mysql' ? '' : 'postgres'),
        `CREATE DATABASE ${name}`,
      )
      const url = await getDatabaseUrl(serverName, name)
      await countRows(url, sqlGuard(serverName).schema)
      await closeAfterTest(connect(url)).acquire('a', { ttl: '10m' })
      const [command, files] = PUSHES[tool]
      expect(
        await createProject(files(serverName, line), { DATABASE_URL: url })(command),
      ).toMatchObject({
        error: null,
      })
      expect(await countRows(url, 'SELECT * FROM account')).toBe(0)
      expect(await closeAfterTest(connect(url)).tryAcquire('a')).toBeUndefined()
      await countRows(
        url,
        `SELECT * FROM ${serverName === 'mysql' ? 'holdfast_fencing_tokens' : 'holdfast.fencing_tokens'}`,
      )
    },
  )
})

test.skipIf(!isAvailable('mongodb'))(
  'a migration of MongoDB at deploy: migrate-mongo',
  async () => {
    const url = await getDatabaseUrl('mongodb', 'shop')
    await deploy('npx migrate-mongo up', MONGO_FILES, url, url)
  },
)
