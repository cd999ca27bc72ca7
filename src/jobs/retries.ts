/** Which attempts count against the option `attempts`, and when the next one is due. */

import { type Attempt, type AttemptRecord, getOriginalAt, type RetryLimits } from './records.ts'
import type { JobAttempt } from './types.ts'

/** A run may cause its own shutdown, as by failing a liveness probe, and must not loop for ever. */
const MAX_FREE_SHUTDOWNS = 10
/** Keeps a backoff finite. */
const MAX_DOUBLINGS = 60

/** An attempt, with its error if it has failed. */
export type CountedAttempt = Pick<Attempt, 'attempt' | 'shutdowns'> & Pick<JobAttempt, 'error'>

/**
 * Whether a graceful shutdown has interrupted an attempt, so that it costs no attempt and no
 * backoff. A limit of 1 means at most once, so no attempt is free then.
 */
export function isFreeShutdown(attempt: CountedAttempt, limits: RetryLimits | undefined): boolean {
  const { error } = attempt
  const isShutdown = error?.name === 'Interrupted' && error.code === 'CLOSED'
  return isShutdown && limits?.maxAttempts !== 1 && (attempt.shutdowns ?? 0) < MAX_FREE_SHUTDOWNS
}

/** Returns the number of free attempts at an occurrence, up to and including this one. */
export function countFreeShutdowns(
  attempt: CountedAttempt,
  limits: RetryLimits | undefined,
): number {
  if (limits?.maxAttempts === 1) return 0
  return (attempt.shutdowns ?? 0) + Number(isFreeShutdown(attempt, limits))
}

/** Returns the number of the last attempt that the limits allow, unless more shutdowns follow. */
export function getLastAttemptNumber(attempt: CountedAttempt, limits: RetryLimits): number {
  return limits.maxAttempts + countFreeShutdowns(attempt, limits)
}

/** Returns when the attempt after a failed one is due, or `Infinity` if the limits allow none. */
export function getRetryAt(
  failure: CountedAttempt & Pick<AttemptRecord, 'at' | 'scheduledAt' | 'originalAt'>,
  limits: RetryLimits,
  now: number,
): number {
  const { attempt, at } = failure
  const doublings = Math.min(attempt - countFreeShutdowns(failure, limits) - 1, MAX_DOUBLINGS)
  // On etcd, `at` is by the clock of another replica, which may be ahead.
  const dueAt = isFreeShutdown(failure, limits)
    ? Math.min(at, now)
    : at + limits.backoffMs * 2 ** doublings
  const isAllowed =
    attempt < getLastAttemptNumber(failure, limits) &&
    Math.max(dueAt, now) <= getOriginalAt(failure) + limits.startWithinMs
  return isAllowed ? dueAt : Infinity
}
