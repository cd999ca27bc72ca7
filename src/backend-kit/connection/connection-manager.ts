/**
 * Manages a backend's connection. It is opened by the first request, and reopened by the next
 * request after it was lost or reset. There is no background reconnect: the client decides when to
 * retry.
 *
 * A set-up (DNS, TCP, TLS, handshake) that takes long may be slow or dead, and a client cannot tell
 * which. So set-ups are hedged: after a reset, the oldest one continues, the next request starts
 * another, and the first to finish is used. A new client is reset late, because its latency is
 * unknown, so it hedges its first set-up without a reset.
 *
 * A holder must reach a promoted server within its lock delay, and resets are too rare for that. So
 * its set-ups also get a rival each second. A rival lasts only that long, and replaces no other
 * set-up, so that a server that is only slow still gets its connection.
 *
 * An open connection that is silent may be slow or dead too, so it races a new set-up: see
 * {@link ConnectionManager.replaceIfDead}.
 */

import { type ConnectionActivity, REQUEST_TIMEOUT_MS } from '../../contract.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import { describeFailure, type Log } from '../../log/log.ts'
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import { LinkedList } from '../../util/linked-list.ts'
import { ConnectionError } from '../errors.ts'
import { LookupTracker } from './lookup-tracker.ts'
import { SlowReplyTracker } from './slow-reply-tracker.ts'

/**
 * The backoff after a failed connection attempt, so that waiters do not flood a server that is
 * down.
 */
const RECONNECT_BACKOFF_MS = 50
/**
 * The time after which a connection set-up is aborted. It allows for several DNS lookups with a
 * dead first nameserver, which cost 5 s each.
 */
export const SETUP_TIMEOUT_MS: number = 30_000
/**
 * When a client that has had no reply yet opens a second connection, in case the first leads to a
 * primary that has been replaced since. An established client reconnects after the same silence.
 */
export const FIRST_HEDGE_DELAY_MS: number = REQUEST_TIMEOUT_MS / 4
/** How long a set-up of a holder may hang before it gets a rival, and how long that rival lasts. */
export const RIVAL_INTERVAL_MS = 1000
/** Rivals burden a server that hangs, so they end after this long without a reply. */
export const MAX_RIVALRY_MS = 60_000
/** The pause between the failed set-ups of one race. */
const RACE_RETRY_MS = 250
/** How long requests in flight may still finish on a connection that has been replaced. */
const DRAIN_MS = 100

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
  /ECONNRESET|EPIPE|no reply$|is closed|connection was closed|to \S+ closed|terminated|disconnected|RESP type|an SSL connection/

/**
 * Opens a connection. Several calls may be in progress at the same time.
 *
 * @param onLost - Must be called when the connection is lost.
 * @param closing - Aborts when the connection is no longer needed, possibly before it is open.
 *   In-flight requests must then reject.
 * @param onSlow - Rejects the requests that wait for the connection. The set-up continues.
 * @param lookups - Tracks the DNS lookups of this set-up.
 */
export type ConnectionFactory<Connection> = (
  onLost: (error: BackendError) => void,
  closing: AbortSignal,
  onSlow: (error: BackendError) => void,
  lookups: LookupTracker,
) => Promise<Connection>

/** A connection that is being opened. */
interface Setup {
  readonly closing: AbortController
  readonly timeout: Timer
  readonly lookups: LookupTracker
  /** The error of a `hedge` or a `rival` is reported to no request. */
  readonly role: 'awaited' | 'hedge' | 'rival'
}

interface OpenConnection<Connection> {
  readonly connection: Connection
  readonly closing: AbortController
  /** One callback for each request in flight, oldest first, which rejects it on a disconnect. */
  readonly inFlight: LinkedList<(error: unknown) => void>
  /** The same for streams, which wait for no reply. */
  readonly streams: LinkedList<(error: unknown) => void>
  /** Set while the connection is silent, and races a set-up. */
  race: Race | undefined
}

/** How to replace a silent connection. */
interface Race {
  /** The error of its requests if it loses. */
  readonly error: BackendError
  /**
   * Whether it leads to several shards, of which some still reply. It then loses only to a set-up
   * that succeeds, and its requests get a moment to finish.
   */
  readonly isPartial?: boolean
  /** Called when it has lost, before its requests reject. */
  readonly onDead?: () => void
}

export class ConnectionManager<Connection> {
  /** Whether set-ups that hang get rivals. See `HolderNeeds.needsConnection`. */
  isNeededByHolder = false

  readonly #connect: ConnectionFactory<Connection>
  readonly #runtime: Pick<Runtime, 'monotonicMs' | 'after'>
  readonly #isFatalConnectionError: (error: unknown) => boolean
  #log: Log | undefined
  readonly #slowReplies = new SlowReplyTracker()
  #current: OpenConnection<Connection> | undefined
  /** The set-ups in progress, oldest first. There are at most two, and a rival. */
  #setups: readonly Setup[] = []
  #rivalTimer: Timer | undefined
  #firstHedgeTimer: Timer | undefined
  /** Whether a set-up has timed out since the last connection or reset. */
  #hasSetupTimedOut = false
  /** The promise that requests await until a connection is open. Set only while any do. */
  #pendingOpen: PromiseWithResolvers<OpenConnection<Connection>> | undefined
  #hasRequestSucceeded = false
  #lastReplyAt = -Infinity
  /** Until this time, requests fail immediately with the last connection error. */
  #backoffUntil = -Infinity
  #lastError: unknown

  /**
   * @param isConnectionFatal - Whether an error makes the connection unusable, because it is broken
   *   or now leads to the wrong server.
   */
  constructor(
    runtime: Pick<Runtime, 'monotonicMs' | 'after'>,
    connect: ConnectionFactory<Connection>,
    isConnectionFatal: (error: unknown) => boolean = () => false,
    log?: Log,
  ) {
    this.#runtime = runtime
    this.#connect = connect
    this.#log = log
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
    return this.#current?.connection
  }

  /** Whether a request is waiting for its reply, or for a connection. */
  get hasPendingRequest(): boolean {
    return this.#pendingOpen !== undefined || (this.#current?.inFlight.size ?? 0) > 0
  }

  /** Whether a set-up is in progress. */
  get isConnecting(): boolean {
    return this.#setups.length > 0
  }

  /**
   * Returns the connection, and opens it if necessary.
   *
   * @throws BackendError
   */
  async getOrConnect(): Promise<Connection> {
    return (this.#current ?? (await this.#waitForOpen())).connection
  }

  /**
   * Sends a request on the connection, synchronously if it is open, so that a caller can pipeline
   * requests. If the connection ends before the reply, this rejects with the reason.
   */
  use<T>(send: (connection: Connection) => Promise<T>): Promise<T> {
    return this.#current
      ? this.#sendOn(this.#current, send)
      : this.#waitForOpen().then((open) => this.#sendOn(open, send))
  }

  /** Like `use`, for a stream that stays open. Its silence says nothing about the connection. */
  async useForStream<T>(read: (connection: Connection) => Promise<T>): Promise<T> {
    const open = this.#current ?? (await this.#waitForOpen())
    return this.#sendOn(open, read, open.streams)
  }

  /** Every command passes through here, so this is not an `async` function, which costs more. */
  #sendOn<T>(
    open: OpenConnection<Connection>,
    send: (connection: Connection) => Promise<T>,
    pending = open.inFlight,
  ): Promise<T> {
    const sentAt = this.#runtime.monotonicMs()
    return new Promise((resolve, reject) => {
      const fail = (error: unknown): void => {
        pending.remove(node)
        reject(open.closing.signal.aborted ? this.#lastError : error)
        if (open === this.#current && this.#isFatalConnectionError(error)) this.disconnect(error)
      }
      const succeed = (reply: T): void => {
        if (!node.isLinked) return
        this.#hasRequestSucceeded = true
        this.recordReply()
        // A reply to a later request may have come from another shard or another pooled socket.
        if (node === this.#current?.inFlight.first) this.#handleOldestReply(open, sentAt)
        pending.remove(node)
        resolve(reply)
      }
      // Reject the request explicitly on a disconnect. Some drivers would leave it pending
      // forever, and so could a user-supplied client, which holdfast does not close.
      const node = pending.push(fail)
      try {
        open.closing.signal.throwIfAborted()
        send(open.connection).then(succeed, fail)
      } catch (error) {
        fail(error)
      }
    })
  }

  #handleOldestReply(current: OpenConnection<Connection>, sentAt: number): void {
    this.#slowReplies.record(sentAt, this.#lastReplyAt)
    if (!current.race) return
    current.race = undefined
    for (const setup of this.#setups) this.#abortSetup(setup)
    this.#log?.debug(() => 'the connection was only slow, and stays in use')
  }

  /** Records that the server has replied. `use` does this for every successful request. */
  recordReply(): void {
    this.#lastReplyAt = this.#runtime.monotonicMs()
  }

  /** The time since the last reply, or `Infinity` if there was none. */
  get silentMs(): number {
    return this.#runtime.monotonicMs() - this.#lastReplyAt
  }

  /** See `ConnectionActivity.slowReply`. */
  get slowReply(): ConnectionActivity['slowReply'] {
    return this.#slowReplies.getLatest(this.#runtime.monotonicMs())
  }

  /** Returns `error`, which blames the server, unless the requests are waiting for DNS instead. */
  explainSilence(error: BackendError): BackendError {
    const host = this.#setups[0]?.lookups.pendingHost
    if (this.#current || !host) return error
    const advice = "check the name server, and whether Node's thread pool is busy"
    return new BackendError('UNAVAILABLE', `the DNS lookup of ${host} has not finished; ${advice}`)
  }

  /**
   * Gives up on an unresponsive server. Requests reject with `error`, an open connection is closed,
   * and the next request starts a new set-up. A set-up in progress continues, because it may only
   * be slow, unless an earlier one has timed out.
   */
  reset(error: BackendError): void {
    if (!this.#hasSetupTimedOut) return this.#closeAndRejectRequests(error)
    // Node.js cannot exit during a TCP handshake, even on an unreferenced socket. So the set-ups for
    // background retries must not overlap for a whole outage.
    this.#hasSetupTimedOut = false
    this.#backoffUntil = Math.max(
      this.#backoffUntil,
      this.#runtime.monotonicMs() + RECONNECT_BACKOFF_MS,
    )
    this.disconnect(error)
  }

  /**
   * Makes a silent connection race a new set-up, and keeps using it meanwhile. It wins if its oldest
   * request is answered first, as on a slow server, which delays the set-up too. It loses if the
   * set-up opens first, or if this is called again. A set-up that fails is repeated. Without a
   * connection, this is a `reset`.
   */
  replaceIfDead(race: Race): void {
    const current = this.#current
    if (!current || (current.race && !race.isPartial)) return this.#giveUp(race)
    current.race = race
    this.#log?.debug(() => `opening another connection: ${describeFailure(race.error)}`)
    this.#startSetup('hedge')
  }

  #giveUp({ error, onDead }: Race): void {
    onDead?.()
    this.reset(error)
  }

  /**
   * Stops using a connection whose server refuses requests. The next request reconnects. Requests
   * in flight get a moment to receive their own replies, and then reject with `error`.
   */
  drain(connection: Connection, error: unknown): void {
    const current = this.#current
    if (!current || connection !== current.connection) return
    this.#lastError = error
    this.#current = undefined
    this.#closeAfterDrain(current)
    this.#log?.debug(() => `disconnected: ${describeFailure(error)}`)
  }

  /** Closes the connection and aborts all set-ups. The next request reconnects. */
  disconnect(error: unknown): void {
    for (const setup of this.#setups) this.#abortSetup(setup)
    this.#closeAndRejectRequests(error)
  }

  /** Closes the connection permanently. In-flight and future requests reject with `error`. */
  close(error: BackendError): void {
    // A close is no failure, and the advice in `error` is meant for a request that comes too late.
    this.#log = undefined
    this.#lastError = error
    this.#backoffUntil = Infinity
    this.disconnect(error)
  }

  #waitForOpen(): Promise<OpenConnection<Connection>> {
    if (this.#pendingOpen) return this.#pendingOpen.promise
    if (this.#runtime.monotonicMs() < this.#backoffUntil) return Promise.reject(this.#lastError)
    this.#pendingOpen = Promise.withResolvers()
    const { promise } = this.#pendingOpen
    this.#firstHedgeTimer ??= this.#runtime.after(FIRST_HEDGE_DELAY_MS, () =>
      this.#startSetup('hedge'),
    )
    this.#startSetup('awaited')
    return promise
  }

  /** The set-up whose errors are reported to the waiting requests. */
  get #awaitedSetup(): Setup | undefined {
    return this.#setups.findLast(({ role }) => role === 'awaited')
  }

  #startSetup(role: Setup['role']): void {
    this.#abortRival()
    const [, previousHedge] = this.#setups
    if (previousHedge && role !== 'rival') this.#abortSetup(previousHedge)
    this.#scheduleRival()
    const closing = new AbortController()
    const onLost = (error: unknown): void => {
      if (this.#current?.closing === closing) this.#closeAndRejectRequests(this.#classify(error))
      else if (this.#setups.includes(setup)) this.#handleSetupFailure(setup, this.#classify(error))
    }
    const onSlow = (error: BackendError): void => {
      if (!this.#current && setup === this.#awaitedSetup) this.#closeAndRejectRequests(error)
    }
    const timeout = this.#runtime.after(SETUP_TIMEOUT_MS, () => {
      this.#hasSetupTimedOut = true
      const error = new BackendError('UNAVAILABLE', `no connection within ${SETUP_TIMEOUT_MS} ms`)
      onLost(this.explainSilence(error))
    })
    const setup: Setup = { closing, timeout, lookups: new LookupTracker(), role }
    this.#setups = [...this.#setups, setup]
    const connect = async (): Promise<void> =>
      this.#handleOpen(setup, await this.#connect(onLost, closing.signal, onSlow, setup.lookups))
    connect().catch(onLost)
  }

  #scheduleRival(): void {
    this.#rivalTimer?.cancel()
    this.#rivalTimer = this.#runtime.after(RIVAL_INTERVAL_MS, () => {
      // A DNS lookup cannot be canceled, and more of them would fill Node's thread pool.
      if (this.#setups.some(({ lookups }) => lookups.pendingHost)) return this.#scheduleRival()
      this.#abortRival()
      if (this.isConnecting && this.isNeededByHolder && this.silentMs < MAX_RIVALRY_MS)
        this.#startSetup('rival')
    })
  }

  #abortRival(): void {
    const newest = this.#setups.at(-1)
    if (newest?.role === 'rival') this.#abortSetup(newest)
  }

  /** Makes a connection error transient once a request has succeeded. */
  #classify(error: unknown): unknown {
    return this.#hasRequestSucceeded
      ? new BackendError('UNAVAILABLE', getErrorMessage(error), { cause: error })
      : error
  }

  #handleOpen(winner: Setup, connection: Connection): void {
    if (winner.closing.signal.aborted) return
    winner.timeout.cancel()
    this.#firstHedgeTimer?.cancel()
    this.#rivalTimer?.cancel()
    for (const setup of this.#setups) if (setup !== winner) this.#abortSetup(setup)
    this.#setups = []
    this.#hasSetupTimedOut = false
    const replaced = this.#current
    const open: OpenConnection<Connection> = {
      connection,
      closing: winner.closing,
      inFlight: new LinkedList(),
      streams: new LinkedList(),
      race: undefined,
    }
    this.#current = open
    if (replaced?.race) this.#closeLoser(replaced, replaced.race)
    this.#pendingOpen?.resolve(open)
    this.#pendingOpen = undefined
    this.#log?.debug(() => (this.#lastError === undefined ? 'connected' : 'reconnected'))
  }

  #closeLoser(loser: OpenConnection<Connection>, { error, isPartial, onDead }: Race): void {
    this.#lastError = error
    onDead?.()
    // A backend resets the state of its session on a close, which must precede the next request.
    if (isPartial) this.#closeAfterDrain(loser)
    else this.#closeConnection(loser)
  }

  #closeAfterDrain(open: OpenConnection<Connection>): void {
    this.#runtime.after(DRAIN_MS, () => this.#closeConnection(open))
  }

  #handleSetupFailure(setup: Setup, error: unknown): void {
    const hasNewerSetup = setup !== this.#awaitedSetup
    const isTransient = error instanceof BackendError && error.code === 'UNAVAILABLE'
    this.#abortSetup(setup)
    if (setup.role === 'rival') return
    const race = this.#current?.race
    if (race && !race.isPartial) {
      this.#log?.debug(() => `could not open another connection: ${describeFailure(error)}`)
      // The silent connection may be the last one that this client can get, so it stays. If it has
      // itself used up a connection limit, the second reset closes it.
      this.#runtime.after(RACE_RETRY_MS, () => {
        if (this.#current?.race === race) this.#startSetup('hedge')
      })
    }
    if (setup.role === 'hedge' || (hasNewerSetup && isTransient)) return
    // Back off only after a failed set-up. An established connection is replaced immediately.
    this.#backoffUntil = this.#runtime.monotonicMs() + RECONNECT_BACKOFF_MS
    this.#lastError = error
    this.#closeAndRejectRequests(error)
  }

  #abortSetup(setup: Setup): void {
    this.#setups = this.#setups.filter((other) => other !== setup)
    setup.timeout.cancel()
    setup.closing.abort()
    if (!this.isConnecting) this.#rivalTimer?.cancel()
  }

  #closeAndRejectRequests(error: unknown): void {
    const [current, pendingOpen] = [this.#current, this.#pendingOpen]
    if (!current && !pendingOpen) return
    this.#firstHedgeTimer?.cancel()
    this.#current = undefined
    this.#pendingOpen = undefined
    this.#lastError = this.#hasRequestSucceeded ? error : addProtocolMismatchAdvice(error)
    pendingOpen?.reject(this.#lastError)
    if (current) this.#closeConnection(current)
    this.#log?.debug(
      () => `${current ? 'disconnected' : 'could not connect'}: ${describeFailure(error)}`,
    )
  }

  #closeConnection({ closing, inFlight, streams }: OpenConnection<Connection>): void {
    closing.abort()
    for (const abortRequest of [...inFlight, ...streams]) abortRequest(this.#lastError)
  }
}

function addProtocolMismatchAdvice(error: unknown): unknown {
  // An error that wraps another `BackendError`, such as a sentinel's, already quotes its advice.
  if (error instanceof ConnectionError || Object(error).cause instanceof BackendError) return error
  const message = getErrorMessage(error)
  // In a failed lookup, only a host name could match.
  if (!PROTOCOL_MISMATCH_PATTERN.test(message) || message.includes('getaddrinfo ')) return error
  const advice =
    'check the port, whether it needs TLS, and whether the server has too many connections'
  return new ConnectionError('UNAVAILABLE', `${message}; ${advice}`, {
    cause: error,
    problem: 'protocol-mismatch',
  })
}
