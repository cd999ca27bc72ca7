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
 * One statement checks many names of a multi-lock, and locks their rows in the order of the names.
 *
 * The guard never reads `checked_at`. It lets an operator delete the rows of unused names.
 */

import {
  DEFAULT_SCHEMA,
  SCHEMA_NAME_RULE,
  formatCreateSchema,
  getPostgresNamespace,
} from '../backend-kit/postgres-namespace.ts'
import type { MultiLease } from '../core/lease/lease.ts'
import { ArgumentTypeError, BackendError, StaleFencingTokenError } from '../errors/errors.ts'
import { describeValue } from '../util/describe-value.ts'
import { checkFunction, checkOneOf, checkOptionNames } from '../validation/validate.ts'
import {
  formatIdleTimeoutColumn,
  parseIdleTimeout,
  type PostgresFencingOptions,
  resolveIdleTimeoutMs,
} from './idle-timeout.ts'
import { type Holder, listHolders, type ValidatedHolder, validateHolder } from './token-rule.ts'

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

/** A part of a statement, with the values of its placeholders. */
type Fragment = readonly [sql: string, params: (string | bigint)[]]

interface DialectSyntax {
  /** The table that stores the fencing tokens. */
  readonly table: string
  /** Returns a single, idempotent statement that creates the table with these columns. */
  readonly formatCreateTable: (columns: string) => string
  /** The column type of the lock name. */
  readonly nameColumnType: string
  /** The column type of `checked_at`. */
  readonly timeColumnType: string
  /** The expression for the server's time, independent of the session's time zone. */
  readonly currentTime: string
  /** How many names one statement may check. */
  readonly maxNameCount: number
  /** Returns the rows that the INSERT proposes for these holders, in their order. */
  readonly formatRows: (holders: readonly ValidatedHolder[], currentTime: string) => Fragment
  /** Returns the upsert clause that applies these assignments to an existing row. */
  readonly formatUpsertClause: (assignments: string) => string
  /** Returns the expression for the value that the INSERT proposed for a column. */
  readonly formatInsertedValue: (column: 'x' | 's') => string
  /** Returns the statement that reads the stored tokens, if the upsert may not return them. */
  readonly formatSelect?: (holders: readonly ValidatedHolder[]) => Fragment
}

/** A shared holder proposes 0 as the greatest exclusive token, which leaves that unchanged. */
function getExclusiveToken({ fencingToken, mode }: ValidatedHolder): bigint {
  return mode === 'exclusive' ? fencingToken : 0n
}

/**
 * MySQL gets names hex-encoded, which is independent of the connection's charset. Otherwise `José`
 * would be two rows for a latin1 and a utf8mb4 connection, and a stale holder on one of them would
 * not be rejected.
 */
function getHexName({ fullName }: ValidatedHolder): string {
  return Buffer.from(fullName).toString('hex')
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
  formatUpsertClause: (assignments: string) =>
    `ON CONFLICT (name) DO UPDATE SET ${assignments} RETURNING x, s`,
  formatInsertedValue: (column: 'x' | 's') => `excluded.${column}`,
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
    maxNameCount: Infinity,
    // Each column is one list, so the statement is the same for any number of names. The documented
    // `query` for Knex supports only `$1` to `$9`. A name cannot contain a newline.
    formatRows: (holders, currentTime) => [
      `SELECT name, x, s, ${currentTime} FROM unnest(string_to_array($1, chr(10)), ` +
        `string_to_array($2, ',')::bigint[], string_to_array($3, ',')::bigint[]) ` +
        'WITH ORDINALITY AS holder (name, x, s, place) ORDER BY place',
      [
        holders.map(({ fullName }) => fullName).join('\n'),
        holders.map(getExclusiveToken).join(),
        holders.map(({ fencingToken }) => fencingToken).join(),
      ],
    ],
    timeColumnType: 'TIMESTAMPTZ',
    currentTime: 'statement_timestamp()',
  }
}

const DIALECTS: Readonly<Record<SqlDialect, (schemaName: string) => DialectSyntax>> = {
  postgres: createPostgresSyntax,
  sqlite: () => ({
    ...POSTGRES_SQLITE_SYNTAX,
    // SQLite runs in the process, so a statement is no round trip.
    maxNameCount: 1,
    formatRows: (holders, currentTime) => [
      `VALUES (?, ?, ?, ${currentTime})`,
      holders.flatMap((each) => [each.fullName, getExclusiveToken(each), each.fencingToken]),
    ],
    timeColumnType: 'TEXT',
    currentTime: 'CURRENT_TIMESTAMP',
  }),
  mysql: () => ({
    ...DEFAULT_TABLE_SYNTAX,
    // The server's default engine may lack row locks, and the default row format of old servers
    // limits index keys to 767 bytes.
    formatCreateTable: (columns) =>
      `${DEFAULT_TABLE_SYNTAX.formatCreateTable(columns)} ENGINE = InnoDB ROW_FORMAT = DYNAMIC`,
    // `VARBINARY` compares lock names byte by byte. With a text type, many collations would treat
    // `a` and `A` as the same lock. A prefix and a name have up to 512 bytes each.
    nameColumnType: 'VARBINARY(1024)',
    // `TIMESTAMP` ends in 2038.
    timeColumnType: 'DATETIME',
    currentTime: 'UTC_TIMESTAMP()',
    // With the longest names, that is half of MySQL 5.7's default `max_allowed_packet`.
    maxNameCount: 1000,
    formatRows: (holders, currentTime) => [
      `VALUES ${holders.map(() => `(UNHEX(?), ?, ?, ${currentTime})`).join(', ')}`,
      holders.flatMap((each) => [getHexName(each), getExclusiveToken(each), each.fencingToken]),
    ],
    // Only MariaDB 10.5 or later has `RETURNING`, and runs this comment.
    formatUpsertClause: (assignments) =>
      `ON DUPLICATE KEY UPDATE ${assignments} /*M!100500 RETURNING x, s */`,
    formatInsertedValue: (column) => `VALUES(${column})`,
    // `FOR UPDATE` reads the current tokens. A plain SELECT could return older ones from the
    // transaction's snapshot, and let a stale holder pass. With `IN`, the server might scan the
    // table, and lock the rows of other names.
    formatSelect(holders) {
      const sql = `SELECT x, s FROM ${DEFAULT_TABLE_SYNTAX.table} WHERE name = UNHEX(?) FOR UPDATE`
      const unionSql = holders.map(() => `(${sql})`).join(' UNION ALL ')
      return [holders.length === 1 ? sql : unionSql, holders.map(getHexName)]
    },
  }),
}

/** Checks fencing tokens inside SQL transactions. Create one with {@link sqlGuard}. */
export class SqlGuard {
  /**
   * The statement that creates the guard's table if it does not exist. Run it once, in a migration
   * or at startup.
   */
  readonly schema: string
  readonly #syntax: DialectSyntax
  /** Raises the stored tokens of each name whose new token is accepted. */
  readonly #upsertClause: string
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
    this.#syntax = DIALECTS[dialect](schemaName)
    const {
      table,
      formatCreateTable,
      nameColumnType,
      timeColumnType,
      currentTime,
      formatUpsertClause,
      formatInsertedValue,
    } = this.#syntax
    // One upsert serves exclusive and shared holders. `s` (the greatest token of any mode) is raised
    // without a staleness check, because a token above `s` is also above `x`.
    const x =
      `CASE WHEN ${table}.s <= ${formatInsertedValue('s')} AND ${table}.x < ${formatInsertedValue('x')} THEN ` +
      `${formatInsertedValue('x')} ELSE ${table}.x END`
    const s = `CASE WHEN ${table}.s < ${formatInsertedValue('s')} THEN ${formatInsertedValue('s')} ELSE ${table}.s END`
    this.schema = formatCreateTable(
      `(name ${nameColumnType} PRIMARY KEY, x BIGINT NOT NULL, s BIGINT NOT NULL, ` +
        `checked_at ${timeColumnType} NOT NULL)`,
    )
    const upsertClause = formatUpsertClause(`x = ${x}, s = ${s}, checked_at = ${currentTime}`)
    const idleTimeoutColumn =
      this.#idleTimeoutMs === Infinity ? '' : `, ${formatIdleTimeoutColumn('$4')}`
    this.#upsertClause = upsertClause + idleTimeoutColumn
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
   * // Without these listeners, a restart or the idle timeout would end the process.
   * pool.on('error', console.error)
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
    const holders = listHolders(holder)
    const validated = holders.map(validateHolder)
    checkFunction(query, 'check')
    const [first] = holders as [Holder]
    const timeoutParams =
      this.#idleTimeoutMs === Infinity
        ? []
        : [BigInt(resolveIdleTimeoutMs(first, this.#idleTimeoutMs))]
    const checkTokens = () =>
      this.#checkInGroups(validated, this.#syntax.maxNameCount, (group) =>
        this.#upsert(group, timeoutParams, query),
      )
    if (!this.#isEngineCheckPending) return checkTokens()
    return thenMaybeAsync(query(SHOW_TABLE_SQL, []), (rows) => {
      assertInnoDb(rows)
      this.#isEngineCheckPending = false
      return checkTokens()
    })
  }

  /**
   * Checks up to `size` names at a time. The rows of a group do not say which name they belong to,
   * so a binary search finds the first stale one. Repeating an upsert changes no token.
   */
  #checkInGroups(
    holders: readonly ValidatedHolder[],
    size: number,
    upsert: (group: readonly ValidatedHolder[]) => SqlRows | PromiseLike<SqlRows>,
  ): void | PromiseLike<void> {
    const checkGroup = (group: readonly ValidatedHolder[]): void | PromiseLike<void> =>
      thenMaybeAsync(upsert(group), (rows) => {
        if (group.length === 1) return assertTokenNotStale(group[0] as ValidatedHolder, rows)
        if (!areAllNewest(group, rows))
          return this.#checkInGroups(group, Math.ceil(group.length / 2), upsert)
      })
    let checked: void | PromiseLike<void> = undefined
    for (let start = 0; start < holders.length; start += size)
      checked = thenMaybeAsync(checked, () => checkGroup(holders.slice(start, start + size)))
    return checked
  }

  /** Records the holders' tokens, and returns the stored tokens of their names, in any order. */
  #upsert(
    holders: readonly ValidatedHolder[],
    timeoutParams: readonly bigint[],
    query: SqlQuery<SqlRows | PromiseLike<SqlRows>>,
  ): SqlRows | PromiseLike<SqlRows> {
    const { table, currentTime, formatRows, formatSelect } = this.#syntax
    const [rowsSql, params] = formatRows(holders, currentTime)
    const sql = `INSERT INTO ${table} (name, x, s, checked_at) ${rowsSql} ${this.#upsertClause}`
    return thenMaybeAsync(query(sql, [...params, ...timeoutParams]), (rows) =>
      formatSelect && !hasTokens(rows, holders.length) ? query(...formatSelect(holders)) : rows,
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

/**
 * Whether each holder has the greatest token of its name, which no mode rejects. After the upsert,
 * no `s` is below its holder's token, so equal sums mean that none is above it.
 */
function areAllNewest(holders: readonly ValidatedHolder[], rows: SqlRows): boolean {
  if (!hasTokens(rows, holders.length)) return false
  const storedSum = rows.reduce<bigint>((sum, row) => sum + parseToken(Object(row).s), 0n)
  return storedSum === holders.reduce((sum, { fencingToken }) => sum + fencingToken, 0n)
}

/** Whether a result has this many rows of tokens. For an INSERT, a client may return a summary. */
function hasTokens(rows: SqlRows, count: number): boolean {
  return (
    Array.isArray(rows) && rows.length === count && rows.every((row) => Object(row).s !== undefined)
  )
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
