/**
 * Reads the settings of a postgres.js instance, and connects with that driver in projects that do
 * not have `pg`.
 *
 * The driver is given a socket that is already connected and encrypted, so that a URL has the same
 * meaning with both drivers.
 */

import { once } from 'node:events'
import { isIP, type Socket } from 'node:net'
import { connect as encrypt } from 'node:tls'
import type postgres from 'postgres'
import { createSerialExecutor } from '../../backend-kit/serial-executor.ts'
import { BackendError } from '../../errors/errors.ts'
import type {
  Connection,
  ConnectionOptions,
  ConnectionEvents,
  PostgresJs,
  ResultRow,
} from './client.ts'
import { CommitMonitor } from './commit-monitor.ts'
import { UNCONFIRMED_COMMIT_MESSAGE } from './errors.ts'
import { VERIFY_FULL, getTlsAttempts } from './tls-settings.ts'
import type { PgSettings, PostgresLocation } from './url.ts'

/** The undocumented members of postgres.js that the backend uses. */
export interface PostgresJsInternals {
  /**
   * An instance's parsed options. If it is missing, or lacks one of `LOCATION_OPTIONS`, the
   * instance is refused.
   */
  readonly options: PostgresJs['options'] & {
    /** The startup parameters, including those of the URL that the driver does not know. */
    readonly connection: Readonly<Record<string, string>>
  }
  /**
   * The option that receives notifications without a second connection. Only recent versions
   * document it. If it is missing, waiters poll.
   */
  readonly onnotify: (channel: string, payload: string) => void
}

/** The options that select the database. An instance has these keys even if they are not set. */
const LOCATION_OPTIONS = ['host', 'port', 'path', 'socket', 'database', 'connection']

const SSL_REQUEST = Buffer.from('0000000804d2162f', 'hex')

/**
 * Returns the servers and the settings with which an instance would open its next connection.
 *
 * @throws BackendError `INVALID_CONFIG` if the backend cannot connect in the same way.
 */
export async function readPostgresJsLocation(client: PostgresJs): Promise<PostgresLocation> {
  const options = client.options as PostgresJsInternals['options']
  if (!LOCATION_OPTIONS.every((name) => name in options))
    throw new BackendError(
      'INVALID_CONFIG',
      'postgres: holdfast cannot read the settings of this version of postgres.js; pass the URL instead',
    )
  // Reject the `socket` option of postgres.js, because it may be a tunnel. Ignoring it and
  // connecting directly could reach a different server, which would grant the same lock again.
  if (options.socket)
    throw new BackendError(
      'INVALID_CONFIG',
      'postgres: holdfast cannot use the socket option of postgres.js; pass a URL, or a pg Pool with the stream option',
    )
  if (options.require_auth)
    throw new BackendError(
      'INVALID_CONFIG',
      'postgres: require_auth is not supported; pass a URL with sslmode=verify-full instead',
    )
  const { host: hosts, port: ports, path, ssl, sslnegotiation, channel_binding } = options
  // A startup parameter, as in `?user=shop`, overrides the option of the same name.
  const startup = { user: options.user, ...options.connection }
  const [database, user, password] = await Promise.all(
    [options.database, startup.user, options.pass].map(resolveOption),
  )
  const { role, options: startupOptions } = options.connection
  const [, socketDirectory, port] = /^(\/.*)\/\.s\.PGSQL\.(\d+)$/.exec(String(path)) ?? []
  // The driver ignores `host` if it has a path, so that host may be another server.
  if (path && !socketDirectory)
    throw new BackendError(
      'INVALID_CONFIG',
      'postgres: holdfast cannot use this socket path of postgres.js; pass one like /run/postgresql/.s.PGSQL.5432, or a URL',
    )
  return {
    addresses: socketDirectory
      ? [{ host: socketDirectory, port: Number(port) }]
      : hosts.map((host: string, index: number) => ({ host, port: ports[index]! })),
    tlsAttempts:
      ssl && typeof ssl === 'object'
        ? [channel_binding === 'require' ? { ...ssl, ...VERIFY_FULL } : ssl]
        : getTlsAttempts(String((ssl as string | boolean) || 'disable'), channel_binding),
    tlsFiles: [],
    settings: {
      database,
      user,
      password,
      sslnegotiation,
      options: role
        ? `${startupOptions ?? ''} -c role=${role.replaceAll(/[ \\]/g, String.raw`\$&`)}`
        : startupOptions,
    } as PgSettings,
  }
}

/** Evaluates a postgres.js option, which may be a value or a function that returns it. */
async function resolveOption(value: unknown): Promise<unknown> {
  return (typeof value === 'function' ? await (value as () => unknown)() : value) ?? undefined
}

/**
 * Opens a single PostgreSQL connection with the postgres.js driver.
 *
 * @param rawSocket - The socket to use. It must not be connected yet.
 */
export async function openPostgresJs(
  createClient: typeof postgres,
  target: ConnectionOptions,
  rawSocket: Socket,
  events: ConnectionEvents,
  closing: AbortSignal,
): Promise<Connection> {
  const { host, port, user, password, database, options, application_name } = target
  let socket = rawSocket
  let isOpen = false
  let isConfirmed = true
  const commits = new CommitMonitor()
  const onnotify: PostgresJsInternals['onnotify'] = (channel, payload) =>
    events.onNotification(channel, payload)
  const sql = createClient({
    ...{ host, port, user, password, database, max: 1, fetch_types: false },
    ...{ ssl: false, connect_timeout: 0, idle_timeout: null, max_lifetime: null },
    connection: {
      application_name: application_name ?? 'holdfast',
      ...(options ? { options } : {}),
    },
    socket: async () =>
      (socket = await connectSocket(rawSocket, target)).on('data', (chunk: Buffer) =>
        commits.handleServerData(chunk),
      ),
    onnotice: ({ routine }: { routine?: string }) =>
      (isConfirmed &&= routine !== 'SyncRepWaitForLSN'),
    onnotify,
    onclose() {
      if (isOpen)
        events.onLost(new BackendError('UNAVAILABLE', 'postgres: the connection has ended'))
    },
  } as object)
  closing.addEventListener('abort', () => {
    isOpen = false
    // Destroying the socket rejects the queries in flight.
    socket.destroy()
    sql.end({ timeout: 0 }).catch(() => {})
  })
  const serialize = createSerialExecutor()
  const query = (text: string, values: readonly unknown[] = []): Promise<readonly ResultRow[]> =>
    serialize(async () => {
      isConfirmed = true
      const rows = await sql.unsafe(text, [...values] as never[])
      await commits.waitForCommit()
      if (!isConfirmed) throw new BackendError('UNAVAILABLE', UNCONFIRMED_COMMIT_MESSAGE)
      return rows
    })
  const { state } = await sql.unsafe('SELECT 1')
  isOpen = true
  return {
    server: `${host}:${port}`,
    pid: state?.pid || undefined,
    query,
    listen: (channel) => query(`LISTEN ${channel}`),
  }
}

async function connectSocket(
  socket: Socket,
  { host, port, ssl, sslnegotiation }: ConnectionOptions,
): Promise<Socket> {
  if (host.startsWith('/')) socket.connect(`${host}/.s.PGSQL.${port}`)
  else socket.connect(port, host)
  // Pending calls keep the process alive, but an idle connection must not.
  socket.unref()
  await once(socket, 'connect')
  if (!ssl) return socket
  const isDirect = sslnegotiation === 'direct'
  if (!isDirect) {
    socket.write(SSL_REQUEST)
    const [reply] = (await once(socket, 'data')) as [Buffer]
    if (String(reply) !== 'S') throw new Error('The server does not support SSL connections')
  }
  const name = isIP(host) ? {} : { servername: host }
  const secure = encrypt({
    socket,
    host,
    ...name,
    ...(isDirect ? { ALPNProtocols: ['postgresql'] } : {}),
    ...ssl,
  })
  await once(secure, 'secureConnect')
  return secure
}
