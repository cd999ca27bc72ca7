import type { HeldResult, WaitingResult } from '../../../contract.ts'
import type { LeaseInstant } from '../../../runtime/instant.ts'
import type { WatchedRequest } from '../notifications/notifications.ts'
import type { EtcdLease } from '../queue/leases.ts'
import { getMsUntilEarliestExpiry, type Position, type StoredRequest } from '../queue/records.ts'

/** The in-memory state of a request that this backend owns. */
export interface LocalRequest extends WatchedRequest {
  readonly ownerToken: string
  readonly ownerId: string
  key: Buffer
  /**
   * The ID in `key`, while this request may return it to the pool. Not set if the key may have been
   * written without this backend's knowledge: by another backend, or by a write without a reply.
   */
  keyId?: string | undefined
  /** The etcd lease of the request's key. Set when the acquire transaction is acknowledged. */
  lease?: EtcdLease | undefined
  /** The unpooled lease of a write without a reply. It may last for months, so it is revoked. */
  leaseToRevoke?: EtcdLease | undefined
  /** Whether a transaction that puts its key has been sent. */
  mayBeWritten?: boolean
  /** 0 until the acquire transaction has been acknowledged. */
  createRevision: number
  fencingToken: number
  isHolder: boolean
  /** The number of requests ahead of a waiter when they were last counted. */
  ahead: number
  /** The number of keys in its queue at its last poll. */
  queueLength?: number
  /** Whether this backend has dropped the request. Only a detached holder then still has a key. */
  isEnded: boolean
  readonly isDetached: boolean
  /**
   * Set if this object stands for a detached holder during one command: its key as that command has
   * read it. Other backends can change the key, so the next command reads it again.
   */
  readonly detachedHolder?: StoredRequest
  /**
   * A write that is conditional on this mod revision may be in flight: a move to another lease, or
   * the undo of an append. While the key still has this revision, a keep-alive is no safe renewal,
   * and the holder has to write the key.
   */
  contestedModRevision?: number
  /**
   * No result has promised the holder a lease beyond this time. The key must not move to a lease
   * that expires sooner.
   */
  promisedUntil: LeaseInstant
}

export function toHeldResult({ key, fencingToken }: LocalRequest, ttlMs: number): HeldResult {
  return { status: 'held', fencingToken, ttlMs, key: key.toString() }
}

/**
 * Builds a `waiting` result. For the first waiter, `retryAfterMs` is the time until a holder may
 * expire. Waiters further back only need to poll within their own TTL.
 */
export function toWaitingResult(
  { stored: { fencingToken }, ahead, holders }: Omit<Position, 'isGranted'>,
  ttlMs: number,
  wallMs: number,
): WaitingResult {
  const retryAfterMs = holders.length > 0 ? getMsUntilEarliestExpiry(holders, wallMs) : ttlMs
  return { status: 'waiting', fencingToken, ahead, ttlMs, retryAfterMs }
}
