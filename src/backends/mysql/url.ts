/** Parses MySQL and MariaDB URLs, and declares the pool type without importing mysql2. */

import { type CredentialKind, readCredentialFile } from '../../backend-kit/read-credential-file.ts'
import { getNamespaceParameter, type NameRule } from '../../backend-kit/url/namespace-parameter.ts'
import {
  getOnlyValue,
  parseHostList,
  type QueryParameter,
  splitQuery,
  splitServerUrl,
} from '../../backend-kit/url/parse-url.ts'
import { suggestUrl } from '../../backend-kit/url/suggest-url.ts'
import { decodeUrlPart, createUrlErrorFactory } from '../../backend-kit/url/url-error.ts'
import { isObject } from '../../validation/validate.ts'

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
  readonly allowPublicKeyRetrieval?: boolean
  /** The value of `lockTable`. */
  readonly tableName?: string | undefined
}

export const DEFAULT_TABLE = 'holdfast'
/** Excludes what would end a quoted identifier, and `?`, which mysql2 would replace with a value. */
const TABLE_NAME_RULE: NameRule = {
  pattern: /^\w[\w-]{0,63}$/,
  description: '1 to 64 letters, digits, _ or -',
}

/** The spellings of TLS modes in MySQL, Prisma, mysql2 and the drivers of other languages. */
const PLAINTEXT_MODES = /^(?:false|0|disabled?)$/i
/** Includes `preferred`, because mysql2 cannot fall back to plaintext. */
const UNVERIFIED_MODES = /^(?:required?|prefer(?:red)?|accept_invalid_certs|skip-verify|trust)$/i
const VERIFY_CA_MODES = /^verify[-_]ca$/i
const VERIFY_IDENTITY_MODES = /^(?:true|1|strict|verify[-_](?:identity|full))$/i
const TLS_MODES = [PLAINTEXT_MODES, UNVERIFIED_MODES, VERIFY_CA_MODES, VERIFY_IDENTITY_MODES]
/** The name of mysql2's built-in profile with Amazon's CA certificates. */
const AMAZON_PROFILE = 'Amazon RDS'
/** The keys of `ssl={…}` that mysql2 applies, and Sequelize's `require`. It ignores any other. */
const DRIVER_TLS_OPTIONS = [
  'ca',
  'cert',
  'key',
  'passphrase',
  'ciphers',
  'minVersion',
  'maxVersion',
  'rejectUnauthorized',
  'verifyIdentity',
  'require',
]

const MODE_PARAMETERS = /^(?:ssl|tls|useSSL|ssl[-_]?mode|sslaccept)$/i
/** Prisma's `sslcert` is the CA certificate, whereas MySQL's `ssl-cert` is the client's. */
const FILE_PARAMETERS = {
  ca: /^(?:sslcert|ssl[-_]?ca)$/i,
  cert: /^ssl[-_]cert$/i,
  key: /^ssl[-_]?key$/i,
}
const SECURITY_SYNTAX = {
  names: new RegExp(
    [MODE_PARAMETERS, ...Object.values(FILE_PARAMETERS)].map(({ source }) => source).join('|'),
    'i',
  ),
  example:
    '?ssl=true, or ?ssl-ca=ca.pem for a custom CA. To accept any certificate, write ?ssl=required',
}

/**
 * Parses a `mysql:` URL. Unknown parameters are ignored, because an ORM may share the URL, unless
 * they may concern transport security.
 *
 * @throws BackendError `INVALID_CONFIG`. The message never contains the password.
 */
export function parseMysqlUrl(url: string): MysqlLocation {
  const invalid = createUrlErrorFactory(url)
  const parts = splitServerUrl(url, invalid)
  if (!parts) throw invalid(`this is not a MySQL URL; write ${suggestUrl(url, 'mysql')}`)
  const { credentials, user, password, hosts, path, query = '' } = parts
  // With an unescaped `?` in the password, such as `12?c`, part of the password would be parsed as
  // the port and leak into a connection error.
  if (query.includes('@'))
    throw invalid('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const [address, secondAddress] = parseHostList(hosts || 'localhost', 3306, invalid)
  if (secondAddress) throw invalid('there is more than one host; use the URL of the primary')
  if (path.length < 2)
    throw invalid('the database name is missing; write mysql://user:password@host/database')
  const parameters = splitQuery(query, SECURITY_SYNTAX, invalid)
  // Prisma, mysql2 and other drivers use different parameter names for the Unix socket path.
  const socketPath = getOnlyValue(parameters, /^(?:unix_?)?socket(?:Path)?$/i, invalid)
  const keyRetrieval = getOnlyValue(parameters, /^allowPublicKeyRetrieval$/i, invalid)
  const tableName = getNamespaceParameter(parameters, 'Table', TABLE_NAME_RULE, invalid)
  const files = Object.entries(FILE_PARAMETERS).flatMap(([option, names]) => {
    const file = getOnlyValue(parameters, names, invalid)
    return file === undefined ? [] : [[option, file] as const]
  })
  const modes = parameters.filter(([name]) => MODE_PARAMETERS.test(name)).map(([, mode]) => mode)
  if (modes.length === 0 && files.length > 0) modes.push('true')
  const ssl = parseTlsOptions(modes, invalid)
  if (ssl === AMAZON_PROFILE && files.length > 0)
    throw invalid(`ssl=${AMAZON_PROFILE} cannot be combined with certificate files; remove it`)
  if (typeof ssl === 'object')
    for (const [option, path] of files)
      Object.defineProperty(
        ssl,
        option,
        createFileContentProperty(option as CredentialKind, path, ssl),
      )
  return {
    ...address!,
    ...(credentials === undefined ? getJdbcLogin(parameters) : { user, password }),
    database: decodeUrlPart(path.slice(1), invalid),
    ...(socketPath ? { socketPath } : {}),
    ...(ssl ? { ssl } : {}),
    ...(keyRetrieval?.toLowerCase() === 'true' && { allowPublicKeyRetrieval: true }),
    tableName,
  }
}

function getJdbcLogin(parameters: readonly QueryParameter[]): { user: string; password: string } {
  const { user = '', password = '' } = Object.fromEntries(parameters)
  return { user, password }
}

/**
 * Combines the values of all TLS parameters. A URL that several drivers share can have one for each
 * of them, and the strictest applies.
 *
 * @returns The `ssl` option of mysql2, or `undefined` for plaintext.
 */
function parseTlsOptions(
  values: readonly string[],
  invalid: (reason: string) => Error,
): object | string | undefined {
  const hasMode = (modes: RegExp): boolean => values.some((value) => modes.test(value))
  // Without `verifyIdentity`, a valid certificate for any host would be accepted.
  const verifyIdentity = hasMode(VERIFY_IDENTITY_MODES)
  const isVerified = verifyIdentity || hasMode(VERIFY_CA_MODES)
  const [driverOptions, duplicate] = values
    .filter((value) => !TLS_MODES.some((modes) => modes.test(value)))
    .map((value) => parseDriverTlsOptions(value, invalid))
  if (duplicate) throw invalid('there are several sets of TLS options; keep one')

  if (driverOptions === undefined) {
    if (isVerified) return { verifyIdentity }
    return hasMode(UNVERIFIED_MODES) ? { rejectUnauthorized: false } : undefined
  }
  if (typeof driverOptions === 'string') {
    if (verifyIdentity)
      throw invalid(`ssl=${AMAZON_PROFILE} cannot verify the host name; use ssl-ca instead`)
    return driverOptions
  }
  return {
    ...driverOptions,
    ...(isVerified && { rejectUnauthorized: true }),
    ...(verifyIdentity && { verifyIdentity }),
  }
}

/** Parses a value in mysql2's own format: the name of a profile, or TLS options as JSON. */
function parseDriverTlsOptions(value: string, invalid: (reason: string) => Error): object | string {
  if (value === AMAZON_PROFILE) return value
  let options: unknown
  try {
    options = JSON.parse(value)
  } catch {
    // Reported below. The parser's own message could quote a private key.
  }
  if (!isObject(options))
    throw invalid(
      'ssl must be true, required (the certificate is not checked), false, or options in JSON',
    )
  if (!Object.keys(options).every((key) => DRIVER_TLS_OPTIONS.includes(key)))
    throw invalid(`ssl has an unknown option; use only ${DRIVER_TLS_OPTIONS.join(', ')}`)
  return options
}

/** Returns a getter that rereads a file for each connection, because certificates are rotated. */
function createFileContentProperty(
  kind: CredentialKind,
  path: string,
  { passphrase }: { readonly passphrase?: string },
): PropertyDescriptor {
  const read = (): string => readCredentialFile('mysql', kind, path, passphrase)
  let content = read()
  const get = (): string => {
    try {
      content = read()
    } catch {
      // The file may be missing or incomplete during a rotation. Keep its previous content.
    }
    return content
  }
  return { enumerable: true, get }
}
