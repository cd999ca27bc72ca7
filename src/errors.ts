/**
 * The errors. Each has a class and a stable `code`. Expected outcomes are values and not errors: `tryAcquire` returns `undefined`,
 * `release` returns `'gone'`. Tell errors apart by `code`, or by `instanceof`.
 */
import { recognize } from './util/brand-errors.ts'
import { describeExpiry, seconds } from './util/format.ts'
import { jsonOf } from './util/json.ts'

/** All errors of holdfast have a `code`. Most also have the `lock` that they are about. */
export class HoldfastError extends Error {
  override readonly name: string = 'HoldfastError'
  readonly code: string
  /** The name that the error is about. */
  readonly lockName: string | undefined

  constructor(
    code: string,
    lock: string | undefined,
    message: string,
    options?: { cause?: unknown },
  ) {
    super(message, options)
    this.code = code
    this.lockName = lock
  }

  /** The properties of the error. As with any error, message and stack are left out. Fences become text. */
  toJSON(): object {
    return jsonOf(this)
  }
}

/** `LOCK_HELD`: somebody else holds the name, and the caller did not want to wait. */
export class LockHeldError extends HoldfastError {
  override readonly name = 'LockHeldError'
  /** Describes the holder, if it is known. */
  readonly holder: string | undefined

  constructor(lock: string, holder: string | undefined, advice = 'To wait for it, set wait.') {
    super('LOCK_HELD', lock, `"${lock}" is held${by(holder)}. ${advice}`)
    this.holder = holder
  }
}

/** `WAIT_TIMEOUT`: the caller's `wait` ran out while it stood in the queue. */
export class WaitTimeoutError extends HoldfastError {
  override readonly name = 'WaitTimeoutError'
  readonly waitedMs: number
  /** How many were ahead in the queue at the end, holders included. `undefined` if the caller had no place in a queue. */
  readonly ahead: number | undefined
  /** Describes the holder, if it is known. */
  readonly holder: string | undefined

  constructor(
    lock: string,
    waitedMs: number,
    ahead?: number,
    holder?: string,
    expiresInMs?: number,
  ) {
    const expiry = expiresInMs === undefined ? '' : ` ${describeExpiry(seconds(expiresInMs))}`
    const place = ahead === undefined ? '' : ` with ${ahead} ahead`
    const held = holder === undefined ? '' : `, and is held by ${holder}`
    super(
      'WAIT_TIMEOUT',
      lock,
      `"${lock}" was not granted within ${seconds(waitedMs)}${place}${held}.${expiry} Try again, or set a longer wait.`,
    )
    this.waitedMs = waitedMs
    this.ahead = ahead
    this.holder = holder
  }
}

/** `FORCE_RELEASED`: an operator ended the wait. */
export class ForceReleasedError extends HoldfastError {
  override readonly name = 'ForceReleasedError'

  constructor(lock: string) {
    super(
      'FORCE_RELEASED',
      lock,
      `an operator has removed this waiter from the queue for "${lock}". Ask again only if that was a mistake.`,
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
  readonly reason: LossReason
  readonly fencingToken: bigint

  constructor(
    lock: string,
    reason: LossReason,
    fencingToken: bigint,
    detail: string,
    options?: { cause?: unknown },
  ) {
    const advice =
      reason === 'released'
        ? 'Acquire it again.'
        : `Work done since then is not protected; check it with fence ${fencingToken}.`
    super('LEASE_LOST', lock, `the lease on "${lock}" ${detail} ${advice}`, options)
    this.reason = reason
    this.fencingToken = fencingToken
  }
}

/** `STALE_FENCING_TOKEN`: a resource turned a holder away, because it has already seen a later one. Nothing was read or written. */
export class StaleFencingTokenError extends HoldfastError {
  override readonly name = 'StaleFencingTokenError'
  /** The fence that was refused. */
  readonly fencingToken: bigint
  /** The newest fence that the resource has seen. */
  readonly latestToken: bigint

  constructor(lock: string, fencingToken: bigint, newest: bigint, options?: { cause?: unknown }) {
    super(
      'STALE_FENCING_TOKEN',
      lock,
      `fence ${fencingToken} of "${lock}" was refused: the resource has already seen fence ${newest}. Stop: somebody else has, or had, the lock.`,
      options,
    )
    this.fencingToken = fencingToken
    this.latestToken = newest
  }
}

/** `CAPACITY_MISMATCH`: others use this semaphore with another number of permits right now. */
export class CapacityMismatchError extends HoldfastError {
  override readonly name = 'CapacityMismatchError'

  constructor(lock: string, permits: number, inUse: number) {
    super(
      'CAPACITY_MISMATCH',
      lock,
      `"${lock}" is in use with ${inUse} permits, not ${permits}; everybody must use the same number.`,
    )
  }
}

/** `UNAVAILABLE`: the server did not answer in time, or grants nothing for now. `cause` is the last error of a request, if any. */
export class UnavailableError extends HoldfastError {
  override readonly name = 'UnavailableError'

  constructor(lock: string | undefined, what: string, options?: { cause?: unknown }) {
    super('UNAVAILABLE', lock, what, options)
  }
}

/** `CLOSED`: `close()` was called on these locks. */
export class ClosedError extends HoldfastError {
  override readonly name = 'ClosedError'

  constructor(lock?: string) {
    super('CLOSED', lock, 'close() was called. Stop, or call connect() again.')
  }
}

/**
 * Properties of an error that repeat what was sent. Clients add them (ioredis, mysql2, PGlite, postgres.js), and so do servers (PostgreSQL,
 * MongoDB). They contain owner tokens, and anyone who has one can release the lock.
 */
const SENT = [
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
export class BackendError extends Error {
  override readonly name: string = 'BackendError'
  readonly code: BackendErrorCode

  constructor(code: BackendErrorCode, message: string, options?: { cause?: unknown }) {
    super(message, options)
    this.code = code
    const cause: object = Object(options?.cause)
    for (const key of SENT) Reflect.deleteProperty(cause, key)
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

function by(holder: string | undefined): string {
  return holder === undefined ? ' by somebody else' : ` by ${holder}`
}

recognize({
  ...{ BackendError, CapacityMismatchError, ClosedError, ForceReleasedError, LockHeldError },
  ...{ HoldfastError, LeaseLostError, StaleFencingTokenError, UnavailableError, WaitTimeoutError },
})
