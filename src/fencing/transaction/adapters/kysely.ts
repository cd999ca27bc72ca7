/** Transactions of Kysely on a pool of `pg` or `mysql2`. */

import { ArgumentTypeError } from '../../../errors/errors.ts'
import { describeValue } from '../../../util/describe-value.ts'
import type { SqlRows } from '../../sql.ts'
import type { ServerDialect } from '../dialects.ts'
import type { StatementGate } from '../statement-gate.ts'
import type { Adapter } from './adapter.ts'
import {
  detectPoolDialect,
  ignoreConnectionError,
  type Pool,
  type PooledConnection,
} from './pool.ts'

export interface Kysely {
  readonly isTransaction: boolean
  withPlugin(plugin: object): Kysely
  withoutPlugins(): Kysely
  deleteFrom(table: string): { where(...args: unknown[]): { compile(): { sql: string } } }
  transaction(): { execute(fn: (tx: Kysely) => Promise<void>): Promise<void> }
  executeQuery(query: object): Promise<{ readonly rows: SqlRows }>
}

interface OperationNode {
  readonly kind: string
  readonly sqlFragments?: readonly string[]
  readonly temporary?: boolean
}

interface PgPool {
  on(event: 'acquire', listener: (client: PooledConnection) => void): unknown
  on(event: 'release', listener: (error: unknown, client: PooledConnection) => void): unknown
}

/** Goes by the generated SQL, because a bundler may rename Kysely's classes. */
export function detectKyselyDialect(db: Kysely): ServerDialect | undefined {
  const { sql } = db.withoutPlugins().deleteFrom('a').where('a', '=', 1).compile()
  if (sql.includes('$1')) return 'postgres'
  return sql.includes('`') ? 'mysql' : undefined
}

export function adaptKysely(dialect: ServerDialect, db: Kysely, pool: unknown): Adapter {
  // `mysql2` listens for the errors of its pooled connections.
  if (dialect === 'postgres') listenForErrors(pool)
  return {
    source: pool ?? db,
    isFullyGated: true,
    transact: (use, gate) =>
      db.transaction().execute((tx) =>
        use({
          query: async (sql, params) =>
            (await tx.withoutPlugins().executeQuery(compileRaw(sql, params))).rows,
          lend: (fn) => fn(addGate(tx, gate)),
        }),
      ),
  }
}

/** Equivalent to Kysely's `CompiledQuery.raw`. */
function compileRaw(sql: string, parameters: unknown[]): object {
  const query = { kind: 'RawNode', sqlFragments: [sql], parameters: [] }
  return { sql, parameters, query, queryId: { queryId: 'holdfast' } }
}

/** A plugin sees each query as it is compiled. `executeQuery` also takes a compiled one. */
function addGate(tx: Kysely, gate: StatementGate): Kysely {
  const gated = tx.withPlugin({
    transformQuery({ node }: { node: OperationNode }) {
      gate.assertAllowed(describeNode(node))
      return node
    },
    transformResult: ({ result }: { result: unknown }) => result,
  })
  return gate.interceptMethods(gated, (key, call, args) => {
    if (key === 'executeQuery') return gate.pass(args[0], call)
    const result = call() as Partial<Kysely> | undefined
    // Methods such as `withoutPlugins` return another view of the transaction.
    return result?.isTransaction ? addGate(result as Kysely, gate) : result
  })
}

/** Returns the first words of a statement, such as `Create` for a `CreateTableNode`. */
function describeNode({ kind, sqlFragments, temporary }: OperationNode): string {
  return sqlFragments?.[0] ?? `${/^.[a-z]*/.exec(kind)?.[0]}${temporary ? ' temporary' : ''}`
}

const watchedPools = new WeakSet<object>()

/**
 * Gives each checked-out client of a `pg` pool an `error` listener. Kysely adds none, and keeps its
 * clients private, so the idle timeout would end the process.
 */
function listenForErrors(pool: unknown): void {
  if (detectPoolDialect(Object(pool) as Pool) !== 'postgres')
    throw new ArgumentTypeError(
      `postgresGuard also needs the pg pool of Kysely's dialect, but pool is ` +
        `${describeValue(pool)}; call postgresGuard(db, { pool })`,
    )
  const pgPool = pool as PgPool
  if (watchedPools.has(pgPool)) return
  watchedPools.add(pgPool)
  pgPool.on('acquire', (client) => client.on('error', ignoreConnectionError))
  pgPool.on('release', (_error, client) => client.off('error', ignoreConnectionError))
}
