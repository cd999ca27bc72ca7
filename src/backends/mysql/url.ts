/** Parses the address of a MySQL or MariaDB server. Also describes the pool that a user may have, without its package. */
import { readFileSync } from 'node:fs'
import { isIP } from 'node:net'
import { addressesOf, decoded, partsOf, wrongUrl } from '../shared/parse-url.ts'

/** A pool of mysql2, with callbacks or promises. */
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

/** The values for TLS of MySQL, of Prisma, of mysql2, and of clients in other languages. */
const PLAIN = /^(?:false|0|disabled?|preferred|prefer)$/i
const UNCHECKED = /^(?:required?|accept_invalid_certs|skip-verify)$/i
const CHECKED = /^(?:true|1|strict|verify[-_](?:ca|identity|full))$/i

/** Unknown parameters belong to the ORM that uses the same address. @throws BackendError `INVALID_CONFIG`; the message never shows a password */
export function parseMysqlUrl(text: string): MysqlLocation {
  const wrong = wrongUrl(text)
  const parts = partsOf(text, wrong)
  if (!parts) throw wrong('this is not a MySQL URL; write mysql://user:password@host:3306/database')
  const { user, password, hosts, path, query = '' } = parts
  // The password is `12?c`. A part of it would be taken for a port, and an error would show it.
  if (query.includes('@'))
    throw wrong('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const [address, other] = addressesOf(hosts || 'localhost', 3306, wrong)
  if (other) throw wrong('there is more than one host; use the URL of the primary')
  if (path.length < 2)
    throw wrong('the name of the database is missing; write mysql://user:password@host/database')
  const given = (names: string, otherwise = ''): string =>
    decoded(new RegExp(`(?:^|&)(?:${names})=([^&]*)`, 'i').exec(query)?.[1] ?? otherwise, wrong)
  // Prisma, mysql2 and others each have a name for it.
  const socketPath = given('(?:unix_?)?socket(?:Path)?')
  // For Prisma, `sslcert` is the authority. For MySQL, `ssl-cert` is the certificate of the client.
  const paths = {
    ca: given('sslcert|ssl[-_]?ca'),
    cert: given('ssl[-_]cert'),
    key: given('ssl[-_]?key'),
  }
  const files = Object.entries(paths).filter(([, path]) => path !== '')
  const mode = given('ssl|tls|useSSL|ssl[-_]?mode|sslaccept', files.length === 0 ? 'false' : 'true')
  const ssl = tlsOf(mode, address!.host)
  if (ssl === null)
    throw wrong('ssl is true, required (the certificate is not checked), false, or options in JSON')
  if (typeof ssl === 'object')
    for (const [option, path] of files) Object.defineProperty(ssl, option, inFile(path))
  return {
    ...address!,
    user,
    password,
    database: decoded(path.slice(1), wrong),
    ...(socketPath ? { socketPath } : {}),
    ...(ssl ? { ssl } : {}),
  }
}

/** @returns the options of TLS, `undefined` for no encryption, or `null` if the value is wrong */
function tlsOf(value: string, host: string): object | string | undefined | null {
  if (PLAIN.test(value)) return undefined
  if (UNCHECKED.test(value)) return { rejectUnauthorized: false }
  if (CHECKED.test(value)) {
    // Otherwise, anybody's valid certificate would do. mysql2 cannot compare a certificate with an IP address.
    return { verifyIdentity: isIP(host) === 0 && !/ca$/i.test(value) }
  }
  // mysql2 knows the authorities of Amazon by this name.
  if (value === 'Amazon RDS') return value
  try {
    // The options of mysql2, perhaps with the certificate of an authority.
    const options: unknown = JSON.parse(value)
    return typeof options === 'object' ? options : null
  } catch {
    return null
  }
}

/** An option of TLS whose value is in a file. It is read for each connection, because a certificate is replaced before it expires. */
function inFile(path: string): PropertyDescriptor {
  let text = readFileSync(path, 'utf8')
  const get = (): string => {
    try {
      text = readFileSync(path, 'utf8')
    } catch {
      // It is being replaced.
    }
    return text
  }
  return { enumerable: true, get }
}
