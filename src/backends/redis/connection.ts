/**
 * The interface that this backend needs from a Redis client, and how to get it from ioredis and from node-redis.
 *
 * The user's client is only a template: the backend opens its own connections, with the same options. So it never waits behind a blocking
 * command or a queue of the program, and it changes nothing on the client. A lost connection never comes back: its requests reject, and
 * `Reconnecting` opens another one.
 */
import { createHash } from 'node:crypto'
import { BackendError } from '../../errors.ts'
import { KEEP_ALIVE_MS } from '../shared/connection-manager.ts'
import { messageOf } from '../../util/error-info.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { SelectRejectedError, isCommandRejected, redisError } from './errors.ts'
import { Connector } from './socket.ts'

/** A script, and the hash by which a server knows it. Without the hash, the source is sent at once. */
export interface Script {
  readonly source: string
  readonly sha?: string
}

export function scriptOf(source: string): Script {
  return { source, sha: createHash('sha1').update(source).digest('hex') }
}

/** ioredis 5 and 6, a `Redis` or a `Cluster`. */
export interface IoRedisLike {
  evalsha(sha: string, keys: number, ...args: string[]): Promise<unknown>
  eval(script: string, keys: number, ...args: string[]): Promise<unknown>
  call(command: string, ...args: string[]): Promise<unknown>
  duplicate(): unknown
  defineCommand: unknown
  readonly isCluster?: boolean
}

/** node-redis 5 and 6: a client from `createClient`, `createCluster` or `createSentinel`. */
export interface NodeRedisLike {
  evalSha(sha: string, options: { keys: string[]; arguments: string[] }): Promise<unknown>
  eval(script: string, options: { keys: string[]; arguments: string[] }): Promise<unknown>
  duplicate(): unknown
  readonly isOpen: boolean
}

export type RedisLike = IoRedisLike | NodeRedisLike

/** Runs a script. Returns the answer, or the error, as the client gives it. `sent` is called each time that the script was sent. */
export type RunScript = (
  script: Script,
  keys: readonly string[],
  args: readonly string[],
  sent?: () => void,
) => Promise<unknown>

export interface Events {
  message(text: string): void
  lost(error: BackendError): void
}

/** A connection. Answers are numbers, text, and lists of them. */
export interface Connection {
  readonly run: RunScript
  /**
   * Calls `send`, and writes all of its requests with one system call. Absent if the driver
   * pipelines by itself.
   */
  readonly pipeline?: (send: () => void) => void
  /** Sends a command without a key to every primary of a cluster. Returns one answer for each. */
  everywhere(...command: string[]): Promise<unknown[]>
  /** Yields the matching keys in batches, as the server has them. Some may come twice. */
  scan(pattern: string): AsyncIterable<readonly string[]>
  subscribe(channel: string): Promise<unknown>
}

export interface Client {
  /** Whether keys of different names may lie on different nodes. */
  readonly cluster: boolean
  /** @param closing closes the connection, even before it is open */
  open(events: Events, closing: AbortSignal): Promise<Connection>
}

/** @throws BackendError `INVALID_CONFIG` if it is neither, or cannot subscribe: a pool, a pipeline, or a client with callbacks */
export function clientOf(client: RedisLike): Client {
  return isIoRedis(client) ? ioRedis(client) : nodeRedis(client as NodeRedisConnection)
}

/** Runs scripts on the user's own connection. @throws BackendError as `clientOf` */
export function runnerOf(client: RedisLike): RunScript {
  return isIoRedis(client) ? runIo(client) : runNode(client as NodeRedisLike)
}

/** Before version 4, clients of node-redis take callbacks, and ignore most of our options. */
export function tooOld(): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    'redis: the package redis is too old; install version 4 or later, or ioredis',
  )
}

function isIoRedis(client: RedisLike): client is IoRedisConnection {
  if (typeof client === 'object' && client !== null && typeof client.duplicate === 'function') {
    if ('defineCommand' in client) return true
    if ('evalSha' in client) return false
    if ('evalsha' in client) throw tooOld()
  }
  throw new BackendError(
    'INVALID_CONFIG',
    'this is not a Redis client; pass new Redis() from ioredis, or createClient() from node-redis',
  )
}

/** Runs a script by its hash. If the node does not know the script, this sends the source. */
function run(
  bySha: (() => Promise<unknown>) | false,
  bySource: () => Promise<unknown>,
  sent = (): void => {},
): Promise<unknown> {
  const answer = (bySha || bySource)()
  sent()
  return answer.catch((error: unknown) => {
    if (!messageOf(error).startsWith('NOSCRIPT')) throw error
    const again = bySource()
    sent()
    return again
  })
}

/**
 * The same while a cluster moves a slot to another node. A key that does not exist is on neither side, so the cluster refuses a call that names it.
 * The last key of a name hardly ever exists, and those in the middle only if somebody waits. So the script gets fewer keys then. If it needs one of the
 * others, it fails before it has written anything.
 */
const whileMoving =
  (run: RunScript): RunScript =>
  async (script, keys, args) => {
    try {
      return await run(script, keys, args)
    } catch (error) {
      // ioredis follows the nodes in a circle, and names only their last answer.
      if (keys.length === 1 || !/TRYAGAIN|Too many Cluster redirections/.test(messageOf(error)))
        throw error
      return whileMoving(run)(script, keys.slice(0, keys.length > 3 ? 3 : 1), args)
    }
  }

/** Yields the keys of one node. */
async function* scanNode(
  pattern: string,
  command: (...words: string[]) => Promise<unknown>,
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
  /** Only a single connection has this. */
  readonly stream?: { unref(): void; cork(): void; uncork(): void }
  readonly options?: {
    readonly db?: number
    readonly Connector?: unknown
    /** A cluster has this: the options of each node. */
    readonly redisOptions?: object
  }
  nodes?(role: 'master'): IoRedisLike[]
}

/** Options for our own connection. They replace those of the user that would change requests or answers, or send something twice. */
const IO_REDIS: object = {
  lazyConnect: true,
  // Otherwise, the command line would not find the locks of a program whose client has a prefix.
  keyPrefix: '',
  retryStrategy: null,
  // Otherwise, each answer "I don't know this script" could end the connection, before the script is sent.
  reconnectOnError: null,
  autoResendUnfulfilledCommands: false,
  enableAutoPipelining: false,
  enableOfflineQueue: true,
  enableReadyCheck: false,
  // A server with too many clients answers the first request with its reason, and closes the connection at the second one.
  disableClientInfo: true,
  // With protocol 3, ioredis 6 takes the refusal of a server in protected mode for a remark about the password.
  protocol: 2,
  replyMapping: 'legacy',
  stringNumbers: false,
  commandTimeout: undefined,
  socketTimeout: undefined,
  disconnectTimeout: 0,
  keepAlive: KEEP_ALIVE_MS,
}
/** The same for a cluster. */
const IO_REDIS_CLUSTER: object = {
  lazyConnect: true,
  keyPrefix: '',
  clusterRetryStrategy: () => null,
  enableAutoPipelining: false,
  enableOfflineQueue: true,
  enableReadyCheck: false,
  retryDelayOnFailover: 0,
  // Of 16 tries. See `whileMoving`.
  retryDelayOnTryAgain: 10,
}

function ioRedis(client: IoRedisConnection): Client {
  const { options = {}, isCluster: cluster = false } = client
  return {
    cluster,
    open(events, closing) {
      const isOwn = !options.Connector
      const node = { ...IO_REDIS, ...(isOwn ? { Connector } : {}) }
      const connection = cluster
        ? // ioredis 5 would forget the password and TLS.
          client.duplicate([], {
            ...IO_REDIS_CLUSTER,
            redisOptions: { ...options.redisOptions, ...node },
          })
        : client.duplicate({ ...node, db: 0 })
      return openIoRedis(connection as IoRedisConnection, events, closing, options.db)
    },
  }
}

const runIo =
  (client: IoRedisLike): RunScript =>
  ({ sha, source }, keys, args, sent) =>
    run(
      sha !== undefined && (() => client.evalsha(sha, keys.length, ...keys, ...args)),
      () => client.eval(source, keys.length, ...keys, ...args),
      sent,
    )

/**
 * Selects the database of a new connection. This is not left to the client library: if the server
 * refuses, ioredis continues in database 0, where other clients do not see the locks.
 */
async function selectDatabase(
  database: number,
  send: (...words: [string, ...string[]]) => Promise<unknown>,
): Promise<void> {
  // A server that refuses a client says why, and closes the connection. That reply is only read if
  // one small request comes first.
  await send('PING')
  if (database === 0) return
  try {
    await send('SELECT', String(database))
  } catch (cause) {
    if (!isCommandRejected(cause)) throw cause
    throw new SelectRejectedError(cause)
  }
}

async function openIoRedis(
  connection: IoRedisConnection,
  events: Events,
  closing: AbortSignal,
  database = 0,
): Promise<Connection> {
  let why: unknown
  // Without a listener, ioredis prints the error.
  connection.on(
    'error',
    (error: Error & { lastNodeError?: Error }) => (why = error.lastNodeError ?? error),
  )
  let nodeError: Error | undefined
  connection.on('node error', (error: Error) => (nodeError = error))
  connection.on('connect', () => connection.stream?.unref())
  connection.on('message', (_: string, text: string) => events.message(text))
  closing.addEventListener('abort', () => connection.disconnect())
  try {
    await connection.connect()
    if (!connection.isCluster)
      await selectDatabase(database, (...words) => connection.call(...words))
    connection.on('end', () => events.lost(redisError(why ?? new Error('the connection was lost'))))
  } catch (error) {
    throw error instanceof BackendError ? error : redisError(why ?? error)
  }
  const primaries = (): readonly IoRedisLike[] => connection.nodes?.('master') ?? [connection]
  let forMessages: Promise<Connection> | undefined
  /** Every node of a cluster has all messages. A cluster's own connection for them would keep the process alive. */
  const atNode = (): Promise<Connection> => {
    const nodes = primaries()
    const node = nodes[Math.floor(realRuntime.random() * nodes.length)]!
    const opening = openIoRedis(node.duplicate() as IoRedisConnection, events, closing)
    opening.catch(() => (forMessages = undefined))
    return opening
  }
  /** A cluster may announce addresses that we cannot reach, as in Docker. Only an event names them. */
  const explained = (error: unknown): never => {
    const isVague = nodeError && messageOf(error).includes('Connection is closed')
    throw isVague
      ? new Error(`a node that the cluster announces does not answer: ${messageOf(nodeError)}`)
      : error
  }
  const inCluster = whileMoving(runIo(connection))
  return {
    run: connection.isCluster
      ? (...call) => inCluster(...call).catch(explained)
      : runIo(connection),
    pipeline(send) {
      const { stream } = connection
      stream?.cork()
      try {
        send()
      } finally {
        stream?.uncork()
      }
    },
    everywhere: (command, ...args) =>
      Promise.all(primaries().map((node) => node.call(command, ...args))),
    async *scan(pattern) {
      for (const node of primaries())
        yield* scanNode(pattern, (command, ...args) => node.call(command, ...args))
    },
    subscribe: async (channel) =>
      (connection.isCluster ? await (forMessages ??= atNode()) : connection).subscribe(channel),
  }
}

interface NodeRedisConnection extends NodeRedisLike {
  on(event: string | symbol, listener: (...args: never[]) => void): unknown
  connect(): Promise<unknown>
  duplicate(overrides?: object): unknown
  /** Only a client of one server has this. */
  readonly options?: { readonly database?: number; readonly socket?: object }
  subscribe(channel: string, listener: (text: string) => void): Promise<unknown>
  destroy?(): void
  disconnect?(): unknown
  unref?(): void
  sendCommand?(words: string[]): Promise<unknown>
  readonly masters?: readonly unknown[]
  /** Not documented. In a cluster, `defaults` are the options of each node. */
  readonly _options?: { readonly defaults?: object }
  nodeClient?(node: unknown): NodeRedisConnection | Promise<NodeRedisConnection>
}

const runNode =
  (client: NodeRedisLike): RunScript =>
  ({ sha, source }, keys, args, sent) => {
    const options = { keys: [...keys], arguments: [...args] }
    return run(
      sha !== undefined && (() => client.evalSha(sha, options)),
      () => client.eval(source, options),
      sent,
    )
  }

function nodeRedis(client: NodeRedisConnection): Client {
  return {
    cluster: client.nodeClient !== undefined,
    async open(events, closing) {
      const socket = {
        ...client.options?.socket,
        socketTimeout: undefined,
        reconnectStrategy: false,
      }
      // Without an offline queue, a cluster asks a dead node for ever, and never looks for the new one.
      const defaults = { ...client._options?.defaults, disableOfflineQueue: false }
      const overrides = { socket, defaults, keyPrefix: '', commandOptions: {}, legacyMode: false }
      const database = client.options?.database ?? 0
      const connection = client.duplicate(
        database === 0 ? overrides : { ...overrides, database: 0 },
      ) as NodeRedisConnection
      // In node-redis 4, this has another name.
      const close = (): unknown =>
        connection.destroy ? connection.destroy() : connection.disconnect!()
      // A cluster reconnects to its nodes by itself.
      let isReady = false
      connection.on('error', (error: Error) => {
        if (isReady && !connection.isOpen) events.lost(redisError(error))
      })
      closing.addEventListener('abort', () => connection.isOpen && close())
      // A caller who waits keeps the process alive. This connection does not.
      connection.unref?.()
      try {
        await connection.connect()
        if (database !== 0)
          await selectDatabase(database, (...words) => connection.sendCommand!(words))
        isReady = true
      } catch (error) {
        throw redisError(error)
      }
      // The same function each time, because the client calls all functions that a channel was given.
      const hear = (text: string): void => events.message(text)
      const primaries = async (): Promise<NodeRedisConnection[]> =>
        connection.nodeClient
          ? Promise.all(connection.masters!.map(async (node) => connection.nodeClient!(node)))
          : [connection]
      return {
        run: connection.nodeClient ? whileMoving(runNode(connection)) : runNode(connection),
        async everywhere(...words) {
          // WAIT must follow its script without a delay, so one server gets this synchronously.
          const nodes = connection.nodeClient ? await primaries() : [connection]
          return Promise.all(nodes.map((node) => node.sendCommand!(words)))
        },
        async *scan(pattern) {
          for (const node of await primaries())
            yield* scanNode(pattern, (...words) => node.sendCommand!(words))
        },
        subscribe: (channel) => connection.subscribe(channel, hear),
      }
    },
  }
}
