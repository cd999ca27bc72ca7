/**
 * The methods and messages of etcd's API, with only the fields that are used here.
 *
 * Names and numbers come from `api/etcdserverpb/rpc.proto`, `api/mvccpb/kv.proto` and `api/authpb/auth.proto` of etcd 3.4, 3.5 and 3.6.
 */
import type { Draft, MessageOf } from './protobuf.ts'
import { Codec } from './protobuf.ts'

/** The service of each method. A method `Range` takes a `RangeRequest` and returns a `RangeResponse`. */
export const SERVICES = {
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

const MESSAGES = {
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
    /** The first key after the range. Without it, the range is the one key. */
    rangeEnd: [2, 'bytes'],
    limit: [3, 'int'],
    order: [5, 'int'],
    by: [6, 'int'],
    keysOnly: [8, 'bool'],
    countOnly: [9, 'bool'],
  },
  RangeResponse: {
    header: [1, 'ResponseHeader'],
    kvs: [2, 'KeyValue', 'many'],
    more: [3, 'bool'],
    count: [4, 'int'],
  },
  PutRequest: { key: [1, 'bytes'], value: [2, 'bytes'], lease: [3, 'id'] },
  PutResponse: { header: [1, 'ResponseHeader'] },
  DeleteRangeRequest: { key: [1, 'bytes'], rangeEnd: [2, 'bytes'] },
  DeleteRangeResponse: { header: [1, 'ResponseHeader'], deleted: [2, 'int'] },
  CompactRequest: { revision: [1, 'int'], physical: [2, 'bool'] },
  CompactResponse: { header: [1, 'ResponseHeader'] },

  /** If all conditions are true, etcd carries out `success`, and otherwise `failure`. */
  TxnRequest: {
    compare: [1, 'Compare', 'many'],
    success: [2, 'RequestOp', 'many'],
    failure: [3, 'RequestOp', 'many'],
  },
  TxnResponse: {
    header: [1, 'ResponseHeader'],
    succeeded: [2, 'bool'],
    outcomes: [3, 'ResponseOp', 'many'],
  },
  /** A condition on a key, or on all keys of a range. */
  Compare: {
    is: [1, 'int'],
    of: [2, 'int'],
    key: [3, 'bytes'],
    version: [4, 'int'],
    createRevision: [5, 'int'],
    modRevision: [6, 'int'],
    value: [7, 'bytes'],
    lease: [8, 'id'],
    rangeEnd: [64, 'bytes'],
  },
  /** Exactly one of these fields is set. */
  RequestOp: {
    range: [1, 'RangeRequest'],
    put: [2, 'PutRequest'],
    delete: [3, 'DeleteRangeRequest'],
    transaction: [4, 'TxnRequest'],
  },
  ResponseOp: {
    range: [1, 'RangeResponse'],
    put: [2, 'PutResponse'],
    delete: [3, 'DeleteRangeResponse'],
    transaction: [4, 'TxnResponse'],
  },

  /** Times to live are in seconds. The server may give more than was asked for. */
  LeaseGrantRequest: { ttl: [1, 'int'], id: [2, 'id'] },
  LeaseGrantResponse: { header: [1, 'ResponseHeader'], id: [2, 'id'], ttl: [3, 'int'] },
  LeaseRevokeRequest: { id: [1, 'id'] },
  LeaseRevokeResponse: { header: [1, 'ResponseHeader'] },
  LeaseKeepAliveRequest: { id: [1, 'id'] },
  /** The ttl is 0 or less if the lease is gone. */
  LeaseKeepAliveResponse: { header: [1, 'ResponseHeader'], id: [2, 'id'], ttl: [3, 'int'] },
  LeaseTimeToLiveRequest: { id: [1, 'id'] },
  LeaseTimeToLiveResponse: { header: [1, 'ResponseHeader'], ttl: [3, 'int'] },

  /** Exactly one of these fields is set. */
  WatchRequest: { create: [1, 'WatchCreateRequest'], cancel: [2, 'WatchCancelRequest'] },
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
    cancelReason: [6, 'text'],
    events: [11, 'Event', 'many'],
  },
  Event: { type: [1, 'int'], kv: [2, 'KeyValue'] },

  StatusRequest: {},
  StatusResponse: {
    header: [1, 'ResponseHeader'],
    version: [2, 'text'],
    leader: [4, 'id'],
    errors: [8, 'text', 'many'],
  },
  AuthenticateRequest: { name: [1, 'text'], password: [2, 'text'] },
  AuthenticateResponse: { header: [1, 'ResponseHeader'], token: [2, 'text'] },
} as const

export const ORDER = { none: 0, ascending: 1, descending: 2 } as const
export const BY = { key: 0, version: 1, create: 2, modified: 3, value: 4 } as const
export const IS = { equal: 0, greater: 1, less: 2, notEqual: 3 } as const
export const OF = { version: 0, create: 1, modified: 2, value: 3, lease: 4 } as const
export const EVENT = { put: 0, delete: 1 } as const

export const CODEC: Codec<typeof MESSAGES> = new Codec(MESSAGES)

/** A message as it is received. */
export type Message<N extends keyof typeof MESSAGES> = MessageOf<typeof MESSAGES, N>
/** A message as it is sent. Each field can be left out. */
export type Sent<N extends keyof typeof MESSAGES> = Draft<Message<N>>

export type Method = keyof typeof SERVICES
export type RequestOf<M extends Method> = Sent<`${M}Request`>
export type ResponseOf<M extends Method> = Message<`${M}Response`>

export function headersOf(method: Method, token: string | undefined): Record<string, string> {
  return {
    ':method': 'POST',
    ':path': `/etcdserverpb.${SERVICES[method]}/${method}`,
    te: 'trailers',
    'content-type': 'application/grpc',
    ...(token === undefined ? {} : { token }),
    // A member that loses its leader says so, instead of going silent.
    ...(method === 'Watch' || method === 'LeaseKeepAlive' ? { hasleader: 'true' } : {}),
  }
}

/** Each message follows a byte that says whether it is compressed, and its length. */
export const PREFIX_BYTES = 5

export function bodyOf<M extends Method>(method: M, request: RequestOf<M>): Buffer {
  const body = CODEC.encode(`${method}Request`, request, PREFIX_BYTES)
  body.writeUInt32BE(body.length - PREFIX_BYTES, 1)
  return body
}
