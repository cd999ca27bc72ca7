/**
 * The error classes. Each has a stable `code`. Expected outcomes are values instead: `tryAcquire`
 * returns `undefined` for a busy lock, and `release` reports a lost lease in its result.
 */
import { brandErrors } from './util/brand-errors.ts'
import { formatDuration } from './util/format.ts'
import { toJsonRecord } from './util/json.ts'

/**
 * The base class of all holdfast errors, except those for invalid arguments. To narrow an error by
 * its `code` in TypeScript, use {@link isHoldfastError}.
 */
export class HoldfastError extends Error {
  override readonly name: string = 'HoldfastError'
  /**
   * A stable identifier of the failure. Unlike the message, it does not change between versions.
   */
  readonly code: HoldfastErrorCode
  /** The lock that the error concerns, if there is one. */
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

  /** Returns the error's fields, without message and stack. Fencing tokens become strings. */
  toJSON(): object {
    return toJsonRecord(this)
  }
}

/** The lock is busy, and `wait` was 0. It is safe to retry. */
export class LockHeldError extends HoldfastError {
  override readonly name = 'LockHeldError'
  /** Always `'LOCK_HELD'`. */
  declare readonly code: 'LOCK_HELD'
  /** A description of the holder, if known. */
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

/** Sentences for the message of a {@link WaitTimeoutError}. */
export interface WaitTimeoutAdvice {
  /** Says when the holder's lease expires. */
  readonly expiryHint?: string | undefined
  /** Explains that the caller waits for itself. Replaces the advice to try again. */
  readonly selfDeadlock?: string | undefined
}

/** The lock was not granted within `wait`. It is safe to retry. */
export class WaitTimeoutError extends HoldfastError {
  override readonly name = 'WaitTimeoutError'
  /** Always `'WAIT_TIMEOUT'`. */
  declare readonly code: 'WAIT_TIMEOUT'
  /** How long the caller waited, in milliseconds. */
  readonly waitedMs: number
  /** The number of holders and waiters still ahead, or `undefined` if the caller was not queued. */
  readonly ahead: number | undefined
  /** A description of the holder, if known. */
  readonly holder: string | undefined
  /** Whether the code around the call holds the lock, in which case a retry fails too. */
  readonly isSelfDeadlock: boolean

  constructor(
    lockName: string,
    waitedMs: number,
    ahead?: number,
    holder?: string,
    { expiryHint, selfDeadlock }: WaitTimeoutAdvice = {},
  ) {
    const advice =
      selfDeadlock ??
      `${expiryHint === undefined ? '' : `${expiryHint} `}Try again, or set a longer wait.`
    const position = ahead === undefined ? '' : ` with ${ahead} ahead`
    const held = holder === undefined ? '' : `, and is held by ${holder}`
    super(
      'WAIT_TIMEOUT',
      lockName,
      `"${lockName}" was not granted within ${formatDuration(waitedMs)}${position}${held}. ${advice}`,
    )
    this.waitedMs = waitedMs
    this.ahead = ahead
    this.isSelfDeadlock = selfDeadlock !== undefined
    this.holder = holder
  }
}

/** An operator removed the caller from the queue while it was waiting. */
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

/**
 * Why a lease is no longer valid.
 *
 * - `'expired'`: no renewal succeeded in time, so another client may now acquire the lock.
 * - `'not-found'`: the server no longer has the lease, because it expired there or data was lost.
 * - `'force-released'`: an operator removed it.
 * - `'max-hold'`: it was held for `maxHold`.
 * - `'closed'`: the client was closed.
 * - `'released'`: it was used after its release.
 */
export type LossReason =
  | 'expired'
  | 'not-found'
  | 'force-released'
  | 'max-hold'
  | 'closed'
  | 'released'

/**
 * The lease ended before it was released. Work done after the loss may have overlapped with another
 * holder, so check its effects before retrying.
 */
export class LeaseLostError extends HoldfastError {
  override readonly name = 'LeaseLostError'
  /** Always `'LEASE_LOST'`. */
  declare readonly code: 'LEASE_LOST'
  /** Why the lease ended. */
  readonly reason: LossReason
  /** The fencing token of the lost lease. */
  readonly fencingToken: bigint
  /**
   * Whether the function of `run` or of a job had returned. Unless it returned early because its
   * signal aborted, its side effects have happened, so do not report a failure or retry blindly.
   */
  readonly hasResult: boolean
  /** The value that the function returned. It is not enumerable, so that loggers omit it. */
  declare readonly result: unknown
  readonly #detail: string

  constructor(
    lockName: string,
    reason: LossReason,
    fencingToken: bigint,
    detail: string,
    options?: { cause?: unknown; result?: unknown },
  ) {
    const hasResult = options !== undefined && 'result' in options
    const outcome = hasResult ? ' The function had returned, and its value is in error.result.' : ''
    const advice =
      reason === 'released'
        ? 'Acquire it again.'
        : `Writes made after the loss may have overlapped with another holder. This lease's fencing token was ${fencingToken}.`
    super(
      'LEASE_LOST',
      lockName,
      `the lease on "${lockName}" ${detail}${outcome} ${advice}`,
      options,
    )
    this.reason = reason
    this.fencingToken = fencingToken
    this.hasResult = hasResult
    this.#detail = detail
    Object.defineProperty(this, 'result', { value: options?.result })
  }

  /**
   * Returns a copy of this error with another outcome of the function.
   *
   * @param outcome - `{ result }` if the function returned despite the loss, and otherwise `{}`.
   */
  withOutcome(outcome: { readonly result?: unknown }): LeaseLostError {
    const { lockName = '', reason, fencingToken, cause } = this
    const options = cause === undefined ? outcome : { ...outcome, cause }
    return new LeaseLostError(lockName, reason, fencingToken, this.#detail, options)
  }
}

/**
 * The abort reason of `term.signal` when the leader itself ends its term. Unlike after a
 * `LeaseLostError`, the lease was still valid at that moment.
 */
export class TermEndedError extends HoldfastError {
  override readonly name = 'TermEndedError'
  /**
   * Why the term ends.
   *
   * - `'RESIGNED'`: the leader released the term, or its loop body or function ended.
   * - `'STOP_REQUESTED'`: the `signal` of `elect` or `campaign` aborted, with `cause` as its reason,
   *   or `candidate.stop()` was called. The lease is held until the leader's work has ended.
   */
  declare readonly code: 'RESIGNED' | 'STOP_REQUESTED'

  constructor(code: TermEndedError['code'], lockName: string, options?: { cause?: unknown }) {
    const event = code === 'RESIGNED' ? 'has resigned' : 'was asked to stop'
    super(
      code,
      lockName,
      `the leader of "${lockName}" ${event}. Stop the work of this term.`,
      options,
    )
  }
}

/**
 * A resource rejected an access, because it has already seen the fencing token of a later holder.
 * Nothing was read or written.
 */
export class StaleFencingTokenError extends HoldfastError {
  override readonly name = 'StaleFencingTokenError'
  /** Always `'STALE_FENCING_TOKEN'`. */
  declare readonly code: 'STALE_FENCING_TOKEN'
  /** The token that was rejected. */
  readonly fencingToken: bigint
  /** The highest token that the resource has seen. */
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

/** The semaphore is currently in use with a different total number of permits. */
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

/** The reason of a job's `signal` when an operator has asked its process to release the lock. */
export class ReleaseRequestedError extends HoldfastError {
  override readonly name = 'ReleaseRequestedError'
  /** Always `'RELEASE_REQUESTED'`. */
  declare readonly code: 'RELEASE_REQUESTED'

  constructor(lockName: string, requester = 'another client') {
    super(
      'RELEASE_REQUESTED',
      lockName,
      `${requester} has requested the release of "${lockName}". Stop; the next call runs the job again.`,
    )
  }
}

/**
 * The server did not respond in time, or cannot currently grant locks. `cause` is the last error
 * from the backend, if any.
 */
export class UnavailableError extends HoldfastError {
  override readonly name = 'UnavailableError'
  /** Always `'UNAVAILABLE'`. */
  declare readonly code: 'UNAVAILABLE'

  constructor(lockName: string | undefined, message: string, options?: { cause?: unknown }) {
    super('UNAVAILABLE', lockName, message, options)
  }
}

/** The client was closed before or during the operation. */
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
 * A backend could not execute a command. `cause` is the driver's error. The constructor deletes the
 * fields of `cause` that echo the command, to keep owner tokens out of logs.
 *
 * @example
 * ```ts
 * import { BackendError } from 'holdfast/backend'
 *
 * function toBackendError(cause: unknown): BackendError {
 *   return new BackendError('UNAVAILABLE', 'the connection was closed', { cause })
 * }
 * ```
 */
export class BackendError extends HoldfastError {
  override readonly name: string = 'BackendError'
  /** The kind of failure, which determines whether the client retries. */
  declare readonly code: BackendErrorCode

  /** Creates the error with which a custom backend or store rejects a command. */
  constructor(code: BackendErrorCode, message: string, options?: { cause?: unknown }) {
    super(code, undefined, message, options)
    const cause: object = Object(options?.cause)
    for (const key of SENSITIVE_ERROR_FIELDS) Reflect.deleteProperty(cause, key)
  }
}

/**
 * The `code` of a {@link BackendError}. {@link HoldfastErrorCode} explains each one.
 *
 * `UNAVAILABLE`, `NOT_REPLICATED` and `STORE_FULL` are transient, so the client retries. `UNKNOWN`
 * fails a new request, but is retried for one that is already queued. The others are permanent.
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

/** An argument has the wrong type or format. This is a `TypeError`, not a `HoldfastError`. */
export class ArgumentTypeError extends TypeError {
  override readonly name = 'ArgumentTypeError'
  /** Always `'INVALID_ARGUMENT'`. */
  readonly code = 'INVALID_ARGUMENT'
}

/** An argument is out of range. This is a `RangeError`, not a `HoldfastError`. */
export class ArgumentRangeError extends RangeError {
  override readonly name = 'ArgumentRangeError'
  /** Always `'INVALID_ARGUMENT'`. */
  readonly code = 'INVALID_ARGUMENT'
}

/** The union of holdfast's error classes, discriminated by `code`. */
export type AnyHoldfastError =
  | BackendError
  | CapacityMismatchError
  | ClosedError
  | ForceReleasedError
  | LeaseLostError
  | LockHeldError
  | ReleaseRequestedError
  | StaleFencingTokenError
  | TermEndedError
  | UnavailableError
  | WaitTimeoutError

/**
 * The `code` of any {@link HoldfastError}. holdfast never causes an unhandled rejection.
 *
 * The call got no lock, so the work has not started, and it is safe to retry. After `UNAVAILABLE`, the
 * server may still have granted, renewed or released a detached lease:
 *
 * - `LOCK_HELD` ({@link LockHeldError}): the lock is busy, and `wait` is 0. Retry, or set `wait`.
 * - `WAIT_TIMEOUT` ({@link WaitTimeoutError}): `wait` elapsed while the lock was busy, or while the
 *   request was queued under overload. Retry, or set a longer `wait`.
 * - `UNAVAILABLE` ({@link UnavailableError}): the server did not respond in time, has no free
 *   connection, or is a replica. Check `cause`, and retry.
 *
 * The work must stop:
 *
 * - `LEASE_LOST` ({@link LeaseLostError}): the lease ended before its release; see
 *   {@link LossReason}. Check how far the work got before retrying.
 * - `STALE_FENCING_TOKEN` ({@link StaleFencingTokenError}): a guard has seen a later holder, and
 *   rejected the access. Check your earlier writes.
 * - `RELEASE_REQUESTED` ({@link ReleaseRequestedError}): an operator stopped a run of a job. The
 *   next call runs the job again.
 * - `RESIGNED` ({@link TermEndedError}): the leader ended its term. This is not a failure.
 * - `STOP_REQUESTED` ({@link TermEndedError}): the campaign was stopped. This is not a failure.
 * - `CLOSED` ({@link ClosedError}): `close()` was called, or the driver client was closed first.
 *   Stop, or call `connect()` again.
 *
 * The call was refused:
 *
 * - `FORCE_RELEASED` ({@link ForceReleasedError}): an operator removed the waiter. Retry only if
 *   that was a mistake.
 * - `CAPACITY_MISMATCH` ({@link CapacityMismatchError}): other clients use the semaphore with
 *   another number of permits. To change the number, use a new name.
 * - `INVALID_ARGUMENT` ({@link ArgumentTypeError}, {@link ArgumentRangeError}): an argument is
 *   invalid. Correct the call. These two are not `HoldfastError`s, so this type omits the code.
 *
 * A transient {@link BackendError}, which the client retries during `wait` before it reports it:
 *
 * - `NOT_REPLICATED`: too few replicas acknowledged the command, so it might not survive a
 *   failover, and a grant does not count. Check the replicas.
 * - `STORE_FULL`: the server is out of memory or disk space. Free some: except on Redis and etcd,
 *   held locks are lost when their TTL expires.
 *
 * Any other {@link BackendError}:
 *
 * - `PERMISSION_DENIED`: authentication or authorization failed. Check the password, and the
 *   permissions on the page of your backend.
 * - `INVALID_CONFIG`: the URL or a server setting is unusable for locks, or the driver is not
 *   installed. The message says what to change.
 * - `INCOMPATIBLE_VERSION`: another client runs a version of holdfast that is too old or too new.
 *   Upgrade in steps.
 * - `STORE_CORRUPT`: other software has overwritten lock data. When the lock has no holder, remove
 *   the document or directory that the message names, or on Redis the keys `holdfast:*NAME}*`.
 * - `STORE_NOT_FOUND`: the directory of `file:` keeps being removed. Stop the process that removes
 *   it, or use another directory.
 * - `STORE_MISMATCH`: the directory of `file:` is shared with processes that use a different clock,
 *   or that disagree on whether it is on a network file system. Give them their own directory.
 * - `UNKNOWN`: the server returned an error that the backend does not recognize. Check `cause`.
 */
export type HoldfastErrorCode =
  | BackendErrorCode
  | 'CAPACITY_MISMATCH'
  | 'FORCE_RELEASED'
  | 'LEASE_LOST'
  | 'LOCK_HELD'
  | 'RELEASE_REQUESTED'
  | 'RESIGNED'
  | 'STALE_FENCING_TOKEN'
  | 'STOP_REQUESTED'
  | 'WAIT_TIMEOUT'

const ERROR_CLASSES = {
  BackendError,
  CapacityMismatchError,
  ClosedError,
  ForceReleasedError,
  LeaseLostError,
  LockHeldError,
  ReleaseRequestedError,
  StaleFencingTokenError,
  TermEndedError,
  UnavailableError,
  WaitTimeoutError,
}

/**
 * Checks whether a value is one of holdfast's errors, and narrows it to a union that its `code`
 * discriminates. Also recognizes errors from other copies of this package.
 *
 * @returns `false` for other values, including argument errors and the errors of
 *   `holdfast/redlock-compat`.
 *
 * @example
 * ```ts
 * import { connect, isHoldfastError } from 'holdfast'
 *
 * try {
 *   await connect().run('report', { wait: '1s' }, () => console.log('reporting'))
 * } catch (error) {
 *   if (!isHoldfastError(error) || error.code !== 'WAIT_TIMEOUT') throw error
 *   console.log(`still held by ${error.holder} after ${error.waitedMs} ms`)
 * }
 * ```
 */
export function isHoldfastError(error: unknown): error is AnyHoldfastError {
  // `instanceof HoldfastError` would also match an application's own subclass, which can reuse an
  // error code without having the fields that TypeScript would infer from it.
  return Object.values(ERROR_CLASSES).some((errorClass) => error instanceof errorClass)
}

brandErrors({ HoldfastError, ...ERROR_CLASSES })
