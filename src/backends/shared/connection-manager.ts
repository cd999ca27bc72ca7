/**
 * Manages a backend's connection. It is opened by the first request, and reopened by the next
 * request after it was lost or reset. There is no background reconnect: the client decides when to
 * retry.
 */
import { BackendError } from '../../errors.ts'
import { getErrorMessage } from '../../util/error-info.ts'
import type { Clocks } from '../../runtime/runtime.ts'

/**
 * The backoff after a failed connection attempt, so that waiters do not flood a server that is
 * down.
 */
const RECONNECT_BACKOFF_MS = 50

/**
 * The idle time before TCP keep-alive probes start. A dead peer is detected ten seconds later. The
 * probes also stop firewalls from dropping idle connections, which takes at least four minutes.
 */
export const TCP_KEEP_ALIVE_MS: number = 10_000
/**
 * Options for every socket to a server. They enable TCP keep-alive, and raise the connect timeout
 * for each resolved IP address, because Node's default of 250 ms is too short for a distant server.
 */
export const SERVER_SOCKET_OPTIONS: object = {
  keepAlive: true,
  keepAliveInitialDelay: TCP_KEEP_ALIVE_MS,
  autoSelectFamilyAttemptTimeout: 1000,
}

/** Errors that suggest a protocol mismatch: the port accepts connections, but then drops them. */
const PROTOCOL_MISMATCH_PATTERN =
  /ECONNRESET|EPIPE|no (?:answer|reply|response)|is closed|to \S+ closed|terminated|disconnected|RESP type|an SSL connection/

/**
 * Opens a connection.
 *
 * @param onLost - Must be called when the connection is lost.
 * @param closing - Aborts when the connection is no longer needed, possibly before it is open.
 *   In-flight requests must then reject.
 */
export type ConnectionFactory<Connection> = (
  onLost: (error: BackendError) => void,
  closing: AbortSignal,
) => Promise<Connection>

export class ConnectionManager<Connection> {
  readonly #connect: ConnectionFactory<Connection>
  readonly #localClocks: Clocks
  readonly #isFatalConnectionError: (error: unknown) => boolean
  #connectionPromise: Promise<Connection> | undefined
  #currentConnection: Connection | undefined
  #hasRequestSucceeded = false
  #lastReplyAt = -Infinity
  /** Until this time, requests fail immediately with the last connection error. */
  #backoffUntil = -Infinity
  #lastError: unknown
  #disconnect: (error: unknown) => void = () => {}
  /**
   * One callback per in-flight request, which rejects it on a disconnect. A permanent no-op entry
   * keeps the set from becoming empty, which would make V8 reallocate its hash table.
   */
  readonly #inFlight = new Set([() => {}])

  /**
   * @param isConnectionFatal - Whether an error makes the connection unusable, because it is broken
   *   or now leads to the wrong server.
   */
  constructor(
    clocks: Clocks,
    connect: ConnectionFactory<Connection>,
    isConnectionFatal: (error: unknown) => boolean = () => false,
  ) {
    this.#localClocks = clocks
    this.#connect = connect
    this.#isFatalConnectionError = isConnectionFatal
  }

  /**
   * Whether any request has succeeded. If so, the URL is valid, and later connection errors count
   * as transient: the password or the certificate may be in rotation.
   */
  get hasRequestSucceeded(): boolean {
    return this.#hasRequestSucceeded
  }

  /** The connection, if it is open. */
  get currentConnection(): Connection | undefined {
    return this.#currentConnection
  }

  /**
   * Returns the connection, and opens it if necessary.
   *
   * @throws BackendError
   */
  getOrConnect(): Promise<Connection> {
    if (this.#connectionPromise) return this.#connectionPromise
    if (this.#localClocks.monotonicMs() < this.#backoffUntil) return Promise.reject(this.#lastError)
    return (this.#connectionPromise = new Promise((resolve, reject) => {
      const closing = new AbortController()
      const disconnect = (this.#disconnect = (error) => {
        if (closing.signal.aborted) return
        this.#connectionPromise = undefined
        this.#currentConnection = undefined
        this.#lastError = error
        if (!this.#hasRequestSucceeded && PROTOCOL_MISMATCH_PATTERN.test(getErrorMessage(error))) {
          const message = `${getErrorMessage(error)}; check the port, whether it needs TLS, and whether the server has too many connections`
          this.#lastError = new BackendError('UNAVAILABLE', message, { cause: error })
        }
        closing.abort()
        reject(this.#lastError)
        for (const abortRequest of this.#inFlight) abortRequest()
      })
      const onLost = (error: BackendError): void => {
        // Back off only after a failed attempt. An established connection is replaced immediately.
        if (!this.#currentConnection && !closing.signal.aborted)
          this.#backoffUntil = Math.max(
            this.#backoffUntil,
            this.#localClocks.monotonicMs() + RECONNECT_BACKOFF_MS,
          )
        disconnect(
          this.#hasRequestSucceeded
            ? new BackendError('UNAVAILABLE', getErrorMessage(error), { cause: error })
            : error,
        )
      }
      this.#connect(onLost, closing.signal).then((connection) => {
        if (!closing.signal.aborted) this.#currentConnection = connection
        resolve(connection)
      }, onLost)
    }))
  }

  /**
   * Sends a request on the connection, synchronously if it is open, so that a caller can pipeline
   * requests. If the connection ends before the reply, this rejects with the reason.
   */
  async use<T>(send: (connection: Connection) => Promise<T>): Promise<T> {
    const connection = this.#currentConnection ?? (await this.getOrConnect())
    let abortRequest = (): void => {}
    try {
      const reply = await new Promise<T>((resolve, reject) => {
        // Reject the request explicitly on a disconnect. Some drivers would leave it pending
        // forever, and so could a user-supplied client, which holdfast does not close.
        abortRequest = () => reject(this.#lastError)
        this.#inFlight.add(abortRequest)
        send(connection).then(resolve, reject)
      })
      this.#hasRequestSucceeded = true
      this.#lastReplyAt = this.#localClocks.monotonicMs()
      return reply
    } catch (error) {
      if (connection !== this.#currentConnection) throw this.#lastError
      if (this.#isFatalConnectionError(error)) this.#disconnect(error)
      throw error
    } finally {
      this.#inFlight.delete(abortRequest)
    }
  }

  /**
   * Closes the connection, unless it received a reply within `idleMs`. In-flight requests reject
   * with `error`, and the next request reconnects.
   *
   * @returns Whether the connection was closed.
   */
  reset(error: BackendError, idleMs = 0): boolean {
    const isIdle = this.#localClocks.monotonicMs() - this.#lastReplyAt >= idleMs
    if (isIdle) this.#disconnect(error)
    return isIdle
  }

  /** Closes the connection permanently. In-flight and future requests reject with `error`. */
  close(error: BackendError): void {
    this.#lastError = error
    this.#backoffUntil = Infinity
    this.#disconnect(error)
  }
}
