/** The adapter for ioredis. With its connector, it is the only code that knows that driver. */

import type { Cluster, Redis } from 'ioredis'
import {
  type HostOptions,
  openFirstAddress,
} from '../../../backend-kit/connection/connect-to-host.ts'
import {
  SETUP_TIMEOUT_MS,
  TCP_KEEP_ALIVE_MS,
} from '../../../backend-kit/connection/connection-manager.ts'
import type { Address } from '../../../backend-kit/url/parse-url.ts'
import { getErrorMessage } from '../../../errors/error-info.ts'
import { BackendError } from '../../../errors/errors.ts'
import { nextTick } from '../../../runtime/next-tick.ts'
import { realRuntime } from '../../../runtime/runtime.ts'
import {
  createUnreachableNodeError,
  createUnreadableClientError,
  isClusterDownError,
  throwRedisBackendError,
  toRedisBackendError,
} from '../errors.ts'
import { SCHEMES } from '../url.ts'
import type { IoRedisLike } from './clients.ts'
import {
  SLOTS_TIMEOUT_MS,
  createNodeRunner,
  createRunner,
  scanNode,
  selectDatabase,
  withSlotMigrationRetry,
} from './commands.ts'
import type {
  ClientAdapter,
  ClientSettings,
  Connection,
  ConnectionEvents,
  RedisConnectionFactory,
  RunScript,
  SentinelOptions,
} from './connection.ts'
import { withInfoCommand } from './info-command.ts'
import { SocketConnector } from './ioredis-connector.ts'
import { readKeyOptions } from './key-options.ts'
import {
  type DirectLocation,
  formatSocketAddress,
  getCredentials,
  type TlsOptions,
} from './options.ts'
import { createSelectError, waitForReady } from './selected-database.ts'

/**
 * The undocumented members of ioredis that this adapter uses.
 * `test/backends/redis/driver-internals.proc.test.ts` checks each on the real driver.
 */
export interface IoRedisInternals {
  /**
   * The state of a client for one server, with the database of its last `select()`. If it is missing
   * on a client that is ready, that client is refused.
   */
  readonly condition?: { readonly select?: number } | null
  /**
   * The `condition` that a reconnecting client will restore. If it is missing, a `select()` goes
   * unnoticed until the client has reconnected.
   */
  readonly prevCondition?: { readonly select?: number } | null
  /**
   * The URLs or addresses from which a cluster client was made. If it is missing, the client is
   * refused, because a URL may select a namespace.
   */
  readonly startupNodes?: readonly unknown[]
  /**
   * The socket of a client for one server. If it is missing, each command of a batch costs a system
   * call, and the socket of a custom `Connector` keeps the process alive.
   */
  readonly stream?: { unref(): void; cork(): void; uncork(): void }
  /**
   * A cluster client's node addresses for each slot, the primary first. If it is missing, the
   * cluster counts as one server, so a hung shard also delays the locks of the others, and only
   * one node's settings are checked.
   */
  readonly slots?: readonly (readonly string[] | undefined)[]
  /**
   * The method of a node that a cluster client calls before it follows an ASK redirection. If it is
   * missing, no cluster connection opens.
   */
  asking(): Promise<unknown>
  /**
   * On the error of a cluster client that reaches no node, the reason. If it is missing, a wrong
   * password is reported as an outage.
   */
  readonly lastNodeError?: Error
}

interface IoRedisConnection extends IoRedisLike, Omit<IoRedisInternals, 'lastNodeError'> {
  on(event: string | symbol, listener: (...args: never[]) => void): unknown
  off(event: string, listener: () => void): unknown
  connect(): Promise<unknown>
  subscribe(channel: string): Promise<unknown>
  disconnect(): void
  duplicate(...options: object[]): unknown
  readonly options: IoRedisOptions
  readonly status: string
  /** Only on a cluster client. */
  nodes?(role: 'master'): IoRedisConnection[]
}

interface IoRedisOptions extends HostOptions {
  readonly db?: number
  readonly username?: string
  readonly password?: string
  readonly tls?: HostOptions
  readonly Connector?: unknown
  readonly slotsRefreshTimeout?: number
  /** Resolves the startup nodes. A cluster client always has it. */
  readonly dnsLookup?: (host: string, callback: never) => void
  /** The options for each node. Only on a cluster client. */
  readonly redisOptions?: IoRedisOptions
}

type AddressMap =
  | Readonly<Record<string, Address>>
  | ((address: string) => Address | null | undefined)

/** Overrides for the user's options that would alter commands or replies, or resend commands. */
const IO_REDIS_OVERRIDES: object = {
  lazyConnect: true,
  // Only `lockKeyPrefix` selects a namespace. Services that share a lock often have different key
  // prefixes, and would silently stop excluding each other.
  keyPrefix: '',
  retryStrategy: null,
  // Disable the user's `reconnectOnError` handler. It could close the connection on a NOSCRIPT
  // error, before holdfast has resent the script with EVAL.
  reconnectOnError: null,
  autoResendUnfulfilledCommands: false,
  enableAutoPipelining: false,
  enableOfflineQueue: true,
  enableReadyCheck: false,
  // Skip CLIENT SETINFO on connect. A server at `maxclients` explains its refusal in reply to the
  // first command, but a second command causes a connection reset that hides this reply.
  disableClientInfo: true,
  // With RESP3, ioredis 6 mistakes the protected-mode error for a password warning.
  protocol: 2,
  replyMapping: 'legacy',
  stringNumbers: false,
  commandTimeout: undefined,
  socketTimeout: undefined,
  disconnectTimeout: 0,
  keepAlive: TCP_KEEP_ALIVE_MS,
}
/** The equivalent of `IO_REDIS_OVERRIDES` for a cluster client. */
const IO_REDIS_CLUSTER_OVERRIDES: object = {
  lazyConnect: true,
  keyPrefix: '',
  clusterRetryStrategy: () => null,
  enableAutoPipelining: false,
  enableOfflineQueue: true,
  enableReadyCheck: false,
  retryDelayOnFailover: 0,
  // The default. With 0, ioredis does not reload the slots, and stays with an isolated primary.
  retryDelayOnClusterDown: 100,
  // The delay in milliseconds between the 16 attempts that ioredis makes on TRYAGAIN during a slot
  // migration. It is short, because `withSlotMigrationRetry` can only retry with fewer keys after
  // all of them have failed.
  retryDelayOnTryAgain: 10,
}

export function isIoRedis(client: object): client is IoRedisLike {
  return 'defineCommand' in client
}

/** Creates the client for a URL. It is only a template, and never connects. */
export function createIoRedisClient(
  location: DirectLocation,
  tlsOptions: TlsOptions,
  driver: typeof Redis,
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

export const createIoRedisRunner = (client: IoRedisLike): RunScript =>
  createRunner((command, script, keys, args) =>
    client[command === 'EVAL' ? 'eval' : 'evalsha'](script, keys.length, ...keys, ...args),
  )

export function adaptIoRedis(template: IoRedisLike): ClientAdapter {
  const client = template as IoRedisConnection
  const { options, isCluster = false } = client
  const nodeOptions = {
    ...IO_REDIS_OVERRIDES,
    ...(options.Connector ? {} : { Connector: SocketConnector }),
  }
  const openServer = (events: ConnectionEvents, closing: AbortSignal): Promise<Connection> =>
    openFirstAddress({
      // A custom connector chooses the server itself.
      server: options.Connector ? {} : { ...options, ...options.tls },
      lookups: events.lookups,
      async open(address, signal) {
        const connection = client.duplicate({ ...nodeOptions, ...address, db: 0 })
        return openIoRedis(connection as IoRedisConnection, events, signal, options.db)
      },
      toBackendError: toRedisBackendError,
      closing,
    }).catch(throwRedisBackendError)
  /**
   * A short timeout skips an unresponsive node quickly, but fails if all nodes are slow. So it is
   * doubled after each timeout.
   */
  const openCluster = async (
    events: ConnectionEvents,
    closing: AbortSignal,
  ): Promise<Connection> => {
    let retriedError: Error | undefined
    // ioredis retries CLUSTERDOWN for longer than a caller waits. Only this hook sees the replies.
    const reconnectOnError = (error: Error): false => {
      if (isClusterDownError(error)) retriedError = error
      return false
    }
    for (let timeoutMs = options.slotsRefreshTimeout ?? SLOTS_TIMEOUT_MS; ; timeoutMs *= 2) {
      try {
        // ioredis 5 drops the password and TLS options unless they are repeated.
        const connection = client.duplicate([], {
          ...IO_REDIS_CLUSTER_OVERRIDES,
          slotsRefreshTimeout: timeoutMs,
          dnsLookup: events.lookups.wrap(options.dnsLookup!),
          redisOptions: {
            ...events.lookups.getSocketOptions(),
            ...options.redisOptions,
            ...nodeOptions,
            reconnectOnError,
          },
        }) as IoRedisConnection
        connection.on('+node', (node: IoRedisConnection) => followCredentials(node, client))
        const opened = await openIoRedis(connection, events, closing, options.db)
        return { ...opened, getRetriedError: () => retriedError }
      } catch (error) {
        const isTimeout = /\btimeout\b/.test(getErrorMessage(error))
        if (!isTimeout || closing.aborted || timeoutMs >= SETUP_TIMEOUT_MS) throw error
      }
    }
  }
  return {
    isCluster,
    open: isCluster ? openCluster : openServer,
    readSettings: () => readSettings(client),
  }
}

function readSettings(client: IoRedisConnection): ClientSettings {
  const { options, isCluster } = client
  if (isCluster && !client.startupNodes)
    throw createUnreadableClientError('this cluster client of ioredis', 'redis+cluster://host:7000')
  const { db: database = 0 } = { ...options, ...options.redisOptions }
  return {
    ...readKeyOptions(client),
    database,
    sentinel: getSentinelOptions(client),
    ...(!isCluster && {
      checkDatabase: () => checkDatabase(client, database),
      checkInitialDatabase: createInitialCheck(client, database),
    }),
  }
}

function checkDatabase(client: IoRedisConnection, database: number): BackendError | undefined {
  const selected = (client.prevCondition ?? client.condition)?.select
  if (Object.is(selected, database)) return undefined
  if (selected !== undefined) return createSelectError(selected, database, 'db')
  // A client that has never connected has selected nothing.
  if (client.status !== 'ready') return undefined
  return createUnreadableClientError('this client of ioredis', 'redis://host:6379/0')
}

function createInitialCheck(client: IoRedisConnection, database: number): () => Promise<void> {
  let hasPassed = false
  return async () => {
    if (hasPassed) return
    if (['connecting', 'connect'].includes(client.status)) await waitForReady(client)
    const error = checkDatabase(client, database)
    if (error) throw error
    hasPassed = true
  }
}

function getSentinelOptions(client: IoRedisLike): SentinelOptions | undefined {
  const redis = client as Redis
  const { options } = redis
  // ioredis ignores `sentinels` if a custom `Connector` is set, so such a client is not treated as
  // a Sentinel client.
  if (!options.sentinels || options.Connector) return undefined
  const { natMap } = options
  const createNodeClient = (overrides: object): RedisConnectionFactory =>
    withInfoCommand(
      adaptIoRedis(
        redis.duplicate({ sentinels: undefined, path: '', lazyConnect: true, ...overrides }),
      ),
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
    hasSentinelPassword: Boolean(options.sentinelPassword),
    createSentinelClient: (address) =>
      createNodeClient({
        ...address,
        username: options.sentinelUsername,
        password: options.sentinelPassword,
        tls: options.sentinelTLS,
        db: 0,
      }),
    mapAddress: (address) => mapAddress(address, natMap),
    createPrimaryClient: (address) =>
      createNodeClient({
        ...address,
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

/**
 * Makes a node log in with the credentials that the application's cluster client has at that time.
 * A node connects at its first command, which may be long after a password has been replaced.
 */
function followCredentials(node: IoRedisConnection, template: IoRedisConnection): void {
  for (const field of ['username', 'password'] as const) {
    const get = (): string | undefined => template.options.redisOptions?.[field]
    // Otherwise the node may have credentials of its own, from the URL of a startup node.
    if (get()) Object.defineProperty(node.options, field, { get, enumerable: true })
  }
}

/**
 * During a slot migration, ioredis sends ASKING before a redirected command, and discards its
 * promise. If ASKING fails, the unhandled rejection would crash the process. The error can be
 * ignored, because the redirected command then fails too, or is redirected again.
 *
 * @param node - A node of holdfast's own cluster client, never of the user's.
 */
function ignoreAskingErrors(node: IoRedisConnection): void {
  const sendAsking = node.asking.bind(node)
  node.asking = () => sendAsking().catch(() => {})
}

async function openIoRedis(
  connection: IoRedisConnection,
  events: ConnectionEvents,
  closing: AbortSignal,
  database = 0,
): Promise<Connection> {
  let lastError: unknown
  // Record connection errors to report them later. Without an `error` listener, ioredis would print
  // them to the console.
  connection.on(
    'error',
    (error: Error & Pick<IoRedisInternals, 'lastNodeError'>) =>
      (lastError = error.lastNodeError ?? error),
  )
  let nodeError: Error | undefined
  connection.on('node error', (error: Error) => (nodeError = error))
  connection.on('+node', ignoreAskingErrors)
  connection.on('-node', ({ options }: IoRedisConnection) =>
    events.nodeLost?.(formatSocketAddress(options)),
  )
  connection.on('connect', () => connection.stream?.unref())
  // Leave the `data` listener first: a message can end a lease, and `catchParserErrors`
  // would hide an exception of the application's abort listener.
  connection.on('messageBuffer', (_: unknown, payload?: Buffer | null) =>
    nextTick(() => events.message(payload?.toString() ?? '')),
  )
  closing.addEventListener('abort', () => connection.disconnect())
  try {
    await connection.connect()
    if (!connection.isCluster) await selectDatabase(database, (...args) => connection.call(...args))
    connection.on('end', () => {
      if (closing.aborted) return
      events.lost(toRedisBackendError(lastError ?? new Error('the connection was lost')))
    })
  } catch (error) {
    throw error instanceof BackendError ? error : toRedisBackendError(lastError ?? error)
  }
  if (!connection.isCluster) return wrapServer(connection)
  const getPrimaries = (): readonly IoRedisConnection[] => connection.nodes!('master')
  let subscriber: Promise<Connection> | undefined
  /**
   * Opens a pub/sub connection to a random node; a cluster broadcasts messages to all of them. The
   * cluster client's own subscriber would keep the process alive.
   */
  const openSubscriber = (): Promise<Connection> => {
    const nodes = getPrimaries()
    const node = nodes[Math.floor(realRuntime.random() * nodes.length)]!
    const opening = openIoRedis(node.duplicate() as IoRedisConnection, events, closing)
    opening.catch(() => (subscriber = undefined))
    return opening
  }
  /**
   * A cluster may announce unreachable addresses, for example in Docker. ioredis reports those only
   * in a `node error` event, so add them to its generic error.
   */
  const rethrowWithNodeError = (error: unknown): never => {
    const isGenericError = nodeError && getErrorMessage(error).includes('Connection is closed')
    throw isGenericError ? createUnreachableNodeError(nodeError) : error
  }
  const runInCluster = withSlotMigrationRetry(createIoRedisRunner(connection))
  const sendToNode = async (address: string, command: string, ...args: string[]) => {
    const node = getPrimaries().find(({ options }) => formatSocketAddress(options) === address)
    if (!node) throw createUnreachableNodeError(address)
    return node.call(command, ...args)
  }
  return {
    run: (...call) => runInCluster(...call).catch(rethrowWithNodeError),
    getSlotOwner: (slot) => connection.slots?.[slot]?.[0],
    sendToNode,
    runOnNode: createNodeRunner(sendToNode),
    getAddresses: () => getPrimaries().map(({ options }) => formatSocketAddress(options)),
    sendToPrimaries: (command, ...args) =>
      Promise.all(getPrimaries().map((node) => node.call(command, ...args))),
    async *scan(pattern) {
      for (const node of getPrimaries())
        yield* scanNode(pattern, (command, ...args) => node.call(command, ...args))
    },
    subscribe: async (channel) => (await (subscriber ??= openSubscriber())).subscribe(channel),
  }
}

/** Wraps the open client for one server. */
function wrapServer(server: IoRedisConnection): Connection {
  return {
    run: createIoRedisRunner(server),
    getAddresses: () => [formatSocketAddress(server.options)],
    pipeline(send) {
      const { stream } = server
      stream?.cork()
      try {
        send()
      } finally {
        stream?.uncork()
      }
    },
    sendToPrimaries: async (command, ...args) => [await server.call(command, ...args)],
    scan: (pattern) => scanNode(pattern, (command, ...args) => server.call(command, ...args)),
    subscribe: async (channel) => server.subscribe(channel),
  }
}
