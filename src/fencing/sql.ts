/**
 * Fencing for data in an SQL database. The check is a statement in the caller's transaction, so it
 * commits or rolls back together with the caller's changes.
 *
 * The statement upserts the lock's row even if the token is stale. It returns the greatest
 * exclusive token (`x`) and the greatest token of any mode (`s`), which show whether the caller's
 * token was accepted. The row stays locked until the transaction ends, so no other holder can pass
 * the check before the commit. On PostgreSQL, the statement also limits how long the transaction
 * may be idle: see `idle-timeout.ts`.
 *
 * The guard never reads `checked_at`. It lets an operator delete the rows of unused names.
 */
import type { MultiLease } from '../core/lease/lease.ts'
import { ArgumentTypeError, BackendError, StaleFencingTokenError } from '../errors.ts'
import {
  DEFAULT_SCHEMA,
  SCHEMA_NAME_RULE,
  formatCreateSchema,
  getPostgresNamespace,
} from '../util/postgres-namespace.ts'
import { checkFunction, checkOneOf, checkOptionNames } from '../util/validate.ts'
import type { PostgresFencingOptions } from './idle-timeout.ts'
import { formatIdleTimeoutColumn, parseIdleTimeout, resolveIdleTimeoutMs } from './idle-timeout.ts'
import type { Holder, ValidatedHolder } from './token-rule.ts'
import { listHolders, validateHolder } from './token-rule.ts'
import { describeValue } from '../util/format.ts'

/** The databases that {@link sqlGuard} supports. `'mysql'` also covers MariaDB. */
export type SqlDialect = 'postgres' | 'sqlite' | 'mysql'

/** Options for `sqlGuard('postgres')`. */
export interface SqlGuardOptions extends PostgresFencingOptions {
  /**
   * The PostgreSQL schema of the guard's table, for a role that cannot use the schema `holdfast`.
   * In any other schema, the table is named `holdfast_fencing_tokens`. All guards of the same data
   * must use the same schema. The name is case-sensitive, with up to 63 letters, digits, `_` or `-`.
   *
   * @defaultValue `'holdfast'`
   */
  readonly schema?: string | undefined
}

const OPTION_NAMES: ReadonlySet<string> = new Set(['idleTimeout', 'schema'])

/** Validates the options of a guard, and returns them with `idleTimeout` in milliseconds. */
export function parseGuardOptions(
  dialect: SqlDialect,
  options: SqlGuardOptions,
): { readonly idleTimeoutMs: number | undefined; readonly schemaName: string } {
  checkOptionNames(options, OPTION_NAMES)
  const { idleTimeout, schema } = options
  if (dialect !== 'postgres' && schema !== undefined)
    throw new ArgumentTypeError(`schema is not supported for '${dialect}'; remove the option`)
  const schemaName = schema ?? DEFAULT_SCHEMA
  if (typeof schemaName !== 'string' || !SCHEMA_NAME_RULE.pattern.test(schemaName))
    throw new ArgumentTypeError(
      `schema is ${describeValue(schema)}; it must have ${SCHEMA_NAME_RULE.description}`,
    )
  return { idleTimeoutMs: parseIdleTimeout(idleTimeout), schemaName }
}

/** The result of a statement, as one object per row. */
export type SqlRows = readonly object[]

/**
 * Runs one of the guard's statements in your open transaction.
 *
 * - With `pg`: `(sql, params) => client.query(sql, params).then(({ rows }) => rows)`
 * - With `node:sqlite`: `(sql, params) => database.prepare(sql).all(...params)`
 *
 * @param sql - The statement, with placeholders in the style of the dialect.
 * @param params - The values of the placeholders.
 * @returns The rows, or a promise of them.
 */
export type SqlQuery<Result> = (sql: string, params: (string | bigint)[]) => Result

/**
 * Creates a guard that checks a holder's fencing token inside an SQL transaction, and rejects a
 * stale one. The lock itself may be on any backend.
 *
 * Use it for SQLite, and for transactions that a framework opens. Otherwise prefer `postgresGuard`
 * or `mysqlGuard`, which also run the transaction.
 *
 * @param dialect - The database. `'mysql'` also covers MariaDB, and is tested with MariaDB.
 * @param options - For `'postgres'` only. See {@link SqlGuardOptions}.
 * @returns The guard. Run its `schema` statement once before the first check.
 * @throws `TypeError` or `RangeError` if the dialect is unknown, or an option is invalid.
 *
 * @example
 * ```ts
 * import { DatabaseSync } from 'node:sqlite'
 * import { connect } from 'holdfast'
 * import { sqlGuard } from 'holdfast/fencing'
 *
 * const database = new DatabaseSync(':memory:')
 * const guard = sqlGuard('sqlite')
 * database.exec(guard.schema)
 * await connect().run('account:7', async (lease) => {
 *   database.exec('BEGIN IMMEDIATE')
 *   try {
 *     guard.check(lease, (sql, params) => database.prepare(sql).all(...params))
 *     // ... read and write, in this transaction
 *     database.exec('COMMIT')
 *   } catch (error) {
 *     database.exec('ROLLBACK')
 *     throw error
 *   }
 * })
 * ```
 */
export function sqlGuard(dialect: SqlDialect, options: SqlGuardOptions = {}): SqlGuard {
  return new SqlGuard(dialect, options)
}

interface DialectSyntax {
  /** The table that stores the fencing tokens. */
  readonly table: string
  /** Returns a single, idempotent statement that creates the table with these columns. */
  readonly formatCreateTable: (columns: string) => string
  /** Returns the placeholder for a parameter, such as `$1` or `?`. */
  readonly placeholder: (index: number) => string
  /** The column type of the lock name. */
  readonly nameColumnType: string
  /** The column type of `checked_at`. */
  readonly timeColumnType: string
  /** The expression for the server's time, independent of the session's time zone. */
  readonly currentTime: string
  /**
   * Whether names are sent hex-encoded, which is independent of the connection's charset. Otherwise
   * `José` would be two rows for a latin1 and a utf8mb4 connection, and a stale holder on one of
   * them would not be rejected.
   */
  readonly isNameHexEncoded: boolean
  /** Returns the upsert clause that applies these assignments to an existing row. */
  readonly formatUpsertClause: (assignments: string) => string
  /** Returns the expression for the value that the INSERT proposed for a column. */
  readonly formatInsertedValue: (column: 'x' | 's') => string
  /** Whether the INSERT returns the row. Otherwise a second statement reads it. */
  readonly hasReturning: boolean
}

const DEFAULT_TABLE_SYNTAX = {
  table: 'holdfast_fencing_tokens',
  formatCreateTable: (columns: string) =>
    `CREATE TABLE IF NOT EXISTS holdfast_fencing_tokens ${columns}`,
}

/**
 * Shows the engine of the MySQL table, which `schema` cannot ensure: the table may exist already,
 * and some servers substitute another engine with only a warning.
 *
 * Since MySQL 8, a query of `information_schema` would start the transaction's snapshot before the
 * guard has its row lock, so the holder could read stale data. The `ANSI` mode hides the engine, and
 * only MariaDB can override it for one statement.
 */
const SHOW_TABLE_SQL = `/*M! SET STATEMENT sql_mode = '' FOR */ SHOW CREATE TABLE ${DEFAULT_TABLE_SYNTAX.table}`

const POSTGRES_SQLITE_SYNTAX = {
  ...DEFAULT_TABLE_SYNTAX,
  nameColumnType: 'TEXT',
  isNameHexEncoded: false,
  formatUpsertClause: (assignments: string) =>
    `ON CONFLICT (name) DO UPDATE SET ${assignments} RETURNING x, s`,
  formatInsertedValue: (column: 'x' | 's') => `excluded.${column}`,
  hasReturning: true,
}

function createPostgresSyntax(schemaName: string): DialectSyntax {
  const { qualifier, setupLockKeySql } = getPostgresNamespace(schemaName)
  // By default, use holdfast's own schema. Some migration tools drop unknown tables from the
  // application's schemas, after which the guard would accept a stale holder.
  const table = `${qualifier}fencing_tokens`
  return {
    ...POSTGRES_SQLITE_SYNTAX,
    table,
    // The order of the default collation can change with the operating system, after which the
    // index misses rows.
    nameColumnType: 'TEXT COLLATE "C"',
    // Check for the table first, so that a role that may not create tables can run this statement
    // once the table exists.
    formatCreateTable: (columns) => `DO $$ BEGIN
  PERFORM pg_advisory_xact_lock(${setupLockKeySql});
  IF to_regclass('${table}') IS NOT NULL THEN RETURN; END IF;
  ${formatCreateSchema(schemaName)}
  CREATE TABLE ${table} ${columns};
END $$`,
    placeholder: (index) => `$${index}`,
    timeColumnType: 'TIMESTAMPTZ',
    currentTime: 'statement_timestamp()',
  }
}

const DIALECTS: Readonly<Record<SqlDialect, (schemaName: string) => DialectSyntax>> = {
  postgres: createPostgresSyntax,
  sqlite: () => ({
    ...POSTGRES_SQLITE_SYNTAX,
    placeholder: () => '?',
    timeColumnType: 'TEXT',
    currentTime: 'CURRENT_TIMESTAMP',
  }),
  mysql: () => ({
    ...DEFAULT_TABLE_SYNTAX,
    // The server's default engine may lack row locks, and the default row format of old servers
    // limits index keys to 767 bytes.
    formatCreateTable: (columns) =>
      `${DEFAULT_TABLE_SYNTAX.formatCreateTable(columns)} ENGINE = InnoDB ROW_FORMAT = DYNAMIC`,
    placeholder: () => '?',
    // `VARBINARY` compares lock names byte by byte. With a text type, many collations would treat
    // `a` and `A` as the same lock. A prefix and a name have up to 512 bytes each.
    nameColumnType: 'VARBINARY(1024)',
    // `TIMESTAMP` ends in 2038.
    timeColumnType: 'DATETIME',
    currentTime: 'UTC_TIMESTAMP()',
    isNameHexEncoded: true,
    formatUpsertClause: (assignments) => `ON DUPLICATE KEY UPDATE ${assignments}`,
    formatInsertedValue: (column) => `VALUES(${column})`,
    hasReturning: false,
  }),
}

/** Checks fencing tokens inside SQL transactions. Create one with {@link sqlGuard}. */
export class SqlGuard {
  /**
   * The statement that creates the guard's table if it does not exist. Run it once, in a migration
   * or at startup.
   */
  readonly schema: string
  /** Raises the stored tokens if the new token is accepted. */
  readonly #upsertSql: string
  /** Reads the stored tokens, in dialects whose upsert cannot return them. */
  readonly #selectSql: string | undefined
  readonly #isNameHexEncoded: boolean
  /** `Infinity` if the guard sets no timeout, and `undefined` if the holder determines it. */
  readonly #idleTimeoutMs: number | undefined
  /** On MySQL, true until a check has accepted the engine of the table. */
  #isEngineCheckPending: boolean

  constructor(dialect: SqlDialect, options: SqlGuardOptions) {
    checkOneOf(dialect, Object.keys(DIALECTS), 'dialect')
    const { idleTimeoutMs, schemaName } = parseGuardOptions(dialect, options)
    if (dialect !== 'postgres' && idleTimeoutMs !== undefined)
      throw new ArgumentTypeError(
        `idleTimeout is not supported for '${dialect}', which has no timeout for a single ` +
          'transaction; remove the option',
      )
    this.#idleTimeoutMs = dialect === 'postgres' ? idleTimeoutMs : Infinity
    const {
      table,
      formatCreateTable,
      nameColumnType,
      timeColumnType,
      currentTime,
      isNameHexEncoded,
      placeholder,
      formatUpsertClause,
      formatInsertedValue,
      hasReturning,
    } = DIALECTS[dialect](schemaName)
    // One upsert serves exclusive and shared holders. A shared holder passes 0 for `x` (the
    // greatest exclusive token), which leaves it unchanged. `s` (the greatest token of any mode) is
    // raised without a staleness check, because a token above `s` is also above `x`.
    const x =
      `CASE WHEN ${table}.s <= ${formatInsertedValue('s')} AND ${table}.x < ${formatInsertedValue('x')} THEN ` +
      `${formatInsertedValue('x')} ELSE ${table}.x END`
    const s = `CASE WHEN ${table}.s < ${formatInsertedValue('s')} THEN ${formatInsertedValue('s')} ELSE ${table}.s END`
    const name = isNameHexEncoded ? `UNHEX(${placeholder(1)})` : placeholder(1)
    this.schema = formatCreateTable(
      `(name ${nameColumnType} PRIMARY KEY, x BIGINT NOT NULL, s BIGINT NOT NULL, ` +
        `checked_at ${timeColumnType} NOT NULL)`,
    )
    const upsertClause = formatUpsertClause(`x = ${x}, s = ${s}, checked_at = ${currentTime}`)
    const idleTimeoutColumn =
      this.#idleTimeoutMs === Infinity ? '' : `, ${formatIdleTimeoutColumn(placeholder(4))}`
    this.#upsertSql =
      `INSERT INTO ${table} (name, x, s, checked_at) VALUES (${name}, ${placeholder(2)}, ` +
      `${placeholder(3)}, ${currentTime}) ${upsertClause}${idleTimeoutColumn}`
    // `FOR UPDATE` reads the current tokens. A plain SELECT could return older ones from the
    // transaction's snapshot, and let a stale holder pass.
    this.#selectSql = hasReturning
      ? undefined
      : `SELECT x, s FROM ${table} WHERE name = ${name} FOR UPDATE`
    this.#isNameHexEncoded = isNameHexEncoded
    this.#isEngineCheckPending = dialect === 'mysql'
  }

  /**
   * Checks and records the fencing token, using a synchronous driver. Call it first in the
   * transaction that reads and writes your data, and roll back if it throws.
   *
   * @param holder - A lease on one or several names, or a {@link Holder} from another process.
   * @param query - Runs a statement in that transaction, and returns its rows.
   * @throws `StaleFencingTokenError` if the guard has accepted a newer, conflicting token.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   * @throws Any error of `query`.
   *
   * @example
   * ```ts
   * import { DatabaseSync } from 'node:sqlite'
   * import { connect } from 'holdfast'
   * import { sqlGuard } from 'holdfast/fencing'
   *
   * const database = new DatabaseSync(':memory:')
   * const guard = sqlGuard('sqlite')
   * database.exec(guard.schema)
   * await connect().run('account:7', (lease) => {
   *   database.exec('BEGIN IMMEDIATE')
   *   try {
   *     guard.check(lease, (sql, params) => database.prepare(sql).all(...params))
   *     database.exec('COMMIT')
   *   } catch (error) {
   *     database.exec('ROLLBACK')
   *     throw error
   *   }
   * })
   * ```
   */
  check(holder: Holder | MultiLease, query: SqlQuery<SqlRows>): void
  /**
   * Checks and records the fencing token, using an asynchronous driver. Call it first in the
   * transaction that reads and writes your data, and roll back if it rejects.
   *
   * On PostgreSQL, it also sets the transaction's idle timeout, by default to the lease's TTL. See
   * {@link PostgresFencingOptions.idleTimeout}.
   *
   * @param holder - A lease on one or several names, or a {@link Holder} from another process.
   * @param query - Runs a statement in that transaction, and returns a promise of its rows.
   * @throws `StaleFencingTokenError` if the guard has accepted a newer, conflicting token.
   * @throws `TypeError` or `RangeError` if an argument is invalid.
   * @throws `INVALID_CONFIG` if the MySQL table does not use InnoDB. The
   *   guard looks that up until its first success, so use one guard for each database.
   * @throws Any error of `query`.
   *
   * @example
   * ```ts
   * import { connect } from 'holdfast'
   * import { sqlGuard } from 'holdfast/fencing'
   * import { Pool } from 'pg'
   *
   * const pool = new Pool({ connectionString: 'postgres://localhost' })
   * // Without this listener, the idle timeout would end the process.
   * pool.on('connect', (client) => client.on('error', console.error))
   * const guard = sqlGuard('postgres')
   * await pool.query(guard.schema)
   * await connect(pool).run('account:7', async (lease) => {
   *   const client = await pool.connect()
   *   try {
   *     await client.query('BEGIN')
   *     await guard.check(lease, async (sql, params) => (await client.query(sql, params)).rows)
   *     await client.query('UPDATE account SET balance = balance - 30 WHERE id = 7')
   *     await client.query('COMMIT')
   *   } catch (error) {
   *     // The rollback fails if the connection is closed.
   *     await client.query('ROLLBACK').catch(() => {})
   *     throw error
   *   } finally {
   *     client.release()
   *   }
   * })
   * ```
   */
  check(holder: Holder | MultiLease, query: SqlQuery<PromiseLike<SqlRows>>): Promise<void>
  check(
    holder: Holder | MultiLease,
    query: SqlQuery<SqlRows | PromiseLike<SqlRows>>,
  ): void | PromiseLike<void> {
    return listHolders(holder).reduce<void | PromiseLike<void>>(
      (previous, each) => thenMaybeAsync(previous, () => this.#checkName(each, query)),
      undefined,
    )
  }

  #checkName(
    holder: Holder,
    query: SqlQuery<SqlRows | PromiseLike<SqlRows>>,
  ): void | PromiseLike<void> {
    const validated = validateHolder(holder)
    checkFunction(query, 'check')
    if (this.#isEngineCheckPending)
      return thenMaybeAsync(query(SHOW_TABLE_SQL, []), (rows) => {
        assertInnoDb(rows)
        this.#isEngineCheckPending = false
        return this.#checkName(holder, query)
      })
    const { fullName, fencingToken, mode } = validated
    const name = this.#isNameHexEncoded ? Buffer.from(fullName).toString('hex') : fullName
    const params = [name, mode === 'exclusive' ? fencingToken : 0n, fencingToken]
    if (this.#idleTimeoutMs !== Infinity)
      params.push(BigInt(resolveIdleTimeoutMs(holder, this.#idleTimeoutMs)))
    const upserted = query(this.#upsertSql, params)
    const selectSql = this.#selectSql
    if (selectSql === undefined)
      return thenMaybeAsync(upserted, (rows) => assertTokenNotStale(validated, rows))
    return thenMaybeAsync(upserted, () =>
      thenMaybeAsync(query(selectSql, [name]), (rows) => assertTokenNotStale(validated, rows)),
    )
  }
}

/** Calls `use` with a value: synchronously, or after it resolves if it is a promise. */
function thenMaybeAsync<A, B>(
  value: A | PromiseLike<A>,
  use: (value: A) => B | PromiseLike<B>,
): B | PromiseLike<B> {
  const isPromise =
    typeof (value as Partial<PromiseLike<A>> | null | undefined)?.then === 'function'
  return isPromise ? Promise.resolve(value).then(use) : use(value as A)
}

/**
 * Throws if the fencing token is stale, by the rule in `token-rule.ts`. `rows` holds the stored
 * tokens after the upsert. Comparing with those is as good as comparing with the previous ones: a
 * stale token changes nothing, and an accepted token is not below the values that it stored.
 */
function assertTokenNotStale({ name, fencingToken, mode }: ValidatedHolder, rows: SqlRows): void {
  const row =
    Array.isArray(rows) && rows.length === 1 ? (rows[0] as Partial<Record<'x' | 's', unknown>>) : {}
  const maxExclusive = parseToken(row.x)
  const maxAny = parseToken(row.s)
  const minAccepted = mode === 'exclusive' ? maxAny : maxExclusive
  if (fencingToken < minAccepted) throw new StaleFencingTokenError(name, fencingToken, minAccepted)
}

/** Without the row lock of InnoDB, a successor could pass the check before this holder commits. */
function assertInnoDb(rows: SqlRows): void {
  // Drivers name the column differently, and may return a Buffer.
  const definition = Array.isArray(rows) ? rows.flatMap(Object.values).join() : ''
  const [, engine = 'InnoDB'] = /\) ENGINE=(\w+)/.exec(definition) ?? []
  if (engine === 'InnoDB') return
  const { table } = DEFAULT_TABLE_SYNTAX
  throw new BackendError(
    'INVALID_CONFIG',
    `mysql: the table ${table} uses ${engine}, so the guard cannot keep a stale holder out; ` +
      `run ALTER TABLE ${table} ENGINE = InnoDB ROW_FORMAT = DYNAMIC`,
  )
}

/** Parses a BIGINT column, which drivers return as a string, a bigint or a number. */
function parseToken(value: unknown): bigint {
  if (typeof value === 'bigint') return value
  if (typeof value === 'string' && /^\d+$/.test(value)) return BigInt(value)
  if (typeof value === 'number' && Number.isSafeInteger(value)) return BigInt(value)
  throw new ArgumentTypeError('query must return the rows of its statement: [{ x, s }]')
}
