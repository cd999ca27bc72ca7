/**
 * The methods and messages of etcd's gRPC API, limited to the fields that holdfast uses.
 *
 * Field names (in camelCase) and numbers are those of `api/etcdserverpb/rpc.proto`,
 * `api/mvccpb/kv.proto` and `api/authpb/auth.proto` in etcd 3.4, 3.5 and 3.6.
 */
import type { DeepPartial, DecodedMessage } from './protobuf.ts'
import { Codec } from './protobuf.ts'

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

const MESSAGE_SCHEMAS = {
  ResponseHeader: { clusterId: [1, 'id'], memberId: [2, 'id'], revision: [3, 'int'] },
  KeyValue: {
    key: [1, 'bytes'],
    createRevision: [2, 'int'],
    modRevision: [3, 'int'],
    version: [4, 'int'],
    value: [5, 'bytes'],
    lease: [6, 'id'],
  },

  RangeRequest: {
    key: [1, 'bytes'],
    /** The exclusive end of the range. If omitted, only `key` is read. */
    rangeEnd: [2, 'bytes'],
    limit: [3, 'int'],
    /** Reads the state at an earlier revision. Fails if that revision has been compacted. */
    revision: [4, 'int'],
    sortOrder: [5, 'int'],
    sortTarget: [6, 'int'],
    keysOnly: [8, 'bool'],
    countOnly: [9, 'bool'],
  },
  RangeResponse: {
    header: [1, 'ResponseHeader'],
    kvs: [2, 'KeyValue', 'repeated'],
    more: [3, 'bool'],
    count: [4, 'int'],
  },
  PutRequest: { key: [1, 'bytes'], value: [2, 'bytes'], lease: [3, 'id'] },
  PutResponse: { header: [1, 'ResponseHeader'] },
  DeleteRangeRequest: { key: [1, 'bytes'], rangeEnd: [2, 'bytes'] },
  DeleteRangeResponse: { header: [1, 'ResponseHeader'], deleted: [2, 'int'] },
  CompactRequest: { revision: [1, 'int'], physical: [2, 'bool'] },
  CompactResponse: { header: [1, 'ResponseHeader'] },

  /** etcd applies `success` if all comparisons are true, and `failure` otherwise. */
  TxnRequest: {
    compare: [1, 'Compare', 'repeated'],
    success: [2, 'RequestOp', 'repeated'],
    failure: [3, 'RequestOp', 'repeated'],
  },
  TxnResponse: {
    header: [1, 'ResponseHeader'],
    succeeded: [2, 'bool'],
    responses: [3, 'ResponseOp', 'repeated'],
  },
  /** A condition on a key, or on all keys of a range. */
  Compare: {
    result: [1, 'int'],
    target: [2, 'int'],
    key: [3, 'bytes'],
    version: [4, 'int'],
    createRevision: [5, 'int'],
    modRevision: [6, 'int'],
    value: [7, 'bytes'],
    lease: [8, 'id'],
    rangeEnd: [64, 'bytes'],
  },
  /** One operation of a transaction. Exactly one field is set. */
  RequestOp: {
    requestRange: [1, 'RangeRequest'],
    requestPut: [2, 'PutRequest'],
    requestDeleteRange: [3, 'DeleteRangeRequest'],
    requestTxn: [4, 'TxnRequest'],
  },
  ResponseOp: {
    responseRange: [1, 'RangeResponse'],
    responsePut: [2, 'PutResponse'],
    responseDeleteRange: [3, 'DeleteRangeResponse'],
    responseTxn: [4, 'TxnResponse'],
  },

  /** TTLs are in seconds. The server may grant a longer TTL than requested. */
  LeaseGrantRequest: { ttl: [1, 'int'], id: [2, 'id'] },
  LeaseGrantResponse: { header: [1, 'ResponseHeader'], id: [2, 'id'], ttl: [3, 'int'] },
  LeaseRevokeRequest: { id: [1, 'id'] },
  LeaseRevokeResponse: { header: [1, 'ResponseHeader'] },
  LeaseKeepAliveRequest: { id: [1, 'id'] },
  /** `ttl` is 0 or negative if the lease has expired or was revoked. */
  LeaseKeepAliveResponse: { header: [1, 'ResponseHeader'], id: [2, 'id'], ttl: [3, 'int'] },
  LeaseTimeToLiveRequest: { id: [1, 'id'] },
  LeaseTimeToLiveResponse: { header: [1, 'ResponseHeader'], ttl: [3, 'int'] },

  /** A client message on a watch stream. Exactly one field is set. */
  WatchRequest: {
    createRequest: [1, 'WatchCreateRequest'],
    cancelRequest: [2, 'WatchCancelRequest'],
  },
  WatchCreateRequest: {
    key: [1, 'bytes'],
    rangeEnd: [2, 'bytes'],
    startRevision: [3, 'int'],
    watchId: [7, 'int'],
  },
  WatchCancelRequest: { watchId: [1, 'int'] },
  WatchResponse: {
    header: [1, 'ResponseHeader'],
    watchId: [2, 'int'],
    created: [3, 'bool'],
    canceled: [4, 'bool'],
    compactRevision: [5, 'int'],
    cancelReason: [6, 'string'],
    events: [11, 'Event', 'repeated'],
  },
  Event: { type: [1, 'int'], kv: [2, 'KeyValue'] },

  StatusRequest: {},
  StatusResponse: {
    header: [1, 'ResponseHeader'],
    version: [2, 'string'],
    leader: [4, 'id'],
    errors: [8, 'string', 'repeated'],
  },
  AuthenticateRequest: { name: [1, 'string'], password: [2, 'string'] },
  AuthenticateResponse: { header: [1, 'ResponseHeader'], token: [2, 'string'] },
} as const

export const SORT_ORDER = { none: 0, ascend: 1, descend: 2 } as const
export const SORT_TARGET = { key: 0, version: 1, create: 2, mod: 3, value: 4 } as const
export const COMPARE_RESULT = { equal: 0, greater: 1, less: 2, notEqual: 3 } as const
export const COMPARE_TARGET = { version: 0, create: 1, mod: 2, value: 3, lease: 4 } as const
export const EVENT_TYPE = { put: 0, delete: 1 } as const

export const CODEC: Codec<typeof MESSAGE_SCHEMAS> = new Codec(MESSAGE_SCHEMAS)

/** A decoded etcd message. */
export type Message<N extends keyof typeof MESSAGE_SCHEMAS> = DecodedMessage<
  typeof MESSAGE_SCHEMAS,
  N
>
/** An etcd message to send, in which every field is optional. */
export type MessageInit<N extends keyof typeof MESSAGE_SCHEMAS> = DeepPartial<Message<N>>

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
    // The `hasleader` header makes an etcd member that has no leader fail the stream, instead of
    // leaving it unresponsive.
    ...(method === 'Watch' || method === 'LeaseKeepAlive' ? { hasleader: 'true' } : {}),
  }
}

/** The size of a gRPC frame header: a one-byte compression flag and a four-byte length. */
export const FRAME_HEADER_BYTES = 5

export function encodeFrame<M extends Method>(method: M, request: RpcRequest<M>): Buffer {
  const body = CODEC.encode(`${method}Request`, request, FRAME_HEADER_BYTES)
  body.writeUInt32BE(body.length - FRAME_HEADER_BYTES, 1)
  return body
}
