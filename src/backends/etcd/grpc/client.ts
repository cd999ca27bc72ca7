/**
 * A client of an etcd cluster. It is connected to one member at a time, and fails over to another
 * when that member is unresponsive, is down, or has no leader.
 *
 * The client never retries a call that got no reply. The member may have applied it, so the caller
 * decides.
 */

import { connectToFirst } from '../../../backend-kit/connection/connect-to-first.ts'
import { connectToHost } from '../../../backend-kit/connection/connect-to-host.ts'
import { ConnectionManager } from '../../../backend-kit/connection/connection-manager.ts'
import { LookupTracker } from '../../../backend-kit/connection/lookup-tracker.ts'
import { isPermanentConnectionError } from '../../../backend-kit/error-mapping.ts'
import { closedError } from '../../../backend-kit/errors.ts'
import type { ConnectionActivity } from '../../../contract.ts'
import { getErrorMessage } from '../../../errors/error-info.ts'
import { BackendError } from '../../../errors/errors.ts'
import type { Log } from '../../../log/log.ts'
import { type HostResolver, resolveHost } from '../../../runtime/dns.ts'
import { realRuntime, type Runtime, sleepFor } from '../../../runtime/runtime.ts'
import {
  assertOneCluster,
  type ClusterCheck,
  type ClusterCheckResult,
  readRaftTerm,
} from './cluster-id.ts'
import {
  type Connection,
  type EtcdConnectionFactory,
  openConnection,
  type TlsOptions,
  type WatchListener,
  type WatchStream,
} from './connection.ts'
import { Endpoint } from './endpoint.ts'
import {
  EtcdError,
  GRPC_STATUS,
  hasGrpcStatus,
  isAuthTokenRejected,
  isLeaderMissing,
  toEtcdBackendError,
} from './errors.ts'
import { LeaderChangeMonitor } from './leader-change-monitor.ts'
import { LoginMonitor } from './login-monitor.ts'
import type { Method, RpcRequest, RpcResponse } from './rpc.ts'

/** How long an endpoint may take to accept a connection, before the next one is tried as well. */
const ENDPOINT_STAGGER_MS = 1000
/** The same for each IP address of an endpoint. */
const MEMBER_STAGGER_MS = 500
/** The delays before a call tries the next member for a leader. They add up to a normal election. */
const NO_LEADER_BACKOFFS_MS = [10, 40, 100, 200, 400, 400, 400]

export interface ClientOptions {
  /** The URLs of one or more members: `http://host:port` or `https://host:port`. */
  readonly endpoints: readonly string[]
  /** Called for each new connection, so that rotated certificates are picked up. */
  readonly readTlsOptions?: () => TlsOptions
  readonly user?: string | undefined
  readonly password?: string | undefined
}

/** Dependencies that a simulation replaces: time, randomness and the network. */
export interface ClientDependencies {
  readonly log?: Log | undefined
  readonly runtime?: Runtime
  readonly connectionFactory?: EtcdConnectionFactory
  readonly resolveHost?: HostResolver
}

export interface AuthenticatedWatchStream extends WatchStream {
  /** Ends a stream whose auth token was rejected. The client logs in again for the next stream. */
  endAndReauthenticate(): void
}

type AuthTokenPromise = Promise<string | undefined>

export class EtcdClient {
  /** Clocks, timers and randomness, shared with the code that uses this client. */
  readonly runtime: Runtime
  /** The members that the URL names, without credentials. */
  readonly endpointUrls: readonly string[]
  readonly #openConnection: EtcdConnectionFactory
  readonly #options: ClientOptions
  readonly #endpoints: readonly Endpoint[]
  readonly #connectionManager: ConnectionManager<Connection>
  readonly #leaderChangeMonitor: LeaderChangeMonitor
  readonly #closing = new AbortController()
  /** Set while a login is in flight. */
  #loginMonitor: LoginMonitor | undefined
  /** The index of the endpoint that the next connection attempt uses. */
  #nextEndpointIndex: number
  /** The member that has last accepted a connection. */
  #connectedMember: { readonly endpoint: Endpoint; readonly ip: string } | undefined
  /** Resolves with the auth token, or with `undefined` while authentication is disabled. */
  #authTokenPromise: AuthTokenPromise | undefined
  /** The last connection that has answered a transaction, and so has accepted the auth token. */
  #provenConnection: Connection | undefined
  /**
   * Whether the members have been checked to belong to one cluster. The check is skipped on a
   * reconnect, which usually means that a member is unresponsive and would delay the check.
   */
  #hasComparedClusters = false

  constructor(options: ClientOptions, dependencies: ClientDependencies = {}) {
    this.#options = options
    this.endpointUrls = options.endpoints
    this.#openConnection = dependencies.connectionFactory ?? openConnection
    this.runtime = dependencies.runtime ?? realRuntime
    this.#leaderChangeMonitor = new LeaderChangeMonitor(this.runtime, () => this.#sendProbe())
    this.#endpoints = options.endpoints.map(
      (url) => new Endpoint(url, dependencies.resolveHost ?? resolveHost),
    )
    // Start at a random endpoint, to spread clients across the members.
    this.#nextEndpointIndex = Math.floor(this.runtime.random() * options.endpoints.length)
    const isUnavailable = (error: unknown): boolean => hasGrpcStatus(error, 'unavailable')
    this.#connectionManager = new ConnectionManager(
      this.runtime,
      (onLost, closing, _onSlow, tracker) => this.#connect(onLost, closing, tracker),
      isUnavailable,
      dependencies.log,
    )
  }

  /** The Raft term of the latest reply, or 0 if it is unknown. Each new leader has another one. */
  get raftTerm(): number {
    return this.#leaderChangeMonitor.raftTerm
  }

  /**
   * Makes a unary gRPC call.
   *
   * @throws EtcdError or BackendError. If the code is "unavailable", the call may or may not have
   *   been applied. With any other code, it was not applied.
   */
  async call<M extends Method>(method: M, request: RpcRequest<M>): Promise<RpcResponse<M>> {
    return (await this.callStreaming(method, [request]))[0]!
  }

  /** Makes a streaming gRPC call, and returns one response per request. Throws like `call`. */
  async callStreaming<M extends Method>(
    method: M,
    requests: readonly RpcRequest<M>[],
  ): Promise<RpcResponse<M>[]> {
    return this.#withConnection((connection, token) =>
      this.#leaderChangeMonitor.track(this.#callMember(connection, method, requests, token)),
    )
  }

  /**
   * Opens a watch stream to the current member. The stream ends with the connection, and the caller
   * must then open a new one.
   */
  watch(listener: WatchListener): Promise<AuthenticatedWatchStream> {
    return this.#withConnection(async (connection, token, login) => {
      const stream = connection.watch(listener, token)
      const endAndReauthenticate = (): void => {
        stream.end()
        this.#invalidateAuthToken(login)
      }
      return { ...stream, endAndReauthenticate }
    })
  }

  /**
   * Tests with a lease that all addresses of the URL lead to one cluster. The first connection pays
   * for that test only if the members' headers give a reason.
   *
   * @throws MixedClustersError
   */
  diagnoseMembers(): Promise<ClusterCheckResult> {
    const lookups = this.#resolveEndpoints(new LookupTracker())
    return this.#assertOneCluster({ lookups, closing: this.#closing.signal, isThorough: true })
  }

  /** Fails over to the next member, unless the current one replies first. Returns the reason. */
  resetConnection(): BackendError {
    const error = this.#connectionManager.explainSilence(
      new BackendError('UNAVAILABLE', 'etcd: the server did not reply'),
    )
    // The set-ups that have lost earlier races have moved the rotation on, possibly to this member.
    if (!this.#connectionManager.isConnecting) this.#rotatePastConnectedMember()
    const silent = this.#connectionManager.currentConnection
    const login = this.#loginMonitor ? undefined : this.#authTokenPromise
    // A token names the Raft index of its login, and etcd holds each call until it has applied that
    // index. A restore starts the index over, so an older token stalls every new connection. A
    // member that hangs later is no reason for a login, which all its clients would send at once.
    const onDead = (): void => {
      if (silent && login && silent !== this.#provenConnection) this.#invalidateAuthToken(login)
    }
    this.#connectionManager.replaceIfDead({ error, onDead })
    return error
  }

  getActivity(): ConnectionActivity {
    const { silentMs, slowReply } = this.#connectionManager
    return { silentMs, slowReply, setup: this.#loginMonitor?.login }
  }

  close(): void {
    this.#closing.abort()
    this.#connectionManager.close(closedError('etcd'))
  }

  /**
   * Sends an empty transaction, which needs neither a permission nor a quorum. Its reply must not
   * count as activity, because a member that cannot write would then never be replaced.
   */
  async #sendProbe(): Promise<RpcResponse<'Txn'>[]> {
    const token = await this.#authTokenPromise
    const connection = this.#connectionManager.currentConnection
    return connection ? this.#callMember(connection, 'Txn', [{}], token) : []
  }

  async #callMember<M extends Method>(
    connection: Connection,
    method: M,
    requests: readonly RpcRequest<M>[],
    token: string | undefined,
  ): Promise<RpcResponse<M>[]> {
    const responses = await connection.call(method, requests, token)
    // Some versions ignore the token of other calls, such as a keep-alive.
    if (method === 'Txn') this.#provenConnection = connection
    return responses
  }

  #readTlsOptions(): TlsOptions {
    return this.#options.readTlsOptions?.() ?? {}
  }

  async #connect(
    onLost: (error: BackendError) => void,
    closing: AbortSignal,
    tracker: LookupTracker,
  ): Promise<Connection> {
    if (this.#hasComparedClusters)
      return this.#connectToAnyMember((endpoint) => endpoint.resolve(tracker), onLost, closing)
    // The connection and the check share one lookup for each endpoint, so that the check covers the
    // member that is used.
    const lookups = this.#resolveEndpoints(tracker)
    const [connection, { raftTerm }] = await Promise.all([
      this.#connectToAnyMember((endpoint) => lookups.get(endpoint)!, onLost, closing),
      this.#assertOneCluster({ lookups, closing, isThorough: false }),
    ])
    this.#leaderChangeMonitor.raftTerm ||= raftTerm
    if (raftTerm === 0) void this.#learnRaftTerm(connection)
    this.#hasComparedClusters = !closing.aborted
    return connection
  }

  #resolveEndpoints(tracker: LookupTracker): ClusterCheck['lookups'] {
    return new Map(this.#endpoints.map((endpoint) => [endpoint, endpoint.resolve(tracker)]))
  }

  #assertOneCluster(
    check: Pick<ClusterCheck, 'lookups' | 'closing' | 'isThorough'>,
  ): Promise<ClusterCheckResult> {
    return assertOneCluster({
      ...check,
      connect: (url, ip, signal) =>
        this.#openConnection(url, this.#readTlsOptions(), () => {}, signal, ip),
      logIn: (connection) => this.#authenticate(connection),
      runtime: this.runtime,
    })
  }

  /**
   * Asks for the term ahead of the first calls, which do not wait for the reply. A URL with one
   * address, such as that of a load balancer, has no check of the cluster ID to supply the term.
   */
  async #learnRaftTerm(connection: Connection): Promise<void> {
    // The calls report a connection that has ended.
    const raftTerm = await readRaftTerm(connection).catch(() => 0)
    this.#leaderChangeMonitor.raftTerm ||= raftTerm
  }

  /** Connects to the first member that accepts a connection. */
  async #connectToAnyMember(
    getIps: (endpoint: Endpoint) => Promise<readonly string[]>,
    onLost: (error: BackendError) => void,
    closing: AbortSignal,
  ): Promise<Connection> {
    const endpoints = this.#endpoints
    const failures: string[] = []
    const connect = async (index: number, signal: AbortSignal): Promise<Connection> => {
      const endpoint = endpoints[index]!
      this.#nextEndpointIndex = (index + 1) % endpoints.length
      try {
        const ips = await getIps(endpoint)
        return await this.#connectToEndpoint(endpoint, ips, onLost, signal)
      } catch (error) {
        failures.push(`${endpoint.url}: ${getErrorMessage(error)}`)
        throw error
      }
    }
    try {
      return await connectToFirst({
        servers: endpoints.map(
          (_, offset) => (this.#nextEndpointIndex + offset) % endpoints.length,
        ),
        connect,
        staggerMs: ENDPOINT_STAGGER_MS,
        runtime: this.runtime,
        closing,
      })
    } catch {
      closing.throwIfAborted()
    }
    const message = `cannot connect to any member: ${failures.join('; ')}`
    // A member that is down may recover, so the failure counts as permanent only if every member
    // failed with a permanent connection error.
    throw failures.every(isPermanentConnectionError)
      ? new EtcdError(GRPC_STATUS.unavailable, message)
      : new BackendError('UNAVAILABLE', `etcd: ${message}`)
  }

  #connectToEndpoint(
    endpoint: Endpoint,
    ips: readonly string[],
    onLost: (error: BackendError) => void,
    closing: AbortSignal,
  ): Promise<Connection> {
    const connect = async (ip: string, signal: AbortSignal): Promise<Connection> => {
      const handleClose = (error: Error): void => {
        // TLS 1.3 rejects a client certificate only after the connection has opened.
        if (!signal.aborted) onLost(toEtcdBackendError(error))
      }
      endpoint.markTried(ip)
      const tlsOptions = this.#readTlsOptions()
      const connection = await this.#openConnection(
        endpoint.url,
        tlsOptions,
        handleClose,
        signal,
        ip,
      )
      // A slow attempt can win after later ones have started.
      this.#connectedMember = { endpoint, ip }
      this.#rotatePastConnectedMember()
      return connection
    }
    return connectToHost({
      servers: ips,
      connect,
      isPermanent: (error) => isPermanentConnectionError(getErrorMessage(error)),
      staggerMs: MEMBER_STAGGER_MS,
      runtime: this.runtime,
      closing,
    })
  }

  /** Makes the next set-up try all other members first. */
  #rotatePastConnectedMember(): void {
    if (!this.#connectedMember) return
    const { endpoint, ip } = this.#connectedMember
    endpoint.markTried(ip)
    this.#nextEndpointIndex = (this.#endpoints.indexOf(endpoint) + 1) % this.#endpoints.length
  }

  /**
   * Runs `send` with the current connection and auth token, and logs in first if necessary. If the
   * member has no leader, `send` runs again on the next one. If it asks for a new login, `send` runs
   * once more after that login.
   */
  #withConnection<T>(
    send: (
      connection: Connection,
      token: string | undefined,
      login: AuthTokenPromise,
    ) => Promise<T>,
    noLeaderCount = 0,
    hasRepeatedLogin = false,
  ): Promise<T> {
    // The error of `use` may be that of another call, which has ended the connection. This call may
    // then have been applied, so only its own refusal allows a retry.
    let refusal: 'no-leader' | 'needs-login' | undefined
    const result = this.#connectionManager.use(async (connection) => {
      // The login on a connection that has just been replaced is about to fail, and is then repeated.
      if (this.#loginMonitor && this.#loginMonitor.connection !== connection)
        await Promise.allSettled([this.#authTokenPromise])
      const login = (this.#authTokenPromise ??= this.#logIn(connection))
      let token: string | undefined
      try {
        token = await login
        return await send(connection, token, login)
      } catch (error) {
        if (this.#needsLogin(error, token)) {
          refusal = 'needs-login'
          this.#invalidateAuthToken(login)
        } else if (isLeaderMissing(error)) {
          refusal = 'no-leader'
          // Closing at once would leave the outcome of concurrent calls unknown.
          this.#connectionManager.drain(connection, error)
        }
        throw error
      }
    })
    return result.catch(async (error: unknown) => {
      if (refusal === 'needs-login' && !hasRepeatedLogin)
        return this.#withConnection(send, noLeaderCount, true)
      const backoffMs = NO_LEADER_BACKOFFS_MS[noLeaderCount]
      if (refusal !== 'no-leader' || backoffMs === undefined) throw error
      await sleepFor(this.runtime, backoffMs)
      return this.#withConnection(send, noLeaderCount + 1, hasRepeatedLogin)
    })
  }

  /** Whether a new login may help a call that was sent with `token`, and has failed. */
  #needsLogin(error: unknown, token: string | undefined): boolean {
    // Once authentication is enabled, etcd takes the name in a client certificate for the user of a
    // call without a token. It then denies the call, instead of asking for a user.
    const hasUnusedPassword = this.#options.user !== undefined && token === undefined
    return (
      isAuthTokenRejected(error) || (hasUnusedPassword && hasGrpcStatus(error, 'permissionDenied'))
    )
  }

  async #logIn(connection: Connection): Promise<string | undefined> {
    if (this.#options.user === undefined) return undefined
    const monitor = (this.#loginMonitor = new LoginMonitor(connection, this.runtime))
    try {
      return await this.#authenticate(connection)
    } catch (error) {
      this.#authTokenPromise = undefined
      // If an earlier request has succeeded, the failed login is probably due to a password
      // rotation in progress, so report it as a transient error.
      if (error instanceof EtcdError && this.#connectionManager.hasRequestSucceeded)
        throw new EtcdError(GRPC_STATUS.unavailable, error.message)
      throw error
    } finally {
      monitor.stop()
      this.#loginMonitor = undefined
    }
  }

  async #authenticate(connection: Connection): Promise<string | undefined> {
    const { user: name, password = '' } = this.#options
    if (name === undefined) return undefined
    try {
      return (await connection.call('Authenticate', [{ name, password }]))[0]!.token
    } catch (error) {
      // If the server has authentication disabled, continue without a token. Operators typically
      // deploy the credentials first, and enable authentication afterwards.
      if (error instanceof EtcdError && /authentication is not enabled/.test(error.message))
        return undefined
      throw error
    }
  }

  /**
   * Discards a rejected auth token, unless another request has already replaced it. The server
   * rejects many requests at once, and each login costs it about 100 ms.
   */
  #invalidateAuthToken(login: AuthTokenPromise): void {
    if (this.#authTokenPromise === login) this.#authTokenPromise = undefined
  }
}
