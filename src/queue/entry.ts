/** The data of a queue and of its entries, and the questions about them that need no clock. */

/** A queued request, either a holder or a waiter. Times are on the server's clock unless noted. */
export interface QueueEntry {
  readonly name: string
  readonly ownerToken: string
  fencingToken: number
  readonly weight: number
  readonly waiterTtlMs: number
  /** Unset once the owner has been told that it holds the lock. */
  claimTimeoutMs?: number | undefined
  readonly orphanGraceMs?: number
  readonly detached?: true
  readonly metadata: string | undefined
  /**
   * The ID of the `file:` backend instance that made this request. If that instance dies, the entry
   * is removed. Unset for an entry that outlives it: see {@link isOwnerless}.
   */
  owner: string | undefined
  /**
   * Whether child processes of the owner may still be working under this lock. If so, the entry
   * outlives its owner by at most `orphanGraceMs`.
   */
  hasChildren?: boolean
  /** The owner has died, and the entry is kept only because of {@link hasChildren}. */
  isOrphaned?: boolean
  /** When the lease expires. */
  expiresAt: number
  /** The duration of the current lease. */
  leaseMs: number
  /** When the current lease started, on the client's clock. */
  clientLeaseStartAt?: number | undefined
  /** The wall-clock time at which an ownerless entry expires at the latest. */
  wallUntil?: number
  readonly enqueuedAt: number
  heldAt: number | undefined
  retained: boolean
}

/** The FIFO queue of one lock. */
export interface Queue {
  readonly name: string
  readonly capacity: number
  readonly entries: QueueEntry[]
  /** The number of holders, which are the entries at the front of the queue. */
  holderCount: number
  /** The total weight of the holders. */
  heldWeight: number
  /**
   * A lower bound on the expiry of all entries, which lets most commands skip pruning. 0 forces a
   * scan, for example because an ownerless entry can expire by the wall clock at any time.
   */
  earliestExpiryAt: number
  /**
   * The server time of the last command on this queue. If the next command has an earlier time, the
   * server's clock was set back.
   */
  lastCommandAt: number
  /** Fields written by a later version of holdfast, preserved unchanged. */
  readonly unknownFields: object
}

/**
 * Whether an entry belongs to no process, and so survives process exit and a reboot: it is
 * retained, or it is a detached holder whose grant has been reported.
 */
export function isOwnerless(entry: Readonly<QueueEntry>): boolean {
  return entry.retained || (isDetachedHolder(entry) && entry.owner === undefined)
}

export function isDetachedHolder({ detached, heldAt }: Readonly<QueueEntry>): boolean {
  return detached === true && heldAt !== undefined
}

export function canGrantImmediately(queue: Queue, weight: number): boolean {
  return queue.holderCount === queue.entries.length && queue.heldWeight + weight <= queue.capacity
}

/** Finds the index of a queued entry by binary search. Queues are sorted by fencing token. */
export function findPosition(queue: Queue, fencingToken: number): number {
  let low = 0
  let high = queue.entries.length - 1
  while (low < high) {
    const middle = (low + high) >>> 1
    if (queue.entries[middle]!.fencingToken < fencingToken) low = middle + 1
    else high = middle
  }
  return low
}
