/** The errors of etcd, with their gRPC codes, and how they become errors of the contract. */
import { BackendError } from '../../errors.ts'
import type { Sign } from '../shared/error-mapping.ts'
import { failure } from '../shared/error-mapping.ts'

/** https://grpc.io/docs/guides/status-codes/ */
export const GRPC = {
  canceled: 1,
  unknown: 2,
  invalidArgument: 3,
  deadlineExceeded: 4,
  notFound: 5,
  permissionDenied: 7,
  resourceExhausted: 8,
  internal: 13,
  unavailable: 14,
  unauthenticated: 16,
} as const

/** A call to etcd failed. The code `unavailable` can also mean that nobody knows whether the call was carried out. */
export class EtcdError extends Error {
  override readonly name = 'EtcdError'
  readonly grpc: number

  constructor(grpc: number, message: string, options?: ErrorOptions) {
    super(message, options)
    this.grpc = grpc
  }
}

/**
 * The codes of etcd's errors, by message (`api/v3rpc/rpctypes/error.go`). `etcd grpc-proxy`
 * forwards most errors with their message intact, but with the code `unknown`.
 */
const CODES_BY_MESSAGE: readonly (readonly [RegExp, number])[] = [
  [/^context canceled$/, GRPC.canceled],
  [/context deadline exceeded$/, GRPC.deadlineExceeded],
  [/^etcdserver: (?:user name is empty|authentication failed)/, GRPC.invalidArgument],
  [/^etcdserver: requested lease not found/, GRPC.notFound],
  [/^etcdserver: permission denied/, GRPC.permissionDenied],
  [/^etcdserver: (?:mvcc: database space exceeded|too many requests)/, GRPC.resourceExhausted],
  [/^etcdserver: (?:no leader|leader changed|server stopped|request timed out)/, GRPC.unavailable],
  [/^etcdserver: (?:not capable|unhealthy cluster)/, GRPC.unavailable],
  [/^etcdserver: invalid auth token/, GRPC.unauthenticated],
]

/** Creates the error for a gRPC status, and restores its code if a proxy has dropped it. */
export function parseStatus(code: number, message: string): EtcdError {
  // A learner, and a leader that is handing over, reject requests that another member can serve.
  // `unavailable` makes the client try one.
  if (/rpc not supported for learner|raft proposal dropped/.test(message))
    return new EtcdError(GRPC.unavailable, message)
  const known =
    code === GRPC.unknown ? CODES_BY_MESSAGE.find(([pattern]) => pattern.test(message)) : undefined
  return new EtcdError(known?.[1] ?? code, message)
}

const OUTCOME_UNKNOWN: readonly number[] = [GRPC.canceled, GRPC.deadlineExceeded, GRPC.unavailable]

/** Nobody knows whether the call was carried out. */
function isUnknown(error: unknown): boolean {
  if (error instanceof BackendError) return error.code === 'UNAVAILABLE'
  return error instanceof EtcdError && OUTCOME_UNKNOWN.includes(error.grpc)
}

/** The store is full, and accepts nothing new. */
export function isFull(error: unknown): boolean {
  return (
    error instanceof EtcdError &&
    error.grpc === GRPC.resourceExhausted &&
    !mayPass(error) &&
    !isTooLarge(error)
  )
}

/** A message that is too long has the same gRPC code as a full store. */
function isTooLarge({ message }: EtcdError): boolean {
  return message.includes('message larger than max')
}

/** The same request may succeed if it is sent again. */
export function mayPass(error: unknown): boolean {
  return (
    isUnknown(error) ||
    (error instanceof EtcdError &&
      /too many requests|auth store is old|revision in header is old/.test(error.message))
  )
}

/**
 * The server refuses the token, not the user, and has done nothing. The client has to log in again. There are several reasons: the token
 * has expired, or its member was restarted; users were switched on after the client had connected; or somebody changed a role, which ends
 * every JWT token.
 */
export function isTokenRefused(error: unknown): boolean {
  if (!(error instanceof EtcdError)) return false
  return (
    error.grpc === GRPC.unauthenticated ||
    /auth store is old|revision in header is old|user name is empty/.test(error.message)
  )
}

/** The text of an answer begins with its gRPC code. */
const SIGNS: readonly Sign[] = [
  [
    /user name is empty/,
    'PERMISSION_DENIED',
    'it needs a user; write etcd://user:password@host:2379',
  ],
  [/too many requests|auth store is old|revision in header is old/, 'UNAVAILABLE'],
  [
    /^(?:7|16) |^3 .*authentication failed/,
    'PERMISSION_DENIED',
    'check the password and the rights',
  ],
  [/^8 (?!.*message larger than max)/, 'STORE_FULL', 'compact and defragment it'],
]

export function etcdError(cause: unknown): BackendError {
  const isAnswer = cause instanceof EtcdError && !isUnknown(cause)
  return failure('etcd', cause, { signs: SIGNS, code: isAnswer ? cause.grpc : undefined, isAnswer })
}
