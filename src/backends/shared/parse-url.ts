/** Parses server URLs. The standard `URL` class is not used, because it accepts only one host. */
import { BackendError } from '../../errors.ts'

export interface Address {
  readonly host: string
  readonly port: number
}

/** Creates the error for a malformed URL from a description of the problem. */
export type UrlErrorFactory = (problem: string) => Error

/** The parts of a URL. Only the user and the password are decoded. */
export interface UrlParts {
  readonly scheme: string
  /** The user and the password, as written in the URL. */
  readonly credentials: string | undefined
  /** The percent-decoded user name, or `''` if the URL has none. */
  readonly user: string
  readonly password: string
  readonly hosts: string
  /** Begins with a slash. Empty if the URL has no path. */
  readonly path: string
  readonly query: string | undefined
}

/**
 * Returns a factory for errors about `url`. The errors show only its scheme.
 *
 * In a malformed URL, any part may belong to the password. For example, in
 * `redis://:p@ss/word@host`, `ss` would be parsed as the host and `word@host` as the database, so
 * quoting either would leak the password into logs.
 */
export function createUrlErrorFactory(url: string): UrlErrorFactory {
  const scheme = /^[a-z][a-z0-9+.-]*:(?:\/\/)?/.exec(url)?.[0] ?? ''
  return (text) => new BackendError('INVALID_CONFIG', `${scheme}…: ${text}`)
}

/** Redacts the passwords in a valid URL, both in the credentials and in query parameters. */
export function redactUrlPasswords(url: string): string {
  return url.replace(/\/\/[^@]*:.*@/s, '//…@').replaceAll(/([?&][^=&]*pass[^=&]*=)[^&]*/gi, '$1…')
}

/** Splits `scheme://credentials@hosts/path?query`. Returns `undefined` for any other form. */
export function splitServerUrl(url: string, createUrlError: UrlErrorFactory): UrlParts | undefined {
  if (url.split('@').length > 2)
    throw createUrlError('the URL contains more than one @; write an @ in a password as %40')
  const match = /^([a-z+]+):\/\/(?:([^@?]*)@)?([^/?]*)(\/[^?]*)?(?:\?(.*))?$/s.exec(url)
  if (!match) return undefined
  const [, scheme = '', credentials, hosts = '', path = '', query] = match
  const [user, password] = /^([^:]*):?(.*)$/s
    .exec(credentials ?? '')!
    .slice(1)
    .map((text) => decodeUrlPart(text, createUrlError))
  return { scheme, credentials, user: user!, password: password!, hosts, path, query }
}

/** Percent-decodes one part of a URL. */
export function decodeUrlPart(text: string, createUrlError: UrlErrorFactory): string {
  try {
    return decodeURIComponent(text)
  } catch {
    throw createUrlError('a % in the URL is not percent-encoded; write %25 for a percent sign')
  }
}

/** Parses a comma-separated list of `host`, `host:port` and `[::1]:port`. */
export function parseHostList(
  hosts: string,
  defaultPort: number,
  createUrlError: UrlErrorFactory,
): Address[] {
  // Report whitespace explicitly: a URL read from a secret file often ends with a newline.
  if (/\s/.test(hosts)) throw createUrlError('the URL contains a space or a newline; remove it')
  return hosts.split(',').map((text) => {
    const match = /^(\[[\da-f:.]+\]|[^:[\]]+)(?::(\d{1,5}))?$/i.exec(text)
    if (!match) throw createUrlError('the URL has no list of hosts; use host:port,host:port')
    const port = match[2] === undefined ? defaultPort : Number(match[2])
    if (match[2] !== undefined && (port < 1 || port > 65_535))
      throw createUrlError('a port is a number from 1 to 65535')
    return { host: match[1]!.replaceAll(/[[\]]/g, ''), port }
  })
}

/**
 * Parses and decodes a query string. Rejects unknown and duplicate parameters.
 *
 * @param examples - The supported parameters, each with an example value for the error message.
 */
export function parseQueryParameters(
  query: string | undefined,
  examples: Readonly<Record<string, string>>,
  createUrlError: UrlErrorFactory,
): ReadonlyMap<string, string> {
  const parameters = new Map<string, string>()
  for (const pair of query?.split('&') ?? []) {
    const [key = '', value = ''] = pair.split('=', 2)
    if (!Object.hasOwn(examples, key)) {
      const pairs = Object.entries(examples).map((example) => example.join('='))
      throw createUrlError(
        `unknown parameter; it takes only ?${pairs.join('&')}. In a password, write ? as %3F`,
      )
    }
    if (parameters.has(key)) throw createUrlError(`${key} is given twice; remove one`)
    parameters.set(key, decodeUrlPart(value, createUrlError))
  }
  return parameters
}
