/**
 * Reads and writes the lock queues in etcd. A queue is a lock's keys in order of creation, with the
 * holders at the front. Updates are conditional transactions, which have no effect after a write
 * conflict.
 */
import type {
  RequestSnapshot,
  NotFoundResult,
  QueueSnapshot,
  WaitingResult,
} from '../../contract.ts'
import { TOMBSTONE_TTL_MS } from '../../contract.ts'
import { nextTick } from '../../runtime/next-tick.ts'
import type { EtcdClient } from './client.ts'
import type { RequestRecord, KeyRange, StoredRequest } from './keys.ts'
import {
  encodeRecord,
  getTombstoneKey,
  selectHolders,
  getRequestKey,
  getQueueRange,
  parseStoredRequest,
  createUnchangedCondition,
} from './keys.ts'
import type { EtcdLease, EtcdLeases } from './leases.ts'
import type { EtcdQueue } from './notifications.ts'
import { TransactionBatcher } from './operations.ts'
import type { Message, MessageInit } from './rpc.ts'
import { SORT_TARGET, COMPARE_RESULT, COMPARE_TARGET, SORT_ORDER } from './rpc.ts'

const FORCE_RELEASED_TOMBSTONE_VALUE = 'force-released'
/**
 * The number of requests at the front of the queue that a waiter reads. Reading the whole queue
 * would make the total work quadratic in the number of waiters.
 */
export const FRONT_READ_LIMIT = 16

export class Queues {
  readonly #client: EtcdClient
  readonly #writeBatcher: TransactionBatcher
  /**
   * Reads are batched separately. Inside a write transaction, they would delay all other writes in
   * the cluster.
   */
  readonly #readBatcher: TransactionBatcher
  /** After a reconnect, all watched queues are read at once. Commands must not wait for that. */
  readonly #backgroundBatcher: TransactionBatcher
  readonly #leases: EtcdLeases
  /** The queue reads started in the current tick, for deduplication. */
  readonly #pendingReads = new Map<string, Promise<EtcdQueue>>()

  constructor(client: EtcdClient, leases: EtcdLeases) {
    this.#client = client
    this.#writeBatcher = new TransactionBatcher(client)
    this.#readBatcher = new TransactionBatcher(client)
    this.#backgroundBatcher = new TransactionBatcher(client, 1)
    this.#leases = leases
  }

  /**
   * Reads a lock's queue. Callers in the same tick share one read, because etcd sorts the whole
   * queue for each.
   *
   * @param limit - The maximum number of requests to read from the front, or 0 for all.
   */
  read(name: string, limit = 0): Promise<EtcdQueue> {
    const readId = `${limit} ${name}`
    const pendingRead = this.#pendingReads.get(readId)
    if (pendingRead) return pendingRead
    if (this.#pendingReads.size === 0) nextTick(() => this.#pendingReads.clear())
    const reading = this.#readRange({ ...toCreationOrderRangeRequest(getQueueRange(name)), limit })
    this.#pendingReads.set(readId, reading)
    return reading
  }

  /** Reads a lock's whole queue, without delaying the reads of commands. */
  readInBackground(name: string): Promise<EtcdQueue> {
    return this.#readRange(
      toCreationOrderRangeRequest(getQueueRange(name)),
      this.#backgroundBatcher,
    )
  }

  /** Reads a single request, as a queue of at most one element. */
  readRequest(key: Buffer): Promise<EtcdQueue> {
    return this.#readRange({ key })
  }

  /**
   * Reads the front of a lock's queue, including all holders, and the waiter's own request. If the
   * waiter is further back than `FRONT_READ_LIMIT`, the result may omit the requests in between.
   */
  async readFrontAndOwnRequest(name: string, key: Buffer): Promise<EtcdQueue> {
    const [front, ownRequest] = await Promise.all([
      this.read(name, FRONT_READ_LIMIT),
      this.readRequest(key),
    ])
    if (front.requests.some((stored) => stored.key.equals(key))) return front
    // Read the whole queue if the limited read returned only holders, because more may follow. Also
    // do so if it returned fewer than `FRONT_READ_LIMIT` requests: expired retained requests are
    // filtered out of the result, so a short result does not prove that the queue ends there.
    if (
      front.requests.length < FRONT_READ_LIMIT ||
      selectHolders(front.requests).length === FRONT_READ_LIMIT
    )
      return this.read(name)
    return { ...front, requests: [...front.requests, ...ownRequest.requests] }
  }

  /**
   * Appends a request to a lock's queue, in a transaction that checks the caller's last known state
   * of the queue, `expected`.
   *
   * A new holder is appended only if no key of the queue was written since `expected` was read. A
   * waiter is appended if any request from `expected` still exists: all requests in a queue have
   * the same capacity, so one is enough to rule out a capacity mismatch. The transaction checks the
   * last request, since under contention the first is usually gone by then.
   *
   * @returns The fencing token and position on success; the current queue on a conflict;
   *   `not-found` if the owner token has a tombstone; `undefined` if the lease has expired.
   */
  async tryAppendRequest(
    name: string,
    record: RequestRecord,
    expected: EtcdQueue,
    lease: EtcdLease,
  ): Promise<
    Pick<WaitingResult, 'fencingToken' | 'ahead'> | EtcdQueue | NotFoundResult | undefined
  > {
    const { ownerToken, heldAt } = record
    const key = getRequestKey({ name, ownerToken })
    const tombstoneKey = getTombstoneKey(ownerToken)
    const queueRange = getQueueRange(name)
    const range = toCreationOrderRangeRequest(queueRange)
    const noNewWrites = {
      ...queueRange,
      target: COMPARE_TARGET.mod,
      result: COMPARE_RESULT.less,
      modRevision: expected.revision + 1,
    }
    const last = expected.requests.at(-1)!
    // A waiter requires that its predecessor's key still exists. That key is rebuilt from `name`,
    // so the comparison fails if a wrong cache supplied a request that belongs to another lock.
    const conditions =
      heldAt === undefined
        ? [
            createRevisionEqualsCondition(key, 0),
            createRevisionEqualsCondition(
              getRequestKey({ name, ownerToken: last.record.ownerToken }),
              last.fencingToken,
            ),
          ]
        : [noNewWrites]
    const response = await this.#writeBatcher.send({
      compare: [...conditions, createRevisionEqualsCondition(tombstoneKey, 0)],
      success: [
        { requestPut: { key, value: encodeRecord(record), lease: lease.id } },
        { requestRange: { ...range, countOnly: true } },
      ],
      failure: [{ requestRange: range }, { requestRange: { key: tombstoneKey } }],
    })
    if (!response) return undefined
    const [first, second] = response.responses
    if (response.succeeded)
      return { fencingToken: response.header!.revision, ahead: second!.responseRange!.count - 1 }
    const [tombstone] = second!.responseRange!.kvs
    return tombstone
      ? toNotFoundResult(tombstone)
      : this.#decodeQueueAndDeleteExpired(first!.responseRange!, response.header!)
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
    conditions: readonly MessageInit<'Compare'>[] = [],
  ): Promise<boolean> {
    const put = {
      key: stored.key,
      value: encodeRecord({ ...stored.record, ...changes }),
      lease: lease.id,
    }
    const response = await this.#writeBatcher.send({
      compare: [createUnchangedCondition(stored), ...conditions],
      success: [{ requestPut: put }],
    })
    if (response && !response.succeeded) this.#leases.returnToPool(lease)
    return response?.succeeded ?? false
  }

  /** Deletes a key, and returns whether it existed. */
  async deleteRequest(key: Buffer): Promise<boolean> {
    const response = await this.#writeBatcher.send({ success: [{ requestDeleteRange: { key } }] })
    return response!.responses[0]!.responseDeleteRange!.deleted > 0
  }

  /** Writes a tombstone, so that a delayed acquire with this owner token is rejected. */
  async writeTombstone(ownerToken: string): Promise<void> {
    await this.#writeBatcher.send({ success: [await this.#createTombstoneOp(ownerToken, '')] })
  }

  /** Builds the result for a missing request. Its tombstone shows whether it was force-released. */
  async readNotFoundResult(ownerToken: string): Promise<NotFoundResult> {
    const { kvs } = await this.#client.call('Range', { key: getTombstoneKey(ownerToken) })
    return toNotFoundResult(kvs[0])
  }

  async forceRelease(name: string, fencingToken: number): Promise<boolean> {
    const { requests } = await this.read(name)
    const stored = requests.find((candidate) => candidate.fencingToken === fencingToken)
    if (!stored) return false
    const { key, record } = stored
    // Leave a tombstone, from which the request's owner learns of the force release at its next
    // renewal. A retained request was already released, so it has no owner to inform.
    const tombstoneOps =
      record.retainedUntil === undefined
        ? [await this.#createTombstoneOp(record.ownerToken, FORCE_RELEASED_TOMBSTONE_VALUE)]
        : []
    const success = [{ requestDeleteRange: { key } }, ...tombstoneOps]
    const response = await this.#writeBatcher.send({
      compare: [createUnchangedCondition(stored)],
      success,
    })
    return response?.succeeded || this.forceRelease(name, fencingToken)
  }

  async inspect(name: string, maxWaiters: number = Infinity): Promise<QueueSnapshot | null> {
    const { requests } = await this.read(name)
    if (requests.length === 0) return null
    const holderCount = selectHolders(requests).length
    const shown = requests.slice(0, holderCount + maxWaiters)
    const snapshots = await Promise.all(
      shown.map((stored, index) => this.#toSnapshot(stored, index < holderCount)),
    )
    const omittedCount = requests.length - shown.length
    return {
      name,
      capacity: requests[0]!.record.capacity,
      holders: snapshots.slice(0, holderCount),
      waiters: snapshots.slice(holderCount),
      ...(omittedCount > 0 ? { omittedWaiters: omittedCount } : {}),
    }
  }

  async #toSnapshot(stored: StoredRequest, isHolder: boolean): Promise<RequestSnapshot> {
    const { weight, enqueuedAt, heldAt, retainedUntil, metadata } = stored.record
    const now = this.#client.runtime.wallMs()
    return {
      fencingToken: stored.fencingToken,
      weight,
      ageMs: Math.max(0, now - enqueuedAt),
      remainingMs:
        retainedUntil === undefined
          ? await this.#leases.readRemainingMs(stored)
          : retainedUntil - now,
      retained: retainedUntil !== undefined,
      // A promoted waiter only writes `heldAt` at its next renewal, so it may still be unset.
      ...(isHolder ? { heldMs: Math.max(0, now - (heldAt ?? now)) } : {}),
      ...(metadata === undefined ? {} : { metadata }),
    }
  }

  async #readRange(
    range: MessageInit<'RangeRequest'>,
    batcher = this.#readBatcher,
  ): Promise<EtcdQueue> {
    const { responses, header } = (await batcher.send({
      success: [{ requestRange: range }],
    }))!
    return this.#decodeQueueAndDeleteExpired(responses[0]!.responseRange!, header!)
  }

  /** Decodes a range response. Expired retained requests are deleted from etcd and left out. */
  async #decodeQueueAndDeleteExpired(
    { kvs }: Message<'RangeResponse'>,
    { revision }: Message<'ResponseHeader'>,
  ): Promise<EtcdQueue> {
    const decoded = kvs.map(parseStoredRequest)
    const now = this.#client.runtime.wallMs()
    const expired = decoded.filter(({ record }) => (record.retainedUntil ?? Infinity) <= now)
    await Promise.all(expired.map(({ key }) => this.deleteRequest(key)))
    return { requests: decoded.filter((stored) => !expired.includes(stored)), revision }
  }

  /** Creates the put operation for an owner token's tombstone. */
  async #createTombstoneOp(
    ownerToken: string,
    reason: string,
  ): Promise<{ readonly requestPut: MessageInit<'PutRequest'> }> {
    const lease = await this.#leases.takePooledOrGrant(TOMBSTONE_TTL_MS)
    return {
      requestPut: { key: getTombstoneKey(ownerToken), value: Buffer.from(reason), lease: lease.id },
    }
  }
}

function toNotFoundResult(tombstone: Message<'KeyValue'> | undefined): NotFoundResult {
  return tombstone?.value.toString() === FORCE_RELEASED_TOMBSTONE_VALUE
    ? { status: 'not-found', forceReleased: true }
    : { status: 'not-found' }
}

function toCreationOrderRangeRequest(range: KeyRange): MessageInit<'RangeRequest'> {
  return { ...range, sortOrder: SORT_ORDER.ascend, sortTarget: SORT_TARGET.create }
}

/** Condition: the key was created at this revision. Revision 0 means that it does not exist. */
function createRevisionEqualsCondition(
  key: Buffer,
  createRevision: number,
): MessageInit<'Compare'> {
  return { key, target: COMPARE_TARGET.create, result: COMPARE_RESULT.equal, createRevision }
}
