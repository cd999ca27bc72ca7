/**
 * Parses a PostgreSQL URL as `psql` does, including its environment variables (`PGHOST`,
 * `PGSSLMODE`, …). Unknown parameters are ignored, because an ORM may share the URL.
 */
import { resolve } from 'node:path'
import type { Address } from '../shared/parse-url.ts'
import {
  parseHostList,
  decodeUrlPart,
  splitServerUrl,
  createUrlErrorFactory,
} from '../shared/parse-url.ts'

export interface PostgresLocation {
  /** The servers to try, in order. A host that starts with a slash is a Unix socket directory. */
  readonly addresses: readonly Address[]
  /** The TLS options to try in order, until the server accepts one. `false` means plaintext. */
  readonly tlsAttempts: readonly (object | false)[]
  /** The paths of certificates and keys, by TLS option. */
  readonly tlsFiles: readonly (readonly [option: string, path: string])[]
  readonly settings: PgSettings
}

/** The credentials, database and startup options of a connection, as `pg` names them. */
export interface PgSettings {
  readonly user?: string | undefined
  readonly password?: string | undefined
  readonly database?: string | undefined
  readonly options?: string | undefined
  readonly sslnegotiation?: string | undefined
  readonly application_name?: string | undefined
}

const NO_VERIFY = { rejectUnauthorized: false }
const VERIFY_CA = { checkServerIdentity: () => undefined }
/** The TLS attempts for each `sslmode`. `no-verify` exists only in Node.js drivers. */
const SSL_MODES = new Map<unknown, PostgresLocation['tlsAttempts']>([
  ['disable', [false]],
  ['allow', [false, NO_VERIFY]],
  ['prefer', [NO_VERIFY, false]],
  ['require', [NO_VERIFY]],
  ['no-verify', [NO_VERIFY]],
  ['verify-ca', [VERIFY_CA]],
  ['verify-full', [{}]],
])
/**
 * Parameters that holdfast does not implement, and rejects in the URL and in the environment.
 * Ignoring them could select another server, or be less secure than `psql`.
 */
const UNSUPPORTED_PARAMETERS = [
  'hostaddr',
  'service',
  'require_auth',
  'requirepeer',
  'sslcrl',
  'sslcrldir',
]

/**
 * Returns the TLS options to try, or `undefined` if the mode is invalid.
 *
 * @param mode - The value of `sslmode`.
 * @param binding - The value of `channel_binding`.
 * @param rootCert - The value of `sslrootcert`.
 */
export function getTlsAttempts(
  mode: unknown,
  binding: unknown,
  rootCert?: string,
): PostgresLocation['tlsAttempts'] | undefined {
  // Substitute `verify-full` for `channel_binding=require`: both authenticate the server, but only
  // certificate verification works with every driver.
  if (binding === 'require' || rootCert === 'system') return SSL_MODES.get('verify-full')
  // As in libpq, a root certificate turns on verification of the certificate chain.
  return SSL_MODES.get(mode)?.map((tls) =>
    tls === NO_VERIFY && rootCert !== undefined ? VERIFY_CA : tls,
  )
}

/**
 * Parses a PostgreSQL URL into server addresses, TLS options and connection settings.
 *
 * @throws BackendError `INVALID_CONFIG` for an invalid URL. The message omits the password.
 */
export function parsePostgresUrl(url: string): PostgresLocation {
  const invalid = createUrlErrorFactory(url)
  const parts = splitServerUrl(url, invalid)
  if (!parts?.scheme.startsWith('postgres'))
    throw invalid('this is not a PostgreSQL URL; write postgres://user:password@host:5432/database')
  const { user, password, hosts, path, query = '' } = parts
  // With an unescaped `?` in the password, as in `postgres://me:12?c@host`, part of the password
  // would be parsed as the port and leak into a connection error.
  if (query.includes('@'))
    throw invalid('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const pairs = query.split('&').map((pair) => /^([^=]*)=?(.*)$/s.exec(pair)!)
  const parameters = new Map(pairs.map(([, key, value]) => [key!, decodeUrlPart(value!, invalid)]))
  for (const name of UNSUPPORTED_PARAMETERS) {
    if (parameters.has(name)) throw invalid(`${name} is not supported; remove it from the URL`)
    const variable = getVariableName(name)
    if (process.env[variable]) throw invalid(`${variable} is not supported; unset this variable`)
  }
  const getSetting = (key: string): string | undefined =>
    parameters.get(key) || process.env[getVariableName(key)] || undefined

  const ports = (getSetting('port') ?? '5432').split(',').map(Number)
  if (!ports.every((port) => port > 0 && port < 65_536))
    throw invalid('the port must be a number from 1 to 65535')
  // A socket path may contain colons, so hosts from `host` or `PGHOST` are not split at a port.
  const hostList = hosts === '' ? getSetting('host') : parameters.get('host')
  const addresses = hostList
    ? hostList.split(',').map((host, index) => ({ host, port: ports[index] ?? ports[0]! }))
    : parseHostList(hosts || 'localhost', ports[0]!, invalid).map(({ host, port }) => ({
        host: decodeUrlPart(host, invalid),
        port,
      }))

  const rootCert = getSetting('sslrootcert')
  const tlsFiles = Object.entries({
    ca: rootCert,
    cert: getSetting('sslcert'),
    key: getSetting('sslkey'),
  })
  const mode =
    parameters.get('sslmode') ||
    toSslMode(parameters.get('ssl')) ||
    getSetting('sslmode') ||
    'prefer'
  const tlsAttempts = getTlsAttempts(mode, getSetting('channel_binding'), rootCert)
  if (!tlsAttempts) throw invalid(`sslmode must be one of ${[...SSL_MODES.keys()].join(', ')}`)

  return {
    addresses,
    tlsAttempts,
    tlsFiles: tlsFiles.flatMap(([option, file]) =>
      file && file !== 'system' ? [[option, resolve(file)] as const] : [],
    ),
    settings: {
      user: parameters.get('user') || user,
      password: parameters.get('password') || password,
      database: parameters.get('dbname') || decodeUrlPart(path.slice(1), invalid),
      options: parameters.get('options'),
      sslnegotiation: parameters.get('sslnegotiation'),
      application_name: parameters.get('application_name'),
    },
  }
}

/** Returns the environment variable for a URL parameter, such as `PGSSLMODE` for `sslmode`. */
function getVariableName(parameter: string): string {
  return `PG${parameter.replace('_', '').toUpperCase()}`
}

/**
 * Translates the parameter `ssl` of the Node.js drivers. Unlike `psql`, they verify the certificate
 * with `ssl=true`, and holdfast must not be less secure than the application that shares its URL.
 */
function toSslMode(ssl: string | undefined): string | undefined {
  if (ssl === 'true' || ssl === '1') return 'verify-full'
  return SSL_MODES.has(ssl) ? ssl : undefined
}
