/**
 * Opens the backend's dedicated connection, which sends commands and receives notifications.
 *
 * The application's connections are never borrowed. In a busy pool, renewals would wait behind long
 * queries, and inside an open transaction, a lock would be invisible until the commit.
 */

import { Socket } from 'node:net'
import {
  catchParserErrors,
  type DriverSocket,
} from '../../backend-kit/connection/catch-parser-errors.ts'
import { connectToFirst } from '../../backend-kit/connection/connect-to-first.ts'
import {
  type AddressOptions,
  openFirstAddress,
} from '../../backend-kit/connection/connect-to-host.ts'
import {
  TCP_KEEP_ALIVE_MS,
  SERVER_SOCKET_OPTIONS,
} from '../../backend-kit/connection/connection-manager.ts'
import { readCredentialFile } from '../../backend-kit/read-credential-file.ts'
import { createSerialExecutor } from '../../backend-kit/serial-executor.ts'
import type { Address } from '../../backend-kit/url/parse-url.ts'
import { REQUEST_TIMEOUT_MS } from '../../contract.ts'
import { getErrorCode, getErrorMessage } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import { isWorkerd } from '../../runtime/is-workerd.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type {
  Connection,
  ConnectionEvents,
  ResultRow,
  ConnectionOptions,
  Pglite,
  PostgresLike,
} from './client.ts'
import { UNCONFIRMED_COMMIT_MESSAGE, explainLoginError, toPostgresBackendError } from './errors.ts'
import { loadPostgresDriver, type PostgresDriverModule } from './load-driver.ts'
import { findPassword, type PasswordLookup } from './pgpass.ts'
import { openPostgresJs, readPostgresJsLocation } from './postgres-js.ts'
import { assertWritable, isReadOnlyError } from './primary.ts'
import type { PostgresLocation } from './url.ts'
import { readVariable } from './variables.ts'

/** Opens a connection. Aborting `closing` closes it, even while it is still connecting. */
export type ConnectionOpener = (
  events: ConnectionEvents,
  closing: AbortSignal,
) => Promise<Connection>

/** Matches `postgres://a,b/database` and `?host=a,b`. */
const URL_WITH_HOST_LIST_PATTERN = /^[^/]*\/\/(?:[^/?]*@)?[^/?@]*,[^/?@]*(?:[/?]|$)|[?&]host=[^&]*,/
/** The errors that result when `pg` takes a list of hosts for one host name. */
const BAD_HOST_CODES: ReadonlySet<string | undefined> = new Set([
  'ERR_INVALID_URL',
  'ENOTFOUND',
  'EAI_AGAIN',
])

/** The undocumented members of `pg` that the backend uses. */
export interface PgInternals {
  /**
   * A pool's client class, which opens the backend's connection. If it is missing, the pool is
   * refused.
   */
  readonly Client: new (options: object) => PgClient
  /** The options that a pool passes to its clients. If it is missing, the pool is refused. */
  readonly options: {
    readonly connectionString?: string
    readonly host?: string
    /** The startup options, such as `-c search_path=shop`. */
    readonly options?: string
    readonly password?: unknown
  }
  /**
   * Leads to a client's socket. If it is missing, as in `pg-native`, the connection keeps the
   * process alive until `close()`, and errors of the driver's parser are not caught.
   */
  readonly connection?: {
    readonly stream?: DriverSocket & { unref(): void }
    once(event: 'sslconnect', listener: () => void): unknown
  }
  /**
   * The process ID in a client's handshake, which reveals a pooler. If it is missing, statements
   * are not prepared, the isolation level is not lowered, and only a lost notification reveals one.
   */
  readonly processID?: number | null
  /** The host that a client connects to. If it is missing, `doctor` cannot name the server. */
  readonly host?: string
  /** The port that a client connects to. If it is missing, `doctor` cannot name the server. */
  readonly port?: number
}

type PoolMember = 'Client' | 'options'

/** The part of a `pg` client that is used here. */
interface PgClient extends Omit<PgInternals, PoolMember> {
  connect(): Promise<unknown>
  query(
    statement: string | { name: string; text: string },
    values?: readonly unknown[],
  ): Promise<{ readonly rows: readonly ResultRow[] }>
  end(): Promise<unknown>
  on(
    event: 'notification',
    listener: (message: { channel: string; payload?: string }) => void,
  ): unknown
  on(event: 'error', listener: (error: Error) => void): unknown
  on(event: 'end', listener: () => void): unknown
  on(event: 'notice', listener: (notice: { routine?: string | undefined }) => void): unknown
}

/**
 * Returns a function that opens connections with the settings of the application's client.
 *
 * @throws BackendError `INVALID_CONFIG` if the client is not supported.
 */
export function createOpener(client: PostgresLike): ConnectionOpener {
  if ('exec' in client && 'listen' in client)
    return (events, closing) => openPglite(client, events, closing)
  if ('unsafe' in client && 'options' in client)
    return async (events, closing) =>
      connectToFirstWritableServer(await readPostgresJsLocation(client), events, closing)
  if ('Client' in client && 'options' in client)
    return (events, closing) =>
      openFromPgPool(client as Pick<PgInternals, PoolMember>, events, closing)
  throw new BackendError(
    'INVALID_CONFIG',
    'postgres: holdfast can read the settings of a pg Pool, a postgres.js instance or a PGlite database, but not of this client; pass the URL instead',
  )
}

async function openFromPgPool(
  { Client, options }: Pick<PgInternals, PoolMember>,
  events: ConnectionEvents,
  closing: AbortSignal,
): Promise<Connection> {
  // Copy `password` explicitly: it is not enumerable, so spreading the pool's options omits it.
  // Read it for each connection, because it may be rotated at run time.
  const { password, connectionString = '', host = '' } = options
  try {
    const client = new Client({ ...PG_DEFAULTS, ...options, ...NO_QUERY_TIMEOUTS, password })
    return await openPg(client, events, closing)
  } catch (error) {
    // Check only after a failure, because the client class of `pg-native` supports such a list.
    const hasHostList = host.includes(',') || URL_WITH_HOST_LIST_PATTERN.test(connectionString)
    if (!hasHostList || !BAD_HOST_CODES.has(getErrorCode(error))) throw error
    // The cause is omitted, because an invalid URL error can contain the password.
    throw new BackendError(
      'INVALID_CONFIG',
      'postgres: pg cannot connect to a list of hosts; pass the URL instead of the pool, as in postgres://a,b/database',
    )
  }
}

/** A socket with holdfast's TCP options. `pg` itself passes only the host and the port. */
class PgSocket extends Socket {
  readonly #options: AddressOptions

  constructor(options: AddressOptions) {
    super()
    this.#options = options
  }

  override connect(portOrPath: unknown, host?: unknown): this {
    return typeof portOrPath === 'number'
      ? super.connect({
          ...SERVER_SOCKET_OPTIONS,
          ...this.#options,
          port: portOrPath,
          host: host as string,
        })
      : super.connect(portOrPath as string)
  }
}

/** Default `pg` options, which the application's options override. */
const PG_DEFAULTS = {
  keepAlive: true,
  keepAliveInitialDelayMillis: TCP_KEEP_ALIVE_MS,
}

/** Disables the application's query timeouts, because the lock client applies its own. */
const NO_QUERY_TIMEOUTS = {
  query_timeout: undefined,
  statement_timeout: undefined,
  lock_timeout: undefined,
}

/**
 * Connects to the first writable server of the location.
 *
 * @param timeoutMs - The time within which every address is tried. Slow attempts continue.
 * @param load - Returns a `PostgresDriverModule`. The signature avoids that type, because it refers to
 *   driver typings that users may not have installed.
 */
export async function connectToFirstWritableServer(
  location: PostgresLocation,
  events: ConnectionEvents,
  closing: AbortSignal,
  timeoutMs: number = REQUEST_TIMEOUT_MS,
  load: () => Promise<object> = loadPostgresDriver,
): Promise<Connection> {
  const { addresses, tlsAttempts, tlsFiles, passphrase, settings } = location
  const client = (await load()) as PostgresDriverModule
  const common = {
    ...settings,
    // Like psql, default to the OS account. The drivers only read environment variables, which do
    // not name the user under cron.
    user: settings.user || readVariable('user') || realRuntime.identity.user,
    database: settings.database || readVariable('dbname'),
    options: settings.options || readVariable('options'),
    application_name: settings.application_name || readVariable('application_name'),
  }
  // Read the TLS certificate and key files for each connection, because they may be rotated.
  const certificates = Object.fromEntries(
    tlsFiles.map(([option, path]) => [
      option,
      readCredentialFile('postgres', option, path, passphrase),
    ]),
  )
  const negotiateTls = async (
    address: Address,
    socketOptions: AddressOptions,
    signal: AbortSignal,
  ): Promise<Connection> => {
    let lastError: unknown
    for (const tls of address.host.startsWith('/') ? [false as const] : tlsAttempts) {
      signal.throwIfAborted()
      const attempt = new AbortController()
      signal.addEventListener('abort', () => attempt.abort())
      let lookup: PasswordLookup | undefined
      // The driver calls this only if the server asks for a password.
      const lookUpPassword = (): string => {
        lookup = findPassword({ ...common, ...address }, location.passwordFile)
        return lookup.password
      }
      try {
        const password = settings.password || readVariable('password') || lookUpPassword
        const ssl = tls && { ...certificates, passphrase, ...tls }
        const options = { ...common, ...address, password, ssl }
        const socket = new PgSocket(socketOptions)
        return await openWithDriver(client, options, socket, events, attempt.signal)
      } catch (error) {
        lastError = explainLoginError(error, lookup, location.verificationAdvice)
        attempt.abort()
        // Try the next TLS setting (such as plaintext for `sslmode=prefer`) only after a TLS or
        // `pg_hba.conf` error. After any other error, skip to the next address.
        if (!/SSL|TLS|pg_hba/.test(getErrorMessage(error))) break
      }
    }
    throw lastError
  }
  const connect = (address: Address, hostClosing: AbortSignal): Promise<Connection> =>
    openFirstAddress({
      server: address.host.startsWith('/') ? {} : address,
      lookups: events.lookups,
      async open(socketOptions, signal, hasSeveralAddresses) {
        const connection = await negotiateTls(address, socketOptions, signal)
        if (addresses.length > 1 || hasSeveralAddresses) await assertWritable(connection)
        return connection
      },
      toBackendError: (error) => toPostgresBackendError(error, location.schemaName),
      closing: hostClosing,
    })
  try {
    const staggerMs = timeoutMs / addresses.length
    return await connectToFirst({
      servers: addresses,
      connect,
      staggerMs,
      runtime: realRuntime,
      closing,
    })
  } catch (error) {
    if (!(error instanceof AggregateError)) throw error
    // A standby is expected to be read-only, so the cause is the failure of another server.
    throw error.errors.findLast((each) => !isReadOnlyError(each)) ?? error.errors[0]
  }
}

function openWithDriver(
  { pg, postgres }: PostgresDriverModule,
  options: ConnectionOptions,
  socket: Socket,
  events: ConnectionEvents,
  closing: AbortSignal,
): Promise<Connection> {
  if (postgres) return openPostgresJs(postgres, options, socket, events, closing)
  // Pass a socket instance as `stream`, because older `pg` versions do not accept a factory
  // function. `createOpener` omits this option when it copies a pool's options, because the pool
  // may have its own transport, such as a WebSocket.
  const pgOptions: object = {
    ...PG_DEFAULTS,
    // In workerd, `pg` can start TLS only on its own kind of socket.
    stream: isWorkerd() ? undefined : socket,
    fallback_application_name: 'holdfast',
    ...options,
  }
  return openPg(new pg.Client(pgOptions) as unknown as PgClient, events, closing)
}

async function openPg(
  client: PgClient,
  events: ConnectionEvents,
  closing: AbortSignal,
): Promise<Connection> {
  let isOpen = false
  const onLost = (error: Error): void => {
    if (isOpen) events.onLost(error)
  }
  client.on('error', onLost)
  client.on('end', () =>
    onLost(new BackendError('UNAVAILABLE', 'postgres: the connection has ended')),
  )
  // `end()` also closes an unresponsive connection, and rejects its queries.
  closing.addEventListener('abort', () => {
    const wasOpen = isOpen
    isOpen = false
    client.end().catch(() => {})
    // During the set-up, `end()` only half-closes the socket, and waits for the server.
    if (!wasOpen) client.connection?.stream?.destroy?.()
  })
  // Run queries one at a time: `pg` prints a warning if one starts while another is in flight.
  const serialize = createSerialExecutor()
  let isConfirmed = true
  client.on('notice', ({ routine }) => (isConfirmed &&= routine !== 'SyncRepWaitForLSN'))
  // Prepared statements save the server parsing and planning, but fail behind some poolers. A
  // pooler reports a fake process ID, so a reply with this connection's own ID rules one out.
  let isDirect = false
  client.on('notification', ({ channel, payload = '' }) => events.onNotification(channel, payload))
  // The socket server of PGlite passes that check, but its connections share one session.
  const namePrefix = `holdfast_${realRuntime.token()}_`
  const preparedTexts: string[] = []
  const toPrepared = (text: string): { name: string; text: string } => {
    if (!preparedTexts.includes(text)) preparedTexts.push(text)
    return { name: `${namePrefix}${preparedTexts.indexOf(text)}`, text }
  }
  const prepareSocket = (): void => {
    const socket = client.connection?.stream
    if (!socket) return
    catchParserErrors(socket)
    // Unref the socket, so that a stalled set-up or an idle connection does not keep the process
    // alive (pending lock calls do that themselves). Older `pg` versions have no `client.unref()`.
    socket.unref()
  }
  const connecting = client.connect()
  prepareSocket()
  // With TLS, the socket is replaced.
  client.connection?.once('sslconnect', prepareSocket)
  await connecting
  isOpen = true
  // A custom transport may have ignored the call before it was connected.
  client.connection?.stream?.unref()
  return {
    server: `${client.host}:${client.port}`,
    pid: client.processID ?? undefined,
    query: (sql, values) =>
      serialize(async () => {
        isConfirmed = true
        const { rows } = await client.query(isDirect ? toPrepared(sql) : sql, values)
        if (!isConfirmed) throw new BackendError('UNAVAILABLE', UNCONFIRMED_COMMIT_MESSAGE)
        isDirect ||= Number(rows[0]?.['pid']) === client.processID
        return rows
      }),
    listen: (channel) => serialize(() => client.query(`LISTEN ${channel}`)),
  }
}

async function openPglite(
  database: Pglite,
  events: ConnectionEvents,
  closing: AbortSignal,
): Promise<Connection> {
  return {
    server: 'PGlite',
    query: async (sql, values = []) =>
      (await database.query(sql, [...values])).rows as readonly ResultRow[],
    // `isInTransaction` throws while the database is starting, or closed.
    isInSharedTransaction: () => database.ready === true && database.isInTransaction?.() === true,
    listen(channel) {
      // Other clients of this database may listen on the same channel, so remove only this listener.
      const listener = (payload: string): void => events.onNotification(channel, payload)
      // `unlisten` fails if the database is already closed, which has ended the subscription too.
      closing.addEventListener(
        'abort',
        () => void database.unlisten(channel, listener).catch(() => {}),
      )
      return database.listen(channel, listener)
    },
  }
}
