/**
 * The lifecycle of this backend's lock requests, modelled on etcd's own lock recipe. Each request
 * is a key with its own lease.
 *
 * 1. `acquire` puts the key. A holder gets a lease with the full TTL, a waiter a shorter one.
 * 2. `renew` keeps the lease alive and reads the key. A promoted waiter first moves to a lease with
 *    the full TTL. Behind `etcd grpc-proxy`, every renewal moves the key to a new lease (see
 *    `KeepAliveResult`).
 * 3. `release` deletes the key. If the acquire got no reply, it revokes the lease instead, so that
 *    etcd rejects the delayed write. A tombstone key marks a cancelled owner token.
 * 4. If the process crashes, the lease expires and etcd deletes the key.
 */
import type {
  RequestRef,
  LockRequest,
  HeldResult,
  NotFoundResult,
  RejectedResult,
  RenewResult,
  AcquireResult,
  WaitingResult,
} from '../../contract.ts'
import type { LeaseClock } from '../../runtime/lease-clock.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import { sleepFor } from '../../runtime/runtime.ts'
import { isStoreFull } from './errors.ts'
import type { RequestRecord, StoredRequest } from './keys.ts'
import { createFirstInQueueCondition, selectHolders, getRequestKey } from './keys.ts'
import type { EtcdLease, EtcdLeases } from './leases.ts'
import type { WatchedRequest, Notifications, EtcdQueue } from './notifications.ts'
import type { Queues } from './queues.ts'
import { FRONT_READ_LIMIT } from './queues.ts'
import type { MessageInit } from './rpc.ts'

/**
 * How long the first waiter sleeps before it rechecks a holder whose lease is overdue. etcd expires
 * leases up to 500 ms late.
 */
const EXPIRED_HOLDER_RECHECK_MS = 100
/**
 * The number of renewals that may sleep at the same time. Each occupies a slot of the client's
 * window, and a crashed process can leave thousands of overdue leases. Further waiters poll.
 */
const MAX_SLEEPING_RENEWALS = 4
/** The polling interval of those waiters. Their watch normally reports the expiry sooner. */
const OVERDUE_POLL_MS = 500

const NOT_FOUND = { status: 'not-found' } as const
const CANCELLED_ACQUIRE_RESULT = { status: 'rejected', reason: 'busy', retryAfterMs: 0 } as const
const EMPTY_QUEUE: EtcdQueue = { requests: [], revision: 0 }

/** The in-memory state of a request that this backend owns. */
interface LocalRequest extends WatchedRequest {
  /** The etcd lease of the request's key. Set when the acquire transaction is sent. */
  lease?: EtcdLease | undefined
  /** 0 until the acquire transaction has been acknowledged. */
  fencingToken: number
  isHolder: boolean
  isEnded: boolean
  /**
   * The mod revision that the latest transaction to move the key to another lease was conditional
   * on. While the key still has this revision, that transaction may be in flight and may yet
   * replace the current lease, so a keep-alive of the current lease is not a safe renewal.
   */
  modRevisionBeforeLeaseChange?: number
}

/** Serializes the acquires for one lock. Each starts from the queue that its predecessor read. */
interface AcquireChain {
  lastAcquire: Promise<unknown> | undefined
  lastKnownQueue: EtcdQueue
}

interface LocalRequestsDependencies {
  readonly queues: Queues
  readonly leases: EtcdLeases
  readonly notifications: Notifications
  readonly clock: LeaseClock
  readonly runtime: Runtime
}

export class LocalRequests {
  readonly #dependencies: LocalRequestsDependencies
  /** The requests that this backend owns, by etcd key. */
  readonly #requestsByKey = new Map<string, LocalRequest>()
  /** The acquires in flight, by lock name. */
  readonly #acquireChains = new Map<string, AcquireChain>()
  #sleepingRenewalCount = 0

  constructor(dependencies: LocalRequestsDependencies) {
    this.#dependencies = dependencies
  }

  acquire(request: LockRequest): Promise<AcquireResult> {
    const { name } = request
    const key = getRequestKey(request)
    const local = this.#requestsByKey.get(key.toString()) ?? {
      name,
      key,
      fencingToken: 0,
      isHolder: false,
      isEnded: false,
    }
    this.#requestsByKey.set(key.toString(), local)
    // Acquires for the same lock run one at a time. A blocking acquire behind another one will
    // probably become a waiter, so prefetch a waiter's lease while it awaits its turn.
    if (request.blocking && this.#acquireChains.has(name))
      this.#dependencies.leases.prefetch(request.claimTimeoutMs ?? request.waiterTtlMs)
    const chain = this.#acquireChains.get(name) ?? {
      lastAcquire: undefined,
      lastKnownQueue: EMPTY_QUEUE,
    }
    this.#acquireChains.set(name, chain)
    const result = Promise.allSettled([chain.lastAcquire]).then(() =>
      this.#acquire(local, request, chain),
    )
    chain.lastAcquire = result
    const removeIfLast = (): void => {
      if (chain.lastAcquire === result) this.#acquireChains.delete(name)
    }
    result.then(removeIfLast, removeIfLast)
    return result
  }

  async renew(ref: RequestRef, ttlMs: number): Promise<RenewResult> {
    const { clock, leases, notifications, queues } = this.#dependencies
    const startedAt = clock.now()
    const local = await this.#findOrLoadRequest(ref)
    if (!local?.lease) return this.#forgetAndReadNotFoundResult(ref, local)
    if (local.lastState === 'deleted') {
      const notFound = await this.#confirmLossOrResync(ref, local)
      if (notFound) return notFound
    }
    const cached =
      local.snapshotAtQueueFront && !local.isHolder
        ? findOwnedRequest(ref, [local.snapshotAtQueueFront])
        : undefined
    local.snapshotAtQueueFront = undefined
    if (cached?.lease === local.lease.id && (await this.#promoteIfFirst(local, cached, ttlMs)))
      return local.isEnded
        ? NOT_FOUND
        : toHeldResult(
            local,
            local.fencingToken,
            Math.min(ttlMs, local.lease.validUntil - startedAt),
          )
    // A holder only reads its own key, because it holds the lock for as long as that key exists.
    const read = (): Promise<EtcdQueue> =>
      local.isHolder
        ? queues.readRequest(local.key)
        : queues.readFrontAndOwnRequest(ref.name, local.key)
    const [keepAlive, { requests }] = await Promise.all([leases.keepAlive(local.lease), read()])
    const stored = findOwnedRequest(ref, requests)
    if (stored && stored.lease !== local.lease.id) {
      local.lease = await leases.adopt(stored)
      return this.renew(ref, ttlMs)
    }
    if (!stored || keepAlive === 'expired') return this.#forgetAndReadNotFoundResult(ref, local)
    const ahead = requests.indexOf(stored)
    const holders = selectHolders(requests)
    if (keepAlive === 'unsupported' && ahead >= holders.length) {
      const lease = await leases.grant(stored.record.leaseTtlMs)
      if (!(await this.#attachKeyToLease(local, stored, lease))) return this.renew(ref, ttlMs)
    }
    const remainingMs = Math.min(stored.record.leaseTtlMs, local.lease.validUntil - startedAt)
    const waiting = this.#toWaitingResult(stored.fencingToken, ahead, requests, remainingMs)
    if (ahead > holders.length)
      return ahead === FRONT_READ_LIMIT
        ? { ...waiting, ahead: Math.max(ahead, notifications.countAhead(local)) }
        : waiting
    if (ahead === holders.length) {
      if ((await leases.readRemainingMs(holders[0]!)) > 0) return waiting
      notifications.reportContention(ref.name)
      // The first holder's lease has run out, but etcd has not deleted its key yet. Check again
      // shortly, because the lock is about to become free.
      return this.#renewAfterHolderExpiry(ref, ttlMs, waiting)
    }
    const isPromotion = stored.record.heldAt === undefined
    const needsNewLease =
      keepAlive === 'unsupported' || local.modRevisionBeforeLeaseChange === stored.modRevision
    if (isPromotion || needsNewLease || local.lease.ttlMs < ttlMs) {
      // A promoted waiter is about to start its work, and needs a lease with the full TTL.
      try {
        if (!(await this.#moveHolderToNewLease(local, stored, ttlMs)))
          return await this.renew(ref, ttlMs)
      } catch (error) {
        // etcd is out of space and rejected the write that promotes the waiter. Report `waiting`,
        // so that the waiter keeps its position until there is space again.
        if (isStoreFull(error) && isPromotion) return waiting
        throw error
      }
      if (local.isEnded) return NOT_FOUND
    }
    local.isHolder = true
    return toHeldResult(
      local,
      stored.fencingToken,
      Math.min(ttlMs, local.lease.validUntil - startedAt),
    )
  }

  async release(ref: RequestRef, retainMs: number): Promise<boolean> {
    const { leases, queues, runtime } = this.#dependencies
    const local = await this.#findOrLoadRequest(ref)
    if (!local) return false
    if (local.fencingToken === 0) return this.#cancelUnacknowledgedAcquire(local)
    if (retainMs > 0) {
      const { requests } = await queues.read(ref.name)
      const stored = requests.find(({ key }) => key.equals(local.key))
      // This is a retry: an earlier release was applied, but its reply was lost.
      if (stored?.record.retainedUntil !== undefined) {
        this.#forget(local)
        return true
      }
      if (stored && selectHolders(requests).includes(stored)) {
        // The lock stays retained until `retainedUntil`, which readers of the queue enforce. The
        // lease only garbage-collects the key afterwards, so its TTL can exceed `retainMs`.
        const lease = await leases.takePooledOrGrant(2 * retainMs)
        const retainedUntil = runtime.wallMs() + retainMs
        if (
          !(await queues.updateRequestIfUnchanged(
            stored,
            { retainedUntil, leaseTtlMs: retainMs },
            lease,
          ))
        )
          return this.release(ref, retainMs)
        this.#forget(local, local.lease)
        return true
      }
    }
    const existed = await queues.deleteRequest(local.key)
    this.#forget(local, existed ? local.lease : undefined)
    return existed
  }

  async #renewAfterHolderExpiry(
    ref: RequestRef,
    ttlMs: number,
    waiting: WaitingResult,
  ): Promise<RenewResult> {
    if (this.#sleepingRenewalCount >= MAX_SLEEPING_RENEWALS)
      return { ...waiting, retryAfterMs: Math.min(waiting.retryAfterMs, OVERDUE_POLL_MS) }
    this.#sleepingRenewalCount += 1
    try {
      await sleepFor(this.#dependencies.runtime, EXPIRED_HOLDER_RECHECK_MS)
    } finally {
      this.#sleepingRenewalCount -= 1
    }
    return this.renew(ref, ttlMs)
  }

  async #acquire(
    local: LocalRequest,
    request: LockRequest,
    chain: AcquireChain,
  ): Promise<AcquireResult> {
    const { clock, leases, notifications, queues, runtime } = this.#dependencies
    const startedAt = clock.now()
    // Idempotent retry: the request is already queued.
    if (local.fencingToken !== 0) return this.renew(request, request.ttlMs)
    // An earlier acquire attempt got no reply. Revoke its lease, so that its write cannot be
    // applied after this attempt. If that write has already queued the request, the caller never
    // learned its position, so deleting the key is safe.
    if (local.lease) await leases.revoke(local.lease)
    // Assume an empty queue without reading it, unless the lock is watched and has a cached queue.
    const cached = notifications.getCachedQueue(request.name)
    // The cached queue may be wrong, so pair it with revision 0. The acquire transaction then
    // grants the lock only if the queue in etcd is empty.
    let expected = cached ? { requests: cached, revision: 0 } : chain.lastKnownQueue
    for (let isFreshRead = false; !local.isEnded; isFreshRead = true) {
      const rejection = getRejection(request, expected.requests, runtime.wallMs())
      if (rejection && isFreshRead) {
        this.#forget(local)
        return rejection
      }
      const outcome = rejection
        ? await queues.read(request.name)
        : await this.#tryEnqueue(local, request, expected, startedAt)
      if ('status' in outcome) return outcome
      expected = chain.lastKnownQueue = outcome
    }
    return CANCELLED_ACQUIRE_RESULT
  }

  /**
   * Tries once to append a request to its queue.
   *
   * @param expected - The last known state of the queue.
   * @returns The result, or the queue with which to try again.
   */
  async #tryEnqueue(
    local: LocalRequest,
    request: LockRequest,
    expected: EtcdQueue,
    startedAt: number,
  ): Promise<HeldResult | WaitingResult | NotFoundResult | EtcdQueue> {
    const { leases, notifications, queues, runtime } = this.#dependencies
    const { name, ownerToken, weight, capacity, metadata } = request
    const isHolder = wouldHold(request, expected.requests)
    // A waiter gets a short lease, because a crashed waiter that reaches the front blocks the queue
    // until its lease expires.
    const leaseTtlMs = isHolder ? request.ttlMs : (request.claimTimeoutMs ?? request.waiterTtlMs)
    const lease = await leases.takePooledOrGrant(leaseTtlMs)
    if (local.isEnded) {
      leases.returnToPool(lease)
      return expected
    }
    // From here on, cancelling the request revokes this lease.
    local.lease = lease
    const enqueuedAt = runtime.wallMs()
    const heldAt = isHolder ? enqueuedAt : undefined
    const outcome = await queues.tryAppendRequest(
      name,
      { ownerToken, weight, capacity, heldAt, leaseTtlMs, enqueuedAt, metadata },
      expected,
      lease,
    )
    if (local.isEnded) return expected
    if (outcome && 'fencingToken' in outcome) {
      const { fencingToken, ahead } = outcome
      Object.assign(local, { fencingToken, isHolder })
      const ttlMs = Math.min(leaseTtlMs, lease.validUntil - startedAt)
      if (isHolder) notifications.scheduleHolderWatch(local)
      else notifications.watch(local)
      return isHolder
        ? toHeldResult(local, fencingToken, ttlMs)
        : this.#toWaitingResult(fencingToken, ahead, expected.requests, ttlMs)
    }
    local.lease = undefined
    // The lease has expired. The caller retries with a new one.
    if (!outcome) return expected
    leases.returnToPool(lease)
    if ('status' in outcome) this.#forget(local)
    return outcome
  }

  /**
   * Builds a `waiting` result. For the first waiter, `retryAfterMs` is the time until a holder may
   * expire. Waiters further back only need to poll within their own TTL.
   */
  #toWaitingResult(
    fencingToken: number,
    ahead: number,
    requests: readonly StoredRequest[],
    ttlMs: number,
  ): WaitingResult {
    const holders = selectHolders(requests)
    const retryAfterMs =
      ahead === holders.length
        ? getMsUntilEarliestExpiry(holders, this.#dependencies.runtime.wallMs())
        : ttlMs
    return { status: 'waiting', fencingToken, ahead, ttlMs, retryAfterMs }
  }

  /** Finds the local state of a request, or rebuilds it from etcd if another backend queued it. */
  async #findOrLoadRequest(ref: RequestRef): Promise<LocalRequest | undefined> {
    const { leases, queues } = this.#dependencies
    const key = getRequestKey(ref)
    const known = this.#requestsByKey.get(key.toString())
    const stored = known ? undefined : findOwnedRequest(ref, (await queues.read(ref.name)).requests)
    if (!stored) return known
    const { fencingToken, record } = stored
    const lease = await leases.adopt(stored)
    const local = {
      name: ref.name,
      key,
      fencingToken,
      lease,
      isHolder: record.heldAt !== undefined,
      isEnded: false,
    }
    this.#requestsByKey.set(key.toString(), local)
    return local
  }

  /**
   * Checks a deletion that the watch reported against a linearizable read.
   *
   * @returns `undefined` if the key still exists
   */
  async #confirmLossOrResync(
    ref: RequestRef,
    local: LocalRequest,
  ): Promise<NotFoundResult | undefined> {
    const { notifications, queues } = this.#dependencies
    // Read the key and its tombstone in parallel, so that a holder that has really lost the lock
    // learns of it, and of the reason, after one round trip.
    const [{ requests }, notFound] = await Promise.all([
      queues.readRequest(local.key),
      queues.readNotFoundResult(ref.ownerToken),
    ])
    if (!findOwnedRequest(ref, requests)) {
      this.#forget(local)
      return notFound
    }
    local.lastState = local.isHolder ? 'held' : 'waiting'
    if (!local.isEnded) notifications.rebuildCacheAndRewatch(local)
    return undefined
  }

  /**
   * Fast path of a handoff: promotes a waiter without reading the queue. `cached` may be wrong, so
   * etcd checks in the same transaction that the key is unchanged and first in its queue.
   *
   * @returns `false` if the caller has to read the queue
   */
  async #promoteIfFirst(
    local: LocalRequest,
    cached: StoredRequest,
    ttlMs: number,
  ): Promise<boolean> {
    const conditions = [createFirstInQueueCondition(local)]
    try {
      if (!(await this.#moveHolderToNewLease(local, cached, ttlMs, conditions))) return false
    } catch (error) {
      // etcd is out of space. The caller falls back to reading the queue, which keeps the waiter's
      // lease alive until there is space again.
      if (isStoreFull(error)) return false
      throw error
    }
    local.isHolder = true
    return true
  }

  /**
   * Moves a holder to a new lease with a TTL of at least `ttlMs`.
   *
   * @returns `false` if the key has changed since it was read, or a condition is false
   */
  async #moveHolderToNewLease(
    local: LocalRequest,
    stored: StoredRequest,
    ttlMs: number,
    conditions?: readonly MessageInit<'Compare'>[],
  ): Promise<boolean> {
    const { leases, runtime } = this.#dependencies
    const isPromotion = stored.record.heldAt === undefined
    // A renewal must never shorten a holder's lease, so it cannot use a pooled or a shorter one.
    const leaseTtlMs = isPromotion ? ttlMs : Math.max(ttlMs, stored.record.leaseTtlMs)
    const lease = await (isPromotion
      ? leases.takePooledOrGrant(leaseTtlMs)
      : leases.grant(leaseTtlMs))
    const heldAt = stored.record.heldAt ?? runtime.wallMs()
    return this.#attachKeyToLease(local, stored, lease, { heldAt, leaseTtlMs }, conditions)
  }

  /**
   * Attaches the key to `lease`, and returns its previous lease to the pool.
   *
   * @returns `false` if the key has changed since it was read, or a condition is false
   */
  async #attachKeyToLease(
    local: LocalRequest,
    stored: StoredRequest,
    lease: EtcdLease,
    changes: Partial<RequestRecord> = {},
    conditions?: readonly MessageInit<'Compare'>[],
  ): Promise<boolean> {
    const { leases, queues } = this.#dependencies
    local.modRevisionBeforeLeaseChange = stored.modRevision
    if (!(await queues.updateRequestIfUnchanged(stored, changes, lease, conditions))) return false
    // If the request was released during the write, do not pool its old lease a second time:
    // another request may already be using it.
    if (local.isEnded) return true
    // Pool the current lease only if it is the one that this write detached. A concurrent renewal
    // may have replaced `local.lease` with another lease, which may still be in use.
    if (local.lease?.id === stored.lease) leases.returnToPool(local.lease)
    local.lease = lease
    return true
  }

  /**
   * Cancels a request whose acquire got no reply. Revoking the lease deletes the key if it exists,
   * and makes etcd reject the write if it is still in flight.
   */
  async #cancelUnacknowledgedAcquire(local: LocalRequest): Promise<boolean> {
    local.isEnded = true
    const existed =
      local.lease !== undefined && (await this.#dependencies.leases.revoke(local.lease))
    this.#forget(local)
    return existed
  }

  #forgetAndReadNotFoundResult(
    { ownerToken }: RequestRef,
    local: LocalRequest | undefined,
  ): Promise<NotFoundResult> {
    if (local) this.#forget(local)
    return this.#dependencies.queues.readNotFoundResult(ownerToken)
  }

  /**
   * Drops the local state of a request that no longer exists.
   *
   * @param lease - A lease to return to the pool. It must have no key, and no in-flight write may
   *   attach one.
   */
  #forget(local: LocalRequest, lease?: EtcdLease): void {
    local.isEnded = true
    this.#requestsByKey.delete(local.key.toString())
    this.#dependencies.notifications.unwatch(local)
    if (lease) this.#dependencies.leases.returnToPool(lease)
  }
}

function toHeldResult({ key }: LocalRequest, fencingToken: number, ttlMs: number): HeldResult {
  return { status: 'held', fencingToken, ttlMs, key: key.toString() }
}

/** Whether the request would hold the lock if it were appended to this queue. */
function wouldHold(request: LockRequest, requests: readonly StoredRequest[]): boolean {
  return (
    requests.reduce((sum, { record }) => sum + record.weight, request.weight) <= request.capacity
  )
}

/** Returns the rejection that a request gets from this queue, or `undefined` if it is accepted. */
function getRejection(
  request: LockRequest,
  requests: readonly StoredRequest[],
  wallMs: number,
): RejectedResult | undefined {
  const first = requests[0]
  const last = requests.at(-1)
  if (!first || !last) return undefined
  const holderMetadata = first.record.metadata
  // Take the lock's capacity from the last request. The queue may be stale, and the transaction
  // that appends a waiter verifies only that this last request still exists.
  const { capacity } = last.record
  const isSameCapacity = capacity === request.capacity
  if (isSameCapacity && (request.blocking || wouldHold(request, requests))) return undefined
  const retryAfterMs = getMsUntilEarliestExpiry(selectHolders(requests), wallMs)
  const rejection = {
    status: 'rejected',
    reason: isSameCapacity ? 'busy' : 'capacity-mismatch',
    retryAfterMs,
    capacity,
  } as const
  return holderMetadata === undefined ? rejection : { ...rejection, holderMetadata }
}

/** Finds the request with this owner token. Retained requests have no owner, and never match. */
function findOwnedRequest(
  { ownerToken }: RequestRef,
  requests: readonly StoredRequest[],
): StoredRequest | undefined {
  return requests.find(
    ({ record }) => record.ownerToken === ownerToken && record.retainedUntil === undefined,
  )
}

/** Returns an upper bound for the time until the earliest holder expires, unless it renews. */
function getMsUntilEarliestExpiry(holders: readonly StoredRequest[], wallMs: number): number {
  const remainingMs = holders.map(({ record: { leaseTtlMs, retainedUntil } }) =>
    retainedUntil === undefined ? leaseTtlMs : retainedUntil - wallMs,
  )
  return Math.min(...remainingMs)
}
