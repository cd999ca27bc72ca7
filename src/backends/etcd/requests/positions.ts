/**
 * Finds out where a request stands in its queue, at a cost that does not grow with the queue.
 *
 * A waiter has a **blocker**: a request ahead of it that has to go before it can hold the lock. As
 * in the recipes of etcd and ZooKeeper, that is the predecessor of an exclusive request, and the
 * nearest writer ahead of a reader. While the blocker exists, nothing else needs to be read.
 *
 * A waiter for permits has no blocker, because the release of any holder may admit it.
 */

import { isExclusive, type KeyLayout } from '../queue/keys.ts'
import type { Queues } from '../queue/queues.ts'
import {
  type EtcdQueue,
  findOwnedRequest,
  hasClaimed,
  type Position,
  selectHolders,
  type StoredRequest,
} from '../queue/records.ts'
import type { LocalRequest } from './local-request.ts'

export class Positions {
  readonly #queues: Queues
  readonly #layout: KeyLayout

  constructor(queues: Queues, layout: KeyLayout) {
    this.#queues = queues
    this.#layout = layout
  }

  /**
   * Reads the position of a request.
   *
   * @param hint - The blocker that was found last, or the predecessor of a waiter for permits.
   * @returns `undefined` if the request no longer exists
   */
  async read(local: LocalRequest, hint: StoredRequest | undefined): Promise<Position | undefined> {
    const queues = this.#queues
    const { name, key } = local
    // A holder only reads its own key, because it holds the lock for as long as that key exists.
    if (local.isHolder) return this.#locate(local, await queues.readRequest(name, key))
    const [queue, own, hinted] = await Promise.all([
      queues.readIfShort(name, local.queueLength ?? local.ahead + 1),
      queues.readRequest(name, key),
      hint && queues.readRequest(name, hint.key),
    ])
    local.queueLength = queue.keyCount
    if (!queue.isTruncated) return this.#locate(local, queue)
    const stored = findOwnedRequest(local, own.requests)
    if (!stored) return undefined
    const [earlier] = hinted?.requests.filter((each) => isAheadOf(stored, each)) ?? []
    const waiting = { stored, isGranted: false, ahead: Math.min(local.ahead, queue.keyCount - 1) }
    const ranges = this.#layout.getBlockerRanges(name, stored.record)
    if (!ranges) {
      // Permits are granted in order. If the predecessor fits too, its claim is about to come.
      if (earlier && !hasClaimed(earlier)) return { ...waiting, holders: [] }
      const { capacity, weight } = stored.record
      const front = await queues.readFront(name, 0, Math.floor(capacity / weight))
      if (!front.isTruncated || findOwnedRequest(local, front.requests))
        return this.#locate(local, front)
      return { ...waiting, holders: [] }
    }
    const blocker = earlier ?? (await queues.readLastBefore(name, ranges, stored))
    if (!blocker) return { stored, isGranted: true, ahead: 0, holders: [] }
    return { ...waiting, ...describeWaitBehind(blocker, stored, waiting.ahead), blocker }
  }

  /** Finds a request in a queue that lacks none of the holders ahead of it. */
  #locate(local: LocalRequest, { requests }: EtcdQueue): Position | undefined {
    const stored = findOwnedRequest(local, requests)
    if (!stored) return undefined
    const ahead = requests.indexOf(stored)
    const holders = selectHolders(requests)
    if (ahead < holders.length) return { stored, isGranted: true, ahead, holders: [] }
    const { weight, capacity } = stored.record
    const blocker = this.#layout.getBlockerRanges(local.name, stored.record)
      ? requests.slice(0, ahead).findLast(({ record }) => record.weight + weight > capacity)
      : undefined
    const isFirst = ahead === holders.length
    return { stored, isGranted: false, ahead, holders: isFirst ? holders : [], blocker }
  }
}

/** Returns what the blocker of a waiter shows of its position. */
export function describeWaitBehind(
  blocker: StoredRequest,
  { record }: StoredRequest,
  maxAhead: number,
): Pick<Position, 'ahead' | 'holders'> {
  const isNext = isExclusive(record) || maxAhead === 1
  // A retained request is only removed by a poll, so each reader behind it must know its end.
  if (!hasClaimed(blocker) || !(isNext || blocker.record.retainedUntil !== undefined))
    return { ahead: maxAhead, holders: [] }
  const isOnlyOneAhead = isNext && blocker.record.weight >= record.capacity
  return { ahead: isOnlyOneAhead ? 1 : maxAhead, holders: [blocker] }
}

/** Keys are reused, so the key of a request that was ahead may now belong to a later one. */
function isAheadOf(request: StoredRequest, other: StoredRequest): boolean {
  return other.createRevision < request.createRevision
}
