/** Transactions on a pool of `pg` or `mysql2`. */

import type { SqlRows } from '../../sql.ts'
import type { ServerDialect } from '../dialects.ts'
import type { StatementGate } from '../statement-gate.ts'
import type { Adapter, OpenTransaction } from './adapter.ts'
import { inlineParams } from './inline-params.ts'

export interface PooledConnection {
  query(statement: string | object, params?: unknown[]): Promise<unknown>
  execute(statement: object, params?: unknown[]): Promise<unknown>
  on(event: 'error', listener: () => void): this
  off(event: 'error', listener: () => void): this
  release(shouldDestroy?: boolean): void
  destroy(): void
}

export interface Pool {
  readonly totalCount?: number
  readonly releaseConnection?: unknown
  /** The callback pool behind a promise pool of `mysql2`. */
  readonly pool?: Pool
  /** Only a callback pool of `mysql2` has it. */
  promise?(): Pool
  connect(): Promise<PooledConnection>
  getConnection(): Promise<PooledConnection>
}

/** Calls `fn` with the transaction object of a client that is built on `connection`. */
type Lend = <T>(
  connection: PooledConnection,
  fn: (tx: unknown) => Promise<T>,
  gate: StatementGate,
) => Promise<T>

export function detectPoolDialect(pool: Pool): ServerDialect | undefined {
  if (typeof pool.totalCount === 'number') return 'postgres'
  return typeof (pool.pool ?? pool).releaseConnection === 'function' ? 'mysql' : undefined
}

export function adaptPool(
  dialect: ServerDialect,
  anyPool: Pool,
  lend: Lend = (connection, fn) => fn(connection),
): Adapter {
  const isPostgres = dialect === 'postgres'
  const pool = anyPool.promise?.() ?? anyPool
  return {
    source: pool.pool ?? pool,
    isFullyGated: true,
    isBare: true,
    async transact(use, gate) {
      const connection = await (isPostgres ? pool.connect() : pool.getConnection())
      let isBroken = false
      connection.on('error', ignoreConnectionError)
      try {
        await use({
          ...(isPostgres ? getPgQueries(connection) : getMysql2Queries(connection)),
          lend: (fn) => lend(gate.wrapConnection(connection), fn, gate),
        })
      } catch (error) {
        await connection.query('ROLLBACK').catch(() => (isBroken = true))
        throw error
      } finally {
        connection.off('error', ignoreConnectionError)
        if (isBroken && !isPostgres) connection.destroy()
        else connection.release(isBroken)
      }
    },
  }
}

/** Without a listener, a closed connection ends the process. The next statement reports it. */
export function ignoreConnectionError(): void {}

type Queries = Omit<OpenTransaction, 'lend'>

function getPgQueries(connection: PooledConnection): Queries {
  return {
    query: async (sql, params) => ((await connection.query(sql, params)) as { rows: SqlRows }).rows,
    async queryAll(statements) {
      const sql = statements.map((each) => inlineParams('postgresParameter', each)).join('; ')
      return ((await connection.query(sql)) as { rows: SqlRows }[]).map(({ rows }) => rows)
    },
  }
}

/** `mysql2` does not pipeline, and its option `multipleStatements` is off by default. */
function getMysql2Queries(connection: PooledConnection): Queries {
  return {
    async query(sql, params) {
      const statement = { sql, rowsAsArray: false, nestTables: false }
      return ((await connection.query(statement, params)) as [SqlRows])[0]
    },
  }
}
