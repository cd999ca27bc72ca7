/** The client for an address: ioredis or node-redis, whichever the project has. It is loaded for the first connection, and not before. */
import { isIP } from 'node:net'
import { type ConnectionOptions, checkServerIdentity } from 'node:tls'
import type { Cluster, Redis } from 'ioredis'
import type { Address } from '../shared/parse-url.ts'
import type { RedisClient } from '../shared/load-driver.ts'
import { nodeRedisClient, redisClient } from '../shared/load-driver.ts'
import { BackendError } from '../../errors.ts'
import { SOCKET } from '../shared/connection-manager.ts'
import type { Client, RedisLike } from './connection.ts'
import { clientOf, tooOld } from './connection.ts'
import type { SentinelOptions } from './sentinel.ts'
import { SentinelClient } from './sentinel.ts'
import type { Location } from './url.ts'
import { SCHEMES } from './url.ts'

type IoRedis = NonNullable<RedisClient['ioredis']>
type NodeRedis = NonNullable<RedisClient['redis']>
type NodeRedisSentinelOptions = Parameters<NodeRedis['createSentinel']>[0]
type AddressMap =
  | Readonly<Record<string, Address>>
  | ((address: string) => Address | null | undefined)

/** A location that needs no sentinels. */
type DirectLocation = Location & { readonly kind: Exclude<Location['kind'], 'sentinel'> }
type Security = ReturnType<typeof securityOf>

export function clientAt(
  location: Location,
  load: () => Promise<RedisClient> = redisClient,
): Client {
  const security = securityOf(location)
  const direct = (target: DirectLocation): Client =>
    lazyClient(target.kind === 'cluster', async () => {
      const { ioredis, redis } = await load()
      return redis
        ? throughNodeRedis(target, security, redis)
        : throughIoRedis(target, security, ioredis)
    })
  const { kind, tls, master = '', addresses } = location
  if (kind !== 'sentinel') return direct({ ...location, kind })
  return new SentinelClient({
    name: master,
    sentinels: addresses,
    // The credentials and the database in the URL are those of the primary.
    sentinelAt: (address) => direct({ kind: 'single', tls, addresses: [address], database: 0 }),
    primaryAt: (address) => direct({ ...location, kind: 'single', addresses: [address] }),
  })
}

/**
 * Adapts a user's client. A client in Sentinel mode only contributes its options.
 *
 * @throws BackendError as `clientOf`
 */
export function clientFrom(client: RedisLike): Client {
  // Validates the client, also in Sentinel mode.
  const direct = clientOf(client)
  const options = ioRedisSentinelOptions(client) ?? nodeRedisSentinelOptions(client)
  return options ? new SentinelClient(options) : direct
}

/** Defers loading the client library until a connection is opened. */
function lazyClient(cluster: boolean, create: () => Promise<RedisLike>): Client {
  return {
    cluster,
    async open(events, closing) {
      const client = await create()
      closing.throwIfAborted()
      return clientOf(client).open(events, closing)
    },
  }
}

function ioRedisSentinelOptions(client: RedisLike): SentinelOptions | undefined {
  const redis = client as Redis
  const { options } = redis
  // In ioredis, a custom connector takes precedence over `sentinels`.
  if (!options?.sentinels || options.Connector) return undefined
  const { natMap } = options
  const single = (overrides: object): Client =>
    clientOf(redis.duplicate({ sentinels: undefined, path: '', lazyConnect: true, ...overrides }))
  return {
    name: options.name ?? '',
    sentinels: options.sentinels.map(
      ({ host = 'localhost', port = SCHEMES['redis+sentinel'].port, ...rest }) => ({
        ...rest,
        host,
        port,
      }),
    ),
    sentinelAt: (address) =>
      single({
        ...address,
        username: options.sentinelUsername,
        password: options.sentinelPassword,
        tls: options.sentinelTLS,
        db: 0,
      }),
    primaryAt: (address) =>
      single({
        ...translate(address, natMap),
        family: 0,
        tls: options.enableTLSForSentinelMode ? options.tls : undefined,
      }),
  }
}

function nodeRedisSentinelOptions(client: RedisLike): SentinelOptions | undefined {
  if (!('getMasterNode' in client)) return undefined
  const { name, sentinelRootNodes, sentinelClientOptions, nodeClientOptions, nodeAddressMap } =
    readOptions(client)
  const single = (address: Address, options: typeof nodeClientOptions): Client =>
    lazyClient(false, async () => {
      const { createClient } = await nodeRedisClient()
      const socket = { ...SOCKET, ...options?.socket, ...translate(address, nodeAddressMap) }
      return createClient({ ...options, socket, RESP: 2 } as never)
    })
  return {
    name,
    sentinels: sentinelRootNodes,
    sentinelAt: (address) => single(address, sentinelClientOptions),
    primaryAt: (address) => single(address, nodeClientOptions),
  }
}

/**
 * Reads the options of a client from `createSentinel`. They are private, but `duplicate` passes
 * them to the constructor of its receiver's prototype, so a substitute constructor can record them.
 */
function readOptions(client: RedisLike): NodeRedisSentinelOptions {
  let recorded: NodeRedisSentinelOptions | undefined
  function record(options: NodeRedisSentinelOptions): void {
    recorded = options
  }
  const prototype = Object.create(client, { constructor: { value: record } }) as object
  const probe = Object.create(prototype) as RedisLike
  probe.duplicate()
  if (recorded?.sentinelRootNodes) return recorded
  const message =
    'redis: cannot read the options of this createSentinel() client; use a redis+sentinel:// URL'
  throw new BackendError('INVALID_CONFIG', message)
}

/** Applies `natMap` of ioredis or `nodeAddressMap` of node-redis. */
function translate(address: Address, map: AddressMap | undefined): Address {
  const key = `${address.host}:${address.port}`
  return (typeof map === 'function' ? map(key) : map?.[key]) ?? address
}

function throughIoRedis(
  location: DirectLocation,
  security: Security,
  driver: IoRedis,
): Redis | Cluster {
  const { kind, addresses, path, database: db } = location
  const own = { lazyConnect: true, ...loginOf(location), ...security }
  switch (kind) {
    case 'single':
      return new driver({ ...own, db, ...addresses[0]! })
    case 'unix':
      return new driver({ ...own, db, path: path! })
    case 'cluster':
      return new driver.Cluster([...addresses], { lazyConnect: true, redisOptions: own })
  }
}

function throughNodeRedis(
  location: DirectLocation,
  security: Security,
  driver: NodeRedis,
): RedisLike {
  // An old client would connect at once, to another server, and end the program if there is none.
  if (!('createCluster' in driver)) throw tooOld()
  const { kind, addresses, path, database } = location
  const { tls } = security
  const secure = { ...SOCKET, ...(tls ? { tls: true as const, ...tls } : {}) }
  // Protocol 2 is the one that every server knows.
  // It is the default before node-redis 6, where setting it sends a HELLO that twemproxy rejects.
  const protocol = 'DEFAULT_RESP' in driver ? ({ RESP: 2 } as const) : {}
  const common = { ...protocol, disableClientInfo: true } as const
  const login = { ...loginOf(location), database }
  const nodes = addresses.map((address) => ({ ...common, socket: { ...secure, ...address } }))
  switch (kind) {
    case 'single':
      return driver.createClient({ ...login, ...nodes[0]! })
    case 'unix':
      return driver.createClient({ ...common, ...login, socket: { path: path!, tls: false } })
    case 'cluster':
      return driver.createCluster({
        ...common,
        rootNodes: nodes,
        defaults: { ...loginOf(location), socket: secure },
      })
  }
}

function loginOf({ username, password }: Location): {
  readonly username?: string
  readonly password?: string
} {
  return {
    ...(username === undefined ? {} : { username }),
    ...(password === undefined ? {} : { password }),
  }
}

/** A cluster and sentinels name servers by their IP addresses, but a provider's certificate only has the name that is in the URL. */
function securityOf({ kind, tls, unchecked, addresses }: Location): {
  readonly tls?: ConnectionOptions
} {
  if (!tls) return {}
  const names = addresses.map(({ host }) => host)
  // A proxy may find the server by this name, and Node does not send it by itself.
  const named = kind === 'single' && !isIP(names[0]!) ? { servername: names[0]! } : {}
  return {
    tls: {
      ...named,
      rejectUnauthorized: !unchecked,
      checkServerIdentity(server, certificate) {
        const errors = [server, ...names].map((name) => checkServerIdentity(name, certificate))
        return errors.includes(undefined) ? undefined : errors[0]
      },
    },
  }
}
