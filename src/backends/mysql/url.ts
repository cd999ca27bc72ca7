/** Parses MySQL and MariaDB URLs, and declares the pool type without importing mysql2. */
import { readFileSync } from 'node:fs'
import { isIP } from 'node:net'
import {
  parseHostList,
  decodeUrlPart,
  splitServerUrl,
  createUrlErrorFactory,
} from '../shared/parse-url.ts'

/** A mysql2 pool, with either the callback or the promise API. */
export interface MysqlPool {
  getConnection(...args: never[]): unknown
}

export interface MysqlLocation {
  readonly host: string
  readonly port: number
  readonly user: string
  readonly password: string
  readonly database: string
  readonly socketPath?: string
  readonly ssl?: object | string
}

/** The spellings of TLS modes in MySQL, Prisma, mysql2 and the drivers of other languages. */
const PLAINTEXT_MODES = /^(?:false|0|disabled?|preferred|prefer)$/i
const UNVERIFIED_MODES = /^(?:required?|accept_invalid_certs|skip-verify)$/i
const VERIFIED_MODES = /^(?:true|1|strict|verify[-_](?:ca|identity|full))$/i

/**
 * Parses a `mysql:` URL. Unknown parameters are ignored, because an ORM may share the URL.
 *
 * @throws BackendError `INVALID_CONFIG`. The message never contains the password.
 */
export function parseMysqlUrl(url: string): MysqlLocation {
  const invalid = createUrlErrorFactory(url)
  const parts = splitServerUrl(url, invalid)
  if (!parts)
    throw invalid('this is not a MySQL URL; write mysql://user:password@host:3306/database')
  const { user, password, hosts, path, query = '' } = parts
  // With an unescaped `?` in the password, such as `12?c`, part of the password would be parsed as
  // the port and leak into a connection error.
  if (query.includes('@'))
    throw invalid('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const [address, secondAddress] = parseHostList(hosts || 'localhost', 3306, invalid)
  if (secondAddress) throw invalid('there is more than one host; use the URL of the primary')
  if (path.length < 2)
    throw invalid('the database name is missing; write mysql://user:password@host/database')
  const getParameter = (names: string, fallback = ''): string =>
    decodeUrlPart(
      new RegExp(`(?:^|&)(?:${names})=([^&]*)`, 'i').exec(query)?.[1] ?? fallback,
      invalid,
    )
  // Prisma, mysql2 and other drivers use different parameter names for the Unix socket path.
  const socketPath = getParameter('(?:unix_?)?socket(?:Path)?')
  // Prisma's `sslcert` is the CA certificate, whereas MySQL's `ssl-cert` is the client's.
  const paths = {
    ca: getParameter('sslcert|ssl[-_]?ca'),
    cert: getParameter('ssl[-_]cert'),
    key: getParameter('ssl[-_]?key'),
  }
  const files = Object.entries(paths).filter(([, path]) => path !== '')
  const mode = getParameter(
    'ssl|tls|useSSL|ssl[-_]?mode|sslaccept',
    files.length === 0 ? 'false' : 'true',
  )
  const ssl = parseTlsMode(mode, address!.host)
  if (ssl === null)
    throw invalid(
      'ssl must be true, required (the certificate is not checked), false, or options in JSON',
    )
  if (typeof ssl === 'object')
    for (const [option, path] of files)
      Object.defineProperty(ssl, option, createFileContentProperty(path))
  return {
    ...address!,
    user,
    password,
    database: decodeUrlPart(path.slice(1), invalid),
    ...(socketPath ? { socketPath } : {}),
    ...(ssl ? { ssl } : {}),
  }
}

/** @returns The TLS options, `undefined` for plaintext, or `null` if the value is invalid. */
function parseTlsMode(value: string, host: string): object | string | undefined | null {
  if (PLAINTEXT_MODES.test(value)) return undefined
  if (UNVERIFIED_MODES.test(value)) return { rejectUnauthorized: false }
  if (VERIFIED_MODES.test(value)) {
    // Without `verifyIdentity`, a valid certificate for any host would be accepted. mysql2 cannot
    // verify a certificate against an IP address.
    return { verifyIdentity: isIP(host) === 0 && !/ca$/i.test(value) }
  }
  // The name of mysql2's built-in profile with Amazon's CA certificates.
  if (value === 'Amazon RDS') return value
  try {
    // mysql2's TLS options as JSON, which may include a CA certificate.
    const options: unknown = JSON.parse(value)
    return typeof options === 'object' ? options : null
  } catch {
    return null
  }
}

/** Returns a getter that rereads a file for each connection, because certificates are rotated. */
function createFileContentProperty(path: string): PropertyDescriptor {
  let content = readFileSync(path, 'utf8')
  const get = (): string => {
    try {
      content = readFileSync(path, 'utf8')
    } catch {
      // The file may be missing during a rotation. Keep its previous content.
    }
    return content
  }
  return { enumerable: true, get }
}
