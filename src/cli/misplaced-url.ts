/**
 * Catches a server's URL in place of a name, as in `holdfast ls "$REDIS_URL"`, which is how psql
 * takes it. A lock may well be named after a URL, such as `https://example.com/feed`. No message
 * here quotes the name.
 */

import { NAME_PLACEHOLDER } from '../util/shell.ts'
import { usageError } from './exit.ts'
import { checkNameIsNotToken } from './token.ts'

/** The library refuses a longer name, and does not quote it. */
const MAX_CHECKED_LENGTH = 1024
const SERVER_URL = String.raw`(?:redis|valkey|etcd|postgres|mysql|mariadb|mongodb|kubernetes)[\w+]*://`
/** The URL may follow `jdbc:`, a quote, or the name of its variable. */
const SERVER_URL_PATTERN = new RegExp(String.raw`^\W*(?:jdbc:|\w+=\W?)?${SERVER_URL}`, 'i')
/** Narrow enough for names such as `user:bob@example.com` and `docker://app:1@sha256:4f`. */
const PASSWORD_PATTERNS: readonly RegExp[] = [
  /:\/\/[^\s/:]*:[^\s/?]+@(?:\[|[\w.-]+(?::\d+)?(?![\w:.-]))/,
  // A server's password often has an unencoded `/` or space, and for Redis it needs no colon.
  new RegExp(String.raw`${SERVER_URL}[^:]*:.*@|(?:redis|valkey)[\w+]*://.*@`, 'is'),
  // ioredis, Go and others take a string without a scheme.
  /^:.+@|:.+@(?:tcp\(|[\w.-]+:(?:6379|6380|2379|5432|3306|27017)\b)/,
  /(?:^|[?&;,\s])(?:ssl)?password *=|[?&]auth=|;pwd=/i,
]

/** A login before a host, which may or may not have a secret. */
const LOGIN_PATTERN = /:\/\/[^\s/:@]+@|^[^:]*:[^@]+@[\w.-]+:\d+(?:$|\/)/

export const URL_ADVICE = "Pass the server's URL in --url or HOLDFAST_URL"

/**
 * Call it before a name is stored or quoted. Anyone who can list the locks sees their names.
 *
 * @throws ExitError with code 64 if the name has a URL with a password.
 */
export function checkNameHasNoPassword(name: string): void {
  const start = name.slice(0, MAX_CHECKED_LENGTH)
  if (PASSWORD_PATTERNS.some((pattern) => pattern.test(start)))
    throw usageError(
      `the name looks like a URL with a password, and names are not secret. ${URL_ADVICE}, and use a name without a password`,
    )
}

/**
 * Call it after a lookup has found nothing, so that each name that is in use can be looked up.
 *
 * @throws ExitError with code 64 if the name is a placeholder, looks like a token or a server's
 *   URL, or has a password.
 */
export function checkUnknownName(name: string): void {
  checkNameIsNotToken(name)
  if (name === NAME_PLACEHOLDER)
    throw usageError(`replace ${NAME_PLACEHOLDER} with the name, quoted for your shell`)
  if (SERVER_URL_PATTERN.test(name) || LOGIN_PATTERN.test(name))
    throw usageError(`the name looks like a URL, and no lock or job has it. ${URL_ADVICE}`)
  checkNameHasNoPassword(name)
}
