/**
 * The statements that read and write the rows of locks, one at a time or in batches. Each `table`
 * is the result of `formatTable`.
 */

import { MAX_ATTACHED_VALUE_LENGTH } from '../../store/pooled-store.ts'
import type { ReadResult, WriteRequest } from '../../store/store.ts'

type SqlWithValues = [sql: string, values: unknown[]]

/** What a read says about the server that has answered it. */
export interface ServerRow {
  /** The value of `SERVER_SQL`. */
  readonly server: string
  /** The marker of `NewServerDetector`. */
  readonly marker: string | null
  readonly now: string
  /** The server's `@@read_only`: 0 or 1, or a name such as `OFF` since MariaDB 12. */
  readonly readOnly: number | string
  readonly logsStatements: number | string
  /** 1 if semi-synchronous replication is enabled. Only MariaDB returns this column. */
  readonly semiSync?: number | string
}

export interface ReadRow extends ServerRow {
  readonly version: string | null
  readonly value: string | null
}

/** The values of `ServerRow.server` that may apply a write, or `undefined` for any. */
export type AllowedServers = readonly string[] | undefined

// The server's time. It uses UTC, because local time jumps when daylight saving time changes, which
// would expire leases an hour early.
const NOW_MS_SQL = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) / 1000"
// The server's ID and, if a crash can lose commits, the second of its start. The manuals of MySQL
// and MariaDB place that in bits 24 to 55 of UUID_SHORT(). Unlike `Uptime`, it is cheap to read.
const SERVER_SQL = `CONCAT(@@GLOBAL.server_id, '/', IF(@@innodb_flush_log_at_trx_commit = 1
  AND (@@sync_binlog = 1 OR NOT @@log_bin), 0, UUID_SHORT() << 8 >> 32))`
/**
 * Returns a row if the server was started after a time, in seconds since the epoch. `Uptime` is
 * unsigned, and wraps around if the clock is set back to before the start.
 */
export const STARTED_AFTER_SQL = `SHOW GLOBAL STATUS WHERE Variable_name = 'Uptime'
  AND UNIX_TIMESTAMP() - CAST(Value AS SIGNED) > ?`
/** No kind of queue has this prefix, so listings skip the row. */
const MARKER_NAME_SQL = "'server:'"
const ROLE_COLUMNS_SQL = `${NOW_MS_SQL} AS now, @@read_only AS readOnly,
  @@log_bin AND @@binlog_format = 'STATEMENT' AS logsStatements
  /*M!100303 , @@rpl_semi_sync_master_enabled AS semiSync */`
// FOR UPDATE does not apply to a subquery, so reads do not contend for the marker.
const toServerColumnsSql = (table: string): string => `${ROLE_COLUMNS_SQL}, ${SERVER_SQL} AS server,
  (SELECT summary FROM ${table} WHERE name = ${MARKER_NAME_SQL}) AS marker`
// FOR UPDATE stops proxies from routing the read to a lagging replica. With autocommit, the row
// lock is released immediately.
export const toReadSql = (table: string, identifiesServer: boolean): string =>
  `SELECT version, value, ${identifiesServer ? toServerColumnsSql(table) : ROLE_COLUMNS_SQL}
  FROM (SELECT 1) AS one LEFT JOIN ${table} AS queue ON name = ? FOR UPDATE`
export const toReadServerSql = (table: string): string =>
  `SELECT ${toServerColumnsSql(table)} FOR UPDATE`
// Returns the rows that exist, and one without a name that describes the server. FOR UPDATE applies
// only to the second SELECT, so a locked row does not block the statement.
export const toBatchReadSql = (table: string): string => `SELECT name, version, value,
  NULL AS now, NULL AS readOnly, NULL AS logsStatements /*M! , NULL AS semiSync */,
  NULL AS server, NULL AS marker FROM ${table} WHERE name IN (?)
  UNION ALL SELECT NULL, NULL, NULL, ${toServerColumnsSql(table)} FOR UPDATE`

const ATTACHMENT_SQL = `, version, IF(LENGTH(value) <= ${MAX_ATTACHED_VALUE_LENGTH}, value, NULL) AS value`
/** A poll of more names reads only their summaries, which keeps many idle waiters cheap. */
export const MAX_ATTACHMENTS = 4
// Waiters poll with this query. A proxy may route it to a lagging replica, which is safe: a stale
// result only delays a waiter.
export const toReadSummariesSql = (table: string, hasAttachments: boolean): string =>
  `SELECT name, summary${hasAttachments ? ATTACHMENT_SQL : ''} FROM ${table} WHERE name IN (?)`
// `expires_at` is truncated to seconds, so a lease may last until the end of that second. The index
// on that column covers the query and provides its order, so the server needs no hint.
export const toUnexpiredNamesSql = (table: string): string =>
  `SELECT name FROM ${table} WHERE expires_at >= UTC_TIMESTAMP() ORDER BY expires_at LIMIT ?`
export const toNamesFromSql = (table: string): string =>
  `SELECT name, expires_at < UTC_TIMESTAMP() AS isExpired FROM ${table} FORCE INDEX (PRIMARY)
  WHERE name >= ? ORDER BY name LIMIT ?`
export const toDeleteExpiredSql = (table: string): string =>
  `DELETE FROM ${table} WHERE expires_at < UTC_TIMESTAMP() - INTERVAL 1 DAY LIMIT 1000`

const EXPIRES_AT_SQL = 'UTC_TIMESTAMP() + INTERVAL ? SECOND'
const INSERT_COLUMNS_SQL = '(version, value, summary, expires_at, name) VALUES'
const SET_ROW_SQL = `SET version = ?, value = ?, summary = ?, expires_at = ${EXPIRES_AT_SQL}
  WHERE name = ? AND version = ?`
// Makes an UPDATE apply only before a deadline on the server's clock. A replica that replayed the
// statement would check the deadline by its own clock, and could skip the write. The
// nondeterministic UUID() makes `binlog_format = MIXED` log the changed row instead.
const BEFORE_DEADLINE_SQL = `AND ${NOW_MS_SQL} <= ? AND UUID() IS NOT NULL`
const MARIADB_NO_WAIT_SQL = 'SET STATEMENT innodb_lock_wait_timeout = 0 FOR'
/** Makes a statement fail instead of wait for a row lock. MySQL ignores it, and waits a second. */
const NO_WAIT_SQL = `/*M! ${MARIADB_NO_WAIT_SQL} */`

export function toWriteStatement(
  table: string,
  request: WriteRequest,
  servers: AllowedServers,
): SqlWithValues {
  const { expectedVersion, deadlineAt } = request
  if (expectedVersion === '') return toInsert(table, [request], servers)
  const [isAllowedSql, serverValues] = toServerCondition(servers)
  const sql = `UPDATE ${table} ${SET_ROW_SQL} AND ${isAllowedSql}`
  const values = [...toRowValues(request), expectedVersion, ...serverValues]
  if (deadlineAt === undefined) return [sql, values]
  return [`${sql} ${BEFORE_DEADLINE_SQL}`, [...values, deadlineAt]]
}

/** Returns an INSERT that creates all rows, or fails and creates none. */
export function toBatchInsert(
  table: string,
  requests: readonly WriteRequest[],
  servers: AllowedServers,
): SqlWithValues {
  const [sql, values] = toInsert(table, requests, servers)
  return [`${NO_WAIT_SQL} ${sql}`, values]
}

/** On another server, the first version is NULL, so the INSERT fails with `ER_BAD_NULL_ERROR`. */
function toInsert(
  table: string,
  requests: readonly WriteRequest[],
  servers: AllowedServers,
): SqlWithValues {
  const [isAllowedSql, serverValues] = toServerCondition(servers)
  const rows = requests.map((_, index) => {
    const versionSql = servers && index === 0 ? `IF(${isAllowedSql}, ?, NULL)` : '?'
    return `(${versionSql}, ?, ?, ${EXPIRES_AT_SQL}, ?)`
  })
  return [
    `INSERT INTO ${table} ${INSERT_COLUMNS_SQL} ${rows.join(', ')}`,
    [...serverValues, ...requests.flatMap(toRowValues)],
  ]
}

function toServerCondition(servers: AllowedServers): SqlWithValues {
  return servers ? [`FIND_IN_SET(${SERVER_SQL}, ?)`, [servers.join()]] : ['TRUE', []]
}

/** Returns a compare-and-swap of the marker. The row never expires, so the cleanup keeps it. */
export function toMarkerWrite(
  table: string,
  { text, replaces }: { readonly text: string; readonly replaces: string | null },
): SqlWithValues {
  const sql = `INSERT INTO ${table} ${INSERT_COLUMNS_SQL} ('', '', ?, '9999-01-01', ${MARKER_NAME_SQL})
    ON DUPLICATE KEY UPDATE summary = IF(summary = ?, ?, summary)`
  return [sql, [text, replaces, text]]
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
export function toBatchUpdate(
  table: string,
  requests: readonly WriteRequest[],
  servers: AllowedServers,
): SqlWithValues {
  const [isAllowedSql, serverValues] = toServerCondition(servers)
  const names = requests.map(({ name }) => Buffer.from(name))
  const expectedVersions = requests.map(({ expectedVersion }) => expectedVersion)
  const numberedNames = names.map((_, index) => `SELECT ${index + 1} AS n, ? AS name`)
  const sql = `UPDATE /* holdfast */ (
      SELECT LAST_INSERT_ID(BIT_OR(1 << FIELD(name, ?))) AS mask
      FROM ${table} FORCE INDEX (PRIMARY)
      WHERE name IN (?) AND version = ELT(FIELD(name, ?), ?)
        AND ${NOW_MS_SQL} <= ELT(FIELD(name, ?), ?) AND ${isAllowedSql}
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
    ...serverValues,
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
