import dns from 'node:dns'
import http, { type ClientRequest, type IncomingMessage } from 'node:http'
import https from 'node:https'
import { json, text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Credentials } from './credentials.ts'
import { explainSilence, METHODS, toBackendError, toConnectionError } from './errors.ts'

/** The server ends each watch after this long, so a longer silence means a dead connection. */
export const WATCH_DURATION_MS = 60_000
/** Ends a silent request that nothing else times out, such as one of the cleanup. */
const SILENCE_TIMEOUT_MS = 10_000
/** Just below the 5 s that the client allows any store, so that the error can name the cause. */
const WRITE_TIMEOUT_MS = 4800
/** Limits `Retry-After`, which can be as long as a whole lease. */
const MAX_RETRY_AFTER_MS = 3000
/** The silence after which an established client reconnects. */
const HEDGE_DELAY_MS = 1250
/** How long a silent request may still be answered if an overloaded server refuses the probe. */
const REFUSED_PROBE_GRACE_MS = 1000
const CLOSED_MESSAGE = 'the client was closed'
const DENIALS = new Set<number | undefined>([401, 403])

interface InFlightRequest {
  readonly verb: string
  readonly server: string
  /** Set during the DNS lookup for its connection. */
  unresolvedHost?: string | undefined
}

export interface ApiRequest {
  readonly verb: 'get' | 'list' | 'watch' | 'create' | 'update' | 'delete'
  /** The path and the query. `{namespace}` stands for the namespace of the locks. */
  readonly path: string
  readonly body?: object
  /** The values of `Status.reason` that are outcomes and not errors, such as `Conflict`. */
  readonly expected?: readonly string[]
  readonly signal?: AbortSignal
  /** Whether to bypass the pool. */
  readonly needsNewConnection?: boolean
}

export interface ApiReply<Body> {
  /** If `false`, the request has failed in an expected way, and the body is a `Status`. */
  readonly isOk: boolean
  /** The parsed JSON, or the stream of a watch. */
  readonly body: Body
  /** The `Date` header, in epoch milliseconds. */
  readonly nowMs: number
}

/**
 * Sends requests to the API server. The generated client of `@kubernetes/client-node` opens a
 * connection for each one, and would not let the process exit during a watch.
 */
export class ApiClient {
  readonly #credentials: Credentials
  /** The timeout closes idle connections before a load balancer silently drops them. */
  readonly #agent = new https.Agent({ keepAlive: true, maxSockets: 32, timeout: 30_000 })
  /** The requests in flight, oldest first. */
  readonly #inFlight = new Map<ClientRequest, InFlightRequest>()
  /** The request that last had to race a new connection. */
  #silentRequest: ClientRequest | undefined
  #hasReply = false
  #isClosed = false

  constructor(credentials: Credentials) {
    this.#credentials = credentials
  }

  async call<Body>(request: ApiRequest): Promise<ApiReply<Body>> {
    const isFirstRead = request.verb === 'get' && !this.#hasReply
    let response = await (isFirstRead ? this.#sendHedged(request) : this.#send(request))
    this.#hasReply = true
    let isStarting = false
    if (DENIALS.has(response.statusCode)) {
      if (response.resume().statusCode === 401) this.#credentials.invalidate()
      // Until a server that has just started is ready, it denies what its Roles allow.
      const { statusCode = 0 } = (await this.#send({ verb: 'get', path: '/readyz' })).resume()
      isStarting = statusCode === 403 || statusCode >= 500
      response = await this.#send(request)
    }
    const { statusCode = 0, headers } = response
    const nowMs = Date.parse(headers.date ?? '')
    if (statusCode < 300) {
      const body = request.verb === 'watch' ? response : await json(response)
      return { isOk: true, body: body as Body, nowMs }
    }
    const failure = parseStatus(await text(response))
    isStarting &&= DENIALS.has(statusCode)
    if (!isStarting && statusCode < 500 && request.expected?.includes(failure.reason))
      return { isOk: false, body: failure as Body, nowMs }
    // The next request for this lock waits until this one has failed.
    const retryAfterMs = Math.min(1000 * Number(headers['retry-after']), MAX_RETRY_AFTER_MS)
    if (retryAfterMs > 0) await sleep(retryAfterMs)
    const { server } = await this.#credentials.get()
    const reply = `${isStarting ? 'is not ready, and ' : ''}replied ${statusCode} ${failure.message}`
    throw toBackendError(request.verb, new Error(`${server} ${reply}`))
  }

  /**
   * Makes the oldest request race a read on a new connection, as `Store.reconnect` describes.
   *
   * @param probePath - What to read. It should be as slow to serve as a lock.
   * @returns What is known about the silence.
   */
  reconnect(probePath: string): Error | void {
    const oldest = [...this.#inFlight].find(([, { verb }]) => verb !== 'watch')
    const reason = explainSilence(oldest?.[1].unresolvedHost)
    if (!oldest || oldest[0] === this.#silentRequest) return this.#disconnect(reason)
    const [request, { verb, server }] = oldest
    this.#silentRequest = request
    const probe = new AbortController()
    request.once('close', () => probe.abort())
    const giveUp = (): void => {
      if (!probe.signal.aborted) this.#disconnect(reason)
    }
    const giveUpSoon = (): void =>
      void sleep(REFUSED_PROBE_GRACE_MS, undefined, { ref: false }).then(giveUp)
    this.#send({
      verb: 'get',
      path: probePath,
      signal: probe.signal,
      needsNewConnection: true,
    }).then(({ statusCode }) => (statusCode === 429 ? giveUpSoon() : giveUp()), giveUpSoon)
    return toConnectionError(verb, server, reason)
  }

  /** Rejects the requests in flight with `reason`, and closes all connections. */
  #disconnect(reason: Error): void {
    for (const request of this.#inFlight.keys()) request.destroy(reason)
    this.#agent.destroy()
    this.#credentials.abandonPending()
  }

  close(): void {
    this.#isClosed = true
    this.#disconnect(new Error(CLOSED_MESSAGE))
  }

  /**
   * Repeats a silent read on a second connection, because a load balancer may have sent the first
   * to a lost server. A new client would reconnect much later, since its latency is unknown.
   */
  async #sendHedged(request: ApiRequest): Promise<IncomingMessage> {
    const [original, hedge] = [new AbortController(), new AbortController()]
    const first = this.#send({ ...request, signal: original.signal })
    const second = sleep(HEDGE_DELAY_MS, undefined, { signal: hedge.signal })
      .then(() => this.#send({ ...request, signal: hedge.signal }))
      // Only the original request reports an error.
      .catch(() => first)
    const loser = await Promise.race([
      first.then(
        () => hedge,
        () => hedge,
      ),
      second.then(() => original),
    ])
    loser.abort()
    return loser === hedge ? first : second
  }

  async #send({
    verb,
    path,
    body,
    signal,
    needsNewConnection,
  }: ApiRequest): Promise<IncomingMessage> {
    const { server, namespace, isDirectTls, options } = await this.#credentials.get()
    if (this.#isClosed) throw new Error(CLOSED_MESSAGE)
    const isWatch = verb === 'watch'
    const readTimeoutMs = SILENCE_TIMEOUT_MS + (isWatch ? WATCH_DURATION_MS : 0)
    const payload = Buffer.from(JSON.stringify(body) ?? '')
    const content = { 'content-type': 'application/json', 'content-length': payload.length }
    const url = server + path.replace('{namespace}', namespace)
    const inFlight: InFlightRequest = { verb, server }
    const request = (url.startsWith('http:') ? http : https).request(url, {
      lookup(host, lookupOptions, callback) {
        inFlight.unresolvedHost = host
        dns.lookup(host, lookupOptions, (...result) => {
          inFlight.unresolvedHost = undefined
          callback(...result)
        })
      },
      // Explicit, because NODE_TLS_REJECT_UNAUTHORIZED=0 changes the default.
      rejectUnauthorized: true,
      ...options,
      // A watch must not occupy a connection of the pool.
      ...(isDirectTls && { agent: isWatch || needsNewConnection ? false : this.#agent }),
      method: METHODS[verb] ?? 'GET',
      headers: { ...(options.headers as object), ...content, 'user-agent': 'holdfast' },
      timeout: METHODS[verb] ? WRITE_TIMEOUT_MS : readTimeoutMs,
      signal,
    })
    this.#inFlight.set(request, inFlight)
    request.on('close', () => this.#inFlight.delete(request))
    request.on('timeout', () => request.destroy(explainSilence(inFlight.unresolvedHost)))
    if (isWatch) request.on('socket', (socket) => socket.unref())
    return new Promise((resolve, reject) => {
      let response: IncomingMessage | undefined
      request.on('error', (cause) => {
        const error = toConnectionError(verb, server, cause)
        // Node would fail an incomplete body with "aborted", whatever the cause.
        // A body whose reader has stopped has no other listener, and must not crash the process.
        response?.on('error', () => {}).destroy(error)
        reject(error)
      })
      request.on('response', (received) => resolve((response = received))).end(payload)
    })
  }
}

/** Parses the body of a failure, which is a `Status` object unless a proxy has sent it. */
function parseStatus(body: string): { readonly reason: string; readonly message: string } {
  const fallback = { reason: '', message: body.trim().slice(0, 200) }
  try {
    return { ...fallback, ...JSON.parse(body) }
  } catch {
    return fallback
  }
}
