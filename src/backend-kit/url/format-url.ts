/** Formats a backend URL for the dashboard and for suggested commands. */

import { MAX_URL_LENGTH, normalizeUrl, parseHostList, splitServerUrl } from './parse-url.ts'
import { createUrlErrorFactory } from './url-error.ts'

const SERVER_SCHEME_PATTERN = /^(?:redis|valkey|etcd|postgres|mysql|mariadb|mongodb|kubernetes)/
/** The schemes in which a user without a password is a name. With Redis, it may be a password. */
const NAMED_USER_SCHEME_PATTERN = /^(?:postgres|mysql|mariadb)/
/** Matches a name, a number, a path or a list, but neither JSON nor a key in PEM format. */
const PLAIN_TEXT_PATTERN = /^(?:[\w*.,:/\\~[\]\u00A0-\uFFFF-]|%(?:2F|3A|2C|[89A-F][\dA-F]))*$/i

/** The parameters whose plain values are not secret, in lowercase and without `-` and `_`. */
const PUBLIC_PARAMETERS: ReadonlySet<string> = new Set(
  [
    // Where the locks are.
    'host port user db dbname schema socket socketpath unixsocket family replicas',
    'keyprefix lockprefix electionprefix replicaset directconnection authsource authmechanism',
    'hostaddr service targetsessionattrs',
    'lockkeyprefix plainkeys alloweviction lockschema locktable lockcollection',
    // TLS modes, and the paths of certificates.
    'ssl tls usessl sslmode sslaccept sslnegotiation channelbinding servername',
    'ca cert key sslca sslcert sslkey sslrootcert tlscafile tlscertificatekeyfile',
    // Settings that are common in the URLs of providers and ORMs.
    'applicationname appname charset connectionlimit pgbouncer retrywrites w',
  ].flatMap((names) => names.split(' ')),
)

/**
 * Returns the parts of a URL that are known not to be secret, with `…` in place of the others. Of a
 * malformed URL, only the scheme is shown, because any other part may belong to the password.
 *
 * @returns For example, `postgres://…@host/shop?sslmode=require&…`.
 */
export function formatUrl(configuredUrl: string): string {
  if (configuredUrl.length > MAX_URL_LENGTH) return '…'
  const url = normalizeUrl(configuredUrl)
  if (url.startsWith('file:') || url === 'memory:') return url
  try {
    return formatServerUrl(url)
  } catch {
    // `connect` reports what is wrong with the URL.
    return `${/^[a-z][a-z0-9+.-]{0,31}:\/\//.exec(url)?.[0] ?? ''}…`
  }
}

function formatServerUrl(url: string): string {
  const invalid = createUrlErrorFactory(url)
  const parts = splitServerUrl(url, invalid)
  if (!parts || !SERVER_SCHEME_PATTERN.test(parts.scheme) || parts.query?.includes('@'))
    throw invalid('this is not the URL of a server')
  const { scheme, credentials, user, hosts, path, query } = parts
  // Without its `@host`, `user:password` would be shown as a host and a port.
  if (hosts !== '') parseHostList(hosts, 1, invalid)
  const isUserName = credentials === user && NAMED_USER_SCHEME_PATTERN.test(scheme)
  const login = credentials === undefined ? '' : `${isUserName ? showIfPlain(user) : '…'}@`
  const parameters = new Set(query?.split('&').map(formatParameter))
  const search = query ? `?${[...parameters].join('&')}` : ''
  return `${scheme}://${login}${showIfPlain(hosts)}${path.replace(/(?<=^\/).+/s, showIfPlain)}${search}`
}

function formatParameter(pair: string): string {
  const [name = '', value = ''] = pair.split(/=(.*)/s, 2)
  return isPublicParameter(name) && isPlainText(value) ? pair : '…'
}

function showIfPlain(text: string): string {
  return isPlainText(text) ? text : '…'
}

/** Whether the value of this parameter is known not to be secret, if it is plain text. */
export function isPublicParameter(name: string): boolean {
  return PUBLIC_PARAMETERS.has(name.toLowerCase().replaceAll(/[-_]/g, ''))
}

/** Whether a part of a URL is a name, a number, a path or a list, and so hides no other part. */
export function isPlainText(text: string): boolean {
  return PLAIN_TEXT_PATTERN.test(text)
}
