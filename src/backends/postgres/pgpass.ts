/**
 * Reads passwords from `~/.pgpass`, as `psql` does. `pg` prints a warning when it uses the file
 * itself, and older versions of postgres.js do not support it.
 */

import { readFileSync, statSync } from 'node:fs'
import { MAX_FILE_BYTES } from '../../backend-kit/read-credential-file.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import { IS_WINDOWS } from '../../runtime/platform.ts'
import { quoteForShell } from '../../util/shell.ts'
import { findDefaultPasswordFile } from './default-files.ts'
import { readVariable } from './variables.ts'

interface PgpassLookupKey {
  readonly host: string
  readonly port: number
  readonly user: string
  readonly database?: string | undefined
}

export interface PasswordLookup {
  /** Empty if none was found. */
  readonly password: string
  /** For a failed login: where the password is from, or why there is none. */
  readonly advice: string
}

/** Splits a line at colons. A backslash escapes a colon or backslash within a field. */
const FIELD_PATTERN = /(?:^|:)((?:\\.?|[^:\\])*)/g
/** `localhost` also stands for the default socket directory, which is one of these in `psql`. */
const DEFAULT_SOCKET_PATTERN = /^(?:\/tmp|(?:\/var)?\/run\/postgresql)$/

/**
 * Looks up a password in the password file.
 *
 * @param passwordFile - The value of `passfile`.
 */
export function findPassword(
  { host, port, user, database = user }: PgpassLookupKey,
  passwordFile: string | undefined,
): PasswordLookup {
  const path = passwordFile || readVariable('passfile') || findDefaultPasswordFile()
  if (path === undefined) return notFound('add it to the URL, or set PGPASSWORD')
  let lines: string[]
  try {
    lines = readLines(path)
  } catch (error) {
    return notFound(`the password file ${path} cannot be used: ${getErrorMessage(error)}`)
  }
  const hosts = DEFAULT_SOCKET_PATTERN.test(host) ? [host, 'localhost'] : [host]
  const wanted = [hosts, [String(port)], [database], [user]]
  const entry = lines
    .filter((line) => !line.startsWith('#'))
    .map((line) => Array.from(line.matchAll(FIELD_PATTERN), ([, field = '']) => field))
    .find(
      (fields) =>
        fields.length > wanted.length &&
        wanted.every((values, i) => fields[i] === '*' || values.includes(unescapeField(fields[i]))),
    )
  const password = unescapeField(entry?.[wanted.length])
  if (password) return { password, advice: `the password is from ${path}` }
  const key = [host, `${port}`, database, user].map((field) => field.replaceAll(/[:\\]/g, '\\$&'))
  return notFound(`add it to the URL, or begin ${path} with the line \`${key.join(':')}:PASSWORD\``)
}

function notFound(advice: string): PasswordLookup {
  return { password: '', advice: `the server requires a password; ${advice}` }
}

function unescapeField(field = ''): string {
  return field.replaceAll(/\\(.)/g, '$1')
}

/** Like `psql`, refuses a file that the group or other users can access. */
function readLines(path: string): string[] {
  const stats = statSync(path)
  if (!stats.isFile()) throw new Error('it is not a regular file')
  if (stats.size > MAX_FILE_BYTES) throw new Error('it is larger than 16 MiB')
  if (!IS_WINDOWS && (stats.mode & 0o077) !== 0)
    throw new Error(
      `other users have access to it; run \`chmod 600 ${quoteForShell(path) ?? 'FILE'}\``,
    )
  return new TextDecoder().decode(readFileSync(path)).split(/\r?\n/)
}
