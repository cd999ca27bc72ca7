/**
 * A small connection pool for MySQL. Unlike the pool of mysql2, it gives a statement the first
 * connection that becomes free, so a slow or refused new connection delays no statement. It also
 * opens no connection after it was abandoned.
 */

import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import type { Connection, PoolOptions, QueryError } from 'mysql2'
import { catchParserErrors } from '../../backend-kit/connection/catch-parser-errors.ts'
import {
  type AddressOptions,
  openFirstAddress,
} from '../../backend-kit/connection/connect-to-host.ts'
import {
  SERVER_SOCKET_OPTIONS,
  SETUP_TIMEOUT_MS,
  TCP_KEEP_ALIVE_MS,
} from '../../backend-kit/connection/connection-manager.ts'
import type { LookupTracker } from '../../backend-kit/connection/lookup-tracker.ts'
import type { PendingOperation } from '../../contract.ts'
import type { BackendError } from '../../errors/errors.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { getCurrentSocket } from './driver-internals.ts'
import { loadMysqlDriver } from './load-driver.ts'

export const MAX_CONNECTIONS = 4
/** The limit on the wait for a row lock. It is the minimum on MySQL. */
export const LOCK_WAIT_TIMEOUT_SECONDS = 1
/** The backoff after a failure to open an additional connection. */
const GROWTH_BACKOFF_MS = 1000
/**
 * Overrides settings that would leave writes uncommitted, silently truncate long values, or create
 * the table with another engine than InnoDB. It also limits the wait for a row lock.
 */
const INIT_SESSION = `SET SESSION autocommit = 1, sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', innodb_lock_wait_timeout = ${LOCK_WAIT_TIMEOUT_SECONDS}`
/** The error for a write with `binlog_format = STATEMENT` at a level below REPEATABLE READ. */
const ROW_LOGGING_REQUIRED_CODE = 'ER_BINLOG_STMT_MODE_AND_ROW_ENGINE'
const RAISE_ISOLATION_SQL = 'SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ'

export interface Statement {
  readonly sql: string
  readonly values: unknown[]
  /** The name of the lock whose row the statement locks. */
  readonly name?: string | undefined
  /** How long the statement is expected to wait for a row lock, in milliseconds. */
  readonly expectedWaitMs?: number | undefined
  /** A session variable that is set only while the statement runs. */
  readonly setting?: SessionSetting | undefined
}

export interface SessionSetting {
  readonly variable: string
  /** An SQL literal. */
  readonly value: string
}

/** A statement that has been sent, and has received no reply. */
export interface RunningStatement {
  readonly statement: Statement
  /** The ID of the server thread that runs the statement. */
  readonly threadId: number
  readonly sentAt: number
}

interface QueuedStatement {
  readonly statement: Statement
  readonly resolve: (reply: never) => void
  readonly reject: (error: unknown) => void
}

export interface ConnectionPoolOptions {
  readonly connectionOptions: PoolOptions
  readonly lookups: LookupTracker
  /** Aborts when the pool is abandoned. Its owner must then reject the unfinished statements. */
  readonly closing: AbortSignal
  readonly toBackendError: (error: unknown) => BackendError
  /** Whether a statement's error makes its connection unusable. */
  readonly isFatalError: (error: unknown) => boolean
  /** Called when an open connection has ended, with the number of those that remain. */
  readonly onDisconnect: (remainingCount: number, error: unknown) => void
  /** Called when the pool is abandoned, with the statements that the server may still be running. */
  readonly onAbandon: (statements: readonly RunningStatement[]) => void
}

export class ConnectionPool {
  readonly #options: ConnectionPoolOptions
  readonly #address: AddressOptions
  /** All sockets, including those that are still connecting. */
  readonly #sockets = new Set<Partial<Socket>>()
  readonly #idle: Connection[] = []
  readonly #running = new Map<Connection, RunningStatement>()
  readonly #queue: QueuedStatement[] = []
  #connectingCount = 0
  #growthPausedUntil = -Infinity

  private constructor(options: ConnectionPoolOptions, address: AddressOptions) {
    this.#options = options
    this.#address = address
    options.closing.addEventListener('abort', () => this.#abandon())
  }

  /** Creates a pool, and opens its first connection. Later ones use the same IP address. */
  static open(options: ConnectionPoolOptions): Promise<ConnectionPool> {
    const { host = 'localhost', socketPath, stream } = options.connectionOptions
    return openFirstAddress({
      server: stream ? {} : { host, path: socketPath },
      lookups: options.lookups,
      async open(address, closing) {
        const pool = new ConnectionPool({ ...options, closing }, address)
        await pool.#addConnection()
        return pool
      },
      toBackendError: options.toBackendError,
      closing: options.closing,
    })
  }

  get runningStatements(): RunningStatement[] {
    return [...this.#running.values()]
  }

  query<T>(statement: Statement): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#queue.push({ statement, resolve, reject })
      this.#sendQueued()
    })
  }

  /** Lists the statements that have been sent. Time in the pool's queue does not count. */
  listRunningStatements(): PendingOperation[] {
    const now = realRuntime.monotonicMs()
    return this.runningStatements.map(({ statement: { expectedWaitMs = 0 }, sentAt }) => ({
      elapsedMs: now - sentAt,
      expectedMs: expectedWaitMs,
    }))
  }

  /**
   * Whether the handshake of one of the connections announced this `CONNECTION_ID()`. If not, a
   * proxy has answered the handshake, and chooses the server for each statement.
   */
  hasThread(threadId: number): boolean {
    return [...this.#idle, ...this.#running.keys()].some((each) => each.threadId === threadId)
  }

  /** Closes the idle connections gracefully, so that the server does not log them as aborted. */
  endIdleConnections(): void {
    for (const connection of this.#idle.splice(0)) connection.end(() => {})
  }

  get #openCount(): number {
    return this.#idle.length + this.#running.size
  }

  #sendQueued(): void {
    if (this.#options.closing.aborted) return
    for (let next = this.#queue[0]; next; next = this.#queue[0]) {
      const connection = this.#idle.pop()
      if (!connection) return this.#grow()
      this.#queue.shift()
      this.#send(connection, next)
    }
  }

  #send(connection: Connection, { statement, resolve, reject }: QueuedStatement): void {
    const { threadId } = connection
    this.#running.set(connection, { statement, threadId, sentAt: realRuntime.monotonicMs() })
    const { sql, values, setting } = statement
    const finish = (error: unknown, reply?: unknown): void => {
      if (error) reject(error)
      else resolve(reply as never)
      if (error && this.#options.isFatalError(error)) return this.#discard(connection, error)
      if (this.#running.delete(connection)) this.#idle.push(connection)
      this.#sendQueued()
    }
    const finishOrResend = (error: QueryError | null, reply?: unknown): void => {
      if (error?.code !== ROW_LOGGING_REQUIRED_CODE) return finish(error, reply)
      // The write was not applied. If the SET fails, the second attempt reports the same error.
      connection.query(RAISE_ISOLATION_SQL, () => {})
      connection.query(sql, values, finish)
    }
    if (!setting) return void connection.query(sql, values, finishOrResend)
    connection.query(`SET SESSION ${setting.variable} = ${setting.value}`, (error) => {
      if (error) return finish(error)
      connection.query(sql, values, finish)
      // Ignore a failure to restore the variable, which only makes later reads slower.
      connection.query(`SET SESSION ${setting.variable} = DEFAULT`, () => {})
    })
  }

  #grow(): void {
    const isFull = this.#openCount + this.#connectingCount >= MAX_CONNECTIONS
    const isEnough = this.#connectingCount >= this.#queue.length
    if (isFull || isEnough || realRuntime.monotonicMs() < this.#growthPausedUntil) return
    this.#addConnection().catch(() => {
      // The open connections serve the queue. Once they have ended too, the first connection of
      // the next pool reports the error.
      this.#growthPausedUntil = realRuntime.monotonicMs() + GROWTH_BACKOFF_MS
    })
  }

  async #addConnection(): Promise<void> {
    this.#connectingCount += 1
    try {
      const connection = await this.#connect()
      // Ignore a failure of the session setup: the next statement on the connection fails too, and
      // reports the error.
      connection.query(INIT_SESSION, () => {})
      this.#idle.push(connection)
    } finally {
      this.#connectingCount -= 1
    }
    this.#sendQueued()
  }

  async #connect(): Promise<Connection> {
    const { connectionOptions, closing } = this.#options
    const { createConnection } = await loadMysqlDriver()
    closing.throwIfAborted()
    let socket: Partial<Socket> = {}
    const stream = (driverOptions: unknown): Partial<Socket> => {
      socket = openSocket(connectionOptions, this.#address, driverOptions)
      this.#sockets.add(socket)
      if (socket.emit) catchParserErrors(socket as Socket)
      socket.once?.('close', () => this.#sockets.delete(socket))
      // The client keeps the process alive while a caller waits. A connection must not.
      socket.unref?.()
      return socket
    }
    // The driver's own connect timer would keep the process alive after `close()`.
    const timer = realRuntime.after(SETUP_TIMEOUT_MS, () =>
      socket.destroy?.(new Error(`no connection within ${SETUP_TIMEOUT_MS} ms`)),
    )
    try {
      const { allowPublicKeyRetrieval = false, ...options } = connectionOptions
      const connection = createConnection({
        keepAliveInitialDelay: TCP_KEEP_ALIVE_MS,
        ...options,
        stream,
        connectTimeout: 0,
      })
      // As an option, it would make mysql2 before 3.26, which always allows it, log a warning.
      connection.config.allowPublicKeyRetrieval = allowPublicKeyRetrieval
      // The listener must stay even if the set-up fails, because the driver can emit several errors.
      connection.on('error', (error) => this.#discard(connection, error))
      await once(connection, 'connect', { signal: closing })
      const current = getCurrentSocket(connection)
      if (current && current !== socket) catchParserErrors(current)
      socket.once?.('close', () => this.#discard(connection, new Error('the connection was lost')))
      return connection
    } catch (error) {
      socket.destroy?.()
      throw error
    } finally {
      timer.cancel()
    }
  }

  #discard(connection: Connection, error: unknown): void {
    const index = this.#idle.indexOf(connection)
    if (index !== -1) this.#idle.splice(index, 1)
    else if (!this.#running.delete(connection)) return
    connection.destroy()
    if (this.#options.closing.aborted) return
    this.#options.onDisconnect(this.#openCount, error)
    this.#sendQueued()
  }

  #abandon(): void {
    this.#options.onAbandon(this.runningStatements)
    this.#queue.length = 0
    for (const socket of this.#sockets) socket.destroy?.()
  }
}

/** Opens a socket to the server, or the application's own transport if it has one. */
function openSocket(
  options: PoolOptions,
  address: AddressOptions,
  driverOptions: unknown,
): Partial<Socket> {
  const { host = 'localhost', port = 3306, socketPath, stream } = options
  if (stream) return typeof stream === 'function' ? stream(driverOptions) : stream
  const socket = connect(
    socketPath === undefined
      ? { ...SERVER_SOCKET_OPTIONS, ...address, host, port }
      : { path: socketPath },
  )
  // mysql2 does not pass an IP address to `tls.connect`. Node.js then verifies the certificate
  // against the socket's `_host`, which it sets only for host names, or else against "localhost".
  return Object.assign(socket, { _host: host })
}
