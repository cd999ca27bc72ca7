/**
 * Decodes the replies of a server-side queue implementation (a Redis script or a SQL function) into
 * command results. Durations in replies are microseconds.
 */

import { throwUnknownCommand } from '../command.ts'
import type { Command, QueueSnapshot, AcquireResult } from '../contract.ts'
import { BackendError } from '../errors/errors.ts'

/** A number in a reply. Some drivers are configured to return numbers as strings. */
export type Numeric = number | string

type StatusReply =
  | readonly ['held', fencingToken: Numeric, ttl: Numeric]
  | readonly [
      'waiting',
      fencingToken: Numeric,
      ttl: Numeric,
      ahead: Numeric,
      retryAfter: Numeric,
      predecessor?: Numeric,
    ]
  | readonly [
      'rejected',
      reason: 'busy' | 'capacity-mismatch',
      retryAfter: Numeric,
      capacity: Numeric,
      holderMetadata: string,
    ]
  | readonly ['not-found', forceReleased: Numeric, passedOver?: Numeric]

/** Decodes the server's reply to a command into the command's result. */
export function decodeCommandReply(command: Command, rawReply: unknown): unknown {
  switch (command.op) {
    case 'acquire':
    case 'renew':
      return decodeStatus(rawReply)
    case 'inspect':
      return decodeSnapshot(command.name, rawReply as InspectReply)
    case 'release':
    case 'forceRelease':
      return decodeBoolean(rawReply)
    default:
      return throwUnknownCommand(command)
  }
}

function decodeStatus(rawReply: unknown): AcquireResult {
  const reply = rawReply as StatusReply
  switch (reply[0]) {
    case 'held':
      return { status: 'held', fencingToken: Number(reply[1]), ttlMs: toMillis(reply[2]) }
    case 'waiting': {
      const [, fencingToken, ttl, ahead, retryAfter, predecessor] = reply
      return {
        status: 'waiting',
        fencingToken: Number(fencingToken),
        ttlMs: toMillis(ttl),
        ahead: Number(ahead),
        retryAfterMs: toMillis(retryAfter),
        ...(predecessor !== undefined && { predecessor: Number(predecessor) }),
      }
    }
    case 'rejected': {
      const [, reason, retryAfter, , holderMetadata] = reply
      return {
        status: 'rejected',
        reason,
        retryAfterMs: toMillis(retryAfter),
        ...(holderMetadata === '' ? {} : { holderMetadata }),
      }
    }
    case 'not-found':
      if (decodeBoolean(reply[1])) return { status: 'not-found', forceReleased: true }
      return decodeBoolean(reply[2])
        ? { status: 'not-found', passedOver: true }
        : { status: 'not-found' }
    default:
      throw createUnknownReplyError(reply)
  }
}

/** The polling interval of a waiter that receives no events, per request ahead of it. */
const POLL_MS_PER_POSITION = 50

/** Shortens a waiter's `retryAfterMs` for a client that receives no events and has to poll. */
export function capRetryAfterForPolling<S extends AcquireResult>(result: S): S {
  if (result.status !== 'waiting') return result
  return {
    ...result,
    retryAfterMs: Math.min(result.retryAfterMs, POLL_MS_PER_POSITION * result.ahead),
  }
}

type InspectReply = readonly [
  capacity: Numeric,
  holders: Numeric,
  entries: readonly InspectReplyEntry[],
  /** The total number of entries in the queue, if `entries` may be truncated. */
  count?: Numeric,
  now?: Numeric,
]
type InspectReplyEntry = readonly [
  fencingToken: Numeric,
  weight: Numeric,
  age: Numeric,
  held: Numeric,
  ttl: Numeric,
  retained: Numeric,
  metadata: string,
]

function decodeSnapshot(
  name: string,
  [capacity, holders, entries, count = 0, now]: InspectReply,
): QueueSnapshot | null {
  if (entries.length === 0) return null
  const snapshots = entries.map(([fencingToken, weight, age, held, ttl, retained, metadata]) => ({
    fencingToken: Number(fencingToken),
    weight: Number(weight),
    ageMs: toMillis(age),
    remainingMs: toMillis(ttl),
    retained: decodeBoolean(retained),
    ...(Number(held) < 0 ? {} : { heldMs: toMillis(held) }),
    ...(metadata === '' ? {} : { metadata }),
  }))
  return {
    name,
    capacity: Number(capacity),
    holders: snapshots.slice(0, Number(holders)),
    waiters: snapshots.slice(Number(holders)),
    ...(now === undefined ? {} : { nowMs: toMillis(now) }),
    ...(Number(count) > snapshots.length
      ? { omittedWaiters: Number(count) - snapshots.length }
      : {}),
  }
}

function toMillis(microseconds: Numeric): number {
  return Number(microseconds) / 1000
}

/** Converts milliseconds to microseconds. Rounds up, so that no lease is shorter than requested. */
export function toMicros(ms: number): number {
  return Math.ceil(ms * 1000)
}

/** Decodes a 0 or 1 flag, such as whether `release` found the request. */
function decodeBoolean(reply: unknown): boolean {
  if (typeof reply === 'object') throw createUnknownReplyError(reply)
  return Number(reply) === 1
}

function createUnknownReplyError(reply: unknown): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    `unrecognized reply from the server: ${JSON.stringify(reply).slice(0, 80)}; check that the URL points to a supported server`,
  )
}
