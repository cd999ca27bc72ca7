/** Classifies the errors of PostgreSQL and MySQL, whichever driver or ORM reports them. */

import { getErrorCode, getErrorMessage } from '../../errors/error-info.ts'

/** The fields that lead to the driver's error in the errors of Prisma and other ORMs. */
const WRAPPER_KEYS = ['meta', 'driverAdapterError', 'cause']
/** Bounds the search, because causes may form a cycle. */
const MAX_WRAPPER_DEPTH = 6

type ErrorFields = Readonly<Record<string, unknown>>

/** Returns an error, followed by those that it wraps. */
function unwrap(thrown: unknown): ErrorFields[] {
  const chain: ErrorFields[] = []
  let error = thrown
  while (error && chain.length < MAX_WRAPPER_DEPTH) {
    const fields = error as ErrorFields
    chain.push(fields)
    error = WRAPPER_KEYS.map((key) => fields[key]).find(Boolean)
  }
  return chain
}

/** Returns PostgreSQL's SQLSTATE or MySQL's error number, or `''` if the error has none. */
export function getSqlState(thrown: unknown): string {
  // In this order: Prisma, the drivers of PostgreSQL, and those of MySQL.
  const states = unwrap(thrown).map((fields) =>
    String(fields['originalCode'] ?? (fields['severity'] ? fields['code'] : fields['errno'])),
  )
  return states.find((state) => /^\w{4,5}$/.test(state)) ?? ''
}

/**
 * No state, or one with which a session ends: a connection exception, a shutdown, an idle timeout,
 * a kill, or an error of MariaDB's own connector (45xxx).
 */
const DISCONNECTED_STATE = /^(|08...|57P..|25P0[34]|1053|115[2-9]|116[01]|1927|4031|450\d\d)$/

/** Whether a statement got no regular reply, so that its connection is unusable. */
export function isDisconnected(error: unknown): boolean {
  return DISCONNECTED_STATE.test(getSqlState(error))
}

/** How the drivers report a lost connection. Most of these errors have no code. */
const LOST_CONNECTION_MESSAGE =
  /CONNECTION_CLOSED|Connection (terminated|lost:)|is (not queryable|in closed state|no longer usable)/
const SOCKET_ERROR_MESSAGE = /\bE(CONNRESET|PIPE|TIMEDOUT)\b/
/** Shows that a socket is the database's: the statement, Prisma 8's error, or a frame of Kysely. */
const SQL_ORIGIN = /\b(COMMIT|SqlConnectionError|PostgresConnection)\b/

/**
 * Like `isDisconnected`, for an error that may also come from an ORM or from the application's
 * hooks. Those have no state either, and may have lost a connection to another service.
 */
export function reportsLostConnection(error: unknown): boolean {
  if (getSqlState(error)) return isDisconnected(error)
  // `mysql2` marks the errors of its connection as `fatal`.
  const { name, query, stack, fatal } = Object(error) as Partial<Record<string, unknown>>
  const message = getErrorMessage(error)
  if (fatal === true || LOST_CONNECTION_MESSAGE.test(message)) return true
  return SOCKET_ERROR_MESSAGE.test(message) && SQL_ORIGIN.test([name, query, message, stack].join())
}

/** The server is starting or stopping, or has closed a connection that was idle in the pool. */
const OUTAGE_STATE = /^(57P0[1235]|1053|1927|4031|45009|45013)$/
/** Codes and messages that mean that the server did not accept, answer or keep a connection. */
const OUTAGE_PATTERNS = [
  LOST_CONNECTION_MESSAGE,
  SOCKET_ERROR_MESSAGE,
  // Node.js. A server that has stopped has also removed its Unix socket.
  /\b(ECONNREFUSED|EHOSTUNREACH|ENETUNREACH|EAI_AGAIN|connect ENOENT)\b/,
  // postgres.js and Prisma 7.
  /\b(CONNECT_TIMEOUT|P1001|P1008|P1017)\b/,
  // PgBouncer, about its own connection to the server.
  /cached error: connect failed|\(server down\)|cannot connect to server|server conn crashed/,
]

/**
 * Whether a client could not begin a transaction because its server is down or out of reach. Unlike
 * `reportsLostConnection`, it excludes a wrong configuration: PgBouncer answers a wrong password
 * with a connection exception, and `mysql2` marks a TLS error as `fatal`.
 */
export function isOutage(error: unknown): boolean {
  // Prisma 7 on MariaDB reports a pool timeout for any failure, with the reason as its last cause.
  const text = unwrap(error)
    .flatMap((each) => [getErrorCode(each), getErrorMessage(each)])
    .join()
  return OUTAGE_STATE.test(getSqlState(error)) || OUTAGE_PATTERNS.some((each) => each.test(text))
}

/** Whether the server has failed a transaction in favor of a concurrent one. */
export function isConflict(error: unknown): boolean {
  return /^(40001|40P01|1213|1020)$/.test(getSqlState(error))
}

/** Whether MySQL has rolled back the whole transaction, after a deadlock or a write conflict. */
export function isMysqlRollback(error: unknown): boolean {
  return /^(1213|1020)$/.test(getSqlState(error))
}

/** Whether an error explains why a MySQL transaction is gone: also `innodb_rollback_on_timeout`. */
export function explainsRollback(error: unknown): boolean {
  return isMysqlRollback(error) || getSqlState(error) === '1205'
}

/** Whether PostgreSQL refuses a statement because an earlier one has failed. */
export function isInFailedTransaction(error: unknown): boolean {
  return getSqlState(error) === '25P02'
}

/** Whether MySQL refuses a setting for the next transaction, because one is still open. */
export function isTransactionInProgress(error: unknown): boolean {
  return getSqlState(error) === '1568'
}

/** Whether Prisma 8 refuses a statement because a nested transaction is open. */
export function isSuspended(error: unknown): boolean {
  return getErrorCode(error) === 'RUNTIME.TRANSACTION_SUSPENDED'
}

/** Whether MySQL refuses a write because the session is read-only. */
export function isReadOnlyError(error: unknown): boolean {
  return getSqlState(error) === '1792'
}
