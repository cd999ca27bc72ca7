/**
 * The errors. Each has a stable `code`. Expected outcomes are values instead: `tryAcquire` returns
 * `undefined` for a busy lock, and `release` reports a lost lease in its result.
 *
 * A class is public only if it has fields of its own. The others exist for `instanceof` inside
 * holdfast, and users see them as their base class.
 */

import { escapeMessage } from '../util/escape.ts'
import { formatDuration } from '../util/format.ts'
import { toJsonRecord } from '../util/json.ts'
import { brandErrors } from './brand-errors.ts'

/**
 * The base class of all holdfast errors, except those for invalid arguments. To narrow an error by
 * its `code` in TypeScript, use {@link isHoldfastError}.
 *
 * @example
 * ```ts
 * import { HoldfastError, connect } from 'holdfast'
 *
 * try {
 *   await connect().run('report', () => console.log('reporting'))
 * } catch (error) {
 *   if (!(error instanceof HoldfastError)) throw error
 *   console.error(error.code, error.lockName, error.message)
 * }
 * ```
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
    super(escapeMessage(message), options)
    this.code = code
    this.lockName = lockName
  }

  /** Returns the error's fields, without message and stack. Fencing tokens become strings. */
  toJSON(): object {
    return toJsonRecord(this)
  }
}

/**
 * The lock was not granted within `wait`, was not free if `wait` is 0, or already had `maxWaiters`
 * waiters in this client. The work has not started, so it is safe to retry.
 *
 * @example
 * ```ts
 * import { LockBusyError, connect } from 'holdfast'
 *
 * try {
 *   await connect().run('report', { wait: '1s' }, () => console.log('reporting'))
 * } catch (error) {
 *   if (!(error instanceof LockBusyError)) throw error
 *   console.log(`still held by ${error.holder} after ${error.waitedMs} ms`)
 * }
 * ```
 */
export class LockBusyError extends HoldfastError {
  override readonly name = 'LockBusyError'
  /** Always `'LOCK_BUSY'`. */
  declare readonly code: 'LOCK_BUSY'
  /** A description of the holder, if known. */
  readonly holder: string | undefined
  /** How long the caller waited, in milliseconds. It is 0 if the call was refused without a wait. */
  readonly waitedMs: number
  /** The number of holders and waiters still ahead, or `undefined` if the caller was not queued. */
  readonly ahead: number | undefined
  /** The call's `maxWaiters`, if that limit has refused it. Otherwise `undefined`. */
  readonly maxWaiters: number | undefined
  /** Whether the code around the call holds the lock, in which case a retry fails too. */
  readonly isSelfDeadlock: boolean

  constructor(
    lockName: string,
    details: {
      readonly holder?: string | undefined
      readonly waitedMs?: number | undefined
      readonly ahead?: number | undefined
      readonly maxWaiters?: number | undefined
      /** The outage that has filled the queue up to `maxWaiters`. It becomes the `cause`. */
      readonly outage?: HoldfastError | undefined
      /** Sentences that name the cause of a timeout and its remedy, if the cause is known. */
      readonly advice?: string | undefined
      /** A sentence that says when the holder's lease expires. */
      readonly expiryHint?: string | undefined
      /** Sentences that explain that the caller waits for itself. They replace the usual advice. */
      readonly selfDeadlock?: string | undefined
    } = {},
  ) {
    const { holder, waitedMs = 0, ahead, maxWaiters, outage, selfDeadlock } = details
    const [problem, ...advice] = describeBusyLock(details)
    const nextStep = selfDeadlock ?? advice.filter(Boolean).join(' ')
    const options = outage && { cause: outage }
    super('LOCK_BUSY', lockName, `"${lockName}" ${problem}. ${nextStep}`, options)
    this.holder = holder
    this.waitedMs = waitedMs
    this.ahead = ahead
    this.maxWaiters = maxWaiters
    this.isSelfDeadlock = selfDeadlock !== undefined
  }
}

/** Returns the problem of a `LockBusyError`, followed by sentences of advice. */
function describeBusyLock(
  details: NonNullable<ConstructorParameters<typeof LockBusyError>[1]>,
): [problem: string, ...advice: (string | undefined)[]] {
  const { holder, waitedMs = 0, ahead, maxWaiters, outage, advice, expiryHint } = details
  if (maxWaiters !== undefined)
    return [
      `has too many waiters: this client has reached the call's maxWaiters of ${maxWaiters}`,
      outage
        ? `They are waiting for an outage to end: ${outage.message}`
        : 'Try again later, or see docs/production.md#overload.',
    ]
  if (waitedMs === 0)
    return [
      holder === undefined ? 'is busy' : `is held by ${holder}`,
      'To wait for it, set wait.',
      expiryHint,
    ]
  const position = ahead === undefined ? '' : ` (holders and waiters ahead: ${ahead})`
  const held = holder === undefined ? '' : `, and is held by ${holder}`
  return [
    `was not granted within ${formatDuration(waitedMs)}${position}${held}`,
    expiryHint,
    advice ??
      'Either a holder is slow, or there are too many callers. Try again, or see docs/troubleshooting.md#a-lock-is-stuck.',
  ]
}

/** Whether a call with `wait: 0` has found its lock busy, as opposed to one that wanted to wait. */
export function isRefusedTry(error: unknown): error is LockBusyError {
  return error instanceof LockBusyError && error.waitedMs === 0 && error.maxWaiters === undefined
}

/** An operator removed the caller from the queue while it was waiting. */
export class ForceReleasedError extends HoldfastError {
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
 *
 * @example
 * ```ts
 * import { LeaseLostError, connect } from 'holdfast'
 *
 * try {
 *   await connect().run('report', ({ signal }) => fetch('https://example.com', { signal }))
 * } catch (error) {
 *   if (!(error instanceof LeaseLostError)) throw error
 *   console.error(`the report may be incomplete: ${error.reason}`)
 * }
 * ```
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
   * If it had not returned, some of its side effects may still have happened.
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
        ? 'Await all work before the release, or acquire the lock again.'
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
   * @internal
   */
  withOutcome(outcome: { readonly result?: unknown }): LeaseLostError {
    const { lockName = '', reason, fencingToken, cause } = this
    const options = cause === undefined ? outcome : { ...outcome, cause }
    return new LeaseLostError(lockName, reason, fencingToken, this.#detail, options)
  }
}

/**
 * A resource rejected an access, because it has already seen a higher fencing token: that of a later
 * holder, of a replica that locks on another server or in another namespace, or one from before a
 * change of backend or a restore. Nothing was read or written.
 *
 * @example
 * ```ts
 * import { StaleFencingTokenError } from 'holdfast'
 *
 * function logRejectedWrite(error: unknown): void {
 *   if (!(error instanceof StaleFencingTokenError)) throw error
 *   console.warn(`token ${error.fencingToken} is older than ${error.latestToken}`)
 * }
 * ```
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
      `fencing token ${fencingToken} of "${lockName}" was rejected: the resource has already seen token ${latestToken}. Stop, because a later holder may have written. If new holders are rejected too, does some replica lock on another server or in another namespace? If none does, tokens may have decreased after a change of backend or a restore: reset the guard (docs/fencing.md#changing-the-backend).`,
      options,
    )
    this.fencingToken = fencingToken
    this.latestToken = latestToken
  }
}

/**
 * The server did not respond in time, or cannot currently grant locks. `cause` is the last error
 * from the backend, or from the driver of a guard, if any.
 */
export class UnavailableError extends HoldfastError {
  constructor(lockName: string | undefined, message: string, options?: { cause?: unknown }) {
    super('UNAVAILABLE', lockName, message, options)
  }
}

/** The client was closed before or during the operation. */
export class ClosedError extends HoldfastError {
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
 * import { BackendError } from 'holdfast/store'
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

  /** Creates the error with which a custom store rejects a command. */
  constructor(code: BackendErrorCode, message: string, options?: { cause?: unknown }) {
    super(code, undefined, message, options)
    const cause: object = Object(options?.cause)
    for (const key of SENSITIVE_ERROR_FIELDS) Reflect.deleteProperty(cause, key)
  }
}

/** The directory of `file:` was removed while in use. The backend retries once in a new one. */
export class StoreRemovedError extends BackendError {
  constructor(directory: string, options?: { cause?: unknown }) {
    super(
      'INVALID_CONFIG',
      `the lock store ${directory} was removed or moved while in use; check for cleanup jobs that delete it`,
      options,
    )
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
  | 'STORE_FULL'
  | 'STORE_CORRUPT'
  | 'INCOMPATIBLE_VERSION'
  | 'CLOSED'
  | 'UNKNOWN'

/** An argument has the wrong type or format. This is a `TypeError`, not a `HoldfastError`. */
export class ArgumentTypeError extends TypeError {
  /** Always `'INVALID_ARGUMENT'`. */
  readonly code = 'INVALID_ARGUMENT'
}

/** An argument is out of range. This is a `RangeError`, not a `HoldfastError`. */
export class ArgumentRangeError extends RangeError {
  /** Always `'INVALID_ARGUMENT'`. */
  readonly code = 'INVALID_ARGUMENT'
}

/** What {@link isHoldfastError} narrows to: a union of errors that `code` discriminates. */
export type AnyHoldfastError =
  | LockBusyError
  | LeaseLostError
  | StaleFencingTokenError
  | (HoldfastError & {
      readonly code: Exclude<HoldfastErrorCode, 'LOCK_BUSY' | 'LEASE_LOST' | 'STALE_FENCING_TOKEN'>
    })

/**
 * The `code` of any {@link HoldfastError}. holdfast's background work never causes an unhandled
 * rejection.
 *
 * The call got no lock, so the work has not started:
 *
 * - `LOCK_BUSY` ({@link LockBusyError}): the server told this call to wait or, before it answered
 *   this call, a concurrent call of the same client for the same lock. `maxWaiters` refuses a call
 *   with this code too. It is safe to retry. A longer `wait` helps behind a slow holder, but not
 *   under overload.
 * - `UNAVAILABLE`: the server did not respond in time, has no free connection, or is a replica.
 *   Check `cause`, and retry. The server may still have granted, renewed or released a detached
 *   lease. From a guard: it could not reach its database, or its transaction lost the connection.
 *   That call wrote nothing.
 * - `NOT_REPLICATED`: until `wait` ended, too few replicas acknowledged the command, so it might
 *   not survive a failover, and a grant does not count. Check the replicas.
 * - `STORE_FULL`: until `wait` ended, the server was out of memory or disk space. Free some: except
 *   on Redis and etcd, held locks are lost when their TTL expires.
 * - `FORCE_RELEASED`: an operator removed the waiter. Retry only if that was a mistake.
 *
 * The work must stop:
 *
 * - `LEASE_LOST` ({@link LeaseLostError}): the lease ended before its release; see
 *   {@link LossReason}. Check how far the work got before retrying.
 * - `STALE_FENCING_TOKEN` ({@link StaleFencingTokenError}): a guard has seen a higher token, and
 *   rejected the access. Check your earlier writes.
 * - `ROLLED_BACK`: the database rolled back a guarded transaction after an error that its function
 *   caught, which is the `cause`, or the function exceeded its `timeout`. Nothing was written.
 *   Rethrow the error, or retry the transaction.
 * - `STOPPED`: the function under the lock threw, a leader resigned, its campaign was stopped or
 *   replaced, or an operator stopped a run of a job. The lease was still valid. `cause` is the error
 *   of the function or of `onStartedLeading`, or the reason of the `signal` that stopped a campaign.
 * - `CLOSED`: `close()` was called, or the driver client was closed first. Stop, or call
 *   `connect()` again.
 *
 * A retry does not help:
 *
 * - `PERMISSION_DENIED`: authentication or authorization failed. Check the password, and the
 *   permissions on the page of your backend.
 * - `INVALID_CONFIG`: the URL, a server setting or the directory of `file:` is unusable for locks,
 *   or the driver is not installed. The message says what to change.
 * - `INCOMPATIBLE_VERSION`: another client runs a version of holdfast that is too old or too new.
 *   Upgrade in steps.
 * - `JOB_NOT_FOUND`: the server knows no job of that name. Check the name, the `prefix` and the URL.
 * - `STORE_CORRUPT`: lock data is damaged, or other software has overwritten it. When the lock has
 *   no holder, remove the document or directory that the message names, or on Redis the keys
 *   `holdfast:*NAME}*` (after any `lockKeyPrefix`).
 * - `UNKNOWN`: the server returned an error that the backend does not recognize, a backend or
 *   its driver has a bug, or the outcome of a guarded transaction is unknown. Check `cause`.
 * - `INVALID_ARGUMENT`: correct the call. The error is a `TypeError` or a `RangeError`, and not a
 *   `HoldfastError`, so this type omits the code.
 */
export type HoldfastErrorCode =
  | 'LOCK_BUSY'
  | 'UNAVAILABLE'
  | 'NOT_REPLICATED'
  | 'STORE_FULL'
  | 'FORCE_RELEASED'
  | 'LEASE_LOST'
  | 'STALE_FENCING_TOKEN'
  | 'ROLLED_BACK'
  | 'STOPPED'
  | 'CLOSED'
  | 'PERMISSION_DENIED'
  | 'INVALID_CONFIG'
  | 'INCOMPATIBLE_VERSION'
  | 'JOB_NOT_FOUND'
  | 'STORE_CORRUPT'
  | 'UNKNOWN'

const CLASSES_BY_CODE = new Map<HoldfastErrorCode, Function>([
  ['LOCK_BUSY', LockBusyError],
  ['LEASE_LOST', LeaseLostError],
  ['STALE_FENCING_TOKEN', StaleFencingTokenError],
])

/**
 * Checks whether a value is one of holdfast's errors, and narrows it to a union that its `code`
 * discriminates. Also recognizes errors from other copies of this package.
 *
 * @returns `false` for other values, including argument errors.
 *
 * @example
 * ```ts
 * import { connect, isHoldfastError } from 'holdfast'
 *
 * try {
 *   await connect().run('report', { wait: '1s' }, () => console.log('reporting'))
 * } catch (error) {
 *   if (!isHoldfastError(error) || error.code !== 'LOCK_BUSY') throw error
 *   console.log(`still held by ${error.holder} after ${error.waitedMs} ms`)
 * }
 * ```
 */
export function isHoldfastError(error: unknown): error is AnyHoldfastError {
  if (!(error instanceof HoldfastError)) return false
  // An application's own subclass can reuse a code without having the fields that TypeScript would
  // infer from it.
  return error instanceof (CLASSES_BY_CODE.get(error.code) ?? HoldfastError)
}

brandErrors({ HoldfastError, LockBusyError, LeaseLostError, StaleFencingTokenError, BackendError })

// `console.log` and loggers print the name of an error's class, so give each class that users cannot
// import the name of its base class.
for (const errorClass of [
  ArgumentRangeError,
  ArgumentTypeError,
  ClosedError,
  ForceReleasedError,
  StoreRemovedError,
  UnavailableError,
])
  Object.defineProperty(errorClass, 'name', { value: Object.getPrototypeOf(errorClass).name })
