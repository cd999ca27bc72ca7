/**
 * Parses a PostgreSQL URL as `psql` does, including its environment variables (`PGHOST`,
 * `PGSSLMODE`, …). Unknown parameters are ignored, because an ORM may share the URL, unless they
 * may concern transport security.
 */
import { resolve } from 'node:path'
import { SCHEMA_NAME_RULE } from '../../util/postgres-namespace.ts'
import { getNamespaceParameter } from '../shared/namespace-parameter.ts'
import type { Address, QueryParameter } from '../shared/parse-url.ts'
import type { CredentialKind } from '../shared/read-credential-file.ts'
import { checkCredentialPath } from '../shared/read-credential-file.ts'
import type { UrlErrorFactory } from '../shared/url-error.ts'
import { getOnlyValue, parseHostList, splitQuery, splitServerUrl } from '../shared/parse-url.ts'
import { decodeUrlPart, createUrlErrorFactory } from '../shared/url-error.ts'

export interface PostgresLocation {
  /** The servers to try, in order. A host that starts with a slash is a Unix socket directory. */
  readonly addresses: readonly Address[]
  /** The TLS options to try in order, until the server accepts one. `false` means plaintext. */
  readonly tlsAttempts: readonly (object | false)[]
  /** The paths of certificates and keys, by TLS option. */
  readonly tlsFiles: readonly (readonly [option: CredentialKind, path: string])[]
  readonly settings: PgSettings
  /** The value of `lockSchema`. Prisma's `schema` says where the application's tables are. */
  readonly schemaName?: string | undefined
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

export const NO_VERIFY: object = { rejectUnauthorized: false }
/** Explicit, because NODE_TLS_REJECT_UNAUTHORIZED=0 changes the default. */
export const VERIFY_FULL: object = { rejectUnauthorized: true }
const VERIFY_CA = { ...VERIFY_FULL, checkServerIdentity: () => undefined }
/**
 * The TLS attempts for each `sslmode`, from the weakest mode to the strictest. `no-verify` exists
 * only in Node.js drivers.
 */
const SSL_MODES = new Map<string, PostgresLocation['tlsAttempts']>([
  ['disable', [false]],
  ['allow', [false, NO_VERIFY]],
  ['prefer', [NO_VERIFY, false]],
  ['require', [NO_VERIFY]],
  ['no-verify', [NO_VERIFY]],
  ['verify-ca', [VERIFY_CA]],
  ['verify-full', [VERIFY_FULL]],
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
  'requiressl',
  'sslcertmode',
  'ssl_min_protocol_version',
]
/** The security parameters that have a fixed set of supported values. */
const SUPPORTED_VALUES = {
  channel_binding: ['disable', 'prefer', 'require'],
  gssencmode: ['disable', 'prefer'],
  sslnegotiation: ['postgres', 'direct'],
}
const SECURITY_SYNTAX = {
  // The last two names have no effect, and cannot ask for more security.
  names:
    /^(?:ssl|sslmode|sslrootcert|sslcert|sslkey|sslnegotiation|channel_binding|gssencmode|sslsni|sslcompression)$/,
  example:
    '?sslmode=verify-full, and add &sslrootcert=ca.pem for a custom CA. To accept any certificate, write ?sslmode=require',
}

/**
 * Returns the TLS options to try.
 *
 * @param mode - The value of `sslmode`. As in postgres.js, an unknown mode means `verify-full`.
 * @param binding - The value of `channel_binding`.
 * @param rootCert - The value of `sslrootcert`.
 */
export function getTlsAttempts(
  mode: string,
  binding: unknown,
  rootCert?: string,
): PostgresLocation['tlsAttempts'] {
  const attempts = SSL_MODES.get(mode)
  // Substitute `verify-full` for `channel_binding=require`: both authenticate the server, but only
  // certificate verification works with every driver.
  if (!attempts || binding === 'require' || rootCert === 'system') return [VERIFY_FULL]
  // As in libpq, a root certificate turns on verification of the certificate chain.
  return attempts.map((tls) => (tls === NO_VERIFY && rootCert !== undefined ? VERIFY_CA : tls))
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
  const pairs = splitQuery(query, SECURITY_SYNTAX, invalid)
  const parameters = new Map(pairs)
  for (const name of UNSUPPORTED_PARAMETERS) {
    if (parameters.has(name)) throw invalid(`${name} is not supported; remove it from the URL`)
    const variable = getVariableName(name)
    if (process.env[variable])
      throw invalid(
        `${variable} is not supported; unset this variable. For verified TLS, set PGSSLMODE=verify-full`,
      )
  }
  const getSetting = (key: string): string | undefined =>
    parameters.get(key) || process.env[getVariableName(key)] || undefined

  const ports = (getSetting('port') ?? '5432').split(',').map(Number)
  if (!ports.every((port) => port > 0 && port < 65_536))
    throw invalid('the port must be a number from 1 to 65535')
  // A socket path may contain colons, so hosts from `host` or `PGHOST` are not split at a port.
  const hostList = hosts === '' ? getSetting('host') : parameters.get('host')
  const authority = parseHostList(hosts || 'localhost', ports[0]!, invalid)
  // The parameters `host` and `port` each override only their own part of `host:port`.
  const hostNames = hostList
    ? hostList.split(',')
    : authority.map(({ host }) => decodeUrlPart(host, invalid))
  const hasOwnPorts = /:\d+(?:,|$)/.test(hosts) && !parameters.get('port')
  const hostPorts = hasOwnPorts ? authority.map(({ port }) => port) : ports
  const addresses = hostNames.map((host, index) => ({
    host,
    port: hostPorts[index] ?? hostPorts[0]!,
  }))

  const { sslnegotiation, ...tls } = parseTlsSettings(pairs, invalid)

  return {
    addresses,
    ...tls,
    schemaName: getNamespaceParameter(pairs, 'Schema', SCHEMA_NAME_RULE, invalid),
    settings: {
      user: parameters.get('user') || user,
      password: parameters.get('password') || password,
      database: parameters.get('dbname') || decodeUrlPart(path.slice(1), invalid),
      options: parameters.get('options'),
      sslnegotiation,
      application_name: parameters.get('application_name'),
    },
  }
}

/**
 * Returns the `lockSchema` of a client's URL, which need not be valid for holdfast.
 *
 * @throws BackendError `INVALID_CONFIG` if a parameter names the database. Only postgres.js follows
 *   `database`, and `pg` ignores `dbname`, so clients with one URL would lock apart.
 */
export function findSchemaName(url: string): string | undefined {
  const parameters = [...new URLSearchParams(url.replace(/^[^?]*/, ''))]
  const invalid = createUrlErrorFactory(url)
  if (parameters.some(([name]) => ['database', 'dbname'].includes(name)))
    throw invalid(
      'drivers disagree about the parameters database and dbname; put the database in the path, as in postgres://host/shop',
    )
  return getNamespaceParameter(parameters, 'Schema', SCHEMA_NAME_RULE, invalid)
}

/** Returns the environment variable for a URL parameter, such as `PGSSLMODE` for `sslmode`. */
function getVariableName(parameter: string): string {
  return `PG${parameter.replaceAll('_', '').toUpperCase()}`
}

/** Reads the TLS settings. Each one comes from the URL, or else from its environment variable. */
function parseTlsSettings(
  parameters: readonly QueryParameter[],
  invalid: UrlErrorFactory,
): Pick<PostgresLocation, 'tlsAttempts' | 'tlsFiles'> & Pick<PgSettings, 'sslnegotiation'> {
  const getSetting = (name: string): string | undefined =>
    getOnlyValue(parameters, new RegExp(`^${name}$`), invalid) ??
    (process.env[getVariableName(name)] || undefined)
  for (const [name, values] of Object.entries(SUPPORTED_VALUES)) {
    const value = getSetting(name)
    if (value !== undefined && !values.includes(value))
      throw invalid(
        `${name} (or ${getVariableName(name)}) must be one of ${values.join(', ')}. For verified TLS, write ?sslmode=verify-full`,
      )
  }

  const paths = {
    ca: getSetting('sslrootcert'),
    cert: getSetting('sslcert'),
    key: getSetting('sslkey'),
  }
  // In a URL for Prisma, `sslcert` is the CA certificate.
  if (paths.cert !== undefined && paths.key === undefined)
    throw invalid('sslcert needs sslkey; for the certificate of a CA, write sslrootcert')
  const tlsFiles = Object.entries(paths).flatMap(([option, path]) => {
    if (path === undefined || path === 'system') return []
    checkCredentialPath('postgres', path)
    return [[option as CredentialKind, resolve(path)] as const]
  })

  // As in `pg`, a URL that has TLS settings but no mode asks for verified TLS.
  const isTlsImplied = parameters.some((pair) =>
    /^ssl(?:rootcert=|cert=|key=|negotiation=direct)/.test(pair.join('=')),
  )
  const environment = ['sslmode', 'ssl']
    .map((name) => [name, process.env[getVariableName(name)] ?? ''] as const)
    .filter(([, value]) => value !== '')
  const mode =
    getStrictestMode(parameters, invalid) ??
    (isTlsImplied ? 'verify-full' : getStrictestMode(environment, invalid)) ??
    'prefer'
  const tlsAttempts = getTlsAttempts(mode, getSetting('channel_binding'), paths.ca)
  const sslnegotiation = getSetting('sslnegotiation')
  if (sslnegotiation === 'direct' && tlsAttempts.includes(false))
    throw invalid('sslnegotiation=direct needs TLS; write sslmode=verify-full')
  return { tlsAttempts, tlsFiles, sslnegotiation }
}

/**
 * Returns the strictest mode that `sslmode` and `ssl` name. A URL that several drivers share can
 * have both.
 *
 * Unlike `psql`, the Node.js drivers verify the certificate with `ssl=true`, and holdfast must not
 * be less secure than the application that shares its URL.
 */
function getStrictestMode(
  parameters: readonly QueryParameter[],
  invalid: UrlErrorFactory,
): string | undefined {
  const knownModes = [...SSL_MODES.keys()]
  const modes = parameters.flatMap(([name, value]) => {
    if (name !== 'sslmode' && name !== 'ssl') return []
    if (name === 'ssl' && /^(?:false|0)$/.test(value)) return []
    if (name === 'ssl' && /^(?:true|1)$/.test(value)) return ['verify-full']
    if (SSL_MODES.has(value)) return [value]
    throw invalid(
      `${name} (or ${getVariableName(name)}) has an unknown value; sslmode must be one of ${knownModes.join(', ')}`,
    )
  })
  return knownModes.findLast((mode) => modes.includes(mode))
}
