/**
 * Checks a backend's results against the contract. They come from a server, or from data that other
 * clients wrote. The client uses them in timers and callbacks, where an exception ends the process.
 */

import type { AcquireResult, Op, QueueSnapshot, RequestSnapshot } from '../../contract.ts'
import { BackendError } from '../../errors/errors.ts'

/** Whether `result` has the type that the contract specifies for `op`. */
export function isValidResult(op: Op, result: unknown): boolean {
  if (op === 'inspect') return result === null || isValidSnapshot(result as QueueSnapshot)
  if (op === 'acquire' || op === 'renew') return isValidStatus(op, result as AcquireResult)
  return typeof result === 'boolean'
}

function isValidStatus(op: Op, result: AcquireResult | undefined): boolean {
  switch (result?.status) {
    case 'held':
      return isFencingToken(result.fencingToken) && Number.isFinite(result.ttlMs)
    case 'waiting':
      return (
        isFencingToken(result.fencingToken) &&
        [result.ttlMs, result.ahead, result.retryAfterMs].every(isNumber)
      )
    case 'rejected':
      return op === 'acquire' && isNumber(result.retryAfterMs) && isText(result.holderMetadata)
    default:
      return result?.status === 'not-found'
  }
}

export function isValidSnapshot(snapshot: QueueSnapshot | undefined): boolean {
  return (
    typeof snapshot?.name === 'string' &&
    [snapshot.capacity, snapshot.nowMs ?? 0].every(isNumber) &&
    Array.isArray(snapshot.fencingTokens ?? []) &&
    [snapshot.holders, snapshot.waiters].every(
      (requests) => Array.isArray(requests) && requests.every(isValidRequest),
    )
  )
}

function isValidRequest(request: RequestSnapshot): boolean {
  const { fencingToken, weight, ageMs, heldMs = 0, remainingMs, metadata } = request
  return (
    isFencingToken(fencingToken) &&
    [weight, ageMs, heldMs, remainingMs].every(isNumber) &&
    isText(metadata)
  )
}

function isFencingToken(value: number): boolean {
  return Number.isSafeInteger(value) && value > 0
}

function isNumber(value: unknown): boolean {
  return typeof value === 'number' && !Number.isNaN(value)
}

function isText(value: unknown = ''): boolean {
  return typeof value === 'string'
}

export function createInvalidResultError(kind: string, subject: string): BackendError {
  return new BackendError(
    'UNKNOWN',
    `${kind}: the reply to ${subject} is invalid; check that the URL points to a supported server, and that no other program changes holdfast's data`,
  )
}
