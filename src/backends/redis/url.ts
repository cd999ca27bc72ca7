/**
 * Parses Redis URLs:
 *
 * - `redis://user:password@host:6379/0`, the same with `valkey:`, and with `rediss:` for TLS
 * - `redis+unix:///path/to/socket?db=0`
 * - `redis+sentinel://:password@host:26379,host:26379/master-name/0`
 * - `redis+cluster://host:7000,host:7001`
 *
 * All take `?lockKeyPrefix=shop:`, `?plainKeys=*` and `?allowEviction=true`, and all but the last
 * `?replicas=1`. With TLS, `?sslmode=require` accepts any certificate.
 * `sentinelUsername` and `sentinelPassword` are named as in ioredis.
 *
 * The prefix is not named `keyPrefix`, because ioredis would take that for its own option, which
 * holdfast ignores. A URL and a client that is made from it would then not exclude each other.
 */

import {
  type Address,
  isCertificateCheckSkipped,
  parseHostList,
  parseKeyPrefix,
  parseQueryParameters,
  splitServerUrl,
} from '../../backend-kit/url/parse-url.ts'
import { suggestUrl } from '../../backend-kit/url/suggest-url.ts'
import {
  createUrlErrorFactory,
  decodeUrlPart,
  type UrlErrorFactory,
} from '../../backend-kit/url/url-error.ts'

/** What surrounds the full name of a lock in its plain key. */
export interface PlainKeyFormat {
  readonly before: string
  readonly after: string
}

/** How to write the option `plainKeys`. */
export const PLAIN_KEYS_ADVICE =
  'it is the key of the other clients, with one * for the lock name: * for redlock, or mutex:* for redis-semaphore'

export function isPlainKeyPattern(pattern: unknown): pattern is string {
  return typeof pattern === 'string' && pattern.split('*').length === 2
}

/**
 * @param lockPrefix - The option `prefix`, which is part of each full name.
 * @param clientKeyPrefix - The driver's `keyPrefix`, which precedes the keys of other libraries. An
 *   application that shares its URL with the CLI has it in the pattern already, or in `prefix`.
 */
export function toPlainKeyFormat(
  pattern: string,
  lockPrefix: string,
  clientKeyPrefix = '',
): PlainKeyFormat {
  const [before = '', after = ''] = pattern.split('*')
  const isIncluded = `${before}${lockPrefix}`.startsWith(clientKeyPrefix)
  return { before: isIncluded ? before : `${clientKeyPrefix}${before}`, after }
}

/** A parsed Redis URL. */
export interface ParsedRedisUrl {
  readonly kind: 'single' | 'unix' | 'sentinel' | 'cluster'
  readonly tls: boolean
  /** Set by `sslmode=require`: the server certificate is not verified. */
  readonly skipCertificateCheck?: true
  readonly addresses: readonly Address[]
  /** The path of a Unix socket. */
  readonly path?: string
  /** The name under which the sentinels monitor the primary. */
  readonly master?: string
  readonly username?: string
  readonly password?: string
  /** The credentials for the sentinels. `username` and `password` are only for the primary. */
  readonly sentinelLogin?: { readonly username?: string; readonly password: string }
  readonly database: number
  /** Precedes every key and channel. */
  readonly keyPrefix?: string | undefined
  /** The pattern of the keys that locks share with other libraries. */
  readonly plainKeys?: string | undefined
  /** The number of replicas that must acknowledge each grant and renewal. */
  readonly replicas?: number
  /** Whether a server that can evict keys is accepted. */
  readonly allowEviction?: boolean | undefined
}

/** The upper limit of the `replicas` option. A larger value is almost certainly a mistake. */
export const MAX_REPLICAS = 99

/** The error message for the `replicas` option on a cluster. */
export const CLUSTER_REPLICAS_UNSUPPORTED_MESSAGE: string =
  'replicas does not work with a cluster; use a primary with replicas and sentinels'

/** The supported URL schemes, with their topology, TLS setting and default port. */
export const SCHEMES = {
  redis: { kind: 'single', tls: false, port: 6379 },
  rediss: { kind: 'single', tls: true, port: 6379 },
  valkey: { kind: 'single', tls: false, port: 6379 },
  valkeys: { kind: 'single', tls: true, port: 6379 },
  'redis+unix': { kind: 'unix', tls: false, port: 0 },
  'redis+sentinel': { kind: 'sentinel', tls: false, port: 26_379 },
  'rediss+sentinel': { kind: 'sentinel', tls: true, port: 26_379 },
  'redis+cluster': { kind: 'cluster', tls: false, port: 6379 },
  'rediss+cluster': { kind: 'cluster', tls: true, port: 6379 },
} as const

/**
 * Parses a Redis URL for a single server, a Unix socket, Sentinel or Cluster.
 *
 * @throws BackendError `INVALID_CONFIG` for an invalid URL. The message omits the password.
 */
export function parseRedisUrl(url: string): ParsedRedisUrl {
  const urlError = createUrlErrorFactory(url)
  const parts = splitServerUrl(url, urlError)
  const scheme = SCHEMES[(parts?.scheme ?? '') as keyof typeof SCHEMES]
  if (!parts || !scheme)
    throw urlError(`this is not a Redis URL; write ${suggestUrl(url, 'redis')}`)
  const { user: username, password, hosts, path, query } = parts
  const { kind, tls, port } = scheme
  // Clients disagree about these. With `?db=2`, ioredis uses database 2, and node-redis database 0.
  const foreign = [...new URLSearchParams(query).keys()].find(
    (name) =>
      /^(?:username|password|auth|database|dbindex)$/.test(name) ||
      (name === 'db' && kind !== 'unix'),
  )
  if (foreign)
    throw urlError(`the parameter ${foreign} is not supported; write ${suggestUrl(url, 'redis')}`)
  const decode = (value: string): string => decodeUrlPart(value, urlError)
  const parseDatabase = (value: string | undefined): number => {
    if (!value) return 0
    if (!/^\d{1,5}$/.test(value))
      throw urlError('a database is a number; write redis://host:6379/0')
    return Number(value)
  }
  const credentials = {
    ...(username === '' ? {} : { username }),
    ...(password === '' ? {} : { password }),
  }
  const schemeParameters = {
    ...(kind === 'unix' ? { db: '1' } : {}),
    ...(kind === 'sentinel' ? { sentinelUsername: 'USER', sentinelPassword: 'PASSWORD' } : {}),
    ...(tls ? { sslmode: 'require' } : {}),
  }
  // `family=0` is accepted and ignored. ioredis needs it in a URL to reach an IPv6-only host, but
  // Node tries all address families by itself.
  const parameters = parseQueryParameters(
    query,
    {
      ...schemeParameters,
      replicas: '1',
      family: '0',
      lockKeyPrefix: 'shop:',
      plainKeys: '*',
      allowEviction: 'true',
    },
    `${kind === 'sentinel' || kind === 'cluster' ? `rediss+${kind}` : 'rediss'}://, and set NODE_EXTRA_CA_CERTS for a custom CA. To accept any certificate, add ?sslmode=require`,
    urlError,
  )
  const keyPrefix = parseLockKeyPrefix(parameters, urlError)
  const replicas = parameters.get('replicas')
  if (replicas !== undefined && kind === 'cluster')
    throw urlError(CLUSTER_REPLICAS_UNSUPPORTED_MESSAGE)
  if (replicas !== undefined && !/^[1-9]\d?$/.test(replicas))
    throw urlError(`replicas is a number from 1 to ${MAX_REPLICAS}; leave it out to wait for none`)
  const common = {
    kind,
    tls,
    ...credentials,
    ...(isCertificateCheckSkipped(parameters, urlError) && { skipCertificateCheck: true as const }),
    keyPrefix,
    ...parsePlainKeys(parameters, urlError),
    ...parseAllowEviction(parameters, urlError),
    ...(replicas === undefined ? {} : { replicas: Number(replicas) }),
  }
  if (kind === 'unix') {
    if (hosts !== '') throw urlError('a socket has no host; write redis+unix:///path/to/socket')
    if (path.length < 2)
      throw urlError('the socket path is missing; write redis+unix:///path/to/socket')
    return {
      ...common,
      addresses: [],
      path: decode(path),
      database: parseDatabase(parameters.get('db')),
    }
  }
  const addresses = parseHostList(hosts, port, urlError)
  const withAddresses = { ...common, addresses }
  const segments = path.split('/').slice(1).map(decode)
  switch (kind) {
    case 'single':
      if (addresses.length > 1)
        throw urlError(
          'this scheme takes one host; for several, write redis+cluster:// or redis+sentinel://',
        )
      if (segments.length > 1)
        throw urlError('the path must be only the number of a database; write redis://host:6379/0')
      return { ...withAddresses, database: parseDatabase(segments[0]) }
    case 'sentinel': {
      const [master, database, ...extra] = segments
      if (!master || extra.length > 0)
        throw urlError(
          'the path must be the name of the primary; write redis+sentinel://host:26379/mymaster',
        )
      return {
        ...withAddresses,
        ...parseSentinelLogin(parameters, urlError),
        master,
        database: parseDatabase(database),
      }
    }
    case 'cluster':
      if (segments.some((segment) => segment !== ''))
        throw urlError('a cluster has only one database; remove the path')
      return { ...withAddresses, database: 0 }
  }
}

/** The settings of a URL that decide which keys a lock has, and whether they may be evicted. */
export type KeySettings = Pick<ParsedRedisUrl, 'keyPrefix' | 'plainKeys' | 'allowEviction'>

/** Returns these settings for the URLs from which a driver's client was made. */
export function parseKeySettings(urls: readonly string[]): KeySettings {
  const queries = urls.map((url) => url.replace(/^[^?]*/, ''))
  const parameters = new Map(queries.flatMap((query) => [...new URLSearchParams(query)]))
  const urlError = createUrlErrorFactory('redis://')
  return {
    keyPrefix: parseLockKeyPrefix(parameters, urlError),
    ...parsePlainKeys(parameters, urlError),
    ...parseAllowEviction(parameters, urlError),
  }
}

function parsePlainKeys(
  parameters: ReadonlyMap<string, string>,
  urlError: UrlErrorFactory,
): Pick<ParsedRedisUrl, 'plainKeys'> {
  const plainKeys = parameters.get('plainKeys')
  if (plainKeys === undefined) return {}
  if (!isPlainKeyPattern(plainKeys)) throw urlError(`plainKeys is invalid; ${PLAIN_KEYS_ADVICE}`)
  return { plainKeys }
}

function parseAllowEviction(
  parameters: ReadonlyMap<string, string>,
  urlError: UrlErrorFactory,
): Pick<ParsedRedisUrl, 'allowEviction'> {
  const value = parameters.get('allowEviction')
  if (value === undefined) return {}
  if (value !== 'true' && value !== 'false')
    throw urlError('allowEviction is true or false; write allowEviction=true, or leave it out')
  return { allowEviction: value === 'true' }
}

function parseLockKeyPrefix(
  parameters: ReadonlyMap<string, string>,
  urlError: UrlErrorFactory,
): string | undefined {
  const keyPrefix = parseKeyPrefix(parameters, 'lockKeyPrefix', urlError)
  // With any other braces, the keys of one lock could be in different cluster slots.
  if (/[{}]/.test(keyPrefix?.replace(/\{[^{}]+\}/, '') ?? ''))
    throw urlError(
      'lockKeyPrefix may contain braces only as one hash tag, as in ?lockKeyPrefix={shop}:',
    )
  return keyPrefix
}

function parseSentinelLogin(
  parameters: ReadonlyMap<string, string>,
  urlError: UrlErrorFactory,
): Pick<ParsedRedisUrl, 'sentinelLogin'> {
  const username = parameters.get('sentinelUsername')
  const password = parameters.get('sentinelPassword')
  if (password) return { sentinelLogin: { ...(username && { username }), password } }
  if (username) throw urlError('sentinelUsername needs a password; add &sentinelPassword=PASSWORD')
  return {}
}
