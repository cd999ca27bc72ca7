/**
 * Parses a PostgreSQL URL as `psql` does, including its environment variables (`PGHOST`,
 * `PGSSLMODE`, …). A URL that leads `psql` and the drivers to different servers is refused. Unknown
 * parameters are ignored, because an ORM may share the URL, unless they may concern transport
 * security.
 */

import { resolve } from 'node:path'
import { SCHEMA_NAME_RULE } from '../../backend-kit/postgres-namespace.ts'
import { getNamespaceParameter } from '../../backend-kit/url/namespace-parameter.ts'
import {
  type Address,
  parseHostList,
  splitQuery,
  splitServerUrl,
} from '../../backend-kit/url/parse-url.ts'
import { suggestUrl } from '../../backend-kit/url/suggest-url.ts'
import {
  createUrlErrorFactory,
  decodeUrlPart,
  type UrlErrorFactory,
} from '../../backend-kit/url/url-error.ts'
import { IS_WINDOWS } from '../../runtime/platform.ts'
import { parseTlsSettings, type TlsSettings } from './tls-settings.ts'
import { getVariableName, readVariable } from './variables.ts'

export interface PostgresLocation extends TlsSettings {
  /** The servers to try, in order. A host that starts with a slash is a Unix socket directory. */
  readonly addresses: readonly Address[]
  readonly settings: PgSettings
  /** The value of `passfile`. */
  readonly passwordFile?: string | undefined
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

const DEFAULT_PORT = 5432

const VERIFY_ADVICE = 'for verified TLS, set sslmode=verify-full'
/**
 * The parameters that holdfast rejects in the URL and in the environment, with what to do instead.
 * Ignoring them could select another server, or be less secure than `psql`.
 */
const UNSUPPORTED_PARAMETERS = {
  hostaddr: 'write its address as the host, as in postgres://10.0.0.5/database',
  service:
    'write the settings of that service in pg_service.conf as a URL, as in postgres://user@host:5432/database?sslmode=verify-full',
  require_auth: VERIFY_ADVICE,
  requirepeer: 'use a socket directory in which only the server may create files',
  sslcrldir: 'name the revocation list with sslcrl=root.crl',
  requiressl: VERIFY_ADVICE,
  ssl_min_protocol_version: `start Node.js with --tls-min-v1.3 if TLS 1.2 is too old; ${VERIFY_ADVICE}`,
}
const SECURITY_NAMES = [
  ...'ssl sslmode sslnegotiation channel_binding gssencmode'.split(' '),
  ...'sslrootcert sslcrl sslcert sslcertmode sslkey sslpassword'.split(' '),
  // These two have no effect, and cannot ask for more security.
  ...'sslsni sslcompression'.split(' '),
  ...Object.keys(UNSUPPORTED_PARAMETERS),
]
const SECURITY_SYNTAX = {
  names: new RegExp(`^(?:${SECURITY_NAMES.join('|')})$`),
  example:
    '?sslmode=verify-full, and add &sslrootcert=ca.pem for a custom CA. To accept any certificate, write ?sslmode=require, without ssl=true',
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
    throw invalid(`this is not a PostgreSQL URL; write ${suggestUrl(url, 'postgres')}`)
  const { user, password, hosts, path, query = '' } = parts
  // With an unescaped `?` in the password, as in `postgres://me:12?c@host`, part of the password
  // would be parsed as the port and leak into a connection error.
  if (query.includes('@'))
    throw invalid('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const pairs = splitQuery(query, SECURITY_SYNTAX, invalid)
  const schemaName = getNamespaceParameter(pairs, 'Schema', SCHEMA_NAME_RULE, invalid)
  // The protocol ends a string at this byte, so the rest would become other startup parameters.
  if (url.includes('%00')) throw invalid('the URL contains %00; write a percent sign as %25')
  const parameters = new Map(pairs)
  for (const [name, advice] of Object.entries(UNSUPPORTED_PARAMETERS)) {
    if (parameters.has(name)) throw invalid(`${name} is not supported; remove it, and ${advice}`)
    if (readVariable(name))
      throw invalid(`${getVariableName(name)} is not supported; unset this variable, and ${advice}`)
  }
  const database = decodeUrlPart(path.slice(1), invalid)
  const hasPort = /:\d+(?:,|$)/.test(hosts)
  const urlParts = { host: hosts, port: hasPort, user, dbname: database, options: '' }
  // For `psql`, an empty parameter resets a setting to its built-in default. `pg` skips it.
  for (const [name, part] of Object.entries(urlParts))
    if (parameters.get(name) === '' && (part || readVariable(name)))
      throw invalid(`${name} is empty; give it a value, or remove it`)

  const addresses = parseAddresses(hosts, parameters, invalid)
  const hasTcpAddress = addresses.some(({ host }) => !host.startsWith('/'))
  const { sslnegotiation, ...tls } = parseTlsSettings(pairs, hasTcpAddress, invalid)
  const passwordFile = parameters.get('passfile')
  return {
    addresses,
    ...tls,
    schemaName,
    passwordFile: passwordFile && resolve(passwordFile),
    settings: {
      user: parameters.get('user') || user,
      password: parameters.get('password') || password,
      database: parameters.get('dbname') || database,
      options: parameters.get('options'),
      sslnegotiation,
      application_name: parameters.get('application_name'),
    },
  }
}

/** Pairs hosts with ports. The parameters `host` and `port` each override only their own part. */
function parseAddresses(
  hosts: string,
  parameters: ReadonlyMap<string, string>,
  invalid: UrlErrorFactory,
): Address[] {
  // The port 0 marks a host that has none.
  const authority = hosts === '' ? [] : parseHostList(hosts, 0, invalid)
  const hostList =
    parameters.get('host') || (hosts === '' ? (readVariable('host') ?? '') : undefined)
  const servers = hostList === undefined ? authority : parseHostSetting(hostList, invalid)
  const hostNames = servers.map(({ host }) => decodeUrlPart(host, invalid))
  if (hostNames.some((host) => host.startsWith('@')))
    throw invalid(
      'host (or PGHOST) is an abstract socket, which is not supported; write localhost, or a directory, as in ?host=/var/run/postgresql',
    )
  const ports = parsePorts(authority, parameters.get('port'), invalid)
  if (ports.length > 1 && ports.length !== hostNames.length)
    throw invalid(
      `port (or PGPORT) lists ${ports.length} ports, but the number of hosts is ${hostNames.length}; write host:port,host:port`,
    )
  return hostNames.map((host, index) => ({ host, port: ports[index] ?? ports[0]! }))
}

/**
 * Parses `host` or `PGHOST` like the hosts of a URL, with the same limits. The hosts are encoded
 * first, because a colon in them belongs to a socket path or an IPv6 address, and starts no port.
 */
function parseHostSetting(list: string, invalid: UrlErrorFactory): Address[] {
  const hosts = list.toWellFormed().split(',')
  const encoded = hosts.map((host) => encodeURIComponent(host || getDefaultHost(invalid)))
  return parseHostList(encoded.join(','), 0, invalid)
}

/** Except on Windows, `psql` defaults to a socket in a directory that only its build knows. */
function getDefaultHost(invalid: UrlErrorFactory): string {
  if (IS_WINDOWS) return 'localhost'
  throw invalid(
    'a host is missing, which means localhost to pg, but a Unix socket to psql; write postgres://localhost/database, or add ?host=/var/run/postgresql',
  )
}

/** Returns one port for all hosts, or one for each. */
function parsePorts(
  authority: readonly Address[],
  parameter: string | undefined,
  invalid: UrlErrorFactory,
): number[] {
  const defaultPorts = readVariable('port') ?? `${DEFAULT_PORT}`
  const hasOwnPorts = authority.length > 1 || authority.some(({ port }) => port !== 0)
  if (parameter || !hasOwnPorts)
    return (parameter || defaultPorts).split(',').map((text) => {
      const port = /^\d{1,5}$/.test(text.trim()) ? Number(text) : 0
      if (port > 0 && port < 65_536) return port
      throw invalid('the port must be a number from 1 to 65535, also in PGPORT')
    })
  return authority.map(({ port }) => {
    if (port !== 0 || Number(defaultPorts) === DEFAULT_PORT) return port || DEFAULT_PORT
    throw invalid(
      'psql ignores PGPORT for a list of hosts, and other clients do not; write host:port,host:port',
    )
  })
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
