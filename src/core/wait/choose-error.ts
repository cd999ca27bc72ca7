/**
 * Chooses the error of a caller whose time has run out: is the lock busy, or the server
 * unavailable? Errors with only one explanation, such as an abort or a refused try, are thrown
 * where they occur.
 *
 * Callers skip work on `LOCK_BUSY`, so it needs an answer from the server: see
 * `WaitingCall.isContended`. Without one, in a known outage, or in the lock delay, the error is
 * `UNAVAILABLE`.
 */

import { isServerError, isTimeout } from '../../errors/backoff.ts'
import { getErrorMessage } from '../../errors/error-info.ts'
import { type HoldfastError, LockBusyError, UnavailableError } from '../../errors/errors.ts'
import { formatCount, formatDuration } from '../../util/format.ts'
import type { ServerLoad } from '../dispatch/dispatcher.ts'
import { DATA_LOSS_GRACE_MS } from '../lease/data-loss-monitor.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { LOCK_DELAY_CAUSE } from './lock-delay.ts'

/** What is known about a caller when it gives up. */
export interface FailedWait {
  readonly waitedMs: number
  /** See `WaitingCall.isContended`. */
  readonly isContended: boolean
  /** Whether a confirmed lock delay is in force, in which a holder may be one that never starts. */
  readonly isDelayed?: boolean
  /** Whether the server has just lost the queue, so that its waiters give the holder time to stop. */
  readonly isAfterDataLoss?: boolean
  readonly load: ServerLoad
  /** Set if the server has not executed the caller's latest commands. */
  readonly outage?: OutageSummary | undefined
  readonly blockers?: Blockers | undefined
  /** Whether its request or its grant has expired, or replies are so slow that a grant would. */
  readonly hasExpired?: boolean
}

export interface OutageSummary {
  readonly backendKind: string
  /** The last error, or `undefined` if the commands only timed out. */
  readonly cause: unknown
  /** See `ClientOutage.timeoutDetail`. */
  readonly timeoutDetail?: string | undefined
  readonly durationMs: number
  /** How long a command may go without progress. */
  readonly requestTimeoutMs: number
}

/** What a queued caller was waiting for. */
export interface Blockers {
  /** The number of holders and waiters ahead of the caller. */
  readonly ahead: number | undefined
  /** A description of the holder, if known. */
  readonly holder: string | undefined
  /** Sentences that name the cause of a timeout and its remedy, if the cause is known. */
  readonly advice?: string | undefined
  /** A sentence that says when the holder's lease expires. */
  readonly expiryHint?: string | undefined
  /** Sentences that explain that the caller waits for itself. */
  readonly selfDeadlock?: string | undefined
}

type CallerOptions = Pick<ResolvedOptions, 'name' | 'waitMs' | 'hasExplicitTimeout' | 'ttlMs'>

/** Returns the error for a caller that gives up. A pure function. */
export function chooseError(options: CallerOptions, wait: FailedWait): HoldfastError {
  const { name, ttlMs } = options
  const { outage, waitedMs } = wait
  if (outage && !isNormalSilence(outage)) return chooseOutageError(options, outage)
  if (wait.isDelayed) return createLockDelayError(name, wait.load.backendKind)
  if (wait.isAfterDataLoss) return createDataLossError(name, wait.load.backendKind)
  // Without a reply to the latest command, the caller's place in the queue may be stale.
  if (wait.isContended) return new LockBusyError(name, { ...(!outage && wait.blockers), waitedMs })
  const problem = wait.hasExpired
    ? `connecting and waiting for the reply used up the ttl of ${formatDuration(ttlMs)}; use a longer ttl or wait`
    : describeDelay(wait)
  return new UnavailableError(name, `"${name}": ${problem}`)
}

export function createLockDelayError(name: string, backendKind: string): UnavailableError {
  return createRetryLaterError(name, backendKind, LOCK_DELAY_CAUSE)
}

export function createDataLossError(name: string, backendKind: string): UnavailableError {
  const problem = `has lost the queue of this lock, so its waiters give the last holder ${formatDuration(DATA_LOSS_GRACE_MS)} to stop`
  return createRetryLaterError(name, backendKind, problem)
}

function createRetryLaterError(
  name: string,
  backendKind: string,
  problem: string,
): UnavailableError {
  const outage = describeOutage(backendKind, problem, undefined)
  return new UnavailableError(name, `"${name}": ${outage}. Try again, or allow a longer wait`)
}

/**
 * Describes a `wait` that has ended before the server said anything about the lock. Like HikariCP's
 * timeout, it has the counts, which tell a backlog in this client from a slow server.
 */
function describeDelay({ waitedMs, load }: FailedWait): string {
  const { backendKind, silentMs, latencyMs, inFlightCount, queuedCount } = load
  const within = `within ${formatDuration(waitedMs)}`
  const reply =
    silentMs === Infinity
      ? 'no reply yet'
      : `last reply ${formatDuration(silentMs)} ago, recent latency ${formatDuration(latencyMs)}`
  const facts = `(commands in flight: ${formatCount(inFlightCount)}, queued: ${formatCount(queuedCount)}, ${reply})`
  // A slow server has replied during the wait, or its recent latency explains the silence.
  const isSlow = silentMs < Math.max(waitedMs / 2, 2 * latencyMs)
  return isSlow
    ? `the server (${backendKind}) is slow: it answers other requests, but not this one ${within} ${facts}. It is unknown whether the lock is free. Allow a longer wait, or see docs/edge-cases.md#slow-servers`
    : `the server (${backendKind}) did not respond ${within} ${facts}${load.timeoutDetail}`
}

/** Whether the wait has merely ended while a command was pending, as it can on a healthy server. */
function isNormalSilence({ cause, durationMs, requestTimeoutMs }: OutageSummary): boolean {
  return cause === undefined && durationMs < requestTimeoutMs
}

function chooseOutageError(
  { name, waitMs, hasExplicitTimeout }: CallerOptions,
  { backendKind, cause, durationMs, timeoutDetail = '' }: OutageSummary,
): HoldfastError {
  if (isServerError(cause)) return cause
  const duration = formatDuration(durationMs)
  const unavailable = durationMs < 1000 ? 'is unavailable' : `has been unavailable for ${duration}`
  const problem = isSilence(cause)
    ? `did not respond within ${duration}${timeoutDetail}`
    : unavailable
  const advice =
    waitMs > 0 && !hasExplicitTimeout
      ? '. Check the server and its address. To retry during an outage, set wait'
      : ''
  const message = `"${name}": ${describeOutage(backendKind, problem, cause)}${advice}`
  return new UnavailableError(name, message, cause === undefined ? undefined : { cause })
}

/** Whether an outage consists only of timeouts. Any other cause may be a reply, as from a replica. */
function isSilence(cause: unknown): boolean {
  return cause === undefined || isTimeout(cause)
}

/** Describes an outage that the caller waits out, or for which other callers wait. */
export function describeCurrentOutage(backendKind: string, cause: unknown): string {
  if (isServerError(cause)) return cause.message
  const problem = isSilence(cause) ? 'is not responding' : 'is unavailable'
  return describeOutage(backendKind, problem, cause)
}

/** Describes an outage, as in `the server (redis) is unavailable: connect ECONNREFUSED`. */
function describeOutage(backendKind: string, problem: string, cause: unknown): string {
  const reason = cause === undefined ? '' : `: ${getErrorMessage(cause)}`
  return `the server (${backendKind}) ${problem}${reason}`
}
