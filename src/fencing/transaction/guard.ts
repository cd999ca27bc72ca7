/** Fenced transactions on the application's own PostgreSQL or MySQL pool. */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { InternalLease, Lease, MultiLease } from '../../core/lease/lease.ts'
import { ArgumentTypeError } from '../../errors.ts'
import type { Duration } from '../../util/duration.ts'
import { Log } from '../../util/log.ts'
import { checkFunction } from '../../util/validate.ts'
import { resolveIdleTimeoutMs } from '../idle-timeout.ts'
import { parseGuardOptions, sqlGuard } from '../sql.ts'
import type { Holder } from '../token-rule.ts'
import { validateHolder } from '../token-rule.ts'
import type { ServerDialect } from './connection.ts'
import { createConnectionProvider } from './connection.ts'
import { TRANSACTION_DIALECTS } from './dialects.ts'
import { FencedTransaction } from './fenced-transaction.ts'

/**
 * Runs transactions that reject a stale lock holder. Create one with {@link postgresGuard} or
 * {@link mysqlGuard}.
 *
 * @typeParam Tx - What the function of a transaction receives: a connection of the pool, or a
 *   transaction of Drizzle or Kysely.
 */
export interface TransactionGuard<Tx> {
  /**
   * Begins a transaction, checks the lease's fencing tokens, calls `fn`, and commits. If `fn`
   * throws, it rolls back. No later holder passes the check until the transaction has ended.
   *
   * The `run` of this lease waits for the transaction. If that is its last one and commits, `run`
   * resolves even if the lease was lost. The `run` of another lock around it does neither.
   *
   * Only statements on `tx` are fenced. Do not commit, roll back or release `tx`, and do not nest
   * these calls: pass `tx` down. On MySQL, do not run DDL, which commits implicitly.
   *
   * @param lease - A lease on one or several names, or a {@link Holder} from another process.
   * @param fn - Reads and writes through `tx`, which works only until `fn` has settled.
   * @returns The result of `fn`, once the database has confirmed the commit.
   * @throws `StaleFencingTokenError` if a later holder has committed. `fn` is not called.
   * @throws `LeaseLostError` if the lease was released, or lost before its first commit. `fn` is
   *   not called.
   * @throws `HoldfastError` with code `UNAVAILABLE` if the connection was closed before the commit,
   *   as after `idleTimeout`. Nothing was written.
   * @throws `HoldfastError` with code `ROLLED_BACK` if the database has rolled back after an error
   *   that `fn` caught.
   * @throws `HoldfastError` with code `UNKNOWN` if the reply to the commit was lost, or a script
   *   or procedure in `fn` has ended the transaction. It may have committed.
   * @throws `HoldfastError` with code `PERMISSION_DENIED` if the guard cannot create or use its
   *   table. The message has the SQL.
   * @throws `TypeError` if an argument is invalid, if `fn` tries to end the transaction, or if
   *   the call is nested in a transaction of the same lock.
   * @throws Any error of `fn` or of the driver.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   * import { postgresGuard } from 'holdfast/fencing'
   * import { Pool } from 'pg'
   *
   * const guard = postgresGuard(new Pool())
   * await connect().run(['account:7', 'account:8'], (lease) =>
   *   guard.transaction(lease, async (tx) => {
   *     await tx.query('UPDATE account SET balance = balance - 30 WHERE id = 7')
   *     await tx.query('UPDATE account SET balance = balance + 30 WHERE id = 8')
   *   }),
   * )
   * ```
   */
  transaction<T>(
    this: void,
    lease: Lease | MultiLease | Holder,
    fn: (tx: Tx) => T | PromiseLike<T>,
  ): Promise<T>
  /**
   * The idempotent statement that creates the guard's table. If the table is missing, the guard
   * runs it, and warns with `HOLDFAST_FENCING_TABLE_CREATED`. Put it in a migration to avoid both.
   * `sqlGuard('postgres').schema` and `sqlGuard('mysql').schema` are the same, and need no pool.
   */
  readonly schema: string
}

/** Options for {@link postgresGuard} and {@link mysqlGuard}. */
export interface TransactionGuardOptions {
  /**
   * How long a transaction may be idle between two statements before the database rolls it back
   * and closes its connection. This limits how long a paused holder blocks the next one. Numbers
   * are milliseconds, above 0. MySQL rounds up to seconds. `Infinity` sets no timeout, and a
   * shorter timeout of the server stays in effect.
   *
   * @defaultValue The lease's TTL. For a holder without one, such as a detached lease, 15 seconds.
   */
  readonly idleTimeout?: Duration | undefined
  /**
   * For {@link postgresGuard} only: the schema of the guard's table, for a role that cannot use the
   * schema `holdfast`. See {@link SqlGuardOptions.schema}.
   *
   * @defaultValue `'holdfast'`
   */
  readonly schema?: string | undefined
}

/**
 * A pool of `pg` or `mysql2`, or a Drizzle database or a Kysely instance on such a pool.
 *
 * @typeParam Tx - The type of its connections or transactions, which is inferred.
 */
export type GuardedDatabase<Tx> =
  | { readonly totalCount: number; connect(): Promise<Tx>; connect(callback: never): void }
  | { getConnection(): Promise<Tx> }
  | { promise(): { getConnection(): Promise<Tx> } }
  | { readonly _: object; transaction(fn: (tx: Tx) => Promise<never>): Promise<unknown> }
  | { transaction(): { execute(fn: (tx: Tx) => Promise<never>): Promise<unknown> } }

/**
 * Creates a guard for data in PostgreSQL, whose transactions reject a stale lock holder. The lock
 * itself may be on any backend. The guard stores its tokens in the table `holdfast.fencing_tokens`,
 * which it creates if it is missing.
 *
 * @param db - A pool of `pg`, or Drizzle or Kysely on such a pool. For other drivers and ORMs, use
 *   {@link sqlGuard}.
 * @param options - See {@link TransactionGuardOptions}.
 * @returns The guard. It does not connect until its first transaction.
 * @throws `TypeError` if `db` is a single client, a transaction, or uses another driver.
 * @throws `TypeError` or `RangeError` if an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { postgresGuard } from 'holdfast/fencing'
 * import { Pool } from 'pg'
 *
 * const locks = connect('redis://localhost')
 * const guard = postgresGuard(new Pool({ connectionString: 'postgres://localhost' }))
 * await locks.run('account:7', (lease) =>
 *   guard.transaction(lease, async (tx) => {
 *     await tx.query('UPDATE account SET balance = balance - 30 WHERE id = 7')
 *   }),
 * )
 * ```
 */
export function postgresGuard<Tx>(
  db: GuardedDatabase<Tx>,
  options: TransactionGuardOptions = {},
): TransactionGuard<Tx> {
  return createGuard('postgres', db, options)
}

/**
 * Creates a guard for data in InnoDB tables of MySQL or MariaDB, whose transactions reject a stale
 * lock holder. The lock itself may be on any backend. The guard stores its tokens in the table
 * `holdfast_fencing_tokens`, which it creates if it is missing.
 *
 * @param db - A pool of `mysql2`, or Drizzle or Kysely on such a pool. The connections of a callback
 *   pool are passed on with their promise API. For other drivers and ORMs, use {@link sqlGuard}.
 * @param options - See {@link TransactionGuardOptions}.
 * @returns The guard. It does not connect until its first transaction.
 * @throws `TypeError` if `db` is a single connection, a transaction, or uses another driver.
 * @throws `TypeError` or `RangeError` if an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { mysqlGuard } from 'holdfast/fencing'
 * import { createPool } from 'mysql2/promise'
 *
 * const locks = connect('redis://localhost')
 * const guard = mysqlGuard(createPool('mysql://localhost/shop'))
 * await locks.run('account:7', (lease) =>
 *   guard.transaction(lease, async (tx) => {
 *     await tx.query('UPDATE account SET balance = balance - 30 WHERE id = 7')
 *   }),
 * )
 * ```
 */
export function mysqlGuard<Tx>(
  db: GuardedDatabase<Tx>,
  options: TransactionGuardOptions = {},
): TransactionGuard<Tx> {
  return createGuard('mysql', db, options)
}

function createGuard<Tx>(
  dialect: ServerDialect,
  db: unknown,
  options: TransactionGuardOptions,
): TransactionGuard<Tx> {
  const provideConnection = createConnectionProvider(dialect, db)
  const configuredMs = parseGuardOptions(dialect, options).idleTimeoutMs
  // On PostgreSQL, the check of the token also sets the idle timeout.
  const tokenGuard = sqlGuard(dialect, dialect === 'postgres' ? options : {})
  const enclosingTransactions = new AsyncLocalStorage<readonly TransactionScope[]>()
  return {
    schema: tokenGuard.schema,
    async transaction(lease, fn) {
      checkFunction(fn, 'transaction(lease, fn)')
      const internal = Object(lease) as Partial<InternalLease>
      // One order for all transactions keeps them from deadlocking on the rows of the tokens.
      const holders = internal.parts?.toSorted((a, b) => (a.name < b.name ? -1 : 1)) ?? [
        lease as Holder,
      ]
      const fullNames = holders.map((holder) => validateHolder(holder).fullName)
      const enclosing = enclosingTransactions.getStore() ?? []
      assertNotNested(fullNames, enclosing)
      const [first] = holders as [Holder]
      const end = internal.beginTransaction?.()
      const plan = {
        dialect: TRANSACTION_DIALECTS[dialect],
        tokenGuard,
        holders,
        lockName: first.name,
        idleTimeoutMs:
          configuredMs === Infinity ? Infinity : resolveIdleTimeoutMs(first, configuredMs),
        log: internal.parts?.[0]?.log ?? new Log(),
        // Nothing can commit any more, so `run` need not wait for a function that hangs.
        onAborted: () => end?.(false),
      }
      const scope = { fullNames, isOpen: true }
      let hasCommitted = false
      try {
        const value = await provideConnection((connection) =>
          new FencedTransaction(connection, plan).run((tx) =>
            enclosingTransactions.run(
              [...enclosing.filter(({ isOpen }) => isOpen), scope],
              fn,
              tx as Tx,
            ),
          ),
        )
        hasCommitted = true
        return value
      } finally {
        scope.isOpen = false
        end?.(hasCommitted)
      }
    },
  }
}

interface TransactionScope {
  readonly fullNames: readonly string[]
  readonly isOpen: boolean
}

/** A nested transaction would wait for the row lock of the enclosing one, which waits for it. */
function assertNotNested(
  fullNames: readonly string[],
  enclosing: readonly TransactionScope[],
): void {
  const lockedNames = enclosing.flatMap((scope) => (scope.isOpen ? scope.fullNames : []))
  const name = fullNames.find((fullName) => lockedNames.includes(fullName))
  if (name !== undefined)
    throw new ArgumentTypeError(
      `a guarded transaction of "${name}" is already open around this call, so another one ` +
        'would deadlock; pass its tx down instead',
    )
}
