/**
 * The current connection of a backend. The first request opens it. When it is lost, or closed because it is suspect, the next request opens
 * a new one. No connection comes back by itself: the core decides when to ask again.
 */
import { BackendError } from '../../errors.ts'
import { messageOf } from '../../util/error-info.ts'
import type { Clocks } from '../../runtime/runtime.ts'

/** How long to wait after a failure before the next connection, so that a thousand waiters do not each try to reach a server that is down. */
const PAUSE_MS = 50

/** A dead peer is noticed ten seconds after this time. And no firewall drops the connection as idle: the shortest limit is four minutes. */
export const KEEP_ALIVE_MS: number = 10_000
/** Options of every socket to a server. Node gives each address of a name 250 ms, which is too short for a server that is far away. */
export const SOCKET: object = {
  keepAlive: true,
  keepAliveInitialDelay: KEEP_ALIVE_MS,
  autoSelectFamilyAttemptTimeout: 1000,
}

/** Something accepts connections there, but does not understand us. */
const STRANGE =
  /ECONNRESET|EPIPE|no answer|is closed|to \S+ closed|terminated|disconnected|RESP type|an SSL connection/

/**
 * Opens a connection.
 *
 * @param lost to be called when the connection is lost
 * @param closing aborts when the connection is no longer needed, even before it is open. Its requests must then reject
 */
export type Open<Connection> = (
  lost: (error: BackendError) => void,
  closing: AbortSignal,
) => Promise<Connection>

export class Reconnecting<Connection> {
  readonly #open: Open<Connection>
  readonly #clocks: Clocks
  readonly #endsConnection: (error: unknown) => boolean
  #current: Promise<Connection> | undefined
  #opened: Connection | undefined
  #hasWorked = false
  #answeredAt = -Infinity
  /** Until then, requests get the error with which the last connection ended. */
  #pausesUntil = -Infinity
  #error: unknown
  #end: (error: unknown) => void = () => {}
  /** Each ends a request that is on its way. Never empty, because V8 makes a new table each time that a set is emptied. */
  readonly #cuts = new Set([() => {}])

  /** @param endsConnection whether a connection is useless after this error: it is broken, or by now it leads to the wrong server */
  constructor(
    clocks: Clocks,
    open: Open<Connection>,
    endsConnection: (error: unknown) => boolean = () => false,
  ) {
    this.#clocks = clocks
    this.#open = open
    this.#endsConnection = endsConnection
  }

  /** If the address has worked before, the error will pass. For example, its password or its certificate is being replaced. */
  get hasWorked(): boolean {
    return this.#hasWorked
  }

  /** The connection, if it is open. */
  get opened(): Connection | undefined {
    return this.#opened
  }

  /** @throws BackendError */
  get(): Promise<Connection> {
    if (this.#current) return this.#current
    if (this.#clocks.monotonicMs() < this.#pausesUntil) return Promise.reject(this.#error)
    return (this.#current = new Promise((resolve, reject) => {
      const closing = new AbortController()
      const end = (this.#end = (error) => {
        if (closing.signal.aborted) return
        this.#current = undefined
        this.#opened = undefined
        this.#error = error
        if (!this.#hasWorked && STRANGE.test(messageOf(error))) {
          const text = `${messageOf(error)}; check the port, whether it needs TLS, and whether the server has too many connections`
          this.#error = new BackendError('UNAVAILABLE', text, { cause: error })
        }
        closing.abort()
        reject(this.#error)
        for (const cut of this.#cuts) cut()
      })
      const lost = (error: BackendError): void => {
        // A connection that was open is replaced at once.
        if (!this.#opened && !closing.signal.aborted)
          this.#pausesUntil = Math.max(this.#pausesUntil, this.#clocks.monotonicMs() + PAUSE_MS)
        end(
          this.#hasWorked
            ? new BackendError('UNAVAILABLE', messageOf(error), { cause: error })
            : error,
        )
      }
      this.#open(lost, closing.signal).then((connection) => {
        if (!closing.signal.aborted) this.#opened = connection
        resolve(connection)
      }, lost)
    }))
  }

  /**
   * Sends a request on the connection, synchronously if it is open, so that a caller can pipeline
   * requests. If the connection ends before the reply, this rejects with the reason.
   */
  async use<T>(ask: (connection: Connection) => Promise<T>): Promise<T> {
    const connection = this.#opened ?? (await this.get())
    let cut = (): void => {}
    try {
      const answer = await new Promise<T>((resolve, reject) => {
        // Some clients keep waiting after their connection has ended, and so does the user's own client, which stays open.
        this.#cuts.add((cut = () => reject(this.#error)))
        ask(connection).then(resolve, reject)
      })
      this.#hasWorked = true
      this.#answeredAt = this.#clocks.monotonicMs()
      return answer
    } catch (error) {
      if (connection !== this.#opened) throw this.#error
      if (this.#endsConnection(error)) this.#end(error)
      throw error
    } finally {
      this.#cuts.delete(cut)
    }
  }

  /** Close the connection, unless something was answered on it within `silentMs`. The next request opens a new one. @returns whether it did */
  renew(error: BackendError, silentMs = 0): boolean {
    const isSilent = this.#clocks.monotonicMs() - this.#answeredAt >= silentMs
    if (isSilent) this.#end(error)
    return isSilent
  }

  /** Close the connection for good. */
  close(error: BackendError): void {
    this.#error = error
    this.#pausesUntil = Infinity
    this.#end(error)
  }
}
