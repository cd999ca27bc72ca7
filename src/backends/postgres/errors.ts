/** Maps errors of PostgreSQL and its drivers to `BackendError`. */

import { type ErrorRule, toBackendError } from '../../backend-kit/error-mapping.ts'
import { ConnectionError } from '../../backend-kit/errors.ts'
import { DEFAULT_SCHEMA } from '../../backend-kit/postgres-namespace.ts'
import { getErrorCode, getErrorMessage } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import { formatEntryFunctions } from './install.ts'
import { ISOLATION_ADVICE } from './isolation.ts'
import type { PasswordLookup } from './pgpass.ts'
import { isReadOnlyError } from './primary.ts'

/**
 * The message for a commit whose wait for a synchronous standby was cancelled by an operator. The
 * standby may lack the commit, so the command's outcome is treated as unknown.
 */
export const UNCONFIRMED_COMMIT_MESSAGE =
  'postgres: no synchronous standby has confirmed this commit'

/** The encoding of a database cannot be changed, and only the locale C suits every encoding. */
export const UTF8_DATABASE_ADVICE =
  "stop all clients, and lock in a new database: `CREATE DATABASE locks TEMPLATE template0 ENCODING 'UTF8' LC_COLLATE 'C' LC_CTYPE 'C'`"

/** A switchover makes the old primary read-only, and undoing that would cause a split brain. */
export const READ_ONLY_ADVICE =
  'use the URL of the primary. If this is the primary, and no switchover is under way, turn off default_transaction_read_only for this role'

const UNSUPPORTED_SERVER_MESSAGE =
  'holdfast needs PostgreSQL 12 or later, with the language plpgsql'

/**
 * Matches SQLSTATE codes and messages. Poolers report all their errors as 08P01.
 *
 * @see https://www.postgresql.org/docs/current/errcodes-appendix.html
 */
const ERROR_RULES: readonly ErrorRule[] = [
  [
    /password must be a .*string/,
    'PERMISSION_DENIED',
    'the server requires a password; add it to the URL',
  ],
  [
    /^(?:CERT_REVOKED|[A-Z_]*CRL[A-Z_]*) /,
    'INVALID_CONFIG',
    "the revocation list in sslcrl, or else ~/.postgresql/root.crl, rejects the server's certificate; update the list, or renew the certificate",
  ],
  [
    /Tenant or user not found/,
    'PERMISSION_DENIED',
    'this pooler requires the project name after the user name, as in user.project',
  ],
  [
    /unsupported startup parameter/,
    'INVALID_CONFIG',
    'the pooler rejects this parameter; remove it, or connect without the pooler',
  ],
  [
    /^08P01 (?:database .* does not exist|no such database)/,
    'INVALID_CONFIG',
    'the pooler does not know this database',
  ],
  [/^PGlite is closed/, 'CLOSED', 'close the locks before their client'],
  // PgBouncer repeats the error of its own last login until it tries again.
  [/^08P01 server login has been failing/, 'UNAVAILABLE'],
  [/^28|^42501|^08P01 .*authentication failed/, 'PERMISSION_DENIED'],
  [/^3D000/, 'INVALID_CONFIG', 'create it first, or lock in another database, such as postgres'],
  [
    /^25006/,
    'UNAVAILABLE',
    `this server is a standby, or read-only for this user. If this persists, ${READ_ONLY_ADVICE}`,
  ],
  [
    /^HF004/,
    'INVALID_CONFIG',
    "connect to the publisher. If this server replaces it, stop the publisher's clients, and then disable the subscription",
  ],
  [
    /^(?:22021|22P05)/,
    'INVALID_CONFIG',
    `the database encoding must be UTF8; ${UTF8_DATABASE_ADVICE}`,
  ],
  // The server cannot parse holdfast's SQL functions, or lacks their language.
  [/^42601|^(?:0A000|42704) .*plpgsql/, 'INVALID_CONFIG', UNSUPPORTED_SERVER_MESSAGE],
  // An unsupported feature, or an object that is missing or not what holdfast has created.
  [/^(?:0A|42)/, 'INVALID_CONFIG'],
  [/^40001 could not serialize/, 'UNAVAILABLE', ISOLATION_ADVICE],
  [/^25P02/, 'UNKNOWN', "the application's transaction in this session has failed; roll it back"],
  [/^53100/, 'STORE_FULL'],
  // Limits that pass after a vacuum, or once a listening session has ended its transaction.
  [/^54000 .*(?:wraparound|multixact|NOTIFY)/, 'UNAVAILABLE'],
  // The server has ended the session after a transaction timeout.
  [/^25P0[34]/, 'UNAVAILABLE'],
  // Connection failure, lost prepared statement, transaction rollback, insufficient resources,
  // unavailable database lock, operator intervention, I/O error, old snapshot and internal error.
  [/^(?:08|26|40|53|55|57|58|72|XX)[0-9A-Z]{3} /, 'UNAVAILABLE'],
]

/**
 * Whether the schema or one of its tables, columns, types or functions is missing.
 * Excludes 42501, which means insufficient privilege, and a missing function of the server itself.
 */
export function isSchemaMissing(error: unknown): boolean {
  const isMissing = /^(?:3F|42(?!501))/.test(getErrorCode(error) ?? '')
  return isMissing && !/ pg_\w+\(/.test(getErrorMessage(error))
}

/** Whether the server may lack, forbid or not support a function that the statement calls. */
export function isFunctionRefused(error: unknown): boolean {
  const isRefusal = /^(?:0A000|42501|42883|55000|XX000)$/.test(getErrorCode(error) ?? '')
  return isRefusal && !requiresReconnect(error)
}

/** Whether the call was rolled back by a serialization failure, deadlock, timeout or cancel. */
export function isRetryableRollback(error: unknown): boolean {
  return /^(40001|40P01|55P03|57014)$/.test(getErrorCode(error) ?? '')
}

export function isSerializationFailure(error: unknown): boolean {
  return getErrorCode(error) === '40001'
}

/** Whether the server sent this error, so the call was rolled back and the connection works. */
export function isServerError(error: unknown): boolean {
  const code = getErrorCode(error) ?? ''
  // With class 57P, 25P03 and 25P04, the server is closing the connection. With class 08, the
  // connection is broken, and with 40003, the statement may have completed.
  // Requiring a digit excludes socket errors such as EPIPE.
  return /^(?=.*\d)[0-9A-Z]{5}$/.test(code) && !/^(57P|25P0[34]|08|40003)/.test(code)
}

/**
 * Whether the connection must be replaced: it is broken, has lost its prepared statements, is
 * read-only, or leads to a subscriber. After a failover, the same address may lead to the primary.
 */
export function requiresReconnect(error: unknown): boolean {
  if (!isServerError(error) || isReadOnlyError(error)) return true
  return getErrorCode(error) === '26000' || isSubscriberError(error)
}

/** Whether the database receives the lock tables by logical replication. */
export function isSubscriberError(error: unknown): boolean {
  return getErrorCode(error) === 'HF004'
}

/**
 * A missing privilege, except at login, where no schema or grant on it helps. The server quotes the
 * database only if the role lacks CONNECT.
 */
const SCHEMA_DENIAL_PATTERN = /^42501 (?!permission denied (?:for database "|to set ))/

function createPermissionRules(schemaName: string): ErrorRule[] {
  // Another schema may have functions of the application, which the grant must not include.
  const [option, functions] =
    schemaName === DEFAULT_SCHEMA
      ? ['', 'ALL FUNCTIONS IN SCHEMA holdfast']
      : [' --url URL', `FUNCTION ${formatEntryFunctions(schemaName)}`]
  const executeGrant = `GRANT EXECUTE ON ${functions} TO role_name`
  const grants = `GRANT USAGE ON SCHEMA "${schemaName}" TO role_name; ${executeGrant}`
  const steps = `\`holdfast schema postgres${option}\`, and then \`${grants}\``
  return [
    // The schema is in use, so a client that moved to another one would exclude no other client.
    [
      /^42501 permission denied for function /,
      'PERMISSION_DENIED',
      `if this role should use locks, run \`${executeGrant}\` as the owner of the functions`,
    ],
    [
      SCHEMA_DENIAL_PATTERN,
      'PERMISSION_DENIED',
      `as the database owner, run the output of ${steps}. Or, to lock in a schema that this role owns, connect every client with a URL that has lockSchema=NAME`,
    ],
  ]
}

export function toPostgresBackendError(
  cause: unknown,
  schemaName: string = DEFAULT_SCHEMA,
): BackendError {
  return toBackendError('postgres', cause, {
    rules: [...createPermissionRules(schemaName), ...ERROR_RULES],
    code: isReadOnlyError(cause) ? '25006' : getErrorCode(cause),
    isServerReply: isServerError(cause),
  })
}

/**
 * Adds the setting or the file that has caused a failed login, which the driver does not know.
 *
 * @param lookup - The result from the password file, if the login has needed it.
 * @param verificationAdvice - Applies if either side rejects the other's certificate.
 */
export function explainLoginError(
  cause: unknown,
  lookup: PasswordLookup | undefined,
  verificationAdvice: string | undefined,
): unknown {
  if (lookup?.password === '')
    return new BackendError('PERMISSION_DENIED', `postgres: ${lookup.advice}`)
  const error = toPostgresBackendError(cause)
  if (lookup && getErrorCode(cause) === '28P01')
    return new BackendError(error.code, `${error.message}; ${lookup.advice}`, { cause })
  const isAboutCertificate =
    error instanceof ConnectionError || error.message.includes('client certificate')
  if (verificationAdvice && isAboutCertificate)
    return new BackendError(error.code, `${error.message}. ${verificationAdvice}`, { cause })
  return cause
}
