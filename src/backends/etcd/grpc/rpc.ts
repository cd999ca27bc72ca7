/** The methods of etcd's gRPC API, and their messages. `proto/etcd.proto` has the fields. */

import { BinaryWriter } from '@bufbuild/protobuf/wire'
import * as generated from './proto/etcd_pb.ts'

/** The gRPC service of each method. Method `X` takes an `XRequest` and returns an `XResponse`. */
export const SERVICE_BY_METHOD = {
  Range: 'KV',
  Put: 'KV',
  DeleteRange: 'KV',
  Txn: 'KV',
  Compact: 'KV',
  LeaseGrant: 'Lease',
  LeaseRevoke: 'Lease',
  LeaseKeepAlive: 'Lease',
  LeaseTimeToLive: 'Lease',
  Watch: 'Watch',
  Status: 'Maintenance',
  Authenticate: 'Auth',
} as const

export const SORT_ORDER = { none: 0, ascend: 1, descend: 2 } as const
export const SORT_TARGET = { key: 0, version: 1, create: 2, mod: 3, value: 4 } as const
export const COMPARE_RESULT = { equal: 0, greater: 1, less: 2, notEqual: 3 } as const
export const COMPARE_TARGET = { version: 0, create: 1, mod: 2, value: 3, lease: 4 } as const
export const EVENT_TYPE = { put: 0, delete: 1 } as const

export interface KeyRange {
  readonly key: Buffer
  /** The first key after the range. */
  readonly rangeEnd: Buffer
}

const CODECS = { ...generated }

interface Encoder<T> {
  fromPartial(message: unknown): T
  encode(message: T, writer: BinaryWriter): BinaryWriter
}

type CompareOperand = 'version' | 'createRevision' | 'modRevision'

/** Makes a generated type readonly. Revisions are numbers, also in `Compare`. */
type ToMessage<T> = T extends Buffer
  ? T
  : {
      readonly [F in keyof T]: [F, T[F]] extends [CompareOperand, bigint | undefined]
        ? number
        : ToMessage<T[F]>
    }

type DeepPartial<T> = T extends Buffer
  ? T
  : T extends readonly (infer E)[]
    ? readonly DeepPartial<E>[]
    : { readonly [F in keyof T]?: DeepPartial<T[F]> }

type MessageName = keyof typeof generated
type Messages = { [N in MessageName]: ToMessage<ReturnType<(typeof generated)[N]['decode']>> }

/** A decoded etcd message. Scalar fields have defaults, but nested messages can be `undefined`. */
export type Message<N extends MessageName> = Messages[N]
/** An etcd message to send, in which every field is optional. */
export type MessageInit<N extends MessageName> = DeepPartial<Message<N>>

export type Method = keyof typeof SERVICE_BY_METHOD
export type RpcRequest<M extends Method> = MessageInit<`${M}Request`>
export type RpcResponse<M extends Method> = Message<`${M}Response`>

export function createHeaders(method: Method, token: string | undefined): Record<string, string> {
  return {
    ':method': 'POST',
    ':path': `/etcdserverpb.${SERVICE_BY_METHOD[method]}/${method}`,
    te: 'trailers',
    'content-type': 'application/grpc',
    ...(token === undefined ? {} : { token }),
    // The `hasleader` header makes a member that has no leader fail the call, instead of leaving it
    // unanswered. `Status` needs no leader, and reports that there is none.
    ...(method === 'Status' ? {} : { hasleader: 'true' }),
  }
}

/** The size of a gRPC frame header: a one-byte compression flag and a four-byte length. */
export const FRAME_HEADER_BYTES = 5

/** Shared by all requests, because allocating its buffer costs more than encoding one. */
let writer = new BinaryWriter()

export function encodeFrame<M extends Method>(method: M, request: RpcRequest<M>): Buffer {
  const codec: Encoder<unknown> = CODECS[`${method}Request`]
  let body: Uint8Array
  try {
    body = codec.encode(codec.fromPartial(request), writer).finish()
  } catch (error) {
    // Discard the partial message, which would otherwise precede the next one.
    writer = new BinaryWriter()
    throw error
  }
  const frame = Buffer.allocUnsafe(FRAME_HEADER_BYTES + body.length)
  frame[0] = 0
  frame.writeUInt32BE(body.length, 1)
  frame.set(body, FRAME_HEADER_BYTES)
  return frame
}

/**
 * Decodes a response.
 *
 * @param request - The request that it answers.
 * @throws Error if the bytes are truncated or malformed, or the response is incomplete.
 */
export function decodeResponse<M extends Method>(
  method: M,
  bytes: Buffer,
  request: RpcRequest<M> = {} as RpcRequest<M>,
): RpcResponse<M> {
  const response = CODECS[`${method}Response`].decode(bytes) as RpcResponse<M>
  if (IS_COMPLETE[method]?.(response, request) === false)
    throw new Error('the response is incomplete')
  return response
}

/** Whether a response has the fields that the client relies on. The encoding requires none. */
const IS_COMPLETE: {
  readonly [M in Method]?: (response: RpcResponse<M>, request: RpcRequest<M>) => boolean
} = {
  Txn: (response, request) =>
    (response.header?.revision ?? 0) > 0 && answersEachOperation(response, request),
  // A key with lease 0 would never expire.
  LeaseGrant: ({ id }) => id !== 0n,
  Watch: ({ events }) => events.every(({ kv }) => kv !== undefined),
}

function answersEachOperation(
  { succeeded, responses }: RpcResponse<'Txn'>,
  request: RpcRequest<'Txn'>,
): boolean {
  const operations = (succeeded ? request.success : request.failure) ?? []
  return (
    operations.length === responses.length &&
    operations.every(({ requestRange, requestTxn }, index) => {
      const { responseRange, responseTxn } = responses[index]!
      if (requestTxn) return responseTxn && answersEachOperation(responseTxn, requestTxn)
      return !requestRange || responseRange
    })
  )
}
