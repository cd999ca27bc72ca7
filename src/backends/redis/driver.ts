/** The client for an address: ioredis or node-redis, whichever the project has. It is loaded for the first connection, and not before. */
import { isIP } from 'node:net'
import { type ConnectionOptions, checkServerIdentity } from 'node:tls'
import type { Cluster, Redis } from 'ioredis'
import type { RedisClient } from '../shared/clients.ts'
import { redisClient } from '../shared/clients.ts'
import { BackendError } from '../../contract.ts'
import { SOCKET } from '../shared/reconnecting.ts'
import type { Client, RedisLike } from './connection.ts'
import { IO_REDIS, clientOf, tooOld } from './connection.ts'
import { Connector } from './socket.ts'
import type { Location } from './url.ts'

type IoRedis = NonNullable<RedisClient['ioredis']>
type NodeRedis = NonNullable<RedisClient['redis']>

export function clientAt(location: Location, load: () => Promise<RedisClient> = redisClient): Client {
  return {
    cluster: location.kind === 'cluster',
    async open(events, closing) {
      const { ioredis, redis } = await load()
      closing.throwIfAborted()
      const client = redis ? throughNodeRedis(location, redis) : throughIoRedis(location, ioredis)
      return clientOf(client).open(events, closing)
    },
  }
}

function throughIoRedis(location: Location, driver: IoRedis): Redis | Cluster {
  const { kind, addresses, path, database: db } = location
  const own = { lazyConnect: true, ...loginOf(location), ...securityOf(location) }
  switch (kind) {
    case 'single':
      return new driver({ ...own, db, ...addresses[0]! })
    case 'unix':
      return new driver({ ...own, db, path: path! })
    case 'sentinel':
      return new driver({ ...own, db, Connector: sentinels(location, driver) as never })
    case 'cluster':
      return new driver.Cluster([...addresses], { lazyConnect: true, redisOptions: own })
  }
}

function throughNodeRedis(location: Location, driver: NodeRedis): RedisLike {
  // An old client would connect at once, to another server, and end the program if there is none.
  if (!('createCluster' in driver)) throw tooOld()
  const { kind, addresses, path, master, database } = location
  const { tls } = securityOf(location)
  const secure = { ...SOCKET, ...(tls ? { tls: true as const, ...tls } : {}) }
  // Protocol 2 is the one that every server knows.
  const common = { RESP: 2, disableClientInfo: true } as const
  const login = { ...loginOf(location), database }
  const nodes = addresses.map((address) => ({ ...common, socket: { ...secure, ...address } }))
  switch (kind) {
    case 'single':
      return driver.createClient({ ...login, ...nodes[0]! })
    case 'unix':
      return driver.createClient({ ...common, ...login, socket: { path: path!, tls: false } })
    case 'sentinel':
      return driver.createSentinel({
        ...common,
        name: master!,
        sentinelRootNodes: [...addresses],
        sentinelClientOptions: { socket: secure },
        nodeClientOptions: { ...login, socket: secure },
      })
    case 'cluster':
      return driver.createCluster({
        ...common,
        rootNodes: nodes,
        defaults: { ...loginOf(location), socket: secure },
      })
  }
}

function loginOf({ username, password }: Location): { readonly username?: string; readonly password?: string } {
  return { ...(username === undefined ? {} : { username }), ...(password === undefined ? {} : { password }) }
}

/** A cluster and sentinels name servers by their IP addresses, but a provider's certificate only has the name that is in the URL. */
function securityOf({ kind, tls, unchecked, addresses }: Location): { readonly tls?: ConnectionOptions } {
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

/** Connects to the primary that the first sentinel to answer names. */
function sentinels(location: Location, Redis: IoRedis): typeof Connector {
  const { addresses, master } = location
  const security = securityOf(location)
  const options = { ...IO_REDIS, ...security, Connector: Connector as never }
  return class extends Connector {
    override async connect(): Promise<never> {
      const clients = addresses.map((address) => new Redis({ ...options, ...address }))
      // Without a listener, ioredis prints the error. The request rejects with it.
      for (const each of clients) each.on('error', () => {})
      try {
        const found = await Promise.any(
          clients.map((each) => each.call('SENTINEL', 'GET-MASTER-ADDR-BY-NAME', master!)),
        )
        if (!found) throw new BackendError('MISCONFIGURED', `redis: the sentinels know no primary ${master}`)
        const [host, port] = found as [string, string]
        return (await super.connect(undefined, { host, port: Number(port), ...security })) as never
      } finally {
        for (const each of clients) each.disconnect()
      }
    }
  }
}
