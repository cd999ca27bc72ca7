/**
 * Reads and writes the lock queues in etcd. A queue is a lock's keys in order of creation, with the
 * holders at the front. Updates are conditional transactions, which have no effect after a write
 * conflict.
 */

import {
  type ForceReleaseCommand,
  MAX_CAPACITY,
  type NotFoundResult,
  type QueueSnapshot,
  type RequestSnapshot,
  TOMBSTONE_TTL_MS,
} from '../../../contract.ts'
import { BackendError } from '../../../errors/errors.ts'
import { nextTick } from '../../../runtime/next-tick.ts'
import { escapeControlChars } from '../../../util/escape.ts'
import { MAX_LABEL_LENGTH } from '../../../util/format.ts'
import { TransactionBatcher } from '../grpc/batch.ts'
import type { EtcdClient } from '../grpc/client.ts'
import {
  type KeyRange,
  type Message,
  type MessageInit,
  SORT_ORDER,
  SORT_TARGET,
} from '../grpc/rpc.ts'
import { toFencingToken } from '../key-space.ts'
import { type Condition, isAbsent, isOwnedBy, isUnchanged, stillExists } from './conditions.ts'
import type { KeyLayout } from './keys.ts'
import type { EtcdLease, EtcdLeases } from './leases.ts'
import {
  encodeRecord,
  type EtcdQueue,
  getTotalWeight,
  hasClaimed,
  isForeign,
  parseStoredRequest,
  type RequestRecord,
  selectHolders,
  type StoredRequest,
} from './records.ts'
import { TtlCache } from './ttl-cache.ts'

const FORCE_RELEASED_TOMBSTONE_VALUE = 'force-released'
/**
 * The number of requests up to which a waiter reads its whole queue. Doing so at any length would
 * make the total work quadratic in the number of waiters.
 */
const SHORT_QUEUE_LENGTH = 16

const FIRST_KEYS = { sortTarget: SORT_TARGET.create, sortOrder: SORT_ORDER.ascend } as const
const LAST_KEY = {
  sortTarget: SORT_TARGET.create,
  sortOrder: SORT_ORDER.descend,
  limit: 1,
} as const

/** The result of a read with a limit. */
interface CountedQueue extends EtcdQueue {
  /** The number of keys in the whole queue. */
  readonly keyCount: number
  readonly isTruncated: boolean
}

/** A request that is about to be appended. */
export interface NewRequest {
  readonly key: Buffer
  readonly record: RequestRecord & { readonly ownerId: string }
  readonly lease: EtcdLease
}

/** At most one of the first three. Each makes the transaction read the queue before it writes. */
export interface AppendOptions {
  /** Adds up the weights ahead. */
  readonly sumsWeights?: boolean
  /** Counts the requests ahead, and reads the last one in these ranges. */
  readonly blockerRanges?: readonly KeyRange[]
  /** Counts the requests ahead, and reads this many from the front. */
  readonly frontLength?: number
  /** Must be set if another append to the same queue may be pending. */
  readonly needsOwnRevision?: boolean
}

export type AppendOutcome =
  | {
      readonly type: 'appended'
      readonly requests: readonly StoredRequest[]
      /** The number of requests that were in the queue before, if they were counted. */
      readonly ahead: number
      readonly blocker: StoredRequest | undefined
      readonly front: readonly StoredRequest[]
      readonly weightAhead: number
    }
  | {
      readonly type: 'conflict'
      readonly queue: EtcdQueue
      /** For each request, its result if its owner has been cancelled. */
      readonly tombstones: readonly (NotFoundResult | undefined)[]
    }
  | { readonly type: 'lease-expired' }

export class Queues {
  readonly #client: EtcdClient
  readonly #layout: KeyLayout
  readonly #writeBatcher: TransactionBatcher
  /**
   * Reads are batched separately. Inside a write transaction, they would delay all other writes in
   * the cluster.
   */
  readonly #readBatcher: TransactionBatcher
  /** After a reconnect, all watched queues are read at once. Commands must not wait for that. */
  readonly #backgroundBatcher: TransactionBatcher
  readonly #leases: EtcdLeases
  readonly #ttlCache: TtlCache
  /** The queue reads started in the current tick, for deduplication. */
  readonly #pendingReads = new Map<string, Promise<CountedQueue>>()

  constructor(client: EtcdClient, layout: KeyLayout, leases: EtcdLeases) {
    this.#layout = layout
    this.#client = client
    this.#writeBatcher = new TransactionBatcher(client)
    this.#readBatcher = new TransactionBatcher(client)
    this.#backgroundBatcher = new TransactionBatcher(client, 1)
    this.#leases = leases
    this.#ttlCache = new TtlCache(client, leases)
  }

  /** Reads a lock's whole queue. */
  read(name: string): Promise<CountedQueue> {
    return this.#readOncePerTick(name, {})
  }

  /**
   * Counts the keys of a queue, and reads it if it is short. etcd sorts nothing for this.
   *
   * @param lastLength - A queue that was long is only counted.
   */
  readIfShort(name: string, lastLength: number): Promise<CountedQueue> {
    const isLong = lastLength > SHORT_QUEUE_LENGTH
    return this.#readOncePerTick(name, isLong ? { countOnly: true } : { limit: SHORT_QUEUE_LENGTH })
  }

  /** Reads a single request, as a queue of at most one element. */
  readRequest(name: string, key: Buffer): Promise<EtcdQueue> {
    return this.#readRange(name, { key }, this.#readBatcher)
  }

  /** Reads one request or the whole queue, without delaying the reads of commands. */
  readInBackground(name: string, key?: Buffer): Promise<EtcdQueue> {
    const range = key ? { key } : this.#layout.getQueueRange(name)
    return this.#readRange(name, range, this.#backgroundBatcher)
  }

  /**
   * Reads the holders and at least the first `waiterCount` waiters. etcd sorts the whole queue for
   * this, but sends only a part.
   *
   * @param holderCount - How many holders to expect.
   */
  async readFront(name: string, waiterCount: number, holderCount = 0): Promise<CountedQueue> {
    if (waiterCount === Infinity) return this.read(name)
    const limit = holderCount + waiterCount + SHORT_QUEUE_LENGTH
    const front = await this.#readOncePerTick(name, { limit, ...FIRST_KEYS })
    if (!front.isTruncated) return front
    // The limit may have cut a group, whose keys etcd returns in any order.
    const lastRevision = front.requests.at(-1)?.createRevision
    const requests = front.requests.filter(({ createRevision }) => createRevision !== lastRevision)
    const readWaiterCount = requests.length - selectHolders(requests).length
    // Without a waiter, more holders may follow.
    return readWaiterCount <= waiterCount ? this.read(name) : { ...front, requests }
  }

  /** Reads the fencing tokens of a queue without its values. Permits of a group share the first. */
  async readFencingTokens(name: string): Promise<number[]> {
    const range = { ...this.#layout.getQueueRange(name), keysOnly: true }
    const { kvs } = await this.#client.call('Range', range)
    return kvs.map(({ createRevision }) => toFencingToken(name, createRevision))
  }

  /** Reads the last request in the given ranges that was created before `request`. */
  async readLastBefore(
    name: string,
    ranges: readonly KeyRange[],
    request: StoredRequest,
  ): Promise<StoredRequest | undefined> {
    const success = ranges.map((range) => ({
      requestRange: { ...range, ...LAST_KEY, maxCreateRevision: request.createRevision - 1 },
    }))
    const { responses } = await this.#client.call('Txn', { success })
    const last = this.#decodeLast(name, responses)
    if (!last || !this.#isExpired(last)) return last
    await this.deleteRequest(last)
    return this.readLastBefore(name, ranges, request)
  }

  /**
   * Appends requests to a queue in one transaction, if the conditions hold and none of their owners
   * has been cancelled.
   */
  async tryAppend(
    name: string,
    requests: readonly NewRequest[],
    conditions: readonly Condition[],
    options: AppendOptions = {},
  ): Promise<AppendOutcome> {
    const { sumsWeights, blockerRanges, frontLength, needsOwnRevision } = options
    const kind = requests[0]!.record
    const range = this.#layout.getQueueRange(name)
    const tombstoneKeys = requests.map(({ record }) => this.#layout.getTombstoneKey(record.ownerId))
    const puts = requests.map(({ key, record, lease }) => ({
      requestPut: { key, value: encodeRecord(record), lease: lease.id },
    }))
    const transaction: MessageInit<'TxnRequest'> = {
      compare: [...conditions, ...tombstoneKeys.map(isAbsent)],
      success: [
        ...this.#getAppendReads(name, kind, options).map((requestRange) => ({ requestRange })),
        ...puts,
      ],
      failure: [range, ...tombstoneKeys.map((key) => ({ key }))].map((requestRange) => ({
        requestRange,
      })),
    }
    const response = await (needsOwnRevision
      ? this.#writeBatcher.sendAlone(transaction)
      : this.#writeBatcher.send(transaction))
    if (!response) return { type: 'lease-expired' }
    const { succeeded, header, responses } = response
    if (succeeded) {
      const read = responses[0]!.responseRange
      const appended = requests.map((request) => toStoredRequest(name, request, header!.revision))
      for (const stored of appended) this.#ttlCache.add(name, stored)
      return {
        type: 'appended',
        requests: appended,
        ahead: read?.count ?? 0,
        blocker: blockerRanges && this.#decodeLast(name, responses),
        front: frontLength
          ? (await this.#decodeQueueAndDeleteExpired(name, read!, header!)).requests
          : [],
        weightAhead: sumsWeights ? this.#sumWeights(name, kind, responses) : 0,
      }
    }
    const [queue, ...tombstones] = responses.map(({ responseRange }) => responseRange!)
    return {
      type: 'conflict',
      queue: await this.#decodeQueueAndDeleteExpired(name, queue!, header!),
      tombstones: tombstones.map(({ kvs: [kv] }) => kv && toNotFoundResult(kv)),
    }
  }

  #getAppendReads(
    name: string,
    kind: RequestRecord,
    { sumsWeights, blockerRanges, frontLength }: AppendOptions,
  ): MessageInit<'RangeRequest'>[] {
    if (sumsWeights) {
      // Most permits have the same weight. Counting them keeps the cost independent of their number.
      const [same, ...others] = this.#layout.splitByKind(name, kind)
      return [{ ...same, countOnly: true }, ...others]
    }
    const range = this.#layout.getQueueRange(name)
    if (frontLength) return [{ ...range, limit: frontLength, ...FIRST_KEYS }]
    if (!blockerRanges) return []
    return [
      { ...range, countOnly: true },
      ...blockerRanges.map((each) => ({ ...each, ...LAST_KEY })),
    ]
  }

  /** Includes retained requests that have ended. The next read of the queue deletes them. */
  #sumWeights(
    name: string,
    { weight }: RequestRecord,
    [counted, ...others]: Message<'TxnResponse'>['responses'],
  ): number {
    const range = this.#layout.getQueueRange(name)
    const otherRequests = others
      .flatMap(({ responseRange }) => responseRange?.kvs ?? [])
      .map((kv) => parseStoredRequest(kv, name, range))
    return counted!.responseRange!.count * weight + getTotalWeight(otherRequests)
  }

  /**
   * Updates a request and attaches it to `lease`, unless it has changed since it was read.
   *
   * @returns `false` if nothing was written, and the caller must read the request again.
   */
  async updateRequestIfUnchanged(
    stored: StoredRequest,
    changes: Partial<RequestRecord>,
    lease: EtcdLease,
    conditions: readonly Condition[] = [],
  ): Promise<boolean> {
    const response = await this.#writeBatcher.send({
      compare: [isUnchanged(stored), ...conditions],
      success: [{ requestPut: toPutRequest(stored, changes, lease) }],
    })
    if (response && !response.succeeded) this.#leases.returnToPool(lease)
    return response?.succeeded ?? false
  }

  /** Deletes a request, and returns whether it existed. A later request with its key is kept. */
  deleteRequest(request: Pick<StoredRequest, 'key' | 'createRevision'>): Promise<boolean> {
    return this.#deleteIf(request.key, [stillExists(request)])
  }

  /** Like `deleteRequest`, unless the request has been written since. */
  deleteRequestIfUnchanged(stored: StoredRequest): Promise<boolean> {
    return this.#deleteIf(stored.key, [isUnchanged(stored)])
  }

  /** Like `deleteRequest`, for a request whose create revision is not known. */
  deleteIfOwned(key: Buffer, ownerId: string): Promise<boolean> {
    return this.#deleteIf(key, isOwnedBy(key, ownerId))
  }

  async #deleteIf(key: Buffer, compare: readonly Condition[]): Promise<boolean> {
    const response = await this.#writeBatcher.send({
      compare,
      success: [{ requestDeleteRange: { key } }],
    })
    // All conditions of a batch are evaluated first, so rely on what the deletion itself reports.
    return (response?.responses[0]?.responseDeleteRange?.deleted ?? 0) > 0
  }

  /** Writes a tombstone, so that a delayed acquire of this owner is rejected. */
  async writeTombstone(ownerId: string): Promise<void> {
    await this.#writeBatcher.send({ success: [await this.#createTombstoneOp(ownerId, '')] })
  }

  /** Builds the result for a missing request. Its tombstone shows whether it was force-released. */
  async readNotFoundResult(ownerId: string): Promise<NotFoundResult> {
    const { kvs } = await this.#client.call('Range', { key: this.#layout.getTombstoneKey(ownerId) })
    return toNotFoundResult(kvs[0])
  }

  /** @throws BackendError `PERMISSION_DENIED` if holdfast did not write the key. */
  async forceRelease(command: ForceReleaseCommand): Promise<boolean> {
    const { name, fencingToken, retainMs = 0 } = command
    const { requests } = await this.read(name)
    const stored = requests.find((candidate) => candidate.fencingToken === fencingToken)
    if (!stored) return false
    const { key, record } = stored
    if (record.ownerId === undefined) throw createForeignKeyError(stored)
    // Leave a tombstone, from which the request's owner learns of the force release at its next
    // renewal. A retained request was already released, so it has no owner to inform.
    const tombstoneOps =
      record.retainedUntil === undefined
        ? [await this.#createTombstoneOp(record.ownerId, FORCE_RELEASED_TOMBSTONE_VALUE)]
        : []
    const isRetained =
      retainMs > 0 && hasClaimed(stored) && selectHolders(requests).includes(stored)
    const retention = isRetained ? await this.prepareRetention(retainMs) : undefined
    const removal = retention
      ? { requestPut: toPutRequest(stored, retention.changes, retention.lease) }
      : { requestDeleteRange: { key } }
    const response = await this.#writeBatcher.send({
      compare: [isUnchanged(stored)],
      success: [removal, ...tombstoneOps],
    })
    if (!response?.succeeded) return this.forceRelease(command)
    await this.#leases.revokeIfDetached(stored)
    return true
  }

  /**
   * Returns what makes a holder retained. Readers of the queue enforce `retainedUntil`. The lease
   * only garbage-collects the key afterwards, so its TTL can exceed `retainMs`.
   */
  async prepareRetention(
    retainMs: number,
  ): Promise<{ readonly changes: Partial<RequestRecord>; readonly lease: EtcdLease }> {
    const lease = await this.#leases.grant(2 * retainMs)
    const retainedUntil = this.#client.runtime.wallMs() + retainMs
    return { changes: { retainedUntil, leaseTtlMs: retainMs }, lease }
  }

  /**
   * Builds the snapshot of a queue that was read.
   *
   * @param remainingMs - The TTL of its requests, if known. Otherwise each may cost a call.
   */
  async toQueueSnapshot(
    name: string,
    { requests, keyCount }: Pick<CountedQueue, 'requests' | 'keyCount'>,
    maxWaiters: number,
    remainingMs?: number,
  ): Promise<QueueSnapshot | null> {
    this.#ttlCache.update(name, requests)
    if (requests.length === 0) return null
    const holderCount = selectHolders(requests).length
    const shown = requests.slice(0, holderCount + maxWaiters)
    const capacity =
      requests.find((stored) => !isForeign(stored))?.record.capacity ??
      (name.startsWith('election:') ? 1 : MAX_CAPACITY)
    const snapshots = await Promise.all(
      shown.map((stored, index) =>
        this.#toSnapshot(name, stored, capacity, index < holderCount, remainingMs),
      ),
    )
    const omittedCount = keyCount - shown.length
    return {
      name,
      capacity,
      holders: snapshots.slice(0, holderCount),
      waiters: snapshots.slice(holderCount),
      ...(omittedCount > 0 ? { omittedWaiters: omittedCount } : {}),
    }
  }

  async #toSnapshot(
    name: string,
    stored: StoredRequest,
    capacity: number,
    isHolder: boolean,
    remainingMs: number | undefined,
  ): Promise<RequestSnapshot> {
    const { weight, enqueuedAt, heldAt, retainedUntil, metadata } = stored.record
    const now = this.#client.runtime.wallMs()
    return {
      fencingToken: stored.fencingToken,
      weight: isForeign(stored) ? capacity : weight,
      ageMs: Math.max(0, now - (enqueuedAt ?? now)),
      remainingMs:
        retainedUntil === undefined
          ? (remainingMs ?? (await this.#ttlCache.readRemainingMs(name, stored)))
          : retainedUntil - now,
      retained: retainedUntil !== undefined,
      // A promoted waiter only writes `heldAt` at its next renewal, so it may still be unset.
      ...(isHolder ? { heldMs: Math.max(0, now - (heldAt ?? now)) } : {}),
      ...(metadata === undefined ? {} : { metadata }),
    }
  }

  /** Reads a queue, or the part that `options` select. Callers in the same tick share one read. */
  #readOncePerTick(name: string, options: MessageInit<'RangeRequest'>): Promise<CountedQueue> {
    const readId = `${options.limit} ${options.sortOrder} ${options.countOnly} ${name}`
    const pendingRead = this.#pendingReads.get(readId)
    if (pendingRead) return pendingRead
    if (this.#pendingReads.size === 0) nextTick(() => this.#pendingReads.clear())
    const range = { ...this.#layout.getQueueRange(name), ...options }
    const reading = this.#readRange(name, range, this.#readBatcher)
    this.#pendingReads.set(readId, reading)
    return reading
  }

  async #readRange(
    name: string,
    range: MessageInit<'RangeRequest'>,
    batcher: TransactionBatcher,
  ): Promise<CountedQueue> {
    const { responses, header } = (await batcher.send({ success: [{ requestRange: range }] }))!
    const response = responses[0]!.responseRange!
    const queue = await this.#decodeQueueAndDeleteExpired(name, response, header!)
    const expiredCount = response.kvs.length - queue.requests.length
    const isTruncated = response.count > response.kvs.length
    return { ...queue, keyCount: response.count - expiredCount, isTruncated }
  }

  /** Returns the newest of the requests that the reads of a transaction have returned. */
  #decodeLast(
    name: string,
    responses: Message<'TxnResponse'>['responses'],
  ): StoredRequest | undefined {
    const [last] = responses
      .flatMap(({ responseRange }) => responseRange?.kvs ?? [])
      .sort((a, b) => b.createRevision - a.createRevision)
    return last && parseStoredRequest(last, name, this.#layout.getQueueRange(name))
  }

  #isExpired({ record }: StoredRequest): boolean {
    return (record.retainedUntil ?? Infinity) <= this.#client.runtime.wallMs()
  }

  /** Decodes a range response. Expired retained requests are deleted from etcd and left out. */
  async #decodeQueueAndDeleteExpired(
    name: string,
    { kvs }: Message<'RangeResponse'>,
    { revision }: Message<'ResponseHeader'>,
  ): Promise<EtcdQueue> {
    const range = this.#layout.getQueueRange(name)
    const decoded = kvs
      .map((kv) => parseStoredRequest(kv, name, range))
      .sort((a, b) => a.fencingToken - b.fencingToken)
    const expired = decoded.filter((stored) => this.#isExpired(stored))
    if (expired.length === 0) return { requests: decoded, revision }
    await Promise.all(expired.map((stored) => this.deleteRequest(stored)))
    return { requests: decoded.filter((stored) => !expired.includes(stored)), revision }
  }

  /** Creates the put operation for an owner's tombstone. */
  async #createTombstoneOp(
    ownerId: string,
    reason: string,
  ): Promise<{ readonly requestPut: MessageInit<'PutRequest'> }> {
    const lease = await this.#leases.grant(TOMBSTONE_TTL_MS)
    return {
      requestPut: {
        key: this.#layout.getTombstoneKey(ownerId),
        value: Buffer.from(reason),
        lease: lease.id,
      },
    }
  }
}

function toPutRequest(
  { key, record }: StoredRequest,
  changes: Partial<RequestRecord>,
  lease: EtcdLease,
): MessageInit<'PutRequest'> {
  return { key, value: encodeRecord({ ...record, ...changes }), lease: lease.id }
}

function toNotFoundResult(tombstone: Message<'KeyValue'> | undefined): NotFoundResult {
  return tombstone?.value.toString() === FORCE_RELEASED_TOMBSTONE_VALUE
    ? { status: 'not-found', forceReleased: true }
    : { status: 'not-found' }
}

function toStoredRequest(
  name: string,
  { key, record, lease }: NewRequest,
  revision: number,
): StoredRequest {
  const fencingToken = toFencingToken(name, revision, record.index)
  return {
    key,
    record,
    fencingToken,
    createRevision: revision,
    modRevision: revision,
    lease: lease.id,
  }
}

/**
 * Go's mutex does not watch its own key, so its holder would not notice the deletion. The key may
 * also be application data.
 */
function createForeignKeyError({ key, lease }: StoredRequest): BackendError {
  const advice =
    lease === 0n
      ? 'It has no lease, so it may be application data. If it is not, delete it with etcdctl del'
      : `Stop the program that owns it. If that is dead, run: etcdctl lease revoke ${lease.toString(16)}`
  return new BackendError(
    'PERMISSION_DENIED',
    `etcd: the key ${escapeControlChars(key.toString('utf8', 0, MAX_LABEL_LENGTH))} belongs to another etcd client, so holdfast does not remove it. ${advice}`,
  )
}
