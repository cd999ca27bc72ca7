/**
 * Connects with postgres.js, for projects that do not have `pg`.
 *
 * The driver is given a socket that is already connected and encrypted, so that a URL has the same
 * meaning with both drivers.
 */
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { isIP } from 'node:net'
import { connect as encrypt } from 'node:tls'
import type postgres from 'postgres'
import { BackendError } from '../../errors.ts'
import type { Connection, ConnectionOptions, ConnectionEvents, ResultRow } from './client.ts'
import { CommitMonitor } from './commit-monitor.ts'
import { UNCONFIRMED_COMMIT_MESSAGE } from './errors.ts'
import { createSerialExecutor } from './serialize.ts'

const SSL_REQUEST = Buffer.from('0000000804d2162f', 'hex')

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
    onnotify: (channel: string, payload: string) => events.onNotification(channel, payload),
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
    ...(state?.pid ? { pid: state.pid } : {}),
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
