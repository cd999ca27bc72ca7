/** The adapter for node-redis. It is the only code that knows that driver. */

import { setMaxListeners } from 'node:events'
import type * as nodeRedis from 'redis'
import { connectToFirst } from '../../../backend-kit/connection/connect-to-first.ts'
import {
  type HostOptions,
  openFirstAddress,
} from '../../../backend-kit/connection/connect-to-host.ts'
import {
  SERVER_SOCKET_OPTIONS,
  SETUP_TIMEOUT_MS,
} from '../../../backend-kit/connection/connection-manager.ts'
import type { Address } from '../../../backend-kit/url/parse-url.ts'
import { BackendError } from '../../../errors/errors.ts'
import { realRuntime } from '../../../runtime/runtime.ts'
import {
  createUnreachableNodeError,
  createUnreadableClientError,
  isLoginError,
  throwRedisBackendError,
  toRedisBackendError,
} from '../errors.ts'
import type { NodeRedisLike } from './clients.ts'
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
  RunScript,
} from './connection.ts'
import { readKeyOptions } from './key-options.ts'
import {
  type DirectLocation,
  formatSocketAddress,
  getCredentials,
  getServerNameOption,
  type TlsOptions,
} from './options.ts'
import { createSelectError, waitForClient, waitForReady } from './selected-database.ts'

/**
 * The undocumented members of node-redis that this adapter uses.
 * `test/backends/redis/driver-internals.proc.test.ts` checks each on the real driver.
 */
export interface NodeRedisInternals {
  /**
   * The options of a cluster client, since version 5.1.1. If it is missing, an application's client
   * is refused, because its URL may select a namespace. The client for a URL still works, but one
   * unresponsive node stalls its set-up.
   */
  readonly _options?: NodeRedisOptions
  /**
   * A cluster client's shard for each slot. If it is missing, the cluster counts as one server, so a
   * hung shard also delays the locks of the others, and only one node's settings are checked.
   */
  readonly slots?: readonly ({ readonly master: { readonly address: string } } | undefined)[]
  /**
   * An export of the package since version 6, which made RESP3 the default. If it is missing, the
   * client for a URL uses the driver's default, and a proxy without HELLO rejects it.
   */
  readonly DEFAULT_RESP?: number
}

interface NodeRedisConnection extends NodeRedisLike, Omit<NodeRedisInternals, 'DEFAULT_RESP'> {
  on(event: string | symbol, listener: (...args: never[]) => void): unknown
  off(event: string, listener: () => void): unknown
  connect(): Promise<unknown>
  readonly isReady?: boolean
  /** The promise API of a client of node-redis 4 in `legacyMode`. Its getter throws otherwise. */
  readonly v4?: Pick<NodeRedisConnection, 'sendCommand'>
  duplicate(overrides?: object): unknown
  /** Absent on a cluster client. */
  readonly options?: NodeRedisOptions
  subscribe(channel: string, listener: (payload: string) => void): Promise<unknown>
  destroy?(): void
  disconnect?(): Promise<unknown>
  unref?(): void
  sendCommand?(args: string[]): Promise<unknown>
  /** The signature of a cluster client. */
  sendCommand?(
    routingKey: string | undefined,
    isReadonly: boolean,
    args: string[],
  ): Promise<unknown>
  /** Only on a cluster client. */
  readonly masters?: readonly { readonly address: string }[]
  /** Only on a cluster client. */
  nodeClient?(node: unknown): NodeRedisConnection | Promise<NodeRedisConnection>
}

interface NodeRedisOptions {
  readonly database?: number
  readonly disableClientInfo?: boolean
  readonly legacyMode?: boolean
  readonly socket?: HostOptions
  /** The nodes that a cluster client asks for the slots. */
  readonly rootNodes?: readonly NodeRedisOptions[]
  /** A cluster client's options for each node. */
  readonly defaults?: NodeRedisOptions
}

/** @throws BackendError `INVALID_CONFIG` for a client of node-redis 3 or older. */
export function isNodeRedis(client: object): client is NodeRedisLike {
  if ('evalSha' in client) return true
  if ('send_command' in client) throw driverTooOldError()
  return false
}

/** The error for node-redis 3 and older, which use callbacks and ignore most of our options. */
function driverTooOldError(): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    'redis: the package redis is too old; install version 4 or later, or ioredis',
  )
}

/** Creates the client for a URL. It is only a template, and never connects. */
export function createNodeRedisClient(
  location: DirectLocation,
  tlsOptions: TlsOptions,
  driver: typeof nodeRedis,
): NodeRedisLike {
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

export const createNodeRedisRunner = (client: NodeRedisLike): RunScript =>
  createRunner((command, script, keys, args) =>
    client[command === 'EVAL' ? 'eval' : 'evalSha'](script, {
      keys: [...keys],
      arguments: [...args],
    }),
  )

function createClusterRunner(cluster: NodeRedisConnection): RunScript {
  if (cluster.destroy) return createNodeRedisRunner(cluster)
  // In node-redis 4, `evalSha` sends a script to a random node.
  return createRunner((command, script, keys, args) =>
    cluster.sendCommand!(keys[0], false, [command, script, String(keys.length), ...keys, ...args]),
  )
}

export function adaptNodeRedis(template: NodeRedisLike): ClientAdapter {
  const client = template as NodeRedisConnection
  const openServer = (events: ConnectionEvents, closing: AbortSignal): Promise<Connection> =>
    openFirstAddress({
      server: client.options?.socket ?? {},
      lookups: events.lookups,
      async open(address, signal, hasSeveralAddresses) {
        const connection = await openNodeRedis(client, events, signal, { socket: address })
        // node-redis may report a connection as ready before the server has sent a byte.
        if (hasSeveralAddresses) await connection.sendToPrimaries('PING')
        return connection
      },
      toBackendError: toRedisBackendError,
      closing,
    }).catch(throwRedisBackendError)
  const isCluster = client.nodeClient !== undefined
  return {
    isCluster,
    open: isCluster
      ? (events, closing) => openNodeRedisCluster(client, events, closing)
      : openServer,
    readSettings: () => readSettings(client),
  }
}

function readSettings(client: NodeRedisConnection): ClientSettings {
  if ('getMasterNode' in client)
    throw createUnreadableClientError(
      'a client from createSentinel()',
      'redis+sentinel://host:26379/name',
    )
  const { _options, options = _options } = client
  // A client for one server has the getter, even if it was created without options.
  if (!options && !('options' in client))
    throw createUnreadableClientError(
      'a cluster client of this version of node-redis',
      'redis+cluster://host:7000',
    )
  const { database = 0 } = { ...options?.defaults, ...options }
  return {
    ...readKeyOptions(client),
    database,
    ...(canAskForDatabase(client) && createDatabaseChecks(client, database)),
  }
}

/**
 * Whether the application's connection survives a CLIENT command, at which a proxy may close it. A
 * client has sent one in its handshake, unless it has `disableClientInfo` or is too old. `hExpire`
 * marks node-redis 4.7 and later. A cluster has only one database.
 */
function canAskForDatabase(client: NodeRedisConnection): boolean {
  return !client.nodeClient && !client.options?.disableClientInfo && 'hExpire' in client
}

/**
 * node-redis hides the effect of `select()`, so these checks ask the server on the application's
 * connection: before the first lock, and then only while the client is refused.
 */
function createDatabaseChecks(
  client: NodeRedisConnection,
  database: number,
): Pick<ClientSettings, 'checkDatabase' | 'checkInitialDatabase'> {
  let selected = database
  let hasPassed = false
  let request: Promise<void> | undefined
  // A blocked client replies late. The reply then still counts for the following locks.
  const ask = (): Promise<void> =>
    (request ??= readSelectedDatabase(client).then((reply) => {
      selected = reply ?? selected
      request = undefined
    }))
  const getError = (): BackendError | undefined =>
    selected === database ? undefined : createSelectError(selected, database, 'database')
  return {
    checkDatabase() {
      // The application may have returned to the database of its options.
      if (selected !== database) void ask()
      return getError()
    },
    async checkInitialDatabase() {
      if (hasPassed) return
      if (client.isOpen && !client.isReady) await waitForReady(client)
      await waitForClient(ask())
      const error = getError()
      if (error) throw error
      hasPassed = true
    },
  }
}

/** Returns `undefined` if the client cannot tell. */
async function readSelectedDatabase(client: NodeRedisConnection): Promise<number | undefined> {
  // The command would stay in the offline queue of the application's client.
  if (!client.isReady) return undefined
  try {
    const sender = client.options?.legacyMode ? client.v4! : client
    const [, selected] =
      / db=(\d+) /.exec(String(await sender.sendCommand!(['CLIENT', 'INFO']))) ?? []
    return selected === undefined ? undefined : Number(selected)
  } catch {
    // The client is subscribed or was closed, or the server lacks or denies the command. Locks do
    // not depend on that connection.
    return undefined
  }
}

/**
 * Opens a cluster client although some nodes are unresponsive. By itself, node-redis waits
 * indefinitely for the root node that it asks for the slots, and then for every primary.
 */
async function openNodeRedisCluster(
  client: NodeRedisConnection,
  events: ConnectionEvents,
  closing: AbortSignal,
): Promise<Connection> {
  const { rootNodes = [], defaults } = client._options ?? {}
  if (rootNodes.length === 0) return openNodeRedis(client, events, closing)
  const connect = (root: NodeRedisOptions, signal: AbortSignal): Promise<Connection> => {
    // The socket of each node adds a listener.
    setMaxListeners(0, signal)
    return openNodeRedis(client, events, signal, {
      minimizeConnections: true,
      rootNodes: [root],
      defaults: {
        ...defaults,
        socket: {
          connectTimeout: SETUP_TIMEOUT_MS,
          ...events.lookups.getSocketOptions(),
          ...defaults?.socket,
          signal,
        },
        // Without an offline queue, the client retries a dead node indefinitely and never
        // discovers its replacement.
        disableOfflineQueue: false,
      },
    })
  }
  const start = Math.floor(realRuntime.random() * rootNodes.length)
  const servers = [...rootNodes.slice(start), ...rootNodes.slice(0, start)]
  try {
    return await connectToFirst({
      servers,
      connect,
      staggerMs: SLOTS_TIMEOUT_MS,
      runtime: realRuntime,
      closing,
    })
  } catch (error) {
    throw error instanceof AggregateError ? error.errors.at(-1) : error
  }
}

/**
 * Ends the connection if every primary fails before any has accepted the client, as with wrong TLS
 * options in `defaults`. node-redis would retry indefinitely, and calls would time out without a
 * cause. One failure is not enough, because it must not disturb the calls to other nodes.
 */
function failIfNoNodeConnects(cluster: NodeRedisConnection, events: ConnectionEvents): void {
  const failedAddresses = new Set<string>()
  let hasConnected = false
  cluster.on('node-ready', () => (hasConnected = true))
  cluster.on('node-error', (cause: Error, { host, port }: { host: string; port: number }) => {
    if (hasConnected || !cluster.isOpen) return
    if (failedAddresses.add(`${host}:${port}`).size >= cluster.masters!.length)
      events.lost(toRedisBackendError(createUnreachableNodeError(cause)))
    // The other primaries report their outcome through the same events.
    else connectToPrimaries(cluster).catch(() => {})
  })
}

/**
 * Provokes a MOVED reply, after which node-redis reloads the slots from the node that sent it.
 * Without a routing key, the nodes take turns, so one of two commands avoids the key's last owner.
 */
function lookUpSlot(cluster: NodeRedisConnection, key: string): Promise<unknown> {
  const askNextNode = (): Promise<unknown> =>
    cluster.sendCommand!(undefined, false, ['EVAL', 'return 0', '1', key])
  return Promise.allSettled([askNextNode(), askNextNode()])
}

function connectToPrimaries(cluster: NodeRedisConnection): Promise<NodeRedisConnection[]> {
  return Promise.all(cluster.masters!.map(async (node) => cluster.nodeClient!(node)))
}

async function openNodeRedis(
  client: NodeRedisConnection,
  events: ConnectionEvents,
  closing: AbortSignal,
  extraOptions: { readonly socket?: object; readonly [option: string]: unknown } = {},
): Promise<Connection> {
  const socket = {
    connectTimeout: SETUP_TIMEOUT_MS,
    ...client.options?.socket,
    ...extraOptions.socket,
    socketTimeout: undefined,
    reconnectStrategy: false,
    // Closing a client does not close a socket that is still connecting, so each has this signal.
    signal: closing,
  }
  const overrides = {
    keyPrefix: '',
    // By default, node-redis 6 starts a timer for each command. holdfast has its own timeouts.
    commandOptions: { timeout: undefined },
    legacyMode: false,
    ...extraOptions,
    socket,
  }
  const database = client.options?.database ?? 0
  const connection = client.duplicate(
    database === 0 ? overrides : { ...overrides, database: 0 },
  ) as NodeRedisConnection
  // node-redis 4 has `disconnect` instead of `destroy`. It rejects if no socket is open yet.
  const close = (): unknown =>
    connection.destroy ? connection.destroy() : connection.disconnect!().catch(() => {})
  let isReady = false
  /** A cluster that cannot log in rejects `connect` only with "All the root nodes are unavailable". */
  let loginError: Error | undefined
  connection.on('error', (error: Error) => {
    // An error of an open client is ignored, because a cluster reconnects to its nodes by itself.
    if (isReady && !connection.isOpen && !closing.aborted) events.lost(toRedisBackendError(error))
  })
  if (connection.nodeClient) {
    const handleNodeError = (error: Error, node?: { host: string; port: number }): void => {
      events.nodeLost?.(node && `${node.host}:${node.port}`)
      if (!isLoginError(error)) return
      loginError = error
      // node-redis would repeat the login forever, and send commands as `default` each time.
      if (isReady) events.lost(toRedisBackendError(error))
    }
    // Before version 5, a cluster client reports the failure of a node as its own error.
    for (const event of ['node-error', 'error']) connection.on(event, handleNodeError)
    failIfNoNodeConnects(connection, events)
  }
  closing.addEventListener('abort', () => connection.isOpen && close())
  // Pending calls keep the process alive. An idle connection must not.
  connection.unref?.()
  try {
    await connection.connect()
    if (database !== 0) await selectDatabase(database, (...args) => connection.sendCommand!(args))
    isReady = true
  } catch (error) {
    throw toRedisBackendError(loginError ?? error)
  }
  // Reuse one listener, because node-redis calls every listener that was added for a channel.
  const onMessage = (payload: string): void => events.message(payload)
  return {
    ...(connection.nodeClient ? wrapCluster(connection) : wrapServer(connection, socket)),
    subscribe: (channel) => connection.subscribe(channel, onMessage),
  }
}

/** Wraps the open client for one server. */
function wrapServer(
  server: NodeRedisConnection,
  socket: HostOptions,
): Omit<Connection, 'subscribe'> {
  return {
    // `sendCommand` skips the driver's argument parser.
    run: createRunner((command, script, keys, args) =>
      server.sendCommand!([command, script, String(keys.length), ...keys, ...args]),
    ),
    getAddresses: () => [formatSocketAddress(socket)],
    // The command is sent synchronously, because a WAIT must directly follow its script.
    sendToPrimaries: async (...args) => [await server.sendCommand!(args)],
    scan: (pattern) => scanNode(pattern, (...args) => server.sendCommand!(args)),
  }
}

/** Wraps an open cluster client. */
function wrapCluster(cluster: NodeRedisConnection): Omit<Connection, 'subscribe'> {
  const sendToNode = async (address: string, ...command: string[]): Promise<unknown> => {
    const node = cluster.masters!.find((each) => each.address === address)
    if (!node) throw createUnreachableNodeError(address)
    return (await cluster.nodeClient!(node)).sendCommand!(command)
  }
  return {
    run: withSlotMigrationRetry(createClusterRunner(cluster)),
    getSlotOwner: (slot) => cluster.slots?.[slot]?.master.address,
    sendToNode,
    runOnNode: createNodeRunner(sendToNode),
    lookUpSlot: (key) => lookUpSlot(cluster, key),
    getAddresses: () => cluster.masters!.map(({ address }) => address),
    async sendToPrimaries(...args) {
      const nodes = await connectToPrimaries(cluster)
      return Promise.all(nodes.map((node) => node.sendCommand!(args)))
    },
    async *scan(pattern) {
      for (const node of await connectToPrimaries(cluster))
        yield* scanNode(pattern, (...args) => node.sendCommand!(args))
    },
  }
}
