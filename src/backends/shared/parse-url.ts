/** Parses the URLs of servers, by hand because `URL` accepts only one host. */
import { BackendError } from '../../errors.ts'

export interface Address {
  readonly host: string
  readonly port: number
}

/** Makes the error for a malformed URL. */
export type Wrong = (text: string) => Error

/** The parts of a URL. Only the user and the password are decoded. */
export interface UrlParts {
  readonly scheme: string
  /** The user and the password, as written in the URL. */
  readonly credentials: string | undefined
  /** Empty if there is none. */
  readonly user: string
  readonly password: string
  readonly hosts: string
  /** Begins with a slash. Empty if the URL has no path. */
  readonly path: string
  readonly query: string | undefined
}

/**
 * Makes the errors about a URL. They name its scheme and quote no other part of it.
 *
 * 1. The password is `p@ss/word`, and the URL is `redis://:p@ss/word@host`.  2. The part before the first @ is taken for the
 * credentials, so `ss` is the host, and `word@host` is the database.  3. "A database is a number, not 'word@host'" is written
 * into a log. In a malformed URL nobody knows where the password ends.
 */
export function wrongUrl(url: string): Wrong {
  const scheme = /^[a-z][a-z0-9+.-]*:(?:\/\/)?/.exec(url)?.[0] ?? ''
  return (text) => new BackendError('INVALID_CONFIG', `${scheme}…: ${text}`)
}

/** Remove the passwords from a valid URL, so that it can be shown: the one before the host, and those after the question mark. */
export function withoutPassword(url: string): string {
  return url.replace(/\/\/[^@]*:.*@/s, '//…@').replaceAll(/([?&][^=&]*pass[^=&]*=)[^&]*/gi, '$1…')
}

/** Take `scheme://credentials@hosts/path?query` apart. Returns `undefined` if the URL has another form. */
export function partsOf(url: string, wrong: Wrong): UrlParts | undefined {
  if (url.split('@').length > 2)
    throw wrong('there is more than one @ in it; write an @ in a password as %40')
  const match = /^([a-z+]+):\/\/(?:([^@?]*)@)?([^/?]*)(\/[^?]*)?(?:\?(.*))?$/s.exec(url)
  if (!match) return undefined
  const [, scheme = '', credentials, hosts = '', path = '', query] = match
  const [user, password] = /^([^:]*):?(.*)$/s
    .exec(credentials ?? '')!
    .slice(1)
    .map((text) => decoded(text, wrong))
  return { scheme, credentials, user: user!, password: password!, hosts, path, query }
}

export function decoded(text: string, wrong: Wrong): string {
  try {
    return decodeURIComponent(text)
  } catch {
    throw wrong('a % in it is not percent-encoded; write %25 for a percent sign')
  }
}

/** Parse `host`, `host:port` and `[::1]:port`, separated by commas. @param port the default port */
export function addressesOf(hosts: string, usualPort: number, wrong: Wrong): Address[] {
  // A secret that was read from a file often ends with a newline.
  if (/\s/.test(hosts)) throw wrong('there is a space or a newline in it; remove it')
  return hosts.split(',').map((text) => {
    const match = /^(\[[\da-f:.]+\]|[^:[\]]+)(?::(\d{1,5}))?$/i.exec(text)
    if (!match) throw wrong('it has no list of hosts; write host:port,host:port')
    const port = match[2] === undefined ? usualPort : Number(match[2])
    if (match[2] !== undefined && (port < 1 || port > 65_535))
      throw wrong('a port is a number from 1 to 65535')
    return { host: match[1]!.replaceAll(/[[\]]/g, ''), port }
  })
}

/** The query parameters, decoded. @param known the parameters that exist, each with an example value for the error message */
export function parametersOf(
  query: string | undefined,
  known: Readonly<Record<string, string>>,
  wrong: Wrong,
): ReadonlyMap<string, string> {
  const parameters = new Map<string, string>()
  for (const pair of query?.split('&') ?? []) {
    const [key = '', value = ''] = pair.split('=', 2)
    if (!Object.hasOwn(known, key)) {
      const pairs = Object.entries(known).map((each) => each.join('='))
      throw wrong(
        `unknown parameter; it takes only ?${pairs.join('&')}. In a password, write ? as %3F`,
      )
    }
    if (parameters.has(key)) throw wrong(`${key} is given twice; give it once`)
    parameters.set(key, decoded(value, wrong))
  }
  return parameters
}
