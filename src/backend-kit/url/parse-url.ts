/** Parses server URLs. The standard `URL` class is not used, because it accepts only one host. */

import type { Diagnostic } from '../../contract.ts'
import { BackendError } from '../../errors/errors.ts'
import { decodeUrlPart, type UrlErrorFactory } from './url-error.ts'

/** Leaves room for the certificates and the key in mysql2's parameter `ssl={…}`. */
export const MAX_URL_LENGTH = 65_536
const MAX_HOST_COUNT = 256
/** The limit of DNS (RFC 1035, section 2.3.4). */
const MAX_HOST_LENGTH = 255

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

/**
 * Removes surrounding whitespace and quotes from a configured URL, and lowercases its scheme. Every
 * configured URL passes through this function before it is parsed.
 *
 * @throws BackendError `INVALID_CONFIG` if the URL is too long.
 */
export function normalizeUrl(url: string): string {
  if (url.length > MAX_URL_LENGTH)
    throw new BackendError(
      'INVALID_CONFIG',
      `the URL has ${url.length} characters; the limit is ${MAX_URL_LENGTH}`,
    )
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
 * Whether an error may quote a parameter's name.
 *
 * @param isBeforeAtSign - Whether an `@` follows in the URL. The name may then be the part of a
 *   password after an unescaped `?`, as in `redis://me:12?34@host`.
 */
export function isNameQuotable(name: string, isBeforeAtSign = false): boolean {
  return !isBeforeAtSign && /^[\w.[\]-]{1,64}$/.test(name)
}

/**
 * Rejects a security parameter that follows the wrong separator, as in `/db;ssl=true` or
 * `?a=b?ssl=true`. It would become part of a host, a path or another value, and have no effect. A
 * misplaced password would also appear in error messages.
 */
function rejectMisplacedParameter(
  text: string,
  isBeforeAtSign: boolean,
  createUrlError: UrlErrorFactory,
): void {
  for (const [, name = ''] of text.matchAll(/[\s#&,;?]([\w.-]+)=/g))
    if (isSecurityParameter(name) || /password$/i.test(name))
      throw createUrlError(
        `${isNameQuotable(name, isBeforeAtSign) ? name : 'a parameter'} is misplaced; write ? before the first parameter, and then &`,
      )
}

/** Splits `scheme://credentials@hosts/path?query`. Returns `undefined` for any other form. */
export function splitServerUrl(url: string, createUrlError: UrlErrorFactory): UrlParts | undefined {
  if (url.split('@').length > 2)
    throw createUrlError('the URL contains more than one @; write an @ in a password as %40')
  const match = /^([a-z+]+):\/\/(?:([^@?]*)@)?([^/?]*)(\/[^?]*)?(?:\?(.*))?$/s.exec(url)
  if (!match) return undefined
  const [, scheme = '', credentials, hosts = '', path = '', query] = match
  rejectMisplacedParameter(hosts + path, query?.includes('@') === true, createUrlError)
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
  const texts = hosts.split(',')
  if (texts.length > MAX_HOST_COUNT)
    throw createUrlError(`the URL has ${texts.length} hosts; the limit is ${MAX_HOST_COUNT}`)
  return texts.map((text) => {
    const match = /^(\[[\da-f:.]+\]|[^:[\]]+)(?::(\d{1,5}))?$/i.exec(text)
    if (!match) throw createUrlError('the URL has no list of hosts; use host:port,host:port')
    const port = match[2] === undefined ? defaultPort : Number(match[2])
    if (match[2] !== undefined && (port < 1 || port > 65_535))
      throw createUrlError('a port is a number from 1 to 65535')
    const host = match[1]!.replaceAll(/[[\]]/g, '')
    if (host.length > MAX_HOST_LENGTH)
      throw createUrlError(`a host has ${host.length} characters; the limit is ${MAX_HOST_LENGTH}`)
    return { host, port }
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
  const pairs = query?.split('&') ?? []
  const atSignIndex = pairs.findLastIndex((pair) => pair.includes('@'))
  return pairs.map((pair, index) => {
    const isBeforeAtSign = index <= atSignIndex
    rejectMisplacedParameter(pair, isBeforeAtSign, createUrlError)
    const [name = '', value = ''] = pair
      .split(/=(.*)/s, 2)
      .map((text) => decodeUrlPart(text, createUrlError))
    // The URL comes from a suggested command, and the hidden parameter may have asked for TLS.
    if (name === '…') throw createUrlError('a parameter is hidden as …; use the full URL')
    if (!isSecurityParameter(name)) return [name, value]
    // Quote only a word of the name. If the `=` is missing, the rest may be a private key.
    const word = name.match(/[\w.-]+/g)?.find(isSecurityParameter) ?? ''
    const subject = isNameQuotable(word, isBeforeAtSign)
      ? `${word}${word === name ? '' : '…'}`
      : 'a parameter'
    if (!names.test(name))
      throw createUrlError(
        `${subject} is not supported, and ignoring it could be insecure; replace it with ${example}`,
      )
    if (value === '') throw createUrlError(`${subject} is empty; give it a value, or remove it`)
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
  const pairs = splitQuery(query, { names, example: tlsExample }, createUrlError)
  for (const [index, [name, value]] of pairs.entries()) {
    if (!names.test(name)) {
      const isBeforeAtSign = query!.split('&').findLastIndex((pair) => pair.includes('@')) >= index
      // The name may also be the part of a password after an unescaped `&`.
      const isAfterPassword = /password$/i.test(pairs[index - 1]?.[0] ?? '')
      const known = Object.entries(examples).map((example) => example.join('='))
      const accepted = `it takes only ?${known.join('&')}`
      throw createUrlError(
        isNameQuotable(name, isBeforeAtSign) && !isAfterPassword
          ? `unknown parameter ${name}; ${accepted}`
          : `unknown parameter; ${accepted}. In a password, write ? as %3F, and & as %26`,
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
