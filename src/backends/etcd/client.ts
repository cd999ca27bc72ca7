/**
 * A client of an etcd cluster. It has one connection to one member at a time, and goes to another member when that one is silent or gone.
 *
 * The client never repeats a call whose answer did not come: the member may have carried it out, so the caller decides.
 */
import { BackendError } from '../../errors.ts'
import { closed } from '../shared/errors.ts'
import { isForGood } from '../shared/error-mapping.ts'
import { Reconnecting } from '../shared/connection-manager.ts'
import { messageOf } from '../../util/error-info.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { assertOneCluster } from './cluster-id.ts'
import type { Connection, HearWatch, OpenConnection, Security, WatchStream } from './connection.ts'
import { openConnection } from './connection.ts'
import { EtcdError, GRPC, isTokenRefused } from './errors.ts'
import type { Method, RequestOf, ResponseOf } from './rpc.ts'

export interface ClientOptions {
  /** `http://host:port` or `https://host:port`, one or more of the members. */
  readonly endpoints: readonly string[]
  /** A function is asked for each connection, because a certificate is replaced before it expires. */
  readonly security?: () => Security
  readonly user?: string | undefined
  readonly password?: string | undefined
}

/** The parts that only a simulation replaces: time, chance and the network. */
export interface ClientParts {
  readonly runtime?: Runtime
  readonly open?: OpenConnection
}

export interface MemberStream extends WatchStream {
  /** End the stream, because the server refuses its token. The client logs in again for the next stream. */
  refresh(): void
}

type PendingToken = Promise<string | undefined>

export class EtcdClient {
  /** The clock, timers and random numbers, also for the code that uses this client. */
  readonly runtime: Runtime
  readonly #open: OpenConnection
  readonly #options: ClientOptions
  readonly #server: Reconnecting<Connection>
  /** The member that is asked next. */
  #place: number
  /** Resolves with the token; with `undefined` while the cluster has no users. */
  #login: PendingToken | undefined
  /** Compared once: a reconnect usually means that a member is unresponsive, and would wait for it. */
  #hasComparedClusters = false

  constructor(options: ClientOptions, parts: ClientParts = {}) {
    this.#options = options
    this.#open = parts.open ?? openConnection
    this.runtime = parts.runtime ?? realRuntime
    // Clients that start together should not all ask the first member.
    this.#place = Math.floor(this.runtime.random() * options.endpoints.length)
    const isUnavailable = (error: unknown): boolean =>
      error instanceof EtcdError && error.grpc === GRPC.unavailable
    this.#server = new Reconnecting(
      this.runtime,
      (lost, closing) => this.#connect(lost, closing),
      isUnavailable,
    )
  }

  /**
   * @throws EtcdError or BackendError `UNAVAILABLE`: nobody knows whether the call was carried out; with other codes, it was not
   */
  async call<M extends Method>(method: M, request: RequestOf<M>): Promise<ResponseOf<M>> {
    return (await this.callAll(method, [request]))[0]!
  }

  /** The same for a method that takes a stream of requests. */
  async callAll<M extends Method>(
    method: M,
    requests: readonly RequestOf<M>[],
  ): Promise<ResponseOf<M>[]> {
    const ask = (): Promise<ResponseOf<M>[]> =>
      this.#use((connection, token) => connection.call(method, requests, token))
    return ask().catch((error: unknown) => {
      if (isTokenRefused(error)) return ask()
      throw error
    })
  }

  /** Open a stream of watches at the current member. It ends with that connection, and the caller then opens another one. */
  watch(hear: HearWatch): Promise<MemberStream> {
    return this.#use(async (connection, token, login) => {
      const stream = connection.watch(hear, token)
      const refresh = (): void => {
        stream.end()
        this.#forget(login)
      }
      return { ...stream, refresh }
    })
  }

  /** Ask another member from now on, unless this one has answered something within `silentMs`. */
  reconnect(silentMs: number): boolean {
    return this.#server.renew(
      new BackendError('UNAVAILABLE', 'etcd: there was no answer'),
      silentMs,
    )
  }

  close(): void {
    this.#server.close(closed('etcd'))
  }

  #security(): Security {
    return this.#options.security?.() ?? {}
  }

  async #connect(lost: (error: BackendError) => void, closing: AbortSignal): Promise<Connection> {
    const { endpoints } = this.#options
    const opening = this.#connectToAnyMember(lost, closing)
    if (this.#hasComparedClusters || endpoints.length === 1) return opening
    const open = (endpoint: string, signal: AbortSignal): Promise<Connection> =>
      this.#open(endpoint, this.#security(), () => {}, signal)
    const [connection] = await Promise.all([
      opening,
      assertOneCluster(endpoints, open, this.runtime, closing),
    ])
    this.#hasComparedClusters = !closing.aborted
    return connection
  }

  /** Connects to the first member that accepts a connection. */
  async #connectToAnyMember(
    lost: (error: BackendError) => void,
    closing: AbortSignal,
  ): Promise<Connection> {
    const troubles: string[] = []
    const ended = (error: Error): void =>
      lost(new BackendError('UNAVAILABLE', `etcd: ${error.message}`))
    const { endpoints } = this.#options
    for (const _ of endpoints) {
      const endpoint = endpoints[this.#place]!
      this.#place = (this.#place + 1) % endpoints.length
      try {
        return await this.#open(endpoint, this.#security(), ended, closing)
      } catch (error) {
        closing.throwIfAborted()
        troubles.push(`${endpoint}: ${messageOf(error)}`)
      }
    }
    const text = `no member can be reached: ${troubles.join('; ')}`
    // One that is down may come back, whatever is wrong with the others.
    throw troubles.every(isForGood)
      ? new EtcdError(GRPC.unavailable, text)
      : new BackendError('UNAVAILABLE', `etcd: ${text}`)
  }

  /** Ask something on the current connection, as the user. */
  #use<T>(
    ask: (connection: Connection, token: string | undefined, login: PendingToken) => Promise<T>,
  ): Promise<T> {
    return this.#server.use(async (connection) => {
      const login = (this.#login ??= this.#logIn(connection))
      const token = await login
      try {
        return await ask(connection, token, login)
      } catch (error) {
        if (isTokenRefused(error)) this.#forget(login)
        throw error
      }
    })
  }

  async #logIn(connection: Connection): Promise<string | undefined> {
    const { user: name, password = '' } = this.#options
    if (name === undefined) return undefined
    try {
      return (await connection.call('Authenticate', [{ name, password }]))[0]!.token
    } catch (error) {
      // An operator first gives the clients their passwords, and switches users on afterwards.
      if (error instanceof EtcdError && /authentication is not enabled/.test(error.message))
        return undefined
      this.#login = undefined
      // Perhaps the password is being changed.
      if (error instanceof EtcdError && this.#server.hasWorked)
        throw new EtcdError(GRPC.unavailable, error.message)
      throw error
    }
  }

  /**
   * Log in again for the next request, unless another request has done so already. The server refuses many requests at once, and spends a
   * tenth of a second on each password.
   */
  #forget(login: PendingToken): void {
    if (this.#login === login) this.#login = undefined
  }
}
