/** Transactions of a client that the application has adapted. */

import { ArgumentTypeError } from '../../../errors/errors.ts'
import type { SqlRows } from '../../sql.ts'
import type { ServerDialect } from '../dialects.ts'
import type { Adapter, OpenTransaction } from './adapter.ts'
import { inlineParams } from './inline-params.ts'
import { queryUnlessPostgresJs3 } from './postgres-js-3.ts'
import { isPostgresJsTransaction, pipeline } from './postgres-js.ts'

/**
 * Lets {@link postgresGuard} or {@link mysqlGuard} use an SQL client that is not built in, such as
 * Knex, TypeORM, MikroORM or postgres.js 4.
 *
 * The client must keep the connection until the function that `transact` receives has settled.
 * Sequelize does not after a deadlock on MySQL, so use {@link sqlGuard} with it.
 * An adapter for Drizzle is not safe either: pass its database to the guard.
 *
 * The guard commits before that function resolves. If the client then writes, as in a commit hook,
 * the database refuses the write, and the transaction rejects with the code `UNKNOWN`.
 *
 * @typeParam Tx - The client's transaction object.
 *
 * @example
 * ```ts
 * import { postgresGuard } from 'holdfast/fencing'
 * import type { DataSource, EntityManager } from 'typeorm'
 *
 * export const createGuard = (dataSource: DataSource) =>
 *   postgresGuard<EntityManager>({
 *     transact: (fn) => dataSource.transaction(fn),
 *     query: (tx, sql) => tx.query(sql),
 *   })
 * ```
 */
export interface SqlAdapter<Tx> {
  /**
   * Calls `fn` in a new transaction. Commits if it resolves, and rolls back if it rejects.
   *
   * @param fn - Takes the client's transaction object.
   * @returns A promise that settles when the transaction has ended.
   */
  transact(fn: (tx: Tx) => Promise<void>): PromiseLike<unknown>
  /**
   * Runs one of the guard's statements in a transaction.
   *
   * @param tx - What `transact` has passed to its function.
   * @param sql - SQL without placeholders. On PostgreSQL, it may consist of several statements.
   * @returns The rows, as an array of objects, if the statement has any.
   */
  query(tx: Tx, sql: string): PromiseLike<unknown>
  /**
   * Writes the changes that the client would otherwise keep until its commit, as MikroORM does.
   * The guard calls it when the function of `guard.transaction` has returned.
   *
   * @param tx - What that function has received.
   * @returns A promise that resolves when the changes are written. A rejection rolls back.
   */
  flush?(tx: Tx): PromiseLike<unknown>
}

export function adaptCustom(dialect: ServerDialect, adapter: SqlAdapter<object>): Adapter {
  if (typeof adapter.transact !== 'function' || typeof adapter.query !== 'function')
    throw new ArgumentTypeError('an adapter needs two functions: transact(fn) and query(tx, sql)')
  return {
    source: adapter,
    isFullyGated: false,
    flush: (tx) => adapter.flush?.(tx as object),
    transact: (use, gate) =>
      adapter.transact((tx) => {
        const query: OpenTransaction['query'] = async (...statement) => {
          const text = inlineParams(dialect, statement)
          return lowerCaseColumns(await queryUnlessPostgresJs3(tx, () => adapter.query(tx, text)))
        }
        return use({
          query,
          queryAll:
            dialect === 'postgres' && isPostgresJsTransaction(tx) ? pipeline(query) : undefined,
          lend: async (fn) => fn(gate.wrapUnknown(tx)),
        })
      }),
  }
}

/** A client may rename the guard's columns, as postgres.js does with its `pascal` transform. */
export function lowerCaseColumns(rows: unknown): SqlRows {
  if (!Array.isArray(rows)) return rows as SqlRows
  return rows.map((row: unknown) =>
    Object.fromEntries(
      Object.entries(Object(row)).map(([name, value]) => [name.toLowerCase(), value]),
    ),
  )
}
