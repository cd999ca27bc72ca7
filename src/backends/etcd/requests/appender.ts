/**
 * Appends this backend's requests to their queues, in call order for each name.
 *
 * A client does not read a queue before it appends. It predicts the outcome from what it knows, and
 * writes a transaction that makes etcd verify the prediction. If the prediction was wrong, the same
 * transaction returns the queue for the next attempt.
 *
 * | Prediction           | Transactions          | What etcd verifies                       |
 * | -------------------- | --------------------- | ---------------------------------------- |
 * | holders              | one for a whole group | no key was created since the known state |
 * | readers of a lock    | one each, concurrent  | the queue contains only readers          |
 * | a waiter             | one                   | the queue has the same capacity          |
 *
 * The readers of a lock cannot share a transaction, because each needs a revision of its own as its
 * fencing token.
 */
import type { AcquireResult, LockRequest, RejectedResult, RenewResult } from '../../../contract.ts'
import type { LeaseInstant } from '../../../runtime/instant.ts'
import { addMs, DISTANT_PAST, msBetween } from '../../../runtime/instant.ts'
import type { LeaseClock } from '../../../runtime/lease-clock.ts'
import type { Runtime } from '../../../runtime/runtime.ts'
import { hasNoKeyAfter, isAbsent } from '../queue/conditions.ts'
import { isTransient } from '../grpc/errors.ts'
import type { KeyLayout } from '../queue/keys.ts'
import { isReader } from '../queue/keys.ts'
import type { EtcdLeases } from '../queue/leases.ts'
import type { LocalRequest } from './local-request.ts'
import { toHeldResult, toWaitingResult } from './local-request.ts'
import type { Notifications } from '../notifications/notifications.ts'
import { describeWaitBehind } from './positions.ts'
import type { AppendOutcome, NewRequest, Queues } from '../queue/queues.ts'
import type { EtcdQueue, StoredRequest } from '../queue/records.ts'
import {
  findOwnedRequest,
  getMsUntilEarliestExpiry,
  isForeign,
  parseLabel,
  selectHolders,
} from '../queue/records.ts'

/**
 * The maximum number of holders that are appended together. etcd's default `--max-txn-ops` allows
 * 128 conditions in a transaction, and each holder needs up to two.
 */
const MAX_GROUP_SIZE = 60
/**
 * After this many conflicts, the pending requests join as waiters, which cannot conflict,
 * and then claim the lock. Otherwise, clients with a lower latency could starve them although
 * permits are free.
 */
const MAX_CONFLICTS = 3
/**
 * How long a known state of a queue is used. Its revision is meaningless after the cluster has been
 * restored from a backup, which takes longer than this.
 */
const KNOWN_QUEUE_TTL_MS = 1000

const CANCELLED_RESULT = { status: 'rejected', reason: 'busy', retryAfterMs: 0 } as const

/** The operations on local requests that the appender needs from their owner. */
export interface RequestLifecycle {
  renew(request: LockRequest): Promise<RenewResult>
  release(request: LockRequest): Promise<boolean>
  /** Drops the state of a request that has no key in etcd. */
  discard(local: LocalRequest): void
  /** Gives the request another key, because its key exists already. */
  replaceKey(local: LocalRequest, request: LockRequest): void
}

export interface AppenderDependencies {
  readonly layout: KeyLayout
  readonly queues: Queues
  readonly leases: EtcdLeases
  readonly notifications: Notifications
  readonly clock: LeaseClock
  readonly runtime: Runtime
}

interface PendingAcquire {
  readonly local: LocalRequest
  readonly request: LockRequest
  /** Numbers the acquires of one name in call order, from 1. */
  readonly sequence: number
  readonly startedAt: LeaseInstant
  conflictCount: number
  readonly resolve: (result: AcquireResult | Promise<AcquireResult>) => void
  readonly reject: (error: unknown) => void
}

/** An acquire with the key, value and lease that a transaction writes for it. */
interface PreparedAcquire extends NewRequest {
  readonly acquire: PendingAcquire
}

/** Appends the requests for one name. */
export class QueueAppender {
  /** The number of local requests for this name. The owner drops the appender when it is 0. */
  requestCount = 0

  readonly #name: string
  readonly #dependencies: AppenderDependencies
  readonly #lifecycle: RequestLifecycle
  /** The acquires that have no result yet, in call order. */
  readonly #pending = new Set<PendingAcquire>()
  #lastSequence = 0
  /**
   * The last acquire that was made before the known queue was read, or 0 if a request has been
   * appended since. Later acquires must not be rejected: the queue may have been free for them.
   */
  #sequenceAtRead = 0
  /**
   * The requests in the queue by fencing token. Includes each key that was created up to
   * `#knownRevision` and still exists, and may include keys that other clients have deleted.
   */
  #knownRequests = new Map<number, StoredRequest>()
  #knownRevision = 0
  #knownUntil: LeaseInstant = DISTANT_PAST
  /** The last acquire that was pending when an earlier one reached `MAX_CONFLICTS`. */
  #lastStarvedSequence = 0
  #maxGroupSize = MAX_GROUP_SIZE
  #isRunning = false

  constructor(name: string, dependencies: AppenderDependencies, lifecycle: RequestLifecycle) {
    this.#name = name
    this.#dependencies = dependencies
    this.#lifecycle = lifecycle
  }

  append(local: LocalRequest, request: LockRequest): Promise<AcquireResult> {
    const { clock } = this.#dependencies
    return new Promise((resolve, reject) => {
      const sequence = (this.#lastSequence += 1)
      this.#pending.add({
        local,
        request,
        sequence,
        startedAt: clock.now(),
        conflictCount: 0,
        resolve,
        reject,
      })
      if (!this.#isRunning) void this.#run()
    })
  }

  /** Records that etcd has confirmed the deletion of a request. */
  recordDeletion(fencingToken: number): void {
    this.#knownRequests.delete(fencingToken)
  }

  async #run(): Promise<void> {
    this.#isRunning = true
    // Let the other acquires of the same batch arrive, so that they can form a group.
    await Promise.resolve()
    for (const first of this.#pending) {
      try {
        while (this.#pending.has(first)) await this.#step(first)
      } catch (error) {
        this.#fail(first, error)
      }
    }
    this.#maxGroupSize = MAX_GROUP_SIZE
    this.#isRunning = false
  }

  /** Makes at most one attempt to append the first pending request, and others along with it. */
  #step(first: PendingAcquire): Promise<void> | void {
    const { local, request } = first
    if (needsUndo(local)) return this.#undoAppends()
    if (local.isEnded) return this.#settle(first, CANCELLED_RESULT)
    // Idempotent retry: the request is already queued.
    if (local.createRevision !== 0) return this.#settle(first, this.#claim(request))

    const { queue, source } = this.#predictQueue(first)
    // Idempotent retry of a detached request, or of a write whose reply was lost.
    if (findOwnedRequest(local, queue.requests)) {
      if (source !== 'read') return this.#readQueue()
      this.#lifecycle.discard(local)
      return this.#settle(first, this.#claim(request))
    }
    const rejection = getRejection(request, queue.requests, this.#dependencies.runtime.wallMs())
    if (rejection && source === 'read') {
      this.#lifecycle.discard(local)
      return this.#settle(first, rejection)
    }
    if (rejection) return this.#readQueue()
    if (wouldHold(request, queue.requests)) {
      const isStarved = first.sequence <= this.#lastStarvedSequence
      return isStarved ? this.#appendWaiter(first, queue) : this.#appendHolders(first, queue)
    }
    // Other clients may have released since. Waiters are appended one at a time, so make sure that
    // a request that could be part of a group really has to wait.
    if (source === 'known' && request.weight < request.capacity) return this.#readQueue()
    return this.#appendWaiter(first, queue)
  }

  /** Returns the best estimate of the queue, without a round trip. */
  #predictQueue(first: PendingAcquire): { queue: EtcdQueue; source: 'read' | 'known' | 'cache' } {
    const { clock, notifications } = this.#dependencies
    const isRead = first.sequence <= this.#sequenceAtRead
    if (!isRead && this.#knownRequests.size > 0 && clock.now() > this.#knownUntil) {
      this.#knownRequests.clear()
      this.#knownRevision = 0
    }
    const known = { requests: [...this.#knownRequests.values()], revision: this.#knownRevision }
    if (isRead) return { queue: known, source: 'read' }
    const cached = notifications.predictQueue(first.request)
    if (!cached || (wouldHold(first.request, cached) && wouldHold(first.request, known.requests)))
      return { queue: known, source: 'known' }
    // The cached queue may be wrong, so pair it with revision 0. A transaction then grants the lock
    // only if the queue in etcd is empty.
    return { queue: { requests: cached, revision: 0 }, source: 'cache' }
  }

  async #readQueue(): Promise<void> {
    const sequence = this.#lastSequence
    this.#recordRead(await this.#dependencies.queues.read(this.#name), sequence)
  }

  #recordRead({ requests, revision }: EtcdQueue, sequence: number): void {
    this.#knownRequests = new Map(requests.map((stored) => [stored.fencingToken, stored]))
    this.#knownRevision = revision
    this.#knownUntil = addMs(this.#dependencies.clock.now(), KNOWN_QUEUE_TTL_MS)
    this.#sequenceAtRead = sequence
  }

  /** Deletes the keys whose callers have not learned their position, and must not keep it. */
  async #undoAppends(): Promise<void> {
    const { leases, queues } = this.#dependencies
    const deletions = [...this.#pending].map(async (acquire) => {
      const { local } = acquire
      try {
        if (local.keyToUndo) await queues.deleteRequest(local.keyToUndo)
        local.keyToUndo = undefined
        await leases.revokeIfUnpooled(local.leaseToRevoke)
        local.leaseToRevoke = undefined
      } catch (error) {
        this.#fail(acquire, error)
      }
    })
    await Promise.all(deletions)
    this.#sequenceAtRead = 0
  }

  async #appendHolders(first: PendingAcquire, queue: EtcdQueue): Promise<void> {
    const { layout } = this.#dependencies
    const isRecipeQueue = layout.isRecipeQueue(this.#name)
    const hasOnlyReaders =
      isReader(first.request) && queue.requests.every(({ record }) => isReader(record))
    if (isRecipeQueue && hasOnlyReaders)
      return this.#appendReaders(this.#takeGroup(queue, isReader))
    const group = isRecipeQueue
      ? [first]
      : this.#takeGroup(queue, ({ capacity }) => capacity === first.request.capacity)
    try {
      await this.#appendGroup(group, queue)
    } catch (error) {
      if (group.length === 1 || isTransient(error))
        for (const acquire of group) this.#fail(acquire, error)
      // One request may have failed the whole group, for example because it is too large. Retry
      // them one at a time.
      else this.#maxGroupSize = 1
    }
  }

  /** Returns the first pending requests that would all hold the lock behind this queue. */
  #takeGroup(
    { requests }: EtcdQueue,
    canJoin: (request: LockRequest) => boolean,
  ): PendingAcquire[] {
    const group: PendingAcquire[] = []
    let totalWeight = getTotalWeight(requests)
    for (const acquire of this.#pending) {
      const { local, request } = acquire
      totalWeight += request.weight
      const isNew =
        !local.lease &&
        !needsUndo(local) &&
        !local.isEnded &&
        group.every((member) => member.local !== local) &&
        !(local.keyId === undefined && findOwnedRequest(local, requests))
      if (!isNew || !canJoin(request) || totalWeight > request.capacity) break
      if (group.push(acquire) === this.#maxGroupSize) break
    }
    return group
  }

  async #appendGroup(group: readonly PendingAcquire[], queue: EtcdQueue): Promise<void> {
    const { layout, queues } = this.#dependencies
    const prepared = await this.#prepare(group, 'holder')
    if (!prepared) return
    const sequence = this.#lastSequence
    const revision = queue.requests.length === 0 ? 0 : queue.revision
    const conditions = [hasNoKeyAfter(layout.getQueueRange(this.#name), revision)]
    // Overwriting the key of a known holder would grant its permit twice.
    if (revision > 0) conditions.push(...prepared.map(({ key }) => isAbsent(key)))
    const outcome = await queues.tryAppend(this.#name, prepared, conditions)
    if (outcome.type !== 'appended') return this.#handleFailure(prepared, outcome, sequence)
    // etcd has verified that the queue has no other keys, so the known state is complete again.
    this.#knownRevision = outcome.requests[0]!.createRevision
    this.#knownUntil = addMs(this.#dependencies.clock.now(), KNOWN_QUEUE_TTL_MS)
    for (const [index, stored] of outcome.requests.entries()) this.#grant(prepared[index]!, stored)
  }

  /**
   * Appends readers with concurrent transactions, which etcd may reorder. If a writer gets between
   * two of them, a later reader must not overtake an earlier one that has to wait. So after the
   * first failure, the following readers stay pending, and their writes are undone.
   */
  async #appendReaders(group: readonly PendingAcquire[]): Promise<void> {
    const { layout, queues } = this.#dependencies
    const prepared = await this.#prepare(group, 'holder')
    if (!prepared) return
    const sequence = this.#lastSequence
    const onlyReaders = layout.getNonReaderRanges(this.#name).map((each) => hasNoKeyAfter(each, 0))
    const outcomes = await Promise.allSettled(
      prepared.map((reader, index) =>
        queues.tryAppend(this.#name, [reader], [...onlyReaders, isAbsent(reader.key)], {
          needsOwnRevision: index > 0,
        }),
      ),
    )
    let isInOrder = true
    for (const [index, outcome] of outcomes.entries()) {
      const reader = prepared[index]!
      if (outcome.status === 'rejected') this.#fail(reader.acquire, outcome.reason)
      else if (outcome.value.type !== 'appended') {
        isInOrder = false
        this.#handleFailure([reader], outcome.value, sequence)
      } else if (isInOrder) this.#grant(reader, outcome.value.requests[0]!)
      else reader.acquire.local.keyToUndo = outcome.value.requests[0]
    }
  }

  async #appendWaiter(acquire: PendingAcquire, queue: EtcdQueue): Promise<void> {
    const { layout, leases, notifications, queues, runtime } = this.#dependencies
    const { local, request } = acquire
    const [waiter] = (await this.#prepare([acquire], 'waiter')) ?? []
    if (!waiter) return
    // The next request will have to wait too, so get its lease during this transaction.
    if (request.blocking && this.#pending.size > 1) leases.prefetch(getWaiterTtlMs(request))
    const sequence = this.#lastSequence
    const otherCapacities = layout.getOtherCapacityRanges(this.#name, request.capacity)
    const conditions = [
      isAbsent(waiter.key),
      ...otherCapacities.map((each) => hasNoKeyAfter(each, 0)),
    ]
    const blockerRanges = layout.getBlockerRanges(this.#name, request)
    const options = { countsAhead: true, blockerRanges }
    const outcome = await queues.tryAppend(this.#name, [waiter], conditions, options)
    if (outcome.type !== 'appended') return this.#handleFailure([waiter], outcome, sequence)
    const { ahead, blocker } = outcome
    const stored = outcome.requests[0]!
    if (!this.#recordAppended(waiter, stored)) return
    local.ahead = ahead
    notifications.watchWaiter(local, stored, blocker)
    // If the queue is shorter than predicted, the request may hold the lock already.
    if (ahead === 0) local.snapshotAtQueueFront = stored
    const mayHold = blockerRanges
      ? !blocker || !request.blocking
      : ahead === 0 || ahead < queue.requests.length || wouldHold(request, queue.requests)
    if (mayHold) return this.#settle(acquire, this.#claim(request))
    const holders = selectHolders(queue.requests)
    const position = blocker
      ? describeWaitBehind(blocker, stored, ahead)
      : { ahead, holders: ahead === holders.length ? holders : [] }
    const result = toWaitingResult({ stored, ...position }, getTtlMs(waiter), runtime.wallMs())
    this.#settle(acquire, result)
  }

  /**
   * Finds out whether a request that has joined as a waiter holds the lock. If a non-blocking
   * request does not, it leaves the queue again.
   */
  async #claim(request: LockRequest): Promise<AcquireResult> {
    const result = await this.#lifecycle.renew(request)
    if (request.blocking || result.status !== 'waiting') return result
    await this.#lifecycle.release(request)
    return { status: 'rejected', reason: 'busy', retryAfterMs: result.retryAfterMs }
  }

  /**
   * Obtains a lease and builds the value for each request.
   *
   * @returns `undefined` if a request was cancelled in the meantime.
   */
  async #prepare(
    group: readonly PendingAcquire[],
    role: 'holder' | 'waiter',
  ): Promise<PreparedAcquire[] | undefined> {
    const { leases, runtime } = this.#dependencies
    // A waiter gets a short lease, because a crashed waiter that reaches the front blocks the queue
    // until its lease expires.
    const getLeaseTtlMs = (request: LockRequest): number =>
      role === 'holder' ? request.ttlMs : getWaiterTtlMs(request)
    const taken = await Promise.all(
      group.map(({ request }) =>
        // A pooled lease has used part of its TTL, which a detached holder would never make up.
        request.detached && role === 'holder'
          ? leases.grantUnpooled(request.ttlMs)
          : leases.takePooledOrGrant(getLeaseTtlMs(request)),
      ),
    )
    if (group.some(({ local }) => local.isEnded)) {
      for (const lease of taken) leases.returnToPool(lease)
      return undefined
    }
    const now = runtime.wallMs()
    return group.map((acquire, index) => {
      const { local, request } = acquire
      const { weight, capacity, detached, metadata } = request
      const lease = taken[index]!
      if (lease.isUnpooled) local.leaseToRevoke = lease
      const record = {
        label: this.#name.startsWith('election:') ? parseLabel(metadata) : undefined,
        ownerId: local.ownerId,
        weight,
        capacity,
        index: index === 0 ? undefined : index,
        leaseTtlMs: getLeaseTtlMs(request),
        enqueuedAt: now,
        heldAt: role === 'holder' ? now : undefined,
        detached,
        metadata,
      }
      return { acquire, key: local.key, lease, record }
    })
  }

  /** Handles a transaction that wrote nothing. The requests stay pending, unless cancelled. */
  #handleFailure(
    prepared: readonly PreparedAcquire[],
    outcome: Exclude<AppendOutcome, { type: 'appended' }>,
    sequence: number,
  ): void {
    if (outcome.type === 'conflict') this.#recordRead(outcome.queue, sequence)
    for (const [index, { acquire, key, lease }] of prepared.entries()) {
      const { local, request } = acquire
      local.leaseToRevoke = undefined
      // One of the leases has expired. The next attempt takes new ones.
      if (outcome.type === 'lease-expired') continue
      this.#dependencies.leases.returnToPool(lease)
      if (local.isEnded) continue
      if ((acquire.conflictCount += 1) >= MAX_CONFLICTS) this.#lastStarvedSequence = sequence
      const tombstone = outcome.tombstones[index]
      if (tombstone) {
        this.#lifecycle.discard(local)
        this.#settle(acquire, tombstone)
      } else if (
        outcome.queue.requests.some((stored) => stored.key.equals(key)) &&
        !findOwnedRequest(local, outcome.queue.requests)
      ) {
        // A restore from a backup has brought back a key that this client had deleted, or the key
        // belongs to a retained request.
        this.#lifecycle.replaceKey(local, request)
      }
    }
  }

  #grant(holder: PreparedAcquire, stored: StoredRequest): void {
    const { local } = holder.acquire
    if (!this.#recordAppended(holder, stored)) return
    local.isHolder = true
    local.promisedUntil = holder.lease.validUntil
    this.#dependencies.notifications.watchHolder(local, stored)
    this.#settle(holder.acquire, toHeldResult(local, getTtlMs(holder)))
  }

  /** @returns `false` if the request was cancelled. The next step deletes its key again. */
  #recordAppended({ acquire: { local }, lease }: PreparedAcquire, stored: StoredRequest): boolean {
    this.#knownRequests.set(stored.fencingToken, stored)
    this.#sequenceAtRead = 0
    if (local.isEnded) {
      local.keyToUndo = stored
      return false
    }
    local.lease = lease
    local.leaseToRevoke = undefined
    local.createRevision = stored.createRevision
    local.fencingToken = stored.fencingToken
    return true
  }

  #settle(acquire: PendingAcquire, result: AcquireResult | Promise<AcquireResult>): void {
    this.#pending.delete(acquire)
    acquire.resolve(result)
  }

  #fail(acquire: PendingAcquire, error: unknown): void {
    // The write may still create the key, so no other request may use it.
    acquire.local.keyId = undefined
    this.#pending.delete(acquire)
    acquire.reject(error)
  }
}

function needsUndo({ keyToUndo, leaseToRevoke }: LocalRequest): boolean {
  return keyToUndo !== undefined || leaseToRevoke !== undefined
}

function getWaiterTtlMs({ claimTimeoutMs, waiterTtlMs }: LockRequest): number {
  return claimTimeoutMs ?? waiterTtlMs
}

/** Returns the guaranteed lifetime of a new request, measured from the start of its acquire. */
function getTtlMs({ acquire, lease, record }: PreparedAcquire): number {
  return Math.min(record.leaseTtlMs, msBetween(acquire.startedAt, lease.validUntil))
}

function getTotalWeight(requests: readonly StoredRequest[]): number {
  return requests.reduce((sum, { record }) => sum + record.weight, 0)
}

/** Whether the request would hold the lock if it were appended to this queue. */
function wouldHold(request: LockRequest, requests: readonly StoredRequest[]): boolean {
  return getTotalWeight(requests) + request.weight <= request.capacity
}

/** Returns the rejection that a request gets from this queue, or `undefined` if it is accepted. */
function getRejection(
  request: LockRequest,
  requests: readonly StoredRequest[],
  wallMs: number,
): RejectedResult | undefined {
  const [first] = requests
  if (!first) return undefined
  const { capacity } = requests.findLast((stored) => !isForeign(stored))?.record ?? request
  const isSameCapacity = capacity === request.capacity
  if (isSameCapacity && (request.blocking || wouldHold(request, requests))) return undefined
  const rejection = {
    status: 'rejected',
    reason: isSameCapacity ? 'busy' : 'capacity-mismatch',
    retryAfterMs: getMsUntilEarliestExpiry(selectHolders(requests), wallMs),
    capacity,
  } as const
  const holderMetadata = first.record.metadata
  return holderMetadata === undefined ? rejection : { ...rejection, holderMetadata }
}
