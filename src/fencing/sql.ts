/**
 * A guard for data in an SQL database. The check is a statement in the user's own transaction, so the check and the changes happen together
 * or not at all.
 *
 * The statement always writes the row of the name, even if the fencing token is stale, and returns the remembered tokens. They show whether
 * the token was accepted. The row stays locked until the transaction ends, so no other holder can come between the check and the commit.
 */
import { ArgumentTypeError, StaleFencingTokenError } from '../errors.ts'
import { checkFunction } from '../util/validate.ts'
import type { Holder, Visitor } from './token-rule.ts'
import { visitorOf } from './token-rule.ts'
import { describe } from '../util/format.ts'

/** The rows that a statement returned: an array with one object per row. */
export type SqlRows = readonly object[]

/**
 * Sends one statement of the guard in the open transaction, and returns its rows.
 *
 * With `pg`: `(sql, params) => client.query(sql, params).then(({ rows }) => rows)`.
 * With `node:sqlite`: `(sql, params) => database.prepare(sql).all(...params)`.
 */
export type SqlQuery<Answer> = (sql: string, params: (string | bigint)[]) => Answer

/**
 * Makes a guard for an SQL database. Before a holder reads or writes, the guard checks its fencing token and refuses a stale one.
 *
 * @param dialect `'mysql'` is for MariaDB as well, and was tested with MariaDB
 * @throws ArgumentTypeError for an unknown dialect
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
export function sqlGuard(dialect: 'postgres' | 'sqlite' | 'mysql'): SqlGuard {
  return new SqlGuard(dialect)
}

interface Dialect {
  /** The table that remembers fencing tokens. */
  readonly table: string
  /** Makes one statement that creates the table, if it is not there, from its columns. */
  readonly create: (columns: string) => string
  /** `$1`, or `?`. */
  readonly parameter: (index: number) => string
  readonly text: string
  /**
   * Names are sent as hexadecimal digits, which are the same in every charset. 1. A writes `José` over a connection with latin1, and freezes.  2. B
   * writes over one with utf8mb4, which is another row.  3. A writes, and is not refused.
   */
  readonly inHex: boolean
  /** The end of the INSERT. It updates the row if there is one already. */
  readonly update: (x: string, s: string) => string
  /** The value that the INSERT tried to insert. */
  readonly given: (column: 'x' | 's') => string
  /** Whether the INSERT returns the row. Otherwise a second statement reads it. */
  readonly returns: boolean
}

const AMONG_OTHERS = {
  table: 'holdfast_fences',
  create: (columns: string) => `CREATE TABLE IF NOT EXISTS holdfast_fences ${columns}`,
}

const STANDARD = {
  ...AMONG_OTHERS,
  text: 'TEXT',
  inHex: false,
  update: (x: string, s: string) =>
    `ON CONFLICT (name) DO UPDATE SET x = ${x}, s = ${s} RETURNING x, s`,
  given: (column: 'x' | 's') => `excluded.${column}`,
  returns: true,
}

const DIALECTS: Readonly<Record<'postgres' | 'sqlite' | 'mysql', Dialect>> = {
  postgres: {
    ...STANDARD,
    // The schema of the locks. Some migration tools drop each table that they do not know in the schemas of the application, and then a guard
    // would accept a late holder.
    table: 'holdfast.fences',
    // A role that may not create a schema can run this, too, when the table is there. The number is that of `backends/postgres/schema.ts`: many
    // processes may start at once, and only one creates the schema.
    create: (columns) => `DO $$ BEGIN
  PERFORM pg_advisory_xact_lock(4739001623);
  IF to_regclass('holdfast.fences') IS NULL THEN
    CREATE SCHEMA IF NOT EXISTS holdfast;
    CREATE TABLE holdfast.fences ${columns};
  END IF;
END $$`,
    parameter: (index) => `$${index}`,
  },
  sqlite: { ...STANDARD, parameter: () => '?' },
  mysql: {
    ...AMONG_OTHERS,
    parameter: () => '?',
    // This type compares names byte by byte. Many collations treat `a` and `A` as equal.
    text: 'VARBINARY(512)',
    inHex: true,
    update: (x, s) => `ON DUPLICATE KEY UPDATE x = ${x}, s = ${s}`,
    given: (column) => `VALUES(${column})`,
    returns: false,
  },
}

/** @see sqlGuard */
export class SqlGuard {
  /** The statement that creates the table if it does not exist. Run it once, in a migration or when your program starts. */
  readonly schema: string
  /** Raises the remembered tokens, if the new token is accepted. */
  readonly #raise: string
  /** Reads the remembered tokens, if `#raise` does not return them. */
  readonly #look: string | undefined
  readonly #inHex: boolean

  constructor(dialect: keyof typeof DIALECTS) {
    if (!Object.hasOwn(DIALECTS, dialect))
      throw new ArgumentTypeError(
        `unknown dialect ${describe(dialect)}; there are ${Object.keys(DIALECTS).join(', ')}`,
      )
    const { table, create, text, inHex, parameter, update, given, returns } = DIALECTS[dialect]
    // A shared access sends 0 as x, which does not raise x. And s can rise to every larger token: a token above s is never below x, so it
    // is never stale. So one statement serves both modes.
    const x = `CASE WHEN ${table}.s <= ${given('s')} AND ${table}.x < ${given('x')} THEN ${given('x')} ELSE ${table}.x END`
    const s = `CASE WHEN ${table}.s < ${given('s')} THEN ${given('s')} ELSE ${table}.s END`
    const name = inHex ? `UNHEX(${parameter(1)})` : parameter(1)
    this.schema = create(`(name ${text} PRIMARY KEY, x BIGINT NOT NULL, s BIGINT NOT NULL)`)
    this.#raise = `INSERT INTO ${table} (name, x, s) VALUES (${name}, ${parameter(2)}, ${parameter(3)}) ${update(x, s)}`
    // A locking read sees the current row, not the row as it was when the transaction began.
    this.#look = returns ? undefined : `SELECT x, s FROM ${table} WHERE name = ${name} FOR UPDATE`
    this.#inHex = inHex
  }

  /**
   * Checks the fencing token and remembers it. Call this first in the transaction that reads and writes your data. If it throws, roll back.
   *
   * @param query sends a statement in that transaction. If it returns a promise, `check` returns one, too.
   * @throws StaleFencingTokenError, and the errors of `query`
   */
  check(holder: Holder, query: SqlQuery<SqlRows>): void
  check(holder: Holder, query: SqlQuery<PromiseLike<SqlRows>>): Promise<void>
  check(holder: Holder, query: SqlQuery<SqlRows | PromiseLike<SqlRows>>): void | PromiseLike<void> {
    const visitor = visitorOf(holder)
    checkFunction(query, 'check')
    const { fencingToken, mode } = visitor
    const name = this.#inHex ? Buffer.from(visitor.name).toString('hex') : visitor.name
    const raised = query(this.#raise, [
      name,
      mode === 'exclusive' ? fencingToken : 0n,
      fencingToken,
    ])
    const look = this.#look
    if (look === undefined) return whenThere(raised, (rows) => judge(visitor, rows))
    return whenThere(raised, () => whenThere(query(look, [name]), (rows) => judge(visitor, rows)))
  }
}

/** Calls `use` with the answer of a driver, which may be a promise. */
function whenThere<A, B>(
  value: A | PromiseLike<A>,
  use: (value: A) => B | PromiseLike<B>,
): B | PromiseLike<B> {
  const isPromise =
    typeof (value as Partial<PromiseLike<A>> | null | undefined)?.then === 'function'
  return isPromise ? Promise.resolve(value).then(use) : use(value as A)
}

/** Throws if the token is stale. The rows already contain a token that was accepted, and the rule accepts it again. */
function judge({ name, fencingToken, mode }: Visitor, rows: SqlRows): void {
  const row =
    Array.isArray(rows) && rows.length === 1 ? (rows[0] as Partial<Record<'x' | 's', unknown>>) : {}
  const [x, s] = [fencingTokenOf(row.x), fencingTokenOf(row.s)]
  const limit = mode === 'exclusive' ? s : x
  if (fencingToken < limit) throw new StaleFencingTokenError(name, fencingToken, limit)
}

/** Drivers give a 64-bit integer as text, as a bigint or as a number. */
function fencingTokenOf(value: unknown): bigint {
  if (typeof value === 'bigint') return value
  if (typeof value === 'string' && /^\d+$/.test(value)) return BigInt(value)
  if (typeof value === 'number' && Number.isSafeInteger(value)) return BigInt(value)
  throw new ArgumentTypeError('query must return the rows of its statement: [{ x, s }]')
}
