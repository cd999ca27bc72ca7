/** Classifies the errors of MySQL, MariaDB and their proxies. */

import { type ErrorRule, toBackendError } from '../../backend-kit/error-mapping.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import type { BackendError } from '../../errors/errors.ts'
import { READ_ONLY_MESSAGE } from './replication.ts'
import { DEFAULT_TABLE } from './url.ts'

/** Errors that mean a write conflict: the server has rolled back the statement. */
const WRITE_CONFLICT_CODES: ReadonlySet<unknown> = new Set([
  'ER_DUP_ENTRY',
  'ER_LOCK_DEADLOCK',
  // MariaDB with `innodb_snapshot_isolation`, its default since 11.6.
  'ER_CHECKREAD',
  // An INSERT has reached another server than its read: see `toInsert`.
  'ER_BAD_NULL_ERROR',
])
/** Errors with which a proxy or a compatible server rejects a function, a variable or a subquery. */
const UNSUPPORTED_SQL_CODES: ReadonlySet<unknown> = new Set([
  'ER_NOT_SUPPORTED_YET',
  'ER_PARSE_ERROR',
  'ER_PROCACCESS_DENIED_ERROR',
  'ER_SP_DOES_NOT_EXIST',
  'ER_UNKNOWN_SYSTEM_VARIABLE',
])

/** Errors of a server that takes no writes. */
const READ_ONLY_ERRORS =
  /^ER_(?:OPTION_PREVENTS_STATEMENT|READ_ONLY_MODE|INNODB_READ_ONLY|CANT_EXECUTE_IN_READ_ONLY_TRANSACTION) /
/** Errors of a server that is out of service, while its address may lead to another one. */
const OUT_OF_SERVICE_ERRORS = matchErrorNumbers(
  // A Galera node has no quorum, is joining, or rejects queries.
  1047,
  // A commit has failed, as when a node leaves its cluster.
  1180,
  // The server is shutting down, is in offline mode, is not available, or has killed the session.
  ...[1053, 3032, 3168, 3169],
  // A member of a replication group is joining, leaving, expelled, or applying its backlog.
  ...[3100, 3781, 3782, 3783, 3796, 3797, 3798, 3799],
  // The schema is read-only, as during a migration to another server.
  3989,
)
/**
 * Rules that map driver errors to `BackendError` codes. Each pattern is matched against the error's
 * name, SQLSTATE and number (where known), followed by its message.
 */
const ERROR_RULES: readonly ErrorRule[] = [
  // MariaDB reports "access denied" both for a wrong password and for a missing TLS connection.
  [
    /^ER_ACCESS_DENIED_ERROR /,
    'PERMISSION_DENIED',
    'check the user and the password. If the server requires TLS and the URL has none, add ?ssl=true',
  ],
  // Socket authentication, as for `root` on Debian and Ubuntu.
  [
    /^ER_ACCESS_DENIED_NO_PASSWORD_ERROR /,
    'PERMISSION_DENIED',
    'this user can only log in from the OS account of the same name; create another user',
  ],
  // Expired password, locked account, or too many failed logins. Matched by number, because mysql2
  // has other names for MariaDB's codes.
  [
    /^\w+ \w* (?:1820|1862|3118|3955|4150|4151) /,
    'PERMISSION_DENIED',
    'an administrator can unlock this user, or set a new password, with ALTER USER',
  ],
  [
    /^ER_HOST_(?:NOT_PRIVILEGED|IS_BLOCKED) /,
    'PERMISSION_DENIED',
    'an administrator must allow or unblock this host',
  ],
  [
    /^ER_DBACCESS_DENIED_ERROR /,
    'PERMISSION_DENIED',
    'create the database, and GRANT this user permissions on it',
  ],
  [/^ER_BAD_DB_ERROR /, 'INVALID_CONFIG', 'create it first'],
  [/^ER_NO_DB_ERROR /, 'INVALID_CONFIG', 'write mysql://user:password@host/database'],
  // The server requires TLS. MySQL, TiDB, PlanetScale and Azure word this error differently.
  [
    /insecure (?:connections|transport)|SSL connection is required/,
    'INVALID_CONFIG',
    'add ?ssl=true to the URL',
  ],
  // MySQL 8 and later, unless the server has cached the password since its start.
  [
    /^PUBLIC_KEY_RETRIEVAL_NOT_ALLOWED /,
    'INVALID_CONFIG',
    'add ?ssl=true to the URL, or ?allowPublicKeyRetrieval=true if the network is trusted',
  ],
  // mysql2 compiles its row parsers with eval, which Cloudflare Workers, for example, forbid.
  [
    /Code generation from strings/,
    'INVALID_CONFIG',
    'pass a pool that has the option disableEval: true',
  ],
  [
    /^HANDSHAKE_NO_SSL_SUPPORT /,
    'INVALID_CONFIG',
    'remove ssl from the URL if the network is trusted',
  ],
  [
    /^ER_UNKNOWN_SYSTEM_VARIABLE .*group_replication_consistency/,
    'INVALID_CONFIG',
    'Group Replication needs MySQL 8.0.14 or later for consistent reads; upgrade the server',
  ],
  [/^ER_(?:RECORD_FILE|DISK)_FULL(?:_NOWAIT)? /, 'STORE_FULL'],
  [READ_ONLY_ERRORS, 'UNAVAILABLE', READ_ONLY_MESSAGE],
  [OUT_OF_SERVICE_ERRORS, 'UNAVAILABLE'],
  // The statement has met a lock, a change of the table, or a conflict in a replication group.
  [matchErrorNumbers(1205, 1412, 1615, 1689, 3101), 'UNAVAILABLE'],
  // A per-user limit was reached, or the server is out of memory, threads, locks or undo slots.
  [
    /^ER_(?:TOO_MANY_(?:USER_CONNECTIONS|CONCURRENT_TRXS)|USER_LIMIT_REACHED|OUT_?OF_?(?:MEMORY|RESOURCES)|CANT_CREATE_THREAD|LOCK_TABLE_FULL) /,
    'UNAVAILABLE',
  ],
  // By SQLSTATE: connection failure, rollback, or killed statement. By number: errors from TiDB,
  // and from proxies whose server is down.
  [/^\w* (?:(?:08|40)\w{3}|70100) |^\w* \w* [29]\d{3} /, 'UNAVAILABLE'],
]

/** Whether a new connection may fix an error, after a failover or a password change. */
export function isStaleConnectionError(thrown: unknown): boolean {
  if (getErrorCode(thrown) === 'ER_MUST_CHANGE_PASSWORD') return true
  const code = `${formatErrorCode(thrown)} `
  return READ_ONLY_ERRORS.test(code) || OUT_OF_SERVICE_ERRORS.test(code)
}

export function isWriteConflict(thrown: unknown): boolean {
  return WRITE_CONFLICT_CODES.has(getErrorCode((thrown as Error).cause))
}

export function isUnsupportedSql(thrown: unknown): boolean {
  return UNSUPPORTED_SQL_CODES.has(getErrorCode((thrown as Error).cause))
}

/** Whether the server sent this error. Socket errors have a negative `errno`. */
export function isServerError(
  thrown: unknown,
): thrown is { readonly errno: number; readonly sqlState?: string } {
  return Number((thrown as { readonly errno?: unknown } | undefined)?.errno) > 0
}

/** Older versions of mysql2 have no names for newer errors. */
function matchErrorNumbers(...numbers: number[]): RegExp {
  return new RegExp(`^\\w+ \\w* (?:${numbers.join('|')}) `)
}

/** The errors of a proxy have no name in mysql2, and get one so that each field keeps its place. */
function formatErrorCode(thrown: unknown): string {
  return isServerError(thrown)
    ? `${getErrorCode(thrown) ?? 'ERROR'} ${thrown.sqlState ?? ''} ${thrown.errno}`
    : `${getErrorCode(thrown)} `
}

function createTableAccessRule(tableName: string): ErrorRule {
  const option = tableName === DEFAULT_TABLE ? '' : ' --url URL'
  return [
    // The second pattern is PlanetScale's message.
    /^ER_TABLEACCESS_DENIED_ERROR |direct DDL is disabled/,
    'PERMISSION_DENIED',
    `if the table is missing, an administrator must create it with the SQL that \`holdfast schema mysql${option}\` prints; the user needs SELECT, INSERT, UPDATE and DELETE on it. To lock in another table, connect every client with a URL that has lockTable=NAME`,
  ]
}

export function toMysqlError(cause: unknown, tableName: string = DEFAULT_TABLE): BackendError {
  return toBackendError('mysql', cause, {
    rules: [createTableAccessRule(tableName), ...ERROR_RULES],
    code: formatErrorCode(cause),
    isServerReply: isServerError(cause),
  })
}
