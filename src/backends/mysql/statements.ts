/**
 * The statements that read and write the rows of locks, one at a time or in batches. Each `table`
 * is the result of `formatTable`.
 */
import type { ReadResult, WriteRequest } from '../cas/store.ts'

type SqlWithValues = [sql: string, values: unknown[]]

export interface ReadRow {
  readonly version: string | null
  readonly value: string | null
  readonly now: string
  /** The server's `@@read_only`: 0 or 1, or a name such as `OFF` since MariaDB 12. */
  readonly readOnly: number | string
  readonly logsStatements: number | string
  /** 1 if semi-synchronous replication is enabled. Only MariaDB returns this column. */
  readonly semiSync?: number | string
}

// The server's time. It uses UTC, because local time jumps when daylight saving time changes, which
// would expire leases an hour early.
const NOW_MS_SQL = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) / 1000"
// FOR UPDATE stops proxies from routing the read to a lagging replica. With autocommit, the row
// lock is released immediately.
export const toReadSql = (
  table: string,
): string => `SELECT version, value, ${NOW_MS_SQL} AS now, @@read_only AS readOnly,
  @@log_bin AND @@binlog_format = 'STATEMENT' AS logsStatements
  /*M!100303 , @@rpl_semi_sync_master_enabled AS semiSync */
  FROM (SELECT 1) AS one LEFT JOIN ${table} AS queue ON name = ? FOR UPDATE`
// Returns the rows that exist, and one without a name that describes the server. FOR UPDATE applies
// only to the second SELECT, so a locked row does not block the statement.
export const toBatchReadSql = (table: string): string => `SELECT name, version, value,
  NULL AS now, NULL AS readOnly, NULL AS logsStatements /*M! , NULL AS semiSync */
  FROM ${table} WHERE name IN (?)
  UNION ALL SELECT NULL, NULL, NULL, ${NOW_MS_SQL}, @@read_only,
  @@log_bin AND @@binlog_format = 'STATEMENT' /*M! , @@rpl_semi_sync_master_enabled */ FOR UPDATE`

const EXPIRES_AT_SQL = 'UTC_TIMESTAMP() + INTERVAL ? SECOND'
const INSERT_COLUMNS_SQL = '(version, value, summary, expires_at, name) VALUES'
const NEW_ROW_SQL = `(?, ?, ?, ${EXPIRES_AT_SQL}, ?)`
const SET_ROW_SQL = `SET version = ?, value = ?, summary = ?, expires_at = ${EXPIRES_AT_SQL}
  WHERE name = ? AND version = ?`
// Makes an UPDATE apply only before a deadline on the server's clock. A replica that replayed the
// statement would check the deadline by its own clock, and could skip the write. The
// nondeterministic UUID() makes `binlog_format = MIXED` log the changed row instead.
const BEFORE_DEADLINE_SQL = `AND ${NOW_MS_SQL} <= ? AND UUID() IS NOT NULL`
const MARIADB_NO_WAIT_SQL = 'SET STATEMENT innodb_lock_wait_timeout = 0 FOR'
/** Makes a statement fail instead of wait for a row lock. MySQL ignores it, and waits a second. */
const NO_WAIT_SQL = `/*M! ${MARIADB_NO_WAIT_SQL} */`

export function toWriteStatement(table: string, request: WriteRequest): SqlWithValues {
  const { expectedVersion, deadlineAt } = request
  const values = toRowValues(request)
  if (expectedVersion === '')
    return [`INSERT INTO ${table} ${INSERT_COLUMNS_SQL} ${NEW_ROW_SQL}`, values]
  const sql = `UPDATE ${table} ${SET_ROW_SQL}`
  if (deadlineAt === undefined) return [sql, [...values, expectedVersion]]
  return [`${sql} ${BEFORE_DEADLINE_SQL}`, [...values, expectedVersion, deadlineAt]]
}

/** Returns an INSERT that creates all rows, or fails and creates none. */
export function toBatchInsert(table: string, requests: readonly WriteRequest[]): SqlWithValues {
  const rows = requests.map(() => NEW_ROW_SQL).join(', ')
  return [
    `${NO_WAIT_SQL} INSERT INTO ${table} ${INSERT_COLUMNS_SQL} ${rows}`,
    requests.flatMap(toRowValues),
  ]
}

/**
 * Returns an UPDATE of many rows that never waits for a row lock.
 *
 * The derived table `writable` locks each row that is not locked yet, has the expected version, and
 * is within its deadline. It yields a mask, in which bit 1 stands for the first request. Only these
 * rows are updated. The number of affected rows would not say which they are, so
 * `LAST_INSERT_ID(mask)` returns the mask in the reply. See {@link decodeWrittenMask}.
 *
 * The comment lets `AbandonedThreads` find the statement even if the process list truncates it.
 */
export function toBatchUpdate(table: string, requests: readonly WriteRequest[]): SqlWithValues {
  const names = requests.map(({ name }) => Buffer.from(name))
  const expectedVersions = requests.map(({ expectedVersion }) => expectedVersion)
  const numberedNames = names.map((_, index) => `SELECT ${index + 1} AS n, ? AS name`)
  const sql = `UPDATE /* holdfast */ (
      SELECT LAST_INSERT_ID(BIT_OR(1 << FIELD(name, ?))) AS mask
      FROM ${table} FORCE INDEX (PRIMARY)
      WHERE name IN (?) AND version = ELT(FIELD(name, ?), ?)
        AND ${NOW_MS_SQL} <= ELT(FIELD(name, ?), ?)
      FOR UPDATE SKIP LOCKED
    ) AS writable
    STRAIGHT_JOIN (${numberedNames.join(' UNION ALL ')}) AS request ON mask >> n & 1
    STRAIGHT_JOIN ${table} AS queue FORCE INDEX (PRIMARY) ON queue.name = request.name
    SET version = ELT(n, ?), value = ELT(n, ?), summary = ELT(n, ?),
      expires_at = UTC_TIMESTAMP() + INTERVAL ELT(n, ?) SECOND
    WHERE version = ELT(n, ?) AND UUID() IS NOT NULL`
  const values = [
    ...[names, names, names, expectedVersions],
    ...[names, requests.map(({ deadlineAt }) => deadlineAt ?? Number.MAX_SAFE_INTEGER)],
    ...names,
    requests.map(({ version }) => version),
    requests.map(({ value }) => value),
    requests.map(({ summary }) => summary),
    requests.map(toTtlSeconds),
    expectedVersions,
  ]
  return [sql, values]
}

/** Returns whether each of the `count` rows of a {@link toBatchUpdate} statement was written. */
export function decodeWrittenMask(mask: number, count: number): boolean[] {
  // Bitwise operators would truncate the mask to 32 bits.
  return Array.from({ length: count }, (_, index) => Math.floor(mask / 2 ** (index + 1)) % 2 === 1)
}

/**
 * Wraps a write so that it fails if it is killed before it is replicated. After `KILL QUERY`,
 * MariaDB stops waiting for a semi-synchronous replica and reports success. In a compound
 * statement, the kill also aborts the next step, so the client gets an error instead.
 */
export function wrapSqlToFailIfKilled(sql: string, nextStep = 'DO 0'): string {
  // MariaDB logs a step without the opening of a leading comment. The rest is a syntax error, which
  // would stop every replica.
  return `BEGIN NOT ATOMIC ${sql.replace(NO_WAIT_SQL, MARIADB_NO_WAIT_SQL)}; ${nextStep}; END`
}

function toRowValues(request: WriteRequest): unknown[] {
  const { name, version, value, summary } = request
  return [version, value, summary, toTtlSeconds(request), Buffer.from(name)]
}

function toTtlSeconds({ ttlMs }: WriteRequest): number {
  return Math.ceil(ttlMs / 1000)
}

export function toReadResult(row: ReadRow | undefined, { now }: ReadRow): ReadResult {
  return { version: row?.version ?? '', value: row?.value ?? '', nowMs: Number(now) }
}
