/**
 * One interface to the pools of `pg` and `mysql2`, and to Drizzle and Kysely on top of them. The
 * guard begins and ends each transaction itself. An ORM only supplies the object that the caller's
 * function receives, because its own commit does not report a rollback reliably.
 */
import { ArgumentTypeError } from '../../errors.ts'
import { describeValue } from '../../util/format.ts'
import type { SqlQuery, SqlRows } from '../sql.ts'
import type { StatementGate } from './statement-gate.ts'

export type ServerDialect = 'postgres' | 'mysql'

/** A connection that is checked out of the application's pool. */
export interface Connection {
  /** Runs one of the guard's own statements. */
  readonly query: SqlQuery<Promise<SqlRows>>
  /** Calls `fn` with the client's transaction object, whose statements pass through `gate`. */
  lend<T>(gate: StatementGate, fn: (tx: unknown) => Promise<T>): Promise<T>
  /** Keeps the pool from using the connection again. */
  discard(): void
  /** Sets the listener for the end of the connection. Kysely on `mysql2` does not report that. */
  onClosed(listener: () => void): void
}

/** Checks out a connection, calls `use`, and returns the connection to the pool. */
export type ConnectionProvider = <T>(use: (connection: Connection) => Promise<T>) => Promise<T>

interface PooledClient {
  query(statement: string | object, params: unknown[]): Promise<unknown>
  on(event: 'error', listener: () => void): unknown
  off(event: 'error', listener: () => void): unknown
  release(shouldDestroy?: boolean): void
  destroy(): void
}

interface Pool {
  readonly totalCount?: number
  readonly releaseConnection?: unknown
  /** Only a callback pool of `mysql2` has it. */
  promise?(): Pool
  connect(): Promise<PooledClient>
  getConnection(): Promise<PooledClient>
}

interface DrizzleSession {
  readonly client?: Pool
  transaction<T>(fn: (tx: unknown) => Promise<T>): Promise<T>
}

interface KyselyConnection {
  readonly executeQuery: (query: object) => Promise<{ readonly rows: SqlRows }>
}

interface Kysely {
  readonly isTransaction: boolean
  getExecutor(): {
    provideConnection<T>(use: (connection: KyselyConnection) => Promise<T>): Promise<T>
  }
  withPlugin(plugin: object): Kysely
  withoutPlugins(): Kysely
  deleteFrom(table: string): { where(...args: unknown[]): { compile(): { sql: string } } }
  transaction(): { execute: DrizzleSession['transaction'] }
}

/** The protocol layer of a `pg` client. */
interface PgWire {
  emit: (event: string, ...args: unknown[]) => boolean
}

const DRIVERS = { postgres: 'pg', mysql: 'mysql2' }

/** @throws `TypeError` unless `db` is a pool of the dialect's driver, or an ORM on such a pool. */
export function createConnectionProvider(dialect: ServerDialect, db: unknown): ConnectionProvider {
  const { session, getExecutor } = Object(db) as Partial<Kysely> & { session?: DrizzleSession }
  const pool = Object(session?.client ?? db) as Pool
  const actual = getExecutor ? detectKyselyDialect(db as Kysely) : detectPoolDialect(pool)
  if (actual === undefined) throw createUnsupportedError(dialect, db)
  if (actual !== dialect)
    throw new ArgumentTypeError(
      `${dialect}Guard got a database on ${DRIVERS[actual]}; use ${actual}Guard`,
    )
  if (getExecutor) return provideFromKysely(dialect, db as Kysely)
  return provideFromPool(dialect, pool.promise?.() ?? pool, session)
}

function createUnsupportedError(dialect: ServerDialect, db: unknown): Error {
  return new ArgumentTypeError(
    `${dialect}Guard needs a pool of ${DRIVERS[dialect]}, or Drizzle or Kysely on such a pool, but ` +
      `got ${describeValue(db)}. Pass the pool or the database, not a single connection or a ` +
      'transaction. For another driver or ORM, use sqlGuard.',
  )
}

function detectPoolDialect(pool: Pool): ServerDialect | undefined {
  if (typeof pool.totalCount === 'number') return 'postgres'
  return typeof pool.releaseConnection === 'function' ? 'mysql' : undefined
}

/** Goes by the generated SQL, because a bundler may rename Kysely's classes. */
function detectKyselyDialect(db: Kysely): ServerDialect | undefined {
  if (db.isTransaction) return undefined
  const { sql } = db.withoutPlugins().deleteFrom('a').where('a', '=', 1).compile()
  if (sql.includes('$1')) return 'postgres'
  return sql.includes('`') ? 'mysql' : undefined
}

function provideFromPool(
  dialect: ServerDialect,
  pool: Pool,
  drizzle: DrizzleSession | undefined,
): ConnectionProvider {
  const isPostgres = dialect === 'postgres'
  return async (use) => {
    const client = await (isPostgres ? pool.connect() : pool.getConnection())
    let isDiscarded = false
    // Without a listener, a closed connection ends the process. The next statement reports it.
    let onClosed = ignore
    const handleError = (): void => onClosed()
    client.on('error', handleError)
    try {
      return await use({
        async query(sql, params) {
          if (isPostgres) return ((await client.query(sql, params)) as { rows: SqlRows }).rows
          const statement = { sql, rowsAsArray: false, nestTables: false }
          return ((await client.query(statement, params)) as [SqlRows])[0]
        },
        lend(gate, fn) {
          if (!drizzle) return fn(gate.wrap(client))
          const session = Object.create(drizzle, { client: { value: gate.wrap(client) } })
          return (session as DrizzleSession).transaction(fn)
        },
        discard: () => void (isDiscarded = true),
        onClosed: (listener) => void (onClosed = listener),
      })
    } finally {
      client.off('error', handleError)
      if (isDiscarded && !isPostgres) client.destroy()
      else client.release(isDiscarded)
    }
  }
}

function ignore(): void {}

const NO_OP_PLUGIN = {
  transformQuery: ({ node }: { node: unknown }) => node,
  transformResult: ({ result }: { result: unknown }) => result,
}

function provideFromKysely(dialect: ServerDialect, db: Kysely): ConnectionProvider {
  return (use) =>
    db.getExecutor().provideConnection(async (connection) => {
      // `mysql2` listens for the errors of its pooled connections, and removes a closed one.
      const wire = dialect === 'postgres' ? await findPgWire(connection) : undefined
      let onClosed = ignore
      const stopCatching = wire && catchConnectionErrors(wire, () => onClosed())
      try {
        return await use({
          query: async (sql, params) =>
            (await connection.executeQuery(compileRaw(sql, params))).rows,
          lend(gate, fn) {
            // `withPlugin` returns a copy with its own executor, so `db` is not changed.
            const copy = db.withPlugin(NO_OP_PLUGIN)
            copy.getExecutor().provideConnection = (consume) => consume(gate.wrap(connection))
            return copy.transaction().execute(fn)
          },
          discard: () => void wire?.emit('error', new Error('the connection is unusable')),
          onClosed: (listener) => void (onClosed = listener),
        })
      } finally {
        stopCatching?.()
      }
    })
}

/** Equivalent to Kysely's `CompiledQuery.raw`. */
function compileRaw(sql: unknown, parameters: unknown[]): object {
  const query = { kind: 'RawNode', sqlFragments: [sql], parameters: [] }
  return { sql, parameters, query, queryId: { queryId: 'holdfast' } }
}

const pgWires = new WeakMap<KyselyConnection, PgWire>()

/**
 * Kysely keeps its pool and its clients private, and adds no `error` listener to them. But `pg`
 * passes its protocol layer to a custom query, such as a cursor. This one fails without any I/O.
 */
async function findPgWire(connection: KyselyConnection): Promise<PgWire> {
  if (!pgWires.has(connection)) {
    let resolve: (result: object) => void
    const handled = new Promise((resolveHandled) => (resolve = resolveHandled))
    const probe = Object.assign(handled, {
      text: '',
      callback: ignore,
      submit: () => new Error('nothing to send'),
      handleError(_: unknown, wire: PgWire) {
        pgWires.set(connection, wire)
        // With `query_timeout`, `pg` has replaced the callback with one that clears its timer.
        probe.callback()
        resolve({})
      },
    })
    // The prototype's method bypasses the application's query log, which expects SQL text.
    const { executeQuery } = Object.getPrototypeOf(connection) as KyselyConnection
    // Another driver fails in its own way, and gets the error below.
    await executeQuery.call(connection, compileRaw(probe, [])).catch(ignore)
  }
  const wire = pgWires.get(connection)
  if (!wire) throw createUnsupportedError('postgres', connection)
  return wire
}

const PG_FAILURE_EVENTS: ReadonlySet<string> = new Set(['error', 'errorMessage', 'end'])

/**
 * Catches what a `pg` client without an `error` listener throws when its connection is closed.
 *
 * @returns A function that stops catching.
 */
function catchConnectionErrors(wire: PgWire, onClosed: () => void): () => void {
  const { emit } = wire
  wire.emit = (event, ...args) => {
    if (event === 'end') onClosed()
    try {
      return emit.call(wire, event, ...args)
    } catch (error) {
      if (!PG_FAILURE_EVENTS.has(event)) throw error
      // The client is now unusable, so its next statement reports the failure.
      return true
    }
  }
  return () => void (wire.emit = emit)
}
