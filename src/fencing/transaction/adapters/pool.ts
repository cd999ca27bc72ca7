/** Transactions on a pool of `pg` or `mysql2`. */
import type { SqlRows } from '../../sql.ts'
import type { ServerDialect } from '../dialects.ts'
import type { StatementGate } from '../statement-gate.ts'
import type { Adapter } from './adapter.ts'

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
    async transact(use, gate) {
      const connection = await (isPostgres ? pool.connect() : pool.getConnection())
      let isBroken = false
      connection.on('error', ignoreConnectionError)
      try {
        await connection.query('BEGIN')
        await use({
          query: (sql, params) => (isPostgres ? queryPg : queryMysql2)(connection, sql, params),
          lend: (fn) => lend(gate.wrapConnection(connection), fn, gate),
        })
        await connection.query('COMMIT')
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

async function queryPg(connection: PooledConnection, sql: string, params: unknown[]) {
  return ((await connection.query(sql, params)) as { rows: SqlRows }).rows
}

async function queryMysql2(connection: PooledConnection, sql: string, params: unknown[]) {
  const statement = { sql, rowsAsArray: false, nestTables: false }
  return ((await connection.query(statement, params)) as [SqlRows])[0]
}
