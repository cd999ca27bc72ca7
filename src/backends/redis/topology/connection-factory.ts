/**
 * Creates the client for a URL, using ioredis or node-redis, whichever is installed. The driver is
 * loaded when the first connection opens.
 */
import { type ConnectionOptions, checkServerIdentity } from 'node:tls'
import type { Cluster, Redis } from 'ioredis'
import type { Address } from '../../shared/parse-url.ts'
import type { RedisDriverModule } from '../drivers/load-driver.ts'
import { loadRedisDriver } from '../drivers/load-driver.ts'
import { BackendError } from '../../../errors.ts'
import { SERVER_SOCKET_OPTIONS } from '../../shared/connection-manager.ts'
import type { RedisConnectionFactory, RedisLike } from '../drivers/connection.ts'
import { adaptClient, driverTooOldError } from '../drivers/connection.ts'
import type { SentinelOptions } from './sentinel.ts'
import { SentinelClient } from './sentinel.ts'
import { getServerNameOption } from '../drivers/socket.ts'
import type { ParsedRedisUrl } from '../url.ts'
import { SCHEMES } from '../url.ts'

type IoRedis = NonNullable<RedisDriverModule['ioredis']>
type NodeRedis = NonNullable<RedisDriverModule['redis']>
type AddressMap =
  | Readonly<Record<string, Address>>
  | ((address: string) => Address | null | undefined)

/** A parsed URL of a single server, a Unix socket or a cluster: any kind except Sentinel. */
type DirectLocation = ParsedRedisUrl & {
  readonly kind: Exclude<ParsedRedisUrl['kind'], 'sentinel'>
}
type TlsOptions = ReturnType<typeof getTlsOptions>

export function createClientForLocation(
  location: ParsedRedisUrl,
  load: () => Promise<RedisDriverModule> = loadRedisDriver,
): RedisConnectionFactory {
  const tlsOptions = getTlsOptions(location)
  const directClient = (target: DirectLocation): RedisConnectionFactory =>
    createLazyClient(target.kind === 'cluster', async () => {
      const { ioredis, redis } = await load()
      return redis
        ? createNodeRedisClient(target, tlsOptions, redis)
        : createIoRedisClient(target, tlsOptions, ioredis)
    })
  const { kind, tls, master = '', addresses, sentinelLogin } = location
  if (kind !== 'sentinel') return directClient({ ...location, kind })
  return new SentinelClient({
    name: master,
    sentinels: addresses,
    // The URL's user, password and database are for the primary.
    createSentinelClient: (address) =>
      directClient({ kind: 'single', tls, addresses: [address], database: 0, ...sentinelLogin }),
    createPrimaryClient: (address) =>
      directClient({ ...location, kind: 'single', addresses: [address] }),
  })
}

/**
 * Adapts a user's client. An ioredis client in Sentinel mode only contributes its options.
 *
 * @throws BackendError `INVALID_CONFIG` if `client` is not a supported client.
 */
export function createClientFromTemplate(client: RedisLike): RedisConnectionFactory {
  // `adaptClient` throws for an unsupported client, so call it even in Sentinel mode, where its
  // result is not used.
  const directClient = adaptClient(client)
  if ('getMasterNode' in client)
    throw new BackendError(
      'INVALID_CONFIG',
      'redis: a client from createSentinel() keeps its options private; pass a URL such as ' +
        'redis+sentinel://host:26379/name, which also works with node-redis',
    )
  const options = getIoRedisSentinelOptions(client)
  return options ? new SentinelClient(options) : directClient
}

/** Defers loading the client library until a connection is opened. */
function createLazyClient(
  isCluster: boolean,
  create: () => Promise<RedisLike>,
): RedisConnectionFactory {
  return {
    isCluster,
    async open(events, closing) {
      const client = await create()
      closing.throwIfAborted()
      return adaptClient(client).open(events, closing)
    },
  }
}

function getIoRedisSentinelOptions(client: RedisLike): SentinelOptions | undefined {
  const redis = client as Redis
  const { options } = redis
  // ioredis ignores `sentinels` if a custom `Connector` is set, so such a client is not treated as
  // a Sentinel client.
  if (!options?.sentinels || options.Connector) return undefined
  const { natMap } = options
  const createNodeClient = (overrides: object): RedisConnectionFactory =>
    adaptClient(
      redis.duplicate({ sentinels: undefined, path: '', lazyConnect: true, ...overrides }),
    )
  return {
    name: options.name ?? '',
    sentinels: options.sentinels.map(
      ({ host = 'localhost', port = SCHEMES['redis+sentinel'].port, ...rest }) => ({
        ...rest,
        host,
        port,
      }),
    ),
    createSentinelClient: (address) =>
      createNodeClient({
        ...address,
        username: options.sentinelUsername,
        password: options.sentinelPassword,
        tls: options.sentinelTLS,
        db: 0,
      }),
    createPrimaryClient: (address) =>
      createNodeClient({
        ...mapAddress(address, natMap),
        family: 0,
        tls: options.enableTLSForSentinelMode ? options.tls : undefined,
      }),
  }
}

/** Applies `natMap` of ioredis. */
function mapAddress(address: Address, map: AddressMap | undefined): Address {
  const key = `${address.host}:${address.port}`
  return (typeof map === 'function' ? map(key) : map?.[key]) ?? address
}

function createIoRedisClient(
  location: DirectLocation,
  tlsOptions: TlsOptions,
  driver: IoRedis,
): Redis | Cluster {
  const { kind, addresses, path, database: db } = location
  const nodeOptions = {
    lazyConnect: true,
    sendsServerName: location.tls,
    ...getCredentials(location),
    ...tlsOptions,
  }
  switch (kind) {
    case 'single':
      return new driver({ ...nodeOptions, db, ...addresses[0]! })
    case 'unix':
      return new driver({ ...nodeOptions, db, path: path! })
    case 'cluster':
      return new driver.Cluster([...addresses], {
        lazyConnect: true,
        redisOptions: nodeOptions,
        // ioredis would replace the URL's host names with IP addresses, but TLS needs the names.
        ...(location.tls && { dnsLookup: (host, resolve) => resolve(null, host) }),
      })
  }
}

function createNodeRedisClient(
  location: DirectLocation,
  tlsOptions: TlsOptions,
  driver: NodeRedis,
): RedisLike {
  // Reject node-redis 3 (which lacks `createCluster`) before creating a client. That client would
  // immediately connect to its default address, and crash the process if no server is there.
  if (!('createCluster' in driver)) throw driverTooOldError()
  const { kind, addresses, path, database } = location
  const { tls } = tlsOptions
  const socketOptions = { ...SERVER_SOCKET_OPTIONS, ...(tls ? { tls: true as const, ...tls } : {}) }
  // Use RESP2, which every server supports, but request it only from node-redis 6 on. Older
  // versions default to it, and with an explicit `RESP: 2` send a HELLO that twemproxy rejects.
  const protocol = 'DEFAULT_RESP' in driver ? ({ RESP: 2 } as const) : {}
  const common = { ...protocol, disableClientInfo: true } as const
  const credentials = { ...getCredentials(location), database }
  const nodes = addresses.map((address) => ({
    ...common,
    socket: { ...socketOptions, ...address, ...getServerNameOption(address.host) },
  }))
  switch (kind) {
    case 'single':
      return driver.createClient({ ...credentials, ...nodes[0]! })
    case 'unix':
      return driver.createClient({ ...common, ...credentials, socket: { path: path!, tls: false } })
    case 'cluster':
      return driver.createCluster({
        ...common,
        rootNodes: nodes,
        defaults: { ...getCredentials(location), socket: socketOptions },
        ...(tls && { nodeAddressMap: toNamedAddress }),
      })
  }
}

/** Returns the socket options for the `host:port` that a cluster announces for one node. */
function toNamedAddress(address: string): Address {
  const separator = address.lastIndexOf(':')
  const host = address.slice(0, separator)
  return { host, port: Number(address.slice(separator + 1)), ...getServerNameOption(host) }
}

function getCredentials({ username, password }: ParsedRedisUrl): {
  readonly username?: string
  readonly password?: string
} {
  return {
    ...(username === undefined ? {} : { username }),
    ...(password === undefined ? {} : { password }),
  }
}

/**
 * Returns the TLS options. Clusters and sentinels report nodes by IP address, but a provider's
 * certificate covers only the host name in the URL, so either name is accepted.
 */
function getTlsOptions({ kind, tls, skipCertificateCheck, addresses }: ParsedRedisUrl): {
  readonly tls?: ConnectionOptions
} {
  if (!tls) return {}
  const hostNames = addresses.map(({ host }) => host)
  const rejectUnauthorized = !skipCertificateCheck
  // One server has one name, so the default check suffices. workerd supports no other.
  if (kind === 'single') return { tls: { rejectUnauthorized } }
  return {
    tls: {
      rejectUnauthorized,
      checkServerIdentity(server, certificate) {
        const errors = [server, ...hostNames].map((name) => checkServerIdentity(name, certificate))
        return errors.includes(undefined) ? undefined : errors[0]
      },
    },
  }
}
