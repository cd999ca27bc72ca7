/** Translates errors of PostgreSQL and of its clients into errors of the contract. */
import type { BackendError } from '../../errors.ts'
import type { Sign } from '../shared/error-mapping.ts'
import { failure } from '../shared/error-mapping.ts'
import { codeOf } from '../../util/error-info.ts'

/** An operator has cancelled the wait for a standby. The standby may not have this commit, so the command counts as not answered. */
export const UNCONFIRMED = 'postgres: no synchronous standby has confirmed this commit'

const TOO_OLD = 'holdfast needs PostgreSQL 12 or later, with the language plpgsql'

/** The codes are those of https://www.postgresql.org/docs/current/errcodes-appendix.html. Poolers have one code for all their errors. */
const SIGNS: readonly Sign[] = [
  [
    /password must be a .*string/,
    'PERMISSION_DENIED',
    'the server wants a password, and there is none in the address',
  ],
  [
    /Tenant or user not found/,
    'PERMISSION_DENIED',
    'this pooler wants the name of the project behind that of the user',
  ],
  [
    /unsupported startup parameter/,
    'INVALID_CONFIG',
    'the pooler refuses it; leave it out, or connect without the pooler',
  ],
  [
    /^08P01 (?:database .* does not exist|no such database)/,
    'INVALID_CONFIG',
    'the pooler does not know this database',
  ],
  [/^PGlite is closed/, 'CLOSED', 'close the locks before their client'],
  [/^28|^08P01 .*authentication failed/, 'PERMISSION_DENIED'],
  [
    /^42501/,
    'PERMISSION_DENIED',
    'its owner can run what `holdfast schema postgres` prints, and then: GRANT USAGE ON SCHEMA holdfast, GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA holdfast',
  ],
  [/^3D000/, 'INVALID_CONFIG', 'create it first, or lock in another database, such as postgres'],
  [
    /^25006/,
    'UNAVAILABLE',
    'this server is a standby, or read-only for this user. If that does not pass, give the address of the primary',
  ],
  [
    /^HF004/,
    'INVALID_CONFIG',
    'connect to the publisher, or disable the subscription if this server replaces it',
  ],
  [/^(?:22021|22P05)/, 'INVALID_CONFIG', 'the database needs the encoding UTF8'],
  // The server cannot create or run the functions of holdfast.
  [/^(?:0A|42)/, 'INVALID_CONFIG', TOO_OLD],
  [/^53100/, 'STORE_FULL'],
  // The connection, a conflict, too little memory, a lock of the database, an operator, the disk, and the server itself.
  [/^(?:08|40|53|55|57|58|XX)[0-9A-Z]{3} /, 'UNAVAILABLE'],
]

/** The schema of holdfast, or something in it, is missing: a table, a column, a type or a function. The one code is for a missing right. */
export function isSchemaMissing(error: unknown): boolean {
  return /^(?:3F|42(?!501))/.test(codeOf(error) ?? '')
}

/** The server undid the whole call, because of a conflict, a deadlock, or a row that was locked for too long. */
export function isUndone(error: unknown): boolean {
  return /^(40001|40P01|55P03|57014)$/.test(codeOf(error) ?? '')
}

/** Whether the server itself sent this error. Then the connection works, and the call was undone. */
export function isAnswered(error: unknown): boolean {
  const code = codeOf(error) ?? ''
  // 57P..: the server ends this connection. 08...: the connection is broken. EPIPE is an error of the socket.
  return /^(?=.*\d)[0-9A-Z]{5}$/.test(code) && !/^(57P|08)/.test(code)
}

/** The connection is broken. Or its session can only read: the server is a standby, and the address may lead to another one by now. */
export function endsConnection(error: unknown): boolean {
  return !isAnswered(error) || codeOf(error) === '25006'
}

export function postgresError(cause: unknown): BackendError {
  return failure('postgres', cause, {
    signs: SIGNS,
    code: codeOf(cause),
    isAnswer: isAnswered(cause),
  })
}
