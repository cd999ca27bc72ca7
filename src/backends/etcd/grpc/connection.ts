/**
 * A gRPC connection to one etcd member, built on `node:http2`. See `docs/architecture.md` for the
 * alternatives.
 *
 * It sends no HTTP/2 pings, because etcd closes connections that ping too often.
 */

import {
  type ClientHttp2Session,
  type ClientHttp2Stream,
  connect,
  constants,
  type IncomingHttpHeaders,
  type SecureClientSessionOptions,
} from 'node:http2'
// Unlike `decodeURIComponent`, it accepts invalid escapes, as the gRPC specification requires.
import { unescape } from 'node:querystring'
import { SERVER_SOCKET_OPTIONS } from '../../../backend-kit/connection/connection-manager.ts'
import { createFixedLookup } from '../../../runtime/dns.ts'
import { EtcdError, GRPC_STATUS, grpcStatusToError } from './errors.ts'
import {
  createHeaders,
  decodeResponse,
  encodeFrame,
  FRAME_HEADER_BYTES,
  type Method,
  type RpcRequest,
  type RpcResponse,
} from './rpc.ts'

/** The TLS options of a connection, as in `node:tls`. */
export type TlsOptions = Pick<
  SecureClientSessionOptions,
  'ca' | 'cert' | 'key' | 'rejectUnauthorized' | 'servername'
>

/**
 * The HTTP/2 flow-control window of the connection and of each stream. With the default of 64 kB,
 * about 90 replies to `acquire` fill the window, and the member then waits a round trip for more.
 */
const RECEIVE_WINDOW_BYTES = 4 * 1024 * 1024

/** A bidirectional gRPC stream that multiplexes watches. */
export interface WatchStream {
  /**
   * Resolves when the stream ends for any reason. It may already be resolved by the time the code
   * that opened the stream receives this object.
   */
  readonly ended: Promise<void>
  send(request: RpcRequest<'Watch'>): void
  /** Cancels the stream. The listener receives no further responses. */
  end(): void
}

export type WatchListener = (response: RpcResponse<'Watch'>) => void

/** A connection to one member. `token` is the auth token that `Authenticate` returned. */
export interface Connection {
  readonly endpoint: string
  /**
   * Makes a gRPC call, and returns one response per request, in order. Only `LeaseKeepAlive`
   * accepts more than one request.
   *
   * @throws EtcdError with the server's status, or with `unavailable` if the outcome is unknown.
   */
  call<M extends Method>(
    method: M,
    requests: readonly RpcRequest<M>[],
    token?: string,
  ): Promise<RpcResponse<M>[]>
  /**
   * Opens a watch stream.
   *
   * @throws EtcdError `unavailable` if the connection is closed.
   */
  watch(listener: WatchListener, token?: string): WatchStream
}

/**
 * Connects to a member. The connection does not keep the process alive; waiting callers do.
 *
 * @param endpoint - `http://host:port` or `https://host:port`.
 * @param onLost - Called when an established connection closes.
 * @param closing - Closes the connection, even while it is being opened. In-flight calls fail.
 * @param ip - The address of the member. If omitted, Node resolves the host of `endpoint`.
 */
export type EtcdConnectionFactory = (
  endpoint: string,
  tlsOptions: TlsOptions,
  onLost: (error: Error) => void,
  closing: AbortSignal,
  ip?: string,
) => Promise<Connection>

export const openConnection: EtcdConnectionFactory = async (
  endpoint,
  tlsOptions,
  onLost,
  closing,
  ip,
) => {
  const options = {
    ...SERVER_SOCKET_OPTIONS,
    ...(ip === undefined ? {} : { lookup: createFixedLookup(ip) }),
    settings: { initialWindowSize: RECEIVE_WINDOW_BYTES },
    ...tlsOptions,
  }
  const session = connect(endpoint, options)
  session.unref()
  let closeReason = new Error('the connection was closed')
  session.on('error', (error) => (closeReason = error))
  closing.addEventListener('abort', () => session.destroy())
  await new Promise<void>((resolve, reject) => {
    session.once('connect', () => {
      if (!session.destroyed) session.setLocalWindowSize(RECEIVE_WINDOW_BYTES)
      // The kernel of a hung member, or a proxy in front of a lost one, still accepts connections.
      // Only a TLS handshake or the HTTP/2 settings show that the member itself answers.
      if (session.encrypted) resolve()
      else session.once('remoteSettings', () => resolve())
    })
    session.once('close', () => reject(closeReason))
  })
  session.once('close', () => onLost(closeReason))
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
    requests: readonly RpcRequest<M>[],
    token?: string,
  ): Promise<RpcResponse<M>[]> {
    return new Promise((resolve, reject) => {
      const frames = requests.map((request) => encodeFrame(method, request))
      const responses: RpcResponse<M>[] = []
      const stream = this.#openStream(method, token, {
        // etcd sends a response only for a request that has succeeded, so the call need not wait
        // for the trailers and the teardown of the stream.
        message: (bytes) => {
          responses.push(decodeResponse(method, bytes, requests[responses.length]))
          if (responses.length === requests.length) resolve(responses)
        },
        ended: (error) => {
          if (responses.length >= requests.length) return resolve(responses)
          const problem = `${method}: the response is missing a message`
          reject(error ?? new EtcdError(GRPC_STATUS.internal, problem))
        },
      })
      stream.end(frames.length === 1 ? frames[0] : Buffer.concat(frames))
    })
  }

  watch(listener: WatchListener, token?: string): WatchStream {
    let isEnded = false
    const { promise: ended, resolve: resolveEnded } = Promise.withResolvers<void>()
    const stream = this.#openStream('Watch', token, {
      message: (bytes) => {
        if (!isEnded) listener(decodeResponse('Watch', bytes))
      },
      ended: () => {
        isEnded = true
        resolveEnded()
      },
    })
    return {
      ended,
      send: (request) => {
        if (!isEnded) stream.write(encodeFrame('Watch', request))
      },
      end: () => {
        isEnded = true
        stream.close(constants.NGHTTP2_CANCEL)
      },
    }
  }

  #openStream(
    method: Method,
    token: string | undefined,
    handlers: { message: (bytes: Buffer) => void; ended: (error: EtcdError | undefined) => void },
  ): ClientHttp2Stream {
    if (this.#session.closed || this.#session.destroyed)
      throw new EtcdError(
        GRPC_STATUS.unavailable,
        `${method}: ${this.endpoint}: the connection was closed`,
      )
    const stream = this.#session.request(createHeaders(method, token))
    let status: IncomingHttpHeaders = {}
    let streamError: Error | undefined
    const decoder = new FrameDecoder(handlers.message)
    // The gRPC status comes in the headers if there is no body, and otherwise in the trailers.
    stream.on('response', (headers) => (status = headers))
    stream.on('trailers', (trailers) => (status = trailers))
    stream.on('data', (bytes: Buffer) => {
      try {
        decoder.push(bytes)
      } catch (error) {
        stream.destroy(error as Error)
      }
    })
    stream.on('error', (error: Error) => (streamError = error))
    stream.on('close', () => handlers.ended(this.#toError(method, status, streamError)))
    return stream
  }

  #toError(
    method: Method,
    status: IncomingHttpHeaders,
    streamError: Error | undefined,
  ): EtcdError | undefined {
    const { 'grpc-status': code, 'grpc-message': grpcMessage, ':status': httpStatus } = status
    // A response that cannot be decoded fails the stream, although its status reports success.
    if (code === '0' && !streamError) return undefined
    if (code !== undefined && code !== '0')
      return grpcStatusToError(Number(code), unescape(String(grpcMessage ?? '')))
    const reason =
      streamError?.message ??
      (httpStatus === undefined ? 'no reply' : `HTTP status ${String(httpStatus)}`)
    return new EtcdError(GRPC_STATUS.unavailable, `${method}: ${this.endpoint}: ${reason}`)
  }
}

/** Reassembles length-prefixed gRPC messages from HTTP/2 data chunks. */
class FrameDecoder {
  readonly #onMessage: (bytes: Buffer) => void
  /** The start of an incomplete frame. It is copied only once, when the frame is complete. */
  #chunks: Buffer[] = []
  #missingBytes = 0

  constructor(onMessage: (bytes: Buffer) => void) {
    this.#onMessage = onMessage
  }

  push(bytes: Buffer): void {
    this.#chunks.push(bytes)
    this.#missingBytes -= bytes.length
    if (this.#missingBytes > 0) return
    let buffered = this.#chunks.length === 1 ? bytes : Buffer.concat(this.#chunks)
    while (buffered.length >= FRAME_HEADER_BYTES) {
      if (buffered[0] !== 0)
        throw new Error('gRPC: received a compressed message, but compression is disabled')
      const end = FRAME_HEADER_BYTES + buffered.readUInt32BE(1)
      this.#missingBytes = end - buffered.length
      if (this.#missingBytes > 0) break
      this.#onMessage(buffered.subarray(FRAME_HEADER_BYTES, end))
      buffered = buffered.subarray(end)
    }
    this.#chunks = buffered.length === 0 ? [] : [buffered]
  }
}
