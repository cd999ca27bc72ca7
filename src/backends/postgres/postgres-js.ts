/**
 * A connection through postgres.js, for projects without `pg`.
 *
 * The client gets a socket that is connected and encrypted. So a URL means the same as with `pg`.
 */
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { isIP } from 'node:net'
import { connect as encrypt } from 'node:tls'
import type postgres from 'postgres'
import { BackendError } from '../../errors.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { Connection, ConnectionOptions, Events, ResultRow } from './client.ts'
import { CommitMonitor } from './commit-monitor.ts'
import { UNCONFIRMED } from './errors.ts'
import { createSerializer } from './serialize.ts'

const SSL_REQUEST = Buffer.from('0000000804d2162f', 'hex')

/** @param raw not connected yet */
export async function openPostgresJs(
  create: typeof postgres,
  target: ConnectionOptions,
  raw: Socket,
  events: Events,
  closing: AbortSignal,
): Promise<Connection> {
  const {
    host,
    port,
    user,
    password,
    database,
    options,
    application_name,
    connectionTimeoutMillis,
  } = target
  let socket = raw
  let isOpen = false
  let isConfirmed = true
  const commits = new CommitMonitor()
  const sql = create({
    ...{ host, port, user, password, database, max: 1, fetch_types: false },
    ...{ ssl: false, connect_timeout: 0, idle_timeout: null, max_lifetime: null },
    connection: {
      application_name: application_name ?? 'holdfast',
      ...(options ? { options } : {}),
    },
    socket: async () =>
      (socket = await connected(raw, target)).on('data', (chunk: Buffer) => commits.read(chunk)),
    onnotice: ({ routine }: { routine?: string }) =>
      (isConfirmed &&= routine !== 'SyncRepWaitForLSN'),
    onnotify: (channel: string, payload: string) => events.notified(channel, payload),
    onclose() {
      if (isOpen) events.lost(new BackendError('UNAVAILABLE', 'postgres: the connection has ended'))
    },
  } as object)
  closing.addEventListener('abort', () => {
    isOpen = false
    // Its queries reject.
    socket.destroy()
    sql.end({ timeout: 0 }).catch(() => {})
  })
  const inTurn = createSerializer()
  const query = (text: string, values: readonly unknown[] = []): Promise<readonly ResultRow[]> =>
    inTurn(async () => {
      isConfirmed = true
      const rows = await sql.unsafe(text, [...values] as never[])
      await commits.waitForCommit()
      if (!isConfirmed) throw new BackendError('UNAVAILABLE', UNCONFIRMED)
      return rows
    })
  const limit = realRuntime.after(connectionTimeoutMillis, () =>
    raw.destroy(new Error('timeout expired')),
  )
  try {
    const { state } = await sql.unsafe('SELECT 1')
    isOpen = true
    return {
      ...(state?.pid ? { pid: state.pid } : {}),
      query,
      listen: (channel) => query(`LISTEN ${channel}`),
    }
  } finally {
    limit.cancel()
  }
}

async function connected(
  socket: Socket,
  { host, port, ssl, sslnegotiation }: ConnectionOptions,
): Promise<Socket> {
  if (host.startsWith('/')) socket.connect(`${host}/.s.PGSQL.${port}`)
  else socket.connect(port, host)
  // A caller who waits keeps the process alive. This connection does not.
  socket.unref()
  await once(socket, 'connect')
  if (!ssl) return socket
  const isDirect = sslnegotiation === 'direct'
  if (!isDirect) {
    socket.write(SSL_REQUEST)
    const [answer] = (await once(socket, 'data')) as [Buffer]
    if (String(answer) !== 'S') throw new Error('The server does not support SSL connections')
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
