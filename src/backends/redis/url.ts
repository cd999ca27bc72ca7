/**
 * Parses the URLs of Redis:
 *
 * - `redis://user:password@host:6379/0`, the same with `valkey:`, and with `rediss:` for TLS
 * - `redis+unix:///path/to/socket?db=0`
 * - `redis+sentinel://:password@host:26379,host:26379/master-name/0`
 * - `redis+cluster://host:7000,host:7001`
 *
 * All but the last take `?replicas=1`. With TLS, `?sslmode=require` accepts any certificate.
 */
import type { Address } from '../shared/parse-url.ts'
import { addressesOf, parametersOf, decoded, partsOf, wrongUrl } from '../shared/parse-url.ts'

export interface Location {
  readonly kind: 'single' | 'unix' | 'sentinel' | 'cluster'
  readonly tls: boolean
  /** Any certificate will do. */
  readonly unchecked?: true
  readonly addresses: readonly Address[]
  /** The path of a socket. */
  readonly path?: string
  /** The name under which the sentinels know the primary. */
  readonly master?: string
  readonly username?: string
  readonly password?: string
  readonly database: number
  /** How many replicas must have a grant or a renewal before it counts. */
  readonly replicas?: number
}

/** More would be a mistake: a primary with that many replicas has other problems. */
export const REPLICAS_MAX = 99

/** The error for `replicas` with a cluster. */
export const NO_REPLICAS_IN_A_CLUSTER: string =
  'replicas does not work with a cluster; use a primary with replicas and sentinels'

/** The schemes of Redis: the kind of server, whether it uses TLS, and the default port. */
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

/** @throws BackendError `INVALID_CONFIG`; the message never shows a password */
export function parseRedisUrl(url: string): Location {
  const wrong = wrongUrl(url)
  const parts = partsOf(url, wrong)
  const scheme = SCHEMES[(parts?.scheme ?? '') as keyof typeof SCHEMES]
  if (!parts || !scheme) throw wrong('this is not a Redis URL; write redis://host:6379')
  const { user: username, password, hosts, path, query } = parts
  const { kind, tls, port } = scheme
  const decode = (text: string): string => decoded(text, wrong)
  const database = (text: string | undefined): number => {
    if (text === undefined || text === '') return 0
    if (!/^\d{1,5}$/.test(text)) throw wrong('a database is a number; write redis://host:6379/0')
    return Number(text)
  }
  const login = {
    ...(username === '' ? {} : { username }),
    ...(password === '' ? {} : { password }),
  }
  const own = { ...(kind === 'unix' ? { db: '1' } : {}), ...(tls ? { sslmode: 'require' } : {}) }
  // ioredis finds a server that has only an IPv6 address if the URL says `family=0`. Node tries all addresses by itself.
  const parameters = parametersOf(query, { ...own, replicas: '1', family: '0' }, wrong)
  const sslmode = parameters.get('sslmode') ?? 'verify-full'
  if (!/^(?:require|verify-full)$/.test(sslmode))
    throw wrong('sslmode is require, for any certificate, or verify-full')
  const replicas = parameters.get('replicas')
  if (replicas !== undefined && kind === 'cluster') throw wrong(NO_REPLICAS_IN_A_CLUSTER)
  if (replicas !== undefined && !/^[1-9]\d?$/.test(replicas))
    throw wrong(`replicas is a number from 1 to ${REPLICAS_MAX}; leave it out to wait for none`)
  const common = {
    ...{ kind, tls, ...login },
    ...(sslmode === 'require' ? { unchecked: true as const } : {}),
    ...(replicas === undefined ? {} : { replicas: Number(replicas) }),
  }
  if (kind === 'unix') {
    if (hosts !== '') throw wrong('a socket has no host; write redis+unix:///path/to/socket')
    if (path.length < 2) throw wrong('there is no path; write redis+unix:///path/to/socket')
    return {
      ...common,
      addresses: [],
      path: decode(path),
      database: database(parameters.get('db')),
    }
  }
  const addresses = addressesOf(hosts, port, wrong)
  const whole = { ...common, addresses }
  const steps = path.split('/').slice(1).map(decode)
  switch (kind) {
    case 'single':
      if (addresses.length > 1)
        throw wrong('it takes one host; for several, write redis+cluster:// or redis+sentinel://')
      if (steps.length > 1)
        throw wrong('after the host comes only the number of a database; write redis://host:6379/0')
      return { ...whole, database: database(steps[0]) }
    case 'sentinel': {
      const [master, number, ...more] = steps
      if (master === undefined || master === '' || more.length > 0)
        throw wrong(
          'after the hosts comes the name of the primary; write redis+sentinel://host:26379/mymaster',
        )
      return { ...whole, master, database: database(number) }
    }
    case 'cluster':
      if (steps.some((step) => step !== ''))
        throw wrong('a cluster has one database; write nothing after the hosts')
      return { ...whole, database: 0 }
  }
}
