/**
 * The connection of this process to the database. It sends commands and receives notifications.
 *
 * It is never one of the user's own connections. A pool may be busy with long queries, and renewals would wait behind them. On a connection
 * with an open transaction, others would see a lock only when the transaction ends.
 */
import { readFileSync } from 'node:fs'
import { Socket } from 'node:net'
import type { PostgresClient } from '../shared/load-driver.ts'
import { postgresClient } from '../shared/load-driver.ts'
import { BackendError } from '../../errors.ts'
import { KEEP_ALIVE_MS, SOCKET } from '../shared/connection-manager.ts'
import { messageOf } from '../../util/error-info.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { passwordFor } from './pgpass.ts'
import type {
  Connection,
  Events,
  ResultRow,
  ConnectionOptions,
  Pglite,
  PostgresJs,
  PostgresLike,
} from './client.ts'
import { UNCONFIRMED } from './errors.ts'
import { openPostgresJs } from './postgres-js.ts'
import { createSerializer } from './serialize.ts'
import type { PgSettings, PostgresLocation } from './url.ts'
import { waysOf } from './url.ts'

/** @param closing closes the connection, even before it is open */
export type OpenConnection = (events: Events, closing: AbortSignal) => Promise<Connection>

/** The timeout for a new connection, unless the options of the client have one. */
const CONNECT_MS = 5000

/** The part of a `pg` client that is used here. */
interface PgClient {
  /** Not documented. It gives access to the socket. */
  readonly connection?: { readonly stream?: { unref(): void } }
  readonly processID: number | null
  connect(): Promise<unknown>
  query(text: string, values?: readonly unknown[]): Promise<{ readonly rows: readonly ResultRow[] }>
  end(): Promise<unknown>
  on(event: 'notification', hear: (message: { channel: string; payload?: string }) => void): unknown
  on(event: 'error', hear: (error: Error) => void): unknown
  on(event: 'end', hear: () => void): unknown
  on(event: 'notice', hear: (notice: { routine?: string | undefined }) => void): unknown
}

/** @throws BackendError `INVALID_CONFIG` for anything else */
export function opener(client: PostgresLike): OpenConnection {
  if ('exec' in client && 'listen' in client)
    return (events, closing) => openPglite(client, events, closing)
  if ('unsafe' in client && 'options' in client)
    return (events, closing) => openLikePostgresJs(client, events, closing)
  if ('Client' in client && 'options' in client) {
    // The types do not say that a pool has the class of its clients.
    const { Client, options } = client as unknown as {
      Client: new (options: object) => PgClient
      options: { password?: unknown }
    }
    // A pool hides its password from a copy of all options. It may be replaced while the program runs.
    return (events, closing) =>
      openPg(
        new Client({ ...DEFAULTS, ...options, ...UNLIMITED, password: options.password }),
        events,
        closing,
      )
  }
  const text = 'postgres() takes a Pool of pg, an instance of postgres.js, or a database of PGlite'
  const more =
    'query' in client ? ', but not a single Client or a driver for HTTP; pass the URL instead' : ''
  throw new BackendError('INVALID_CONFIG', text + more)
}

/** A socket to a server. `pg` tells it only the host and the port. */
class PgSocket extends Socket {
  override connect(...[port, host]: never[]): this {
    return typeof port === 'number'
      ? super.connect({ ...SOCKET, port, host: host! })
      : super.connect(port!)
  }
}

/** Options of `pg` for one connection. Those of the user come after them. */
const DEFAULTS = {
  keepAlive: true,
  keepAliveInitialDelayMillis: KEEP_ALIVE_MS,
  connectionTimeoutMillis: CONNECT_MS,
}

/** The core decides how long a command may take. These replace the limits that the user has for queries. */
const UNLIMITED = {
  query_timeout: undefined,
  statement_timeout: undefined,
  lock_timeout: undefined,
}

/**
 * Connects to the first of the servers that can write.
 *
 * @param load returns a `PostgresClient`. Its type is not named here: users may have no client whose types they could load
 */
export async function openAt(
  location: PostgresLocation,
  events: Events,
  closing: AbortSignal,
  timeoutMs: number = CONNECT_MS,
  load: () => Promise<object> = postgresClient,
): Promise<Connection> {
  const { addresses, ways, files, settings } = location
  const client = (await load()) as PostgresClient
  const common = {
    ...settings,
    // Without a user, psql takes the name of the account. Clients read only the environment, where a cron job has no user.
    user: settings.user || process.env['PGUSER'] || realRuntime.identity.user,
    connectionTimeoutMillis: timeoutMs / addresses.length,
  }
  // They are read each time, because a certificate is replaced before it expires.
  const certificates = Object.fromEntries(
    files.map(([option, path]) => [option, readFileSync(path)]),
  )
  let failure: unknown
  for (const address of addresses)
    for (const way of address.host.startsWith('/') ? [false as const] : ways) {
      const ending = new AbortController()
      closing.addEventListener('abort', () => ending.abort())
      try {
        const password =
          settings.password || process.env['PGPASSWORD'] || passwordFor({ ...common, ...address })
        const options = { ...common, ...address, password, ssl: way && { ...certificates, ...way } }
        const connection = await openWith(client, options, events, ending.signal)
        // Nobody listens to this, but a standby refuses it. Then the next server may be the primary.
        if (addresses.length > 1) await connection.query('NOTIFY holdfast')
        return connection
      } catch (error) {
        failure = error
        ending.abort()
        // The next way can only help if the server refused this one.
        if (!/SSL|TLS|pg_hba/.test(messageOf(error))) break
      }
    }
  throw failure
}

function openWith(
  { pg, postgres }: PostgresClient,
  options: ConnectionOptions,
  events: Events,
  closing: AbortSignal,
): Promise<Connection> {
  if (postgres) return openPostgresJs(postgres, options, new PgSocket(), events, closing)
  // Older versions take no function as `stream`. A pool gets none, because its clients may have sockets of their own, such as a WebSocket.
  const all: object = {
    ...DEFAULTS,
    stream: new PgSocket(),
    fallback_application_name: 'holdfast',
    ...options,
  }
  // The types of pg do not know `processID`.
  return openPg(new pg.Client(all) as unknown as PgClient, events, closing)
}

async function openPg(client: PgClient, events: Events, closing: AbortSignal): Promise<Connection> {
  let isOpen = false
  const lost = (error: Error): void => {
    if (isOpen) events.lost(error)
  }
  client.on('error', lost)
  client.on('end', () =>
    lost(new BackendError('UNAVAILABLE', 'postgres: the connection has ended')),
  )
  // This also ends a connection that is silent. Its queries reject.
  closing.addEventListener('abort', () => {
    isOpen = false
    client.end().catch(() => {})
  })
  // One query at a time, because the client warns about a second one.
  const inTurn = createSerializer()
  let isConfirmed = true
  client.on('notice', ({ routine }) => (isConfirmed &&= routine !== 'SyncRepWaitForLSN'))
  client.on('notification', ({ channel, payload = '' }) => events.notified(channel, payload))
  await client.connect()
  isOpen = true
  // A caller who waits keeps the process alive. This connection does not. Older versions of pg have no `client.unref()`.
  client.connection?.stream?.unref()
  return {
    ...(client.processID === null ? {} : { pid: client.processID }),
    query: (text, values) =>
      inTurn(async () => {
        isConfirmed = true
        const { rows } = await client.query(text, values)
        if (!isConfirmed) throw new BackendError('UNAVAILABLE', UNCONFIRMED)
        return rows
      }),
    listen: (channel) => inTurn(() => client.query(`LISTEN ${channel}`)),
  }
}

async function openLikePostgresJs(
  { options }: PostgresJs,
  events: Events,
  closing: AbortSignal,
): Promise<Connection> {
  // Otherwise: 1. The client reaches its server through a tunnel.  2. We connect to its host and port, where another server is.  3. Two hold.
  if (options.socket)
    throw new BackendError(
      'INVALID_CONFIG',
      'postgres: holdfast cannot use the option socket of postgres.js; pass a URL, or a Pool of pg with the option stream',
    )
  const [database, user, password] = await Promise.all(
    [options.database, options.user, options.pass].map(resolved),
  )
  const {
    host: hosts,
    port: ports,
    path,
    ssl,
    sslnegotiation,
    channel_binding,
    connection,
  } = options
  const { role, options: words } = (connection ?? {}) as PgSettings & { readonly role?: string }
  const [, folder, port] = /^(.*)\/\.s\.PGSQL\.(\d+)$/.exec(String(path)) ?? []
  return openAt(
    {
      addresses: folder
        ? [{ host: folder, port: Number(port) }]
        : hosts.map((host: string, index: number) => ({ host, port: ports[index]! })),
      ways:
        typeof ssl === 'string' ? (waysOf(ssl, channel_binding) ?? [{}]) : [ssl as object | false],
      files: [],
      settings: {
        database,
        user,
        password,
        sslnegotiation,
        options: role
          ? `${words ?? ''} -c role=${role.replaceAll(/[ \\]/g, String.raw`\$&`)}`
          : words,
      } as PgSettings,
    },
    events,
    closing,
  )
}

/** Some settings may be a function that finds the value. */
async function resolved(value: unknown): Promise<unknown> {
  return (typeof value === 'function' ? await (value as () => unknown)() : value) ?? undefined
}

async function openPglite(
  database: Pglite,
  events: Events,
  closing: AbortSignal,
): Promise<Connection> {
  return {
    query: async (text, values = []) =>
      (await database.query(text, [...values])).rows as readonly ResultRow[],
    listen(channel) {
      // If the database was closed before, nobody is listening.
      closing.addEventListener('abort', () => void database.unlisten(channel).catch(() => {}))
      return database.listen(channel, (payload) => events.notified(channel, payload))
    },
  }
}
