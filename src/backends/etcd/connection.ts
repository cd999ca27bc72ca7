/**
 * One connection to one member of etcd. It carries gRPC calls and streams over `node:http2`; `docs/decisions.md` compares this with other ways.
 *
 * It sends no pings: etcd takes more than a few for an attack and closes the connection.
 */
import type {
  ClientHttp2Session,
  ClientHttp2Stream,
  IncomingHttpHeaders,
  SecureClientSessionOptions,
} from 'node:http2'
import { connect, constants } from 'node:http2'
import { SOCKET } from '../shared/connection-manager.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { EtcdError, GRPC, parseStatus } from './errors.ts'
import type { Method, RequestOf, ResponseOf } from './rpc.ts'
import { CODEC, PREFIX_BYTES, bodyOf, headersOf } from './rpc.ts'

/** The TLS options of a connection, as in `node:tls`. */
export type Security = Pick<
  SecureClientSessionOptions,
  'ca' | 'cert' | 'key' | 'rejectUnauthorized' | 'servername'
>

/** A member that accepts no connection within this time counts as down. */
const CONNECT_MS = 1000

/** A stream of watches. */
export interface WatchStream {
  /** Resolves when the stream has ended, for whatever reason. That may be before anybody has the stream. */
  readonly ended: Promise<void>
  send(request: RequestOf<'Watch'>): void
  /** End the stream. Nobody hears its messages any more. */
  end(): void
}

export type HearWatch = (response: ResponseOf<'Watch'>) => void

/** The token is the one that the server gave to a user at login. */
export interface Connection {
  readonly endpoint: string
  /**
   * Only `LeaseKeepAlive` takes more than one request. Each has its response, in the same order.
   *
   * @throws EtcdError with the answer of the server, or `unavailable`: nobody knows whether the call was carried out
   */
  call<M extends Method>(
    method: M,
    requests: readonly RequestOf<M>[],
    token?: string,
  ): Promise<ResponseOf<M>[]>
  /** @throws EtcdError `unavailable` */
  watch(hear: HearWatch, token?: string): WatchStream
}

/**
 * Connect to a member. The connection does not keep the process alive, because a caller who waits does.
 *
 * @param endpoint `http://host:port` or `https://host:port`
 * @param lost is called when an open connection has ended
 * @param closing ends the connection, even before it is open. Calls that are on their way fail
 */
export type OpenConnection = (
  endpoint: string,
  security: Security,
  lost: (error: Error) => void,
  closing: AbortSignal,
) => Promise<Connection>

export const openConnection: OpenConnection = async (endpoint, security, lost, closing) => {
  const options = { ...SOCKET, autoSelectFamilyAttemptTimeout: CONNECT_MS / 2, ...security }
  const session = connect(endpoint, options)
  session.unref()
  let why = new Error('the connection was closed')
  session.on('error', (error) => (why = error))
  closing.addEventListener('abort', () => session.destroy())
  const late = realRuntime.after(CONNECT_MS, () =>
    session.destroy(new Error(`no connection within ${CONNECT_MS} ms`)),
  )
  await new Promise<void>((resolve, reject) => {
    session.once('connect', () => resolve())
    session.once('close', () => reject(why))
  }).finally(() => late.cancel())
  session.once('close', () => lost(why))
  return new Http2Connection(endpoint, session)
}

class Http2Connection implements Connection {
  readonly endpoint: string
  readonly #session: ClientHttp2Session

  constructor(endpoint: string, session: ClientHttp2Session) {
    this.endpoint = endpoint
    this.#session = session
  }

  call<M extends Method>(
    method: M,
    requests: readonly RequestOf<M>[],
    token?: string,
  ): Promise<ResponseOf<M>[]> {
    return new Promise((resolve, reject) => {
      const answers: ResponseOf<M>[] = []
      const stream = this.#open(method, token, {
        message: (bytes) => answers.push(CODEC.decode(`${method}Response`, bytes)),
        ended: (error) => {
          if (error) reject(error)
          else if (answers.length < requests.length)
            reject(new EtcdError(GRPC.internal, `${method}: no answer in an answer`))
          else resolve(answers)
        },
      })
      stream.end(Buffer.concat(requests.map((request) => bodyOf(method, request))))
    })
  }

  watch(hear: HearWatch, token?: string): WatchStream {
    let over = false
    let tell!: () => void
    const ended = new Promise<void>((resolve) => (tell = resolve))
    const stream = this.#open('Watch', token, {
      message: (bytes) => {
        if (!over) hear(CODEC.decode('WatchResponse', bytes))
      },
      ended: () => {
        over = true
        tell()
      },
    })
    return {
      ended,
      send: (request) => {
        if (!over) stream.write(bodyOf('Watch', request))
      },
      end: () => {
        over = true
        stream.close(constants.NGHTTP2_CANCEL)
      },
    }
  }

  #open(
    method: Method,
    token: string | undefined,
    events: { message: (bytes: Buffer) => void; ended: (error: EtcdError | undefined) => void },
  ): ClientHttp2Stream {
    if (this.#session.closed || this.#session.destroyed)
      throw new EtcdError(
        GRPC.unavailable,
        `${method}: ${this.endpoint}: the connection was closed`,
      )
    const stream = this.#session.request(headersOf(method, token))
    let status: IncomingHttpHeaders = {}
    let failure: Error | undefined
    const frames = new Frames(events.message)
    // The gRPC status comes in the headers if there is no body, and otherwise in the trailers.
    stream.on('response', (headers) => (status = headers))
    stream.on('trailers', (trailers) => (status = trailers))
    stream.on('data', (bytes: Buffer) => {
      try {
        frames.take(bytes)
      } catch (error) {
        stream.destroy(error as Error)
      }
    })
    stream.on('error', (error: Error) => (failure = error))
    stream.on('close', () => events.ended(this.#errorOf(method, status, failure)))
    return stream
  }

  #errorOf(
    method: Method,
    status: IncomingHttpHeaders,
    failure: Error | undefined,
  ): EtcdError | undefined {
    const { 'grpc-status': code, 'grpc-message': text, ':status': http } = status
    if (code === '0') return undefined
    if (code !== undefined) return parseStatus(Number(code), decodeURIComponent(String(text ?? '')))
    const why =
      failure?.message ?? (http === undefined ? 'no answer' : `HTTP status ${String(http)}`)
    return new EtcdError(GRPC.unavailable, `${method}: ${this.endpoint}: ${why}`)
  }
}

/** Puts messages together from the pieces in which they arrive. */
class Frames {
  readonly #message: (bytes: Buffer) => void
  #rest: Buffer = Buffer.alloc(0)

  constructor(message: (bytes: Buffer) => void) {
    this.#message = message
  }

  take(bytes: Buffer): void {
    let rest = this.#rest.length === 0 ? bytes : Buffer.concat([this.#rest, bytes])
    while (rest.length >= PREFIX_BYTES) {
      if (rest[0] !== 0) throw new Error('gRPC: a compressed message, which nobody asked for')
      const end = PREFIX_BYTES + rest.readUInt32BE(1)
      if (rest.length < end) break
      this.#message(rest.subarray(PREFIX_BYTES, end))
      rest = rest.subarray(end)
    }
    this.#rest = rest
  }
}
