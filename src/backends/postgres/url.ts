/**
 * Parses the address of a PostgreSQL server. It means what it means for `psql`, with the same environment variables (`PGHOST`, `PGSSLMODE`,
 * …). Unknown parameters belong to the ORM that uses the same address.
 */
import { resolve } from 'node:path'
import type { Address } from '../shared/parse-url.ts'
import { addressesOf, decoded, partsOf, wrongUrl } from '../shared/parse-url.ts'

export interface PostgresLocation {
  /** The servers, in the order in which they are tried. A host that begins with a slash is the folder of a socket. */
  readonly addresses: readonly Address[]
  /** The options of TLS, or `false` for no encryption. If a server refuses the first way, the next one is tried. */
  readonly ways: readonly (object | false)[]
  /** The paths of certificates and keys. */
  readonly files: readonly (readonly [option: string, path: string])[]
  readonly settings: PgSettings
}

/** Other options, as `pg` names them. */
export interface PgSettings {
  readonly user?: string | undefined
  readonly password?: string | undefined
  readonly database?: string | undefined
  readonly options?: string | undefined
  readonly sslnegotiation?: string | undefined
  readonly application_name?: string | undefined
}

const UNCHECKED = { rejectUnauthorized: false }
const ANY_NAME = { checkServerIdentity: () => undefined }
/** The values of `sslmode`, and one that only Node.js has. */
const MODES = new Map<unknown, PostgresLocation['ways']>([
  ['disable', [false]],
  ['allow', [false, UNCHECKED]],
  ['prefer', [UNCHECKED, false]],
  ['require', [UNCHECKED]],
  ['no-verify', [UNCHECKED]],
  ['verify-ca', [ANY_NAME]],
  ['verify-full', [{}]],
])
/** If these were ignored, the connection would lead to another server, or would be less safe than that of `psql`. */
const UNSUPPORTED = ['hostaddr', 'service', 'require_auth', 'requirepeer', 'sslcrl', 'sslcrldir']

/** @param mode the value of `sslmode` @param binding that of `channel_binding` @param authority the file of its certificate */
export function waysOf(
  mode: unknown,
  binding: unknown,
  authority?: string,
): PostgresLocation['ways'] | undefined {
  // Channel binding proves who the server is. So does its certificate, which every client can check.
  if (binding === 'require' || authority === 'system') return MODES.get('verify-full')
  // If there is a certificate of an authority, the server's is checked against it.
  return MODES.get(mode)?.map((way) =>
    way === UNCHECKED && authority !== undefined ? ANY_NAME : way,
  )
}

/** @throws BackendError `INVALID_CONFIG`; the message never shows a password */
export function parsePostgresUrl(text: string): PostgresLocation {
  const wrong = wrongUrl(text)
  const parts = partsOf(text, wrong)
  if (!parts?.scheme.startsWith('postgres'))
    throw wrong('this is not a PostgreSQL URL; write postgres://user:password@host:5432/database')
  const { user, password, hosts, path, query = '' } = parts
  // 1. The password is `12?c`, and the URL is `postgres://me:12?c@host`.  2. The host would be `me`, and a part of the password its port.
  // 3. An error about that host would show it.
  if (query.includes('@'))
    throw wrong('there is an @ after the question mark; write @ and ? as %40 and %3F')
  const pairs = query.split('&').map((pair) => /^([^=]*)=?(.*)$/s.exec(pair)!)
  const parameters = new Map(pairs.map(([, key, value]) => [key!, decoded(value!, wrong)]))
  for (const each of UNSUPPORTED)
    if (parameters.has(each)) throw wrong(`${each} is not supported; leave it out`)
  const given = (key: string): string | undefined =>
    parameters.get(key) || process.env[`PG${key.replace('_', '').toUpperCase()}`] || undefined

  const ports = (given('port') ?? '5432').split(',').map(Number)
  if (!ports.every((port) => port > 0 && port < 65_536))
    throw wrong('a port is a number from 1 to 65535')
  // The path of a socket may have colons in it, so these hosts have no port.
  const bare = hosts === '' ? given('host') : parameters.get('host')
  const addresses = bare
    ? bare.split(',').map((host, index) => ({ host, port: ports[index] ?? ports[0]! }))
    : addressesOf(hosts || 'localhost', ports[0]!, wrong).map(({ host, port }) => ({
        host: decoded(host, wrong),
        port,
      }))

  const authority = given('sslrootcert')
  const files = Object.entries({ ca: authority, cert: given('sslcert'), key: given('sslkey') })
  const mode =
    given('sslmode') ?? (/^(?:1|true)$/.test(parameters.get('ssl') ?? '') ? 'require' : 'prefer')
  const ways = waysOf(mode, given('channel_binding'), authority)
  if (!ways) throw wrong(`sslmode is one of ${[...MODES.keys()].join(', ')}`)

  return {
    addresses,
    ways,
    files: files.flatMap(([option, file]) =>
      file && file !== 'system' ? [[option, resolve(file)] as const] : [],
    ),
    settings: {
      user: parameters.get('user') || user,
      password: parameters.get('password') || password,
      database: parameters.get('dbname') || decoded(path.slice(1), wrong),
      options: parameters.get('options'),
      sslnegotiation: parameters.get('sslnegotiation'),
      application_name: parameters.get('application_name'),
    },
  }
}
