/** Parses server URLs. The standard `URL` class is not used, because it accepts only one host. */
import type { Diagnostic } from '../../contract.ts'
import type { UrlErrorFactory } from './url-error.ts'
import { decodeUrlPart } from './url-error.ts'

export interface Address {
  readonly host: string
  readonly port: number
}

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

/** Removes surrounding whitespace and quotes from a configured URL, and lowercases its scheme. */
export function normalizeUrl(url: string): string {
  // `docker --env-file` keeps the quotes around a value, and a secret that was read from a file
  // often ends with a newline.
  const unquoted = url.trim().replace(/^(["'])(.*)\1$/s, '$2')
  return unquoted.replace(/^[a-z][a-z0-9+.-]*:/i, (scheme) => scheme.toLowerCase())
}

/**
 * Matches the words by which the drivers of any language name a setting of transport security. It
 * errs on the side of matching: a false match is an error message, but a miss is a plaintext
 * connection.
 */
const SECURITY_NAME_PATTERN =
  /ssl|tls|cert|crl|x509|cipher|crypt|secur|verif|trust|unauthorized|fingerprint|key.?store|gss.?enc|channel.?binding|require.?(?:auth|peer)|server.?(?:rsa|pub)|^(?:ca|key)(?:.?(?:file|path))?$/i

/** Whether a parameter with this name may concern transport security. */
export function isSecurityParameter(name: string): boolean {
  return SECURITY_NAME_PATTERN.test(name)
}

/**
 * Rejects a security parameter that follows the wrong separator, as in `/db;ssl=true` or
 * `?a=b?ssl=true`. It would become part of a host, a path or another value, and have no effect. A
 * misplaced password would also appear in error messages.
 */
function rejectMisplacedParameter(text: string, createUrlError: UrlErrorFactory): void {
  for (const [, name = ''] of text.matchAll(/[\s#&,;?]([\w.-]+)=/g))
    if (isSecurityParameter(name) || /password$/i.test(name))
      throw createUrlError(`${name} is misplaced; write ? before the first parameter, and then &`)
}

/** Splits `scheme://credentials@hosts/path?query`. Returns `undefined` for any other form. */
export function splitServerUrl(url: string, createUrlError: UrlErrorFactory): UrlParts | undefined {
  if (url.split('@').length > 2)
    throw createUrlError('the URL contains more than one @; write an @ in a password as %40')
  const match = /^([a-z+]+):\/\/(?:([^@?]*)@)?([^/?]*)(\/[^?]*)?(?:\?(.*))?$/s.exec(url)
  if (!match) return undefined
  const [, scheme = '', credentials, hosts = '', path = '', query] = match
  rejectMisplacedParameter(hosts + path, createUrlError)
  const [user, password] = /^([^:]*):?(.*)$/s
    .exec(credentials ?? '')!
    .slice(1)
    .map((text) => decodeUrlPart(text, createUrlError))
  return { scheme, credentials, user: user!, password: password!, hosts, path, query }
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

/** The decoded name and value of a query parameter. */
export type QueryParameter = readonly [name: string, value: string]

/** How a backend's URL configures transport security. */
export interface SecuritySyntax {
  /** Matches the names of the security parameters that the backend applies. */
  readonly names: RegExp
  /** What to write for verified TLS, such as `?sslmode=verify-full`. */
  readonly example: string
}

/**
 * Splits and decodes a query string. Every backend reads its parameters through this function, so
 * that none connects less securely than its URL asks: a parameter that may concern transport
 * security is either one that the backend applies, or an error.
 */
export function splitQuery(
  query: string | undefined,
  { names, example }: SecuritySyntax,
  createUrlError: UrlErrorFactory,
): QueryParameter[] {
  return (query?.split('&') ?? []).map((pair) => {
    rejectMisplacedParameter(pair, createUrlError)
    const [name = '', value = ''] = pair
      .split(/=(.*)/s, 2)
      .map((text) => decodeUrlPart(text, createUrlError))
    // The URL comes from a suggested command, and the hidden parameter may have asked for TLS.
    if (name === '…') throw createUrlError('a parameter is hidden as …; use the full URL')
    if (!isSecurityParameter(name)) return [name, value]
    // Quote only a word of the name. If the `=` is missing, the rest may be a private key.
    const word = name.match(/[\w.-]+/g)?.find(isSecurityParameter) ?? 'a parameter'
    if (!names.test(name))
      throw createUrlError(
        `${word}${word === name ? '' : '…'} is not supported, and ignoring it could be insecure; replace it with ${example}`,
      )
    if (value === '') throw createUrlError(`${word} is empty; give it a value, or remove it`)
    return [name, value]
  })
}

/**
 * Returns the value of a setting whose parameter names match `names`.
 *
 * @throws BackendError `INVALID_CONFIG` if the setting has several different values.
 */
export function getOnlyValue(
  parameters: readonly QueryParameter[],
  names: RegExp,
  createUrlError: UrlErrorFactory,
): string | undefined {
  const [first, ...others] = parameters.filter(([name]) => names.test(name))
  const conflict = others.find(([, value]) => value !== first?.[1])
  if (conflict) throw createUrlError(`${conflict[0]} is given twice; remove one`)
  return first?.[1]
}

/**
 * Parses the query string of a URL that only holdfast reads. Rejects unknown, duplicate and
 * empty parameters.
 *
 * @param examples - The supported parameters, each with an example value for the error message.
 * @param tlsExample - What to write for verified TLS.
 */
export function parseQueryParameters(
  query: string | undefined,
  examples: Readonly<Record<string, string>>,
  tlsExample: string,
  createUrlError: UrlErrorFactory,
): ReadonlyMap<string, string> {
  const names = new RegExp(`^(?:${Object.keys(examples).join('|')})$`)
  const parameters = new Map<string, string>()
  for (const [name, value] of splitQuery(query, { names, example: tlsExample }, createUrlError)) {
    if (!names.test(name)) {
      const pairs = Object.entries(examples).map((example) => example.join('='))
      throw createUrlError(
        `unknown parameter; it takes only ?${pairs.join('&')}. In a password, write ? as %3F`,
      )
    }
    if (parameters.has(name)) throw createUrlError(`${name} is given twice; remove one`)
    if (value === '') throw createUrlError(`${name} is empty; give it a value, or remove it`)
    parameters.set(name, value)
  }
  return parameters
}

/**
 * Returns the warning for a URL that accepts any server certificate.
 *
 * @param advice - How to change the URL so that the certificate is verified.
 */
export function diagnoseCertificateCheck(isSkipped: boolean, advice: string): Diagnostic[] {
  const message = `the URL accepts any certificate, so an attacker in the network can pose as the server; ${advice}`
  return isSkipped ? [{ severity: 'warning', check: 'certificate', message }] : []
}

/** Reads the parameter `sslmode`, and returns whether it asks to accept any server certificate. */
export function isCertificateCheckSkipped(
  parameters: ReadonlyMap<string, string>,
  createUrlError: UrlErrorFactory,
): boolean {
  const sslmode = parameters.get('sslmode') ?? 'verify-full'
  if (!/^(?:require|verify-full)$/.test(sslmode))
    throw createUrlError('sslmode must be verify-full, or require to accept any certificate')
  return sslmode === 'require'
}

/**
 * Reads the parameter whose value precedes every key that holdfast uses.
 *
 * A pattern that was copied from an ACL, such as `shop:*`, is rejected. As a literal prefix, it
 * would pass the ACL, but not exclude the clients that use `shop:`.
 */
export function parseKeyPrefix(
  parameters: ReadonlyMap<string, string>,
  name: 'keyPrefix' | 'lockKeyPrefix',
  createUrlError: UrlErrorFactory,
): string | undefined {
  const keyPrefix = parameters.get(name)
  if (/[\s\p{Cc}*?[\]\\="']/u.test(keyPrefix ?? ''))
    throw createUrlError(
      `${name} contains whitespace, a quote or one of * ? [ ] \\ =; write only the start of the keys, as in ?${name}=shop:`,
    )
  return keyPrefix
}
