/**
 * The error classes. Each has a stable `code`. Expected outcomes are values instead: `tryAcquire`
 * returns `undefined` for a busy lock, and `release` reports a lost lease in its result.
 */
import { recognize } from './util/brand-errors.ts'
import { describeExpiry, seconds } from './util/format.ts'
import { toJsonRecord } from './util/json.ts'

/** All errors of holdfast have a `code`. Most also have the `lock` that they are about. */
export class HoldfastError extends Error {
  override readonly name: string = 'HoldfastError'
  readonly code: HoldfastErrorCode
  /** The name that the error is about. */
  readonly lockName: string | undefined

  constructor(
    code: HoldfastErrorCode,
    lockName: string | undefined,
    message: string,
    options?: { cause?: unknown },
  ) {
    super(message, options)
    this.code = code
    this.lockName = lockName
  }

  /** The properties of the error. As with any error, message and stack are left out. Fences become text. */
  toJSON(): object {
    return toJsonRecord(this)
  }
}

/** `LOCK_HELD`: somebody else holds the name, and the caller did not want to wait. */
export class LockHeldError extends HoldfastError {
  override readonly name = 'LockHeldError'
  /** Always `'LOCK_HELD'`. */
  declare readonly code: 'LOCK_HELD'
  /** Describes the holder, if it is known. */
  readonly holder: string | undefined

  constructor(lockName: string, holder: string | undefined, advice = 'To wait for it, set wait.') {
    super(
      'LOCK_HELD',
      lockName,
      `"${lockName}" is held by ${holder ?? 'another client'}. ${advice}`,
    )
    this.holder = holder
  }
}

/** `WAIT_TIMEOUT`: the caller's `wait` ran out while it stood in the queue. */
export class WaitTimeoutError extends HoldfastError {
  override readonly name = 'WaitTimeoutError'
  /** Always `'WAIT_TIMEOUT'`. */
  declare readonly code: 'WAIT_TIMEOUT'
  readonly waitedMs: number
  /** How many were ahead in the queue at the end, holders included. `undefined` if the caller had no place in a queue. */
  readonly ahead: number | undefined
  /** Describes the holder, if it is known. */
  readonly holder: string | undefined

  constructor(
    lockName: string,
    waitedMs: number,
    ahead?: number,
    holder?: string,
    expiresInMs?: number,
  ) {
    const expiry = expiresInMs === undefined ? '' : ` ${describeExpiry(seconds(expiresInMs))}`
    const position = ahead === undefined ? '' : ` with ${ahead} ahead`
    const held = holder === undefined ? '' : `, and is held by ${holder}`
    super(
      'WAIT_TIMEOUT',
      lockName,
      `"${lockName}" was not granted within ${seconds(waitedMs)}${position}${held}.${expiry} Try again, or set a longer wait.`,
    )
    this.waitedMs = waitedMs
    this.ahead = ahead
    this.holder = holder
  }
}

/** `FORCE_RELEASED`: an operator ended the wait. */
export class ForceReleasedError extends HoldfastError {
  override readonly name = 'ForceReleasedError'
  /** Always `'FORCE_RELEASED'`. */
  declare readonly code: 'FORCE_RELEASED'

  constructor(lockName: string) {
    super(
      'FORCE_RELEASED',
      lockName,
      `an operator has removed this waiter from the queue for "${lockName}". Retry only if that was a mistake.`,
    )
  }
}

/** Why a lease ended before it was released. */
export type LossReason =
  /** No renewal was answered in time: by the local clock somebody else may hold from now on. */
  | 'expired'
  /** The server said that the entry is gone: it was flushed, or ended by the server's clock. */
  | 'not-found'
  /** An operator ended it. */
  | 'force-released'
  /** It was held for `maxHold`. */
  | 'max-hold'
  /** The `Locks` it came from were closed. */
  | 'closed'
  /** The lease was not lost: its holder released it, and then used it. */
  | 'released'

/** `LEASE_LOST`: the lease ended before it was released. Work done since then is not protected. */
export class LeaseLostError extends HoldfastError {
  override readonly name = 'LeaseLostError'
  /** Always `'LEASE_LOST'`. */
  declare readonly code: 'LEASE_LOST'
  readonly reason: LossReason
  readonly fencingToken: bigint

  constructor(
    lockName: string,
    reason: LossReason,
    fencingToken: bigint,
    detail: string,
    options?: { cause?: unknown },
  ) {
    const advice =
      reason === 'released'
        ? 'Acquire it again.'
        : `Writes made after the loss may have overlapped with another holder. This lease's fencing token was ${fencingToken}.`
    super('LEASE_LOST', lockName, `the lease on "${lockName}" ${detail} ${advice}`, options)
    this.reason = reason
    this.fencingToken = fencingToken
  }
}

/** `STALE_FENCING_TOKEN`: a resource turned a holder away, because it has already seen a later one. Nothing was read or written. */
export class StaleFencingTokenError extends HoldfastError {
  override readonly name = 'StaleFencingTokenError'
  /** Always `'STALE_FENCING_TOKEN'`. */
  declare readonly code: 'STALE_FENCING_TOKEN'
  /** The fence that was refused. */
  readonly fencingToken: bigint
  /** The newest fence that the resource has seen. */
  readonly latestToken: bigint

  constructor(
    lockName: string,
    fencingToken: bigint,
    latestToken: bigint,
    options?: { cause?: unknown },
  ) {
    super(
      'STALE_FENCING_TOKEN',
      lockName,
      `fencing token ${fencingToken} of "${lockName}" was rejected: the resource has already seen token ${latestToken}. Stop, because another client has acquired the lock since.`,
      options,
    )
    this.fencingToken = fencingToken
    this.latestToken = latestToken
  }
}

/** `CAPACITY_MISMATCH`: others use this semaphore with another number of permits right now. */
export class CapacityMismatchError extends HoldfastError {
  override readonly name = 'CapacityMismatchError'
  /** Always `'CAPACITY_MISMATCH'`. */
  declare readonly code: 'CAPACITY_MISMATCH'

  constructor(lockName: string, permits: number, actualPermits: number) {
    super(
      'CAPACITY_MISMATCH',
      lockName,
      `"${lockName}" is in use with ${actualPermits} permits, not ${permits}; all clients must use the same number.`,
    )
  }
}

/** `UNAVAILABLE`: the server did not answer in time, or grants nothing for now. `cause` is the last error of a request, if any. */
export class UnavailableError extends HoldfastError {
  override readonly name = 'UnavailableError'
  /** Always `'UNAVAILABLE'`. */
  declare readonly code: 'UNAVAILABLE'

  constructor(lockName: string | undefined, message: string, options?: { cause?: unknown }) {
    super('UNAVAILABLE', lockName, message, options)
  }
}

/** `CLOSED`: `close()` was called on these locks. */
export class ClosedError extends HoldfastError {
  override readonly name = 'ClosedError'
  /** Always `'CLOSED'`. */
  declare readonly code: 'CLOSED'

  constructor(lockName?: string) {
    super('CLOSED', lockName, 'close() was called. Stop, or call connect() again.')
  }
}

/**
 * Error properties that echo the command, added by drivers (ioredis, mysql2, PGlite, postgres.js)
 * or servers (PostgreSQL, MongoDB). They contain owner tokens, which suffice to release a lock.
 */
const SENSITIVE_ERROR_FIELDS = [
  'command',
  'sql',
  'query',
  'params',
  'parameters',
  'detail',
  'where',
  'errInfo',
  'errorResponse',
]

/**
 * The coordinator could not do what was asked. `code` is stable; `cause` is the original error, without what was sent, because errors end
 * up in logs.
 */
export class BackendError extends HoldfastError {
  override readonly name: string = 'BackendError'
  declare readonly code: BackendErrorCode

  constructor(code: BackendErrorCode, message: string, options?: { cause?: unknown }) {
    super(code, undefined, message, options)
    const cause: object = Object(options?.cause)
    for (const key of SENSITIVE_ERROR_FIELDS) Reflect.deleteProperty(cause, key)
  }
}

/**
 * `UNAVAILABLE`, `NOT_REPLICATED` (done, but it might not outlive the coordinator, so it does not count) and `STORE_FULL` may pass by
 * themselves. The others will not: `PERMISSION_DENIED` (no rights), `INVALID_CONFIG` (it cannot be used for locks as it is), `STORE_NOT_FOUND`,
 * `STORE_CORRUPT`, `INCOMPATIBLE_VERSION` (made by another version), `STORE_MISMATCH` (made under another clock), `CLOSED`. With `UNKNOWN`,
 * nobody can say: the coordinator has answered with an error that its backend does not know. It ends a new request. But whoever already has
 * an entry asks again, because the coordinator has worked before.
 */
export type BackendErrorCode =
  | 'UNAVAILABLE'
  | 'NOT_REPLICATED'
  | 'PERMISSION_DENIED'
  | 'INVALID_CONFIG'
  | 'STORE_NOT_FOUND'
  | 'STORE_FULL'
  | 'STORE_CORRUPT'
  | 'INCOMPATIBLE_VERSION'
  | 'STORE_MISMATCH'
  | 'CLOSED'
  | 'UNKNOWN'

/** `INVALID_ARGUMENT`: an argument of the wrong type or form. */
export class ArgumentTypeError extends TypeError {
  override readonly name = 'ArgumentTypeError'
  readonly code = 'INVALID_ARGUMENT'
}

/** `INVALID_ARGUMENT`: an argument outside of its range. */
export class ArgumentRangeError extends RangeError {
  override readonly name = 'ArgumentRangeError'
  readonly code = 'INVALID_ARGUMENT'
}

export type AnyHoldfastError =
  | BackendError
  | CapacityMismatchError
  | ClosedError
  | ForceReleasedError
  | LeaseLostError
  | LockHeldError
  | StaleFencingTokenError
  | UnavailableError
  | WaitTimeoutError

export type HoldfastErrorCode =
  | BackendErrorCode
  | 'CAPACITY_MISMATCH'
  | 'FORCE_RELEASED'
  | 'LEASE_LOST'
  | 'LOCK_HELD'
  | 'STALE_FENCING_TOKEN'
  | 'WAIT_TIMEOUT'

const ERROR_CLASSES = {
  BackendError,
  CapacityMismatchError,
  ClosedError,
  ForceReleasedError,
  LeaseLostError,
  LockHeldError,
  StaleFencingTokenError,
  UnavailableError,
  WaitTimeoutError,
}

export function isHoldfastError(error: unknown): error is AnyHoldfastError {
  // Not `instanceof HoldfastError`: other subclasses reuse codes without the matching fields.
  return Object.values(ERROR_CLASSES).some((errorClass) => error instanceof errorClass)
}

recognize({ HoldfastError, ...ERROR_CLASSES })
