/**
 * Catches a server's URL in place of a name, as in `holdfast ls "$REDIS_URL"`, which is how psql
 * takes it. A lock may well be named after a URL, such as `https://example.com/feed`. No message
 * here quotes the name.
 */
import { usageError } from './exit.ts'
import { checkNameIsNotToken } from './token.ts'

/** The library refuses a longer name, and does not quote it. */
const MAX_CHECKED_LENGTH = 1024
const SERVER_URL_PATTERN =
  /^\W*(?:jdbc:)?(?:redis|valkey|etcd|postgres|mysql|mariadb|mongodb|kubernetes)[\w+]*:\/\//i
const PASSWORD_PATTERN = /:\/\/[^\s/:]*:[^\s/]+@|[?&;\s]password=/i
/** A server's password often has an unencoded `/` or space, and for Redis it needs no colon. */
const SERVER_PASSWORD_PATTERN = /^\W*(?:redis|valkey|[^/]*\/\/[^:]*:).*@/is

export const URL_ADVICE = "Pass the server's URL in --url or HOLDFAST_URL"

/**
 * Call it before a name is stored or quoted. Anyone who can list the locks sees their names.
 *
 * @throws ExitError with code 64 if the name has a URL with a password.
 */
export function checkNameHasNoPassword(name: string): void {
  const start = name.slice(0, MAX_CHECKED_LENGTH)
  const isServerUrl = SERVER_URL_PATTERN.test(start)
  if (PASSWORD_PATTERN.test(start) || (isServerUrl && SERVER_PASSWORD_PATTERN.test(start)))
    throw usageError(
      `the name looks like a URL with a password, and names are not secret. ${URL_ADVICE}, and use a name without a password`,
    )
}

/**
 * Call it after a lookup has found nothing, so that each name that is in use can be looked up.
 *
 * @throws ExitError with code 64 if the name looks like a token or a server's URL, or has a
 *   password.
 */
export function checkUnknownName(name: string): void {
  checkNameIsNotToken(name)
  if (SERVER_URL_PATTERN.test(name))
    throw usageError(`the name looks like a URL, and no lock or job has it. ${URL_ADVICE}`)
  checkNameHasNoPassword(name)
}
