/** etcd's gRPC errors, and their mapping to `BackendError`. */

import { type ErrorRule, toBackendError } from '../../../backend-kit/error-mapping.ts'
import { ConnectionError, type ConnectionProblem } from '../../../backend-kit/errors.ts'
import { BackendError } from '../../../errors/errors.ts'
import { resolveKeySpace } from '../key-space.ts'

/** https://grpc.io/docs/guides/status-codes/ */
export const GRPC_STATUS = {
  canceled: 1,
  unknown: 2,
  invalidArgument: 3,
  deadlineExceeded: 4,
  notFound: 5,
  permissionDenied: 7,
  resourceExhausted: 8,
  outOfRange: 11,
  internal: 13,
  unavailable: 14,
  unauthenticated: 16,
} as const

/** A failed etcd call. With the code `unavailable`, the call may still have been applied. */
export class EtcdError extends Error {
  override readonly name = 'EtcdError'
  readonly grpcCode: number

  constructor(grpc: number, message: string) {
    super(message)
    this.grpcCode = grpc
  }
}

export function hasGrpcStatus(error: unknown, status: keyof typeof GRPC_STATUS): boolean {
  return error instanceof EtcdError && error.grpcCode === GRPC_STATUS[status]
}

/**
 * The codes of etcd's errors, by message (`api/v3rpc/rpctypes/error.go`). `etcd grpc-proxy`
 * forwards most errors with their message intact, but with the code `unknown`.
 */
const CODES_BY_MESSAGE: readonly (readonly [RegExp, number])[] = [
  [/^context canceled$/, GRPC_STATUS.canceled],
  [/context deadline exceeded$/, GRPC_STATUS.deadlineExceeded],
  [/^etcdserver: (?:user name is empty|authentication failed)/, GRPC_STATUS.invalidArgument],
  [/^etcdserver: requested lease not found/, GRPC_STATUS.notFound],
  [/^etcdserver: mvcc: required revision has been compacted/, GRPC_STATUS.outOfRange],
  [/^etcdserver: permission denied/, GRPC_STATUS.permissionDenied],
  [
    /^etcdserver: (?:mvcc: database space exceeded|too many requests)/,
    GRPC_STATUS.resourceExhausted,
  ],
  [
    /^etcdserver: (?:no leader|leader changed|server stopped|request (?:timed out|cancell?ed))/,
    GRPC_STATUS.unavailable,
  ],
  [/^etcdserver: (?:not capable|unhealthy cluster)/, GRPC_STATUS.unavailable],
  [/^etcdserver: invalid auth token/, GRPC_STATUS.unauthenticated],
  // etcd's verdicts on a request have one of these prefixes. Any other message reports the state of
  // a part of the member, such as Raft or the lessor during a change of the leader.
  [/^(?!.*\b(?:etcdserver|auth): )/, GRPC_STATUS.unavailable],
]

/**
 * Creates the error for a gRPC status, and restores its code if a proxy has dropped it. A failure
 * that another member may not have gets the code `unavailable`, which makes the client fail over.
 */
export function grpcStatusToError(code: number, message: string): EtcdError {
  // The code for a learner depends on the version. gRPC reports a broken stream as `internal`.
  if (message.includes('rpc not supported for learner') || code === GRPC_STATUS.internal)
    return new EtcdError(GRPC_STATUS.unavailable, message)
  const known =
    code === GRPC_STATUS.unknown
      ? CODES_BY_MESSAGE.find(([pattern]) => pattern.test(message))
      : undefined
  return new EtcdError(known?.[1] ?? code, message)
}

const OUTCOME_UNKNOWN_CODES: readonly number[] = [
  GRPC_STATUS.canceled,
  GRPC_STATUS.deadlineExceeded,
  GRPC_STATUS.unavailable,
]

/** Whether the failed call may have been applied. */
function isOutcomeUnknown(error: unknown): boolean {
  if (error instanceof BackendError) return error.code === 'UNAVAILABLE'
  return error instanceof EtcdError && OUTCOME_UNKNOWN_CODES.includes(error.grpcCode)
}

/** Whether a member has refused a call because it has no Raft leader. The call was not applied. */
export function isLeaderMissing(error: unknown): boolean {
  return error instanceof EtcdError && error.message === 'etcdserver: no leader'
}

/** Whether etcd has exceeded its space quota and rejects new data. */
export function isStoreFull(error: unknown): boolean {
  return error instanceof EtcdError && error.message.includes('database space exceeded')
}

/** Whether the same request may succeed on a retry. */
export function isTransient(error: unknown): boolean {
  return (
    isOutcomeUnknown(error) ||
    (error instanceof EtcdError &&
      /too many requests|auth store is old|revision in header is old/.test(error.message))
  )
}

/**
 * Whether the server rejected the auth token rather than the user. The call was not applied, and
 * the client must log in again. Possible causes:
 *
 * - The token expired, or the member that issued it was restarted.
 * - Authentication was enabled after the client connected.
 * - A role was changed, which invalidates every JWT.
 */
export function isAuthTokenRejected(error: unknown): boolean {
  if (!(error instanceof EtcdError)) return false
  return (
    error.grpcCode === GRPC_STATUS.unauthenticated ||
    /auth store is old|revision in header is old|user name is empty/.test(error.message)
  )
}

/** Follows advice with `etcdctl` commands that the role of an application may not run. */
export const ROOT_ADVICE =
  'With authentication, an administrator must run etcdctl, with ETCDCTL_USER=root:PASSWORD in the environment'

/**
 * How to recover from an exceeded space quota. Each member has its own file to defragment, and etcd
 * rejects writes until its alarm is disarmed.
 *
 * @see https://etcd.io/docs/v3.6/op-guide/maintenance/#space-quota
 */
export const STORE_FULL_ADVICE: string =
  "run `etcdctl compact --physical $(etcdctl get / -w fields | awk '/^.Revision/ {print $3}')`, " +
  'then `etcdctl defrag --cluster`, then `etcdctl alarm disarm`. If the store is still full, ' +
  `raise --quota-backend-bytes, and disarm the alarm again. ${ROOT_ADVICE}`

/**
 * Rules that map etcd errors to `BackendError` codes. Each pattern is matched against the numeric
 * gRPC code, a space, and the server's message.
 */
const ERROR_RULES: readonly ErrorRule[] = [
  [
    /user name is empty/,
    'PERMISSION_DENIED',
    'authentication is required; add user:password@ before the first host in the URL',
  ],
  [/too many requests|auth store is old|revision in header is old/, 'UNAVAILABLE'],
  [
    /rpc not supported for learner/,
    'UNAVAILABLE',
    'this member does not vote yet. If this persists, add the voting members to the URL',
  ],
  [/^16 |^3 .*authentication failed/, 'PERMISSION_DENIED', 'check the user and the password'],
  [/database space exceeded/, 'STORE_FULL', STORE_FULL_ADVICE],
  // Any other exhausted resource, such as the rate limit of a proxy, unless a retry is as large.
  [/^8 (?!.*message larger than max)/, 'UNAVAILABLE'],
]

/** What an etcd URL offers against a TLS error, in addition to the advice for all backends. */
const TLS_ADVICE: Record<ConnectionProblem, string> = {
  'protocol-mismatch': 'For TLS, the URL must start with etcds://',
  'wrong-host': 'To keep the address, add ?servername=NAME with that host name',
  'untrusted-certificate':
    'The CA file is ?ca=ca.crt. If etcd has no CA, as with --auto-tls, ?sslmode=require accepts any certificate',
}

/** @param requiredPrefixes - The prefixes on which the user's role needs `readwrite`. */
export function toEtcdBackendError(
  cause: unknown,
  requiredPrefixes: readonly string[] = [resolveKeySpace().root],
): BackendError {
  const isGrpcStatus = cause instanceof EtcdError && !isOutcomeUnknown(cause)
  const permissionRule: ErrorRule = [
    /^7 /,
    'PERMISSION_DENIED',
    `check the permissions: the role needs readwrite on ${requiredPrefixes.join(' and ')}. If it has another prefix, such as shop/, set ?keyPrefix=shop/ in the URL`,
  ]
  const error = toBackendError('etcd', cause, {
    rules: [...ERROR_RULES, permissionRule],
    code: isGrpcStatus ? cause.grpcCode : undefined,
    isServerReply: isGrpcStatus,
  })
  return error instanceof ConnectionError
    ? new BackendError(error.code, `${error.message}. ${TLS_ADVICE[error.problem]}`, { cause })
    : error
}
