/**
 * The connection interface that this backend needs, with adapters for ioredis and node-redis.
 *
 * The user's client is only a template: the backend opens its own connections with the same
 * options. Lock commands therefore never queue behind the application's commands, and the client is
 * not modified. A lost connection does not reconnect: its requests reject, and the connection
 * manager opens a new one.
 */
import { createHash } from 'node:crypto'
import { BackendError } from '../../../errors.ts'
import { connectToFirst } from '../../shared/connect-to-first.ts'
import type { HostOptions } from '../../shared/connect-to-host.ts'
import { openFirstAddress } from '../../shared/connect-to-host.ts'
import { SETUP_TIMEOUT_MS, TCP_KEEP_ALIVE_MS } from '../../shared/connection-manager.ts'
import { rejectUnsupportedClient } from '../../shared/unsupported-clients.ts'
import { getErrorMessage } from '../../../util/error-info.ts'
import { nextTick } from '../../../runtime/next-tick.ts'
import { realRuntime } from '../../../runtime/runtime.ts'
import { addProxyAdvice, isLoginError, toRedisBackendError } from '../errors.ts'
import { SocketConnector } from './socket.ts'

/** A Lua script and its SHA-1 for EVALSHA. Without `sha`, it is always sent with EVAL. */
export interface Script {
  readonly source: string
  readonly sha?: string
}

export function createScript(source: string): Script {
  return { source, sha: createHash('sha1').update(source).digest('hex') }
}

/** The methods that holdfast needs from a `Redis` or `Cluster` client of ioredis. */
export interface IoRedisLike {
  evalsha(sha: string, keys: number, ...args: string[]): Promise<unknown>
  eval(script: string, keys: number, ...args: string[]): Promise<unknown>
  call(command: string, ...args: string[]): Promise<unknown>
  duplicate(): unknown
  defineCommand: unknown
  readonly isCluster?: boolean
}

/**
 * The methods that holdfast needs from a client of node-redis, created by `createClient` or
 * `createCluster`. Only `redisGuard` also accepts one from `createSentinel`.
 */
export interface NodeRedisLike {
  evalSha(sha: string, options: { keys: string[]; arguments: string[] }): Promise<unknown>
  eval(script: string, options: { keys: string[]; arguments: string[] }): Promise<unknown>
  duplicate(): unknown
  readonly isOpen: boolean
}

/** An ioredis or node-redis client. */
export type RedisLike = IoRedisLike | NodeRedisLike

/**
 * Runs a script, and passes on the driver's reply or error unchanged. Calls `onSent` after each
 * transmission, including the EVAL that follows a NOSCRIPT error.
 */
export type RunScript = (
  script: Script,
  keys: readonly string[],
  args: readonly string[],
  onSent?: () => void,
) => Promise<unknown>

export interface ConnectionEvents {
  message(payload: string): void
  lost(error: BackendError): void
  /** Reports why the set-up has not finished yet. The set-up continues. */
  slow?(error: BackendError): void
  /** Reports that the connection to one node of a cluster has ended. The others stay in use. */
  nodeLost?(): void
}

/** An open connection. Replies are numbers, strings, or arrays of them. */
export interface Connection {
  readonly run: RunScript
  /**
   * Calls `send`, and writes all of its requests with one system call. Absent if the driver
   * pipelines by itself.
   */
  readonly pipeline?: (send: () => void) => void
  /** Returns the address of the cluster node that serves a slot, if it is known. */
  readonly getSlotOwner?: (slot: number) => string | undefined
  /** Sends a keyless command to every primary, and returns one reply for each. */
  sendToPrimaries(...command: string[]): Promise<unknown[]>
  /** Yields the matching keys, one SCAN page at a time. A key may appear more than once. */
  scan(pattern: string): AsyncIterable<readonly string[]>
  subscribe(channel: string): Promise<unknown>
}

export interface RedisConnectionFactory {
  /** Whether this is a Redis Cluster, where locks may be stored on different nodes. */
  readonly isCluster: boolean
  /** @param closing - Closes the connection when it aborts, even while it is still opening. */
  open(events: ConnectionEvents, closing: AbortSignal): Promise<Connection>
}

/**
 * Adapts an ioredis or node-redis client for use as a connection template.
 *
 * @throws BackendError `INVALID_CONFIG` for any other value, including a pool, a pipeline or a
 *   callback-based client.
 */
export function adaptClient(client: RedisLike): RedisConnectionFactory {
  return isIoRedis(client) ? adaptIoRedis(client) : adaptNodeRedis(client as NodeRedisConnection)
}

/**
 * Returns a function that runs scripts on the user's own connection.
 *
 * @throws BackendError `INVALID_CONFIG` if `client` is not a supported client.
 */
export function createScriptRunner(client: RedisLike): RunScript {
  return isIoRedis(client)
    ? createIoRedisRunner(client)
    : createNodeRedisRunner(client as NodeRedisLike)
}

/** The error for node-redis 3 and older, which use callbacks and ignore most of our options. */
export function driverTooOldError(): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    'redis: the package redis is too old; install version 4 or later, or ioredis',
  )
}

function isIoRedis(client: RedisLike): client is IoRedisConnection {
  rejectUnsupportedClient(client)
  if (typeof client === 'object' && client !== null && typeof client.duplicate === 'function') {
    if ('defineCommand' in client) return true
    if ('evalSha' in client) return false
    if ('send_command' in client) throw driverTooOldError()
  }
  throw new BackendError(
    'INVALID_CONFIG',
    'this is not a supported Redis client; pass new Redis() from ioredis, or createClient() from node-redis',
  )
}

/** Sends one command through a driver. `script` is a SHA-1 for EVALSHA, and the source for EVAL. */
type SendEval = (
  command: 'EVALSHA' | 'EVAL',
  script: string,
  keys: readonly string[],
  args: readonly string[],
) => Promise<unknown>

/**
 * Runs scripts with EVALSHA, and falls back to EVAL if the node has not cached them, or if its
 * operator has disabled EVALSHA.
 */
function createRunner(sendEval: SendEval): RunScript {
  return ({ sha, source }, keys, args, onSent) => {
    const reply = sendEval(sha === undefined ? 'EVAL' : 'EVALSHA', sha ?? source, keys, args)
    onSent?.()
    return reply.catch((error: unknown) => {
      if (!/^(?:NOSCRIPT|ERR unknown command .?EVALSHA)/i.test(getErrorMessage(error))) throw error
      const retry = sendEval('EVAL', source, keys, args)
      onSent?.()
      return retry
    })
  }
}

/**
 * Wraps a script runner so that it works during a slot migration.
 *
 * While a slot migrates, the cluster rejects a multi-key call if one of its keys does not exist.
 * The tombstones key rarely exists, and the order and requests keys exist only under contention, so
 * the call is retried with fewer keys. If the script needs an omitted key, it fails before it
 * writes.
 */
const withSlotMigrationRetry =
  (run: RunScript): RunScript =>
  async (script, keys, args) => {
    try {
      return await run(script, keys, args)
    } catch (error) {
      // During a slot migration, ioredis may report "Too many Cluster redirections" instead of
      // TRYAGAIN, because it retries in a loop and reports only the last error.
      if (
        keys.length === 1 ||
        !/TRYAGAIN|Too many Cluster redirections/.test(getErrorMessage(error))
      )
        throw error
      return withSlotMigrationRetry(run)(script, keys.slice(0, keys.length > 3 ? 3 : 1), args)
    }
  }

/** Yields the keys of one node. */
async function* scanNode(
  pattern: string,
  command: (...args: string[]) => Promise<unknown>,
): AsyncGenerator<readonly string[]> {
  let cursor = '0'
  do {
    const [next, keys] = (await command('SCAN', cursor, 'MATCH', pattern, 'COUNT', '1000')) as [
      string,
      string[],
    ]
    yield keys
    cursor = next
  } while (cursor !== '0')
}

interface IoRedisConnection extends IoRedisLike {
  on(event: string | symbol, listener: (...args: never[]) => void): unknown
  connect(): Promise<unknown>
  subscribe(channel: string): Promise<unknown>
  disconnect(): void
  duplicate(...options: object[]): unknown
  /** Absent on a cluster client. */
  readonly stream?: { unref(): void; cork(): void; uncork(): void }
  readonly options?: HostOptions & {
    readonly db?: number
    readonly tls?: HostOptions
    readonly Connector?: unknown
    readonly slotsRefreshTimeout?: number
    /** The options for each node. Only on a cluster client. */
    readonly redisOptions?: { readonly username?: string; readonly password?: string }
  }
  /** The node addresses of each slot, the primary first. Only on a cluster client. */
  readonly slots?: readonly (readonly string[] | undefined)[]
  nodes?(role: 'master'): IoRedisLike[]
}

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
  // The delay in milliseconds between the 16 attempts that ioredis makes on TRYAGAIN during a slot
  // migration. It is short, because `withSlotMigrationRetry` can only retry with fewer keys after
  // all of them have failed.
  retryDelayOnTryAgain: 10,
}

/** How long a cluster node may take to connect and report the slots, before the next is asked. */
const SLOTS_TIMEOUT_MS = 1000

function throwRedisBackendError(error: unknown): never {
  throw toRedisBackendError(error)
}

function adaptIoRedis(client: IoRedisConnection): RedisConnectionFactory {
  const { options = {}, isCluster = false } = client
  const nodeOptions = {
    ...IO_REDIS_OVERRIDES,
    ...(options.Connector ? {} : { Connector: SocketConnector }),
  }
  const openServer = (events: ConnectionEvents, closing: AbortSignal): Promise<Connection> =>
    openFirstAddress({
      // A custom connector chooses the server itself.
      server: options.Connector ? {} : { ...options, ...options.tls },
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
    for (let timeoutMs = options.slotsRefreshTimeout ?? SLOTS_TIMEOUT_MS; ; timeoutMs *= 2) {
      try {
        // ioredis 5 drops the password and TLS options unless they are repeated.
        const connection = client.duplicate([], {
          ...IO_REDIS_CLUSTER_OVERRIDES,
          slotsRefreshTimeout: timeoutMs,
          redisOptions: { ...options.redisOptions, ...nodeOptions },
        }) as IoRedisConnection
        connection.on('+node', (node: IoRedisConnection) => followCredentials(node, client))
        return await openIoRedis(connection, events, closing, options.db)
      } catch (error) {
        const isTimeout = /\btimeout\b/.test(getErrorMessage(error))
        if (!isTimeout || closing.aborted || timeoutMs >= SETUP_TIMEOUT_MS) throw error
      }
    }
  }
  return { isCluster, open: isCluster ? openCluster : openServer }
}

/**
 * Makes a node log in with the credentials that the application's cluster client has at that time.
 * A node connects at its first command, which may be long after a password has been replaced.
 */
function followCredentials(node: IoRedisConnection, template: IoRedisConnection): void {
  for (const field of ['username', 'password'] as const) {
    const get = (): string | undefined => template.options?.redisOptions?.[field]
    // Otherwise the node may have credentials of its own, from the URL of a startup node.
    if (get()) Object.defineProperty(node.options, field, { get, enumerable: true })
  }
}

const createIoRedisRunner = (client: IoRedisLike): RunScript =>
  createRunner((command, script, keys, args) =>
    client[command === 'EVAL' ? 'eval' : 'evalsha'](script, keys.length, ...keys, ...args),
  )

/**
 * Selects the database of a new connection. This is not left to the client library: if the server
 * refuses, ioredis continues in database 0, where other clients do not see the locks.
 */
async function selectDatabase(
  database: number,
  send: (...args: [string, ...string[]]) => Promise<unknown>,
): Promise<void> {
  // Send a lone PING first. A server that refuses a client sends the reason and closes the
  // connection, and that reason is received only if the first command is a single, small one.
  await send('PING')
  if (database === 0) return
  try {
    await send('SELECT', String(database))
  } catch (cause) {
    throw addProxyAdvice(cause, 'SELECT')
  }
}

/**
 * During a slot migration, ioredis sends ASKING before a redirected command, and discards its
 * promise. If ASKING fails, the unhandled rejection would crash the process. The error can be
 * ignored, because the redirected command then fails too, or is redirected again.
 *
 * @param node - A node of holdfast's own cluster client, never of the user's.
 */
function ignoreAskingErrors(node: { asking(): Promise<unknown> }): void {
  const sendAsking = node.asking.bind(node)
  node.asking = () => sendAsking().catch(() => {})
}

function createUnreachableNodeError(cause: unknown): Error {
  return new Error(`a node that the cluster announces is unreachable: ${getErrorMessage(cause)}`)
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
    (error: Error & { lastNodeError?: Error }) => (lastError = error.lastNodeError ?? error),
  )
  let nodeError: Error | undefined
  connection.on('node error', (error: Error) => (nodeError = error))
  connection.on('+node', ignoreAskingErrors)
  connection.on('-node', () => events.nodeLost?.())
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
  const getPrimaries = (): readonly IoRedisLike[] => connection.nodes?.('master') ?? [connection]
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
  return {
    run: connection.isCluster
      ? (...call) => runInCluster(...call).catch(rethrowWithNodeError)
      : createIoRedisRunner(connection),
    getSlotOwner: (slot) => connection.slots?.[slot]?.[0],
    pipeline(send) {
      const { stream } = connection
      stream?.cork()
      try {
        send()
      } finally {
        stream?.uncork()
      }
    },
    sendToPrimaries: (command, ...args) =>
      Promise.all(getPrimaries().map((node) => node.call(command, ...args))),
    async *scan(pattern) {
      for (const node of getPrimaries())
        yield* scanNode(pattern, (command, ...args) => node.call(command, ...args))
    },
    subscribe: async (channel) =>
      (connection.isCluster ? await (subscriber ??= openSubscriber()) : connection).subscribe(
        channel,
      ),
  }
}

interface NodeRedisConnection extends NodeRedisLike {
  on(event: string | symbol, listener: (...args: never[]) => void): unknown
  connect(): Promise<unknown>
  duplicate(overrides?: object): unknown
  /** Absent on a cluster client. */
  readonly options?: { readonly database?: number; readonly socket?: HostOptions }
  subscribe(channel: string, listener: (payload: string) => void): Promise<unknown>
  destroy?(): void
  disconnect?(): unknown
  unref?(): void
  sendCommand?(args: string[]): Promise<unknown>
  readonly slots?: readonly ({ readonly master: { readonly address: string } } | undefined)[]
  readonly masters?: readonly unknown[]
  /** Undocumented. On a cluster client, `defaults` holds the options for each node. */
  readonly _options?: {
    readonly defaults?: { readonly socket?: object }
    readonly rootNodes?: readonly { readonly socket?: object }[]
  }
  nodeClient?(node: unknown): NodeRedisConnection | Promise<NodeRedisConnection>
}

const createNodeRedisRunner = (client: NodeRedisLike): RunScript =>
  createRunner((command, script, keys, args) =>
    client[command === 'EVAL' ? 'eval' : 'evalSha'](script, {
      keys: [...keys],
      arguments: [...args],
    }),
  )

function adaptNodeRedis(client: NodeRedisConnection): RedisConnectionFactory {
  const openServer = (events: ConnectionEvents, closing: AbortSignal): Promise<Connection> =>
    openFirstAddress({
      server: client.options?.socket ?? {},
      async open(address, signal, hasSeveralAddresses) {
        const connection = await openNodeRedis(client, events, signal, { socket: address })
        // node-redis may report a connection as ready before the server has sent a byte.
        if (hasSeveralAddresses) await connection.sendToPrimaries('PING')
        return connection
      },
      toBackendError: toRedisBackendError,
      closing,
    }).catch(throwRedisBackendError)
  if (!client.nodeClient) return { isCluster: false, open: openServer }
  return {
    isCluster: true,
    open: (events, closing) => openNodeRedisCluster(client, events, closing),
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
  const connect = (root: { readonly socket?: object }, signal: AbortSignal): Promise<Connection> =>
    openNodeRedis(client, events, signal, {
      minimizeConnections: true,
      // Closing the client does not close its socket to the root node, so that needs a timeout.
      rootNodes: [{ ...root, socket: { ...root.socket, socketTimeout: SETUP_TIMEOUT_MS } }],
      defaults: {
        ...defaults,
        socket: { connectTimeout: SETUP_TIMEOUT_MS, ...defaults?.socket },
        // Without an offline queue, the client retries a dead node indefinitely and never
        // discovers its replacement.
        disableOfflineQueue: false,
      },
    })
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
  }
  const overrides = {
    keyPrefix: '',
    commandOptions: {},
    legacyMode: false,
    ...extraOptions,
    socket,
  }
  const database = client.options?.database ?? 0
  const connection = client.duplicate(
    database === 0 ? overrides : { ...overrides, database: 0 },
  ) as NodeRedisConnection
  // node-redis 4 has `disconnect` instead of `destroy`.
  const close = (): unknown =>
    connection.destroy ? connection.destroy() : connection.disconnect!()
  let isReady = false
  /** A cluster that cannot log in rejects `connect` only with "All the root nodes are unavailable". */
  let loginError: Error | undefined
  connection.on('error', (error: Error) => {
    // An error of an open client is ignored, because a cluster reconnects to its nodes by itself.
    if (isReady && !connection.isOpen && !closing.aborted) events.lost(toRedisBackendError(error))
  })
  if (connection.nodeClient) {
    const handleNodeError = (error: Error): void => {
      events.nodeLost?.()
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
  const getPrimaries = async (): Promise<NodeRedisConnection[]> =>
    connection.nodeClient ? connectToPrimaries(connection) : [connection]
  return {
    run: connection.nodeClient
      ? withSlotMigrationRetry(createNodeRedisRunner(connection))
      : // `sendCommand` skips the driver's argument parser, but cannot route by key.
        createRunner((command, script, keys, args) =>
          connection.sendCommand!([command, script, String(keys.length), ...keys, ...args]),
        ),
    getSlotOwner: (slot) => connection.slots?.[slot]?.master.address,
    async sendToPrimaries(...args) {
      // Avoid `await` unless this is a cluster: the command may be a WAIT, which must be sent
      // directly after the script whose writes it waits for.
      const nodes = connection.nodeClient ? await getPrimaries() : [connection]
      return Promise.all(nodes.map((node) => node.sendCommand!(args)))
    },
    async *scan(pattern) {
      for (const node of await getPrimaries())
        yield* scanNode(pattern, (...args) => node.sendCommand!(args))
    },
    subscribe: (channel) => connection.subscribe(channel, onMessage),
  }
}
