/** The clients that a transaction guard supports, behind one interface. */
import { sql as drizzleSql } from 'drizzle-orm'
import { drizzle as drizzleMysql } from 'drizzle-orm/mysql2'
import { drizzle as drizzlePostgres } from 'drizzle-orm/node-postgres'
import { CompiledQuery, Kysely, MysqlDialect, PostgresDialect } from 'kysely'
import mysql from 'mysql2'
import pg from 'pg'
import { onTestFinished } from 'vitest'
import type { TransactionGuard, TransactionGuardOptions } from '../../../src/fencing/index.ts'
import { mysqlGuard, postgresGuard } from '../../../src/fencing/index.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'

export type Execute = (sql: string) => Promise<unknown>

export interface Client {
  /** Passes its function the means to run a statement on `tx`. */
  readonly guard: TransactionGuard<Execute>
  /** Runs a statement on the pool, and returns its rows. */
  query(sql: string): Promise<unknown>
  /** Counts the `error` listeners of the pool and its connections. */
  countListeners(): number
}

/** Opens a pool of one connection, without any `error` listener. */
export type OpenClient = (url: string, options?: TransactionGuardOptions) => Client

function adapt<Tx>(
  { transaction, schema }: TransactionGuard<Tx>,
  execute: (tx: Tx, sql: string) => PromiseLike<unknown>,
): TransactionGuard<Execute> {
  return {
    schema,
    transaction: (lease, fn) => transaction(lease, (tx) => fn(async (sql) => execute(tx, sql))),
  }
}

function sumListeners(emitters: NodeJS.EventEmitter[]): number {
  return emitters.reduce((sum, emitter) => sum + emitter.listenerCount('error'), 0)
}

type CreateGuard<Pool> = (pool: Pool, options?: TransactionGuardOptions) => Client['guard']

function onPg(createGuard: CreateGuard<pg.Pool>): OpenClient {
  return (url, options) => {
    const pool = closeAfterTest(new pg.Pool({ connectionString: url, max: 1 }))
    const emitters: NodeJS.EventEmitter[] = [pool]
    pool.on('connect', (client) => emitters.push(client))
    return {
      guard: createGuard(pool, options),
      query: async (sql) => (await pool.query(sql)).rows,
      countListeners: () => sumListeners(emitters),
    }
  }
}

function onMysql2(createGuard: CreateGuard<mysql.Pool>): OpenClient {
  return (url, options) => {
    const pool = mysql.createPool({ uri: url, connectionLimit: 1 })
    onTestFinished(() => pool.promise().end())
    const emitters: NodeJS.EventEmitter[] = [pool]
    pool.on('connection', (connection) => emitters.push(connection))
    return {
      guard: createGuard(pool, options),
      query: async (sql) => (await pool.promise().query(sql))[0],
      countListeners: () => sumListeners(emitters),
    }
  }
}

export const POSTGRES_CLIENTS: Readonly<Record<string, OpenClient>> = {
  pg: onPg((pool, options) => adapt(postgresGuard(pool, options), (tx, sql) => tx.query(sql))),
  Drizzle: onPg((pool, options) =>
    adapt(postgresGuard(drizzlePostgres(pool), options), (tx, sql) =>
      tx.execute(drizzleSql.raw(sql)),
    ),
  ),
  Kysely: onPg((pool, options) =>
    adapt(
      postgresGuard(new Kysely<object>({ dialect: new PostgresDialect({ pool }) }), options),
      (tx, sql) => tx.executeQuery(CompiledQuery.raw(sql)),
    ),
  ),
}

export const MYSQL_CLIENTS: Readonly<Record<string, OpenClient>> = {
  mysql2: onMysql2((pool, options) =>
    adapt(mysqlGuard(pool.promise(), options), (tx, sql) => tx.query(sql)),
  ),
  Drizzle: onMysql2((pool, options) =>
    adapt(mysqlGuard(drizzleMysql(pool), options), (tx, sql) => tx.execute(drizzleSql.raw(sql))),
  ),
  Kysely: onMysql2((pool, options) =>
    adapt(
      mysqlGuard(new Kysely<object>({ dialect: new MysqlDialect({ pool }) }), options),
      (tx, sql) => tx.executeQuery(CompiledQuery.raw(sql)),
    ),
  ),
}
