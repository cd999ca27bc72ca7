/**
 * The queues of all locks, as a deterministic state machine: it takes a command and a clock
 * reading, and returns a result. It reads no clock and uses no randomness.
 *
 * This is the reference implementation for every backend. `memory:` runs it in process, `file:`
 * replays it from a log, and the server-side scripts are tested against it.
 *
 * Invariants:
 * - A queue is FIFO, and therefore sorted by fencing token. The holders are the longest prefix
 *   whose total weight fits the capacity. New requests are appended, so a position can only
 *   improve.
 * - Every mutating command first prunes expired entries and dead waiters, and `inspect` skips them,
 *   so no result describes one.
 * - `heldAt` is set if and only if the entry is a holder.
 *
 * Expiry: each entry has its own lease, and a command for one entry never ages another. Server and
 * client clocks can both jump, so a lease expires only when it has elapsed on both the server's
 * clock and the clock of the client that sent the current command. Otherwise a forward jump of the
 * server's clock would grant a held lock to a second client. See `getRemainingMs`.
 */

import { throwUnknownCommand } from '../command.ts'
import {
  type AcquireResult,
  CLAIM_LEASE_FACTOR,
  type Command,
  type CommandResult,
  type HeldResult,
  type InspectCommand,
  type LockRequest,
  type NotFoundResult,
  type Op,
  type QueueSnapshot,
  type RejectedResult,
  type RenewResult,
  type RequestRef,
  type RequestSnapshot,
  TOMBSTONE_TTL_MS,
  type WaitingResult,
} from '../contract.ts'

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
 * The server time at which a command takes effect: `monotonicMs` for expiry, `wallMs` for fencing
 * tokens. With a local backend, `monotonicMs` never jumps. A remote server only has a clock that
 * can jump, so the reading then includes the client's clock as well.
 */
export interface ClockReading {
  readonly monotonicMs: number
  readonly wallMs: number
  /** The wall clock of the client that sent the command. */
  readonly clientWallMs?: number
  /**
   * How far this clock reading may predate the queue state, if the two were not read atomically. A
   * lease can then appear to start up to this far in the future, which must not be mistaken for a
   * clock that was set back.
   */
  readonly lagMs?: number
  /** How much the server's clocks may differ. The TTLs of the command include it. */
  readonly skewMs?: number
}

/**
 * The upper limit for the wall clock when it is used for fencing tokens. Tokens are microseconds,
 * and numbers above 2^53 (the year 2255) can no longer be incremented. Without the limit, one
 * acquisition under a fake date such as 9999 would give all later holders the same token.
 */
const MAX_TOKEN_TIMESTAMP_MS = Date.UTC(2200, 0)

/**
 * Outside a roll call, a waiter's lease is extended only after this fraction of it has elapsed, so
 * most polls leave the state unchanged.
 */
const WAITER_RENEWAL_FRACTION = 1 / 4

/** The commands that mutate a lock table. */
export type QueueCommand = Command<Exclude<Op, 'inspect'>>

/** Marks a request that was removed on purpose, so that a delayed `acquire` cannot requeue it. */
interface Tombstone {
  readonly ownerToken: string
  readonly expiresAt: number
  readonly isForceReleased: boolean
}

/**
 * The complete state of a lock table, as JSON-serializable data. Later versions may add fields at
 * any level, and the table preserves them.
 *
 * Different versions must derive the same state from the same `file:` log, so changing a rule in
 * this file requires a new log format.
 */
export interface TableState {
  readonly lastFencingToken: number
  readonly queues: readonly QueueState[]
  readonly tombstones: readonly Tombstone[]
}

/** The stored form of one queue. */
interface QueueState {
  readonly name: string
  readonly capacity: number
  readonly entries: readonly QueueEntry[]
}

export const NOT_FOUND = { status: 'not-found' } as const
const PASSED_OVER = { status: 'not-found', passedOver: true } as const
const FORCE_RELEASED = { status: 'not-found', forceReleased: true } as const

export interface LockTableOptions {
  /**
   * Whether the polls of waiters are recorded before a holder expires. Without that, silent waiters
   * are only suspected at the expiry, and removed one claim timeout later.
   *
   * @defaultValue `true`
   */
  readonly hasRollCall?: boolean
}

export class LockTable {
  /** Entries that were granted the lock. The caller drains this list. */
  readonly newlyGrantedEntries: QueueEntry[] = []
  /** Waiters whose predecessor in the queue has changed. The caller drains this list. */
  readonly waitersWithNewPredecessor: QueueEntry[] = []
  /**
   * Entries whose owners should poll now: force-released entries, and first waiters that may be
   * granted the lock before their `retryAfterMs`. The caller drains this list.
   */
  readonly entriesToWake: QueueEntry[] = []

  /** Whether an entry's position or owner may have changed. The caller resets this flag. */
  hasChanged = true
  /** Whether a detached lease was granted, renewed or released. The caller resets this flag. */
  hasDetachedLeaseChanged = false

  readonly #hasRollCall: boolean
  #lastFencingToken = 0
  readonly #queues = new Map<string, Queue>()
  readonly #entriesByOwnerToken = new Map<string, QueueEntry>()
  /** A round-robin cursor over all queues, for `#sweep`. */
  #sweepCursor = this.#queues.values()
  /** The tombstones by owner token. May include expired ones. */
  readonly #tombstones = new Map<string, Tombstone>()
  /** The number of tombstones at which the expired ones are next removed. */
  #tombstoneLimit = 0
  /** For each owner that has children, the entries granted since its last `setHasChildren`. */
  readonly #newHoldersByOwner = new Map<string | undefined, QueueEntry[]>()
  /** Fields written by a later version of holdfast, preserved unchanged. */
  #unknownFields: object = {}

  constructor({ hasRollCall = true }: LockTableOptions = {}) {
    this.#hasRollCall = hasRollCall
  }

  get lastFencingToken(): number {
    return this.#lastFencingToken
  }

  /** The number of entries, including retained ones. Two entries may share an owner token. */
  get entryCount(): number {
    return [...this.#queues.values()].reduce((sum, queue) => sum + queue.entries.length, 0)
  }

  /**
   * Applies a mutating command and returns its result.
   *
   * @param owner - The `file:` instance that sent the command.
   */
  apply(command: QueueCommand, now: ClockReading, owner?: string): CommandResult<QueueCommand> {
    switch (command.op) {
      case 'acquire':
        return this.acquire(command.request, now, owner)
      case 'renew':
        return this.renew(command.ref, command.ttlMs, now)
      case 'release':
        return this.release(command.ref, now, command.retainMs, command.tombstone)
      case 'forceRelease':
        return this.forceRelease(command.name, command.fencingToken, now)
      default:
        return throwUnknownCommand(command)
    }
  }

  acquire(request: LockRequest, now: ClockReading, owner?: string): AcquireResult {
    const queue = this.#getPrunedQueue(request.name, now, !request.blocking)
    const existing = this.#findEntry(request)
    if (existing && queue) {
      // The request may have been promoted since, and no renewal follows for a detached lease.
      if (isDetachedHolder(existing)) this.#renewDetached(queue, existing, request.ttlMs, now)
      return createStatusResult(queue, existing, now)
    }
    const tombstone = this.#findTombstone(request, now)
    if (tombstone) return tombstone.isForceReleased ? FORCE_RELEASED : NOT_FOUND
    if (queue && queue.capacity !== request.capacity)
      return createRejectedResult('capacity-mismatch', queue, now)
    if (queue && !request.blocking && !canGrantImmediately(queue, request.weight))
      return createRejectedResult('busy', queue, now)
    if (!queue) this.#sweep(now)
    const target = queue ?? this.#createQueue(request.name, request.capacity)
    target.lastCommandAt = now.monotonicMs
    const entry = this.#enqueue(target, request, now, owner)
    if (isDetachedHolder(entry)) this.#renewDetached(target, entry, request.ttlMs, now)
    return createStatusResult(target, entry, now)
  }

  renew(ref: RequestRef, ttlMs: number, now: ClockReading): RenewResult {
    const queue = this.#getPrunedQueue(ref.name, now)
    const entry = this.#findEntry(ref)
    if (!queue || !entry) return this.#createNotFoundResult(ref, now)
    if (entry.heldAt === undefined)
      renewWaiter(entry, now, this.#hasRollCall && isInRollCall(queue, entry, now))
    else if (entry.detached) this.#renewDetached(queue, entry, ttlMs, now)
    else renewHolder(entry, ttlMs, now)
    return createStatusResult(queue, entry, now)
  }

  release(ref: RequestRef, now: ClockReading, retainMs = 0, tombstone = false): boolean {
    if (tombstone) this.#addTombstone(ref.ownerToken, now, false)
    const queue = this.#getPrunedQueue(ref.name, now)
    const entry = this.#findEntry(ref)
    if (!queue || !entry) return false
    if (retainMs > 0 && entry.heldAt !== undefined) {
      entry.retained = true
      markClaimed(entry)
      entry.owner = undefined
      startLease(entry, retainMs, now)
      entry.wallUntil = now.wallMs + retainMs
      this.#cancelGrantEvent(entry)
      this.hasChanged = true
      queue.earliestExpiryAt = 0
      // The released holder keeps blocking the queue for `retainMs`, which may end before the first
      // waiter's next scheduled poll. Wake that waiter, so that it reschedules the poll.
      this.#wakeFirstWaiter(queue)
    } else {
      this.#removeAndPromote(queue, entry, now)
    }
    return true
  }

  forceRelease(name: string, fencingToken: number, now: ClockReading): boolean {
    const queue = this.#getPrunedQueue(name, now)
    const entry = queue?.entries.find((each) => each.fencingToken === fencingToken)
    if (!queue || !entry) return false
    if (!entry.retained) {
      this.#addTombstone(entry.ownerToken, now, true)
      this.entriesToWake.push(entry)
    }
    this.#removeAndPromote(queue, entry, now)
    return true
  }

  /** Records whether child processes of `owner` may be working under the locks it now holds. */
  setHasChildren(owner: string, hasChildren: boolean): void {
    // An owner that has children repeats this with each command, so visit only its new holders.
    const newHolders = hasChildren ? this.#newHoldersByOwner.get(owner) : undefined
    for (const entry of newHolders ?? this.#entriesByOwnerToken.values())
      if (entry.owner === owner) entry.hasChildren = hasChildren && entry.heldAt !== undefined
    if (hasChildren) this.#newHoldersByOwner.set(owner, [])
    else this.#newHoldersByOwner.delete(owner)
  }

  /**
   * Expires the entries of a dead owner. Locks under which its child processes may still be working
   * get the orphan grace period. Ownerless entries are unaffected.
   */
  removeOwner(owner: string, now: ClockReading): void {
    for (const entry of this.#entriesByOwnerToken.values()) {
      if (entry.owner !== owner) continue
      const { hasChildren = false, orphanGraceMs = Infinity } = entry
      entry.expiresAt = Math.min(
        entry.expiresAt,
        now.monotonicMs + (hasChildren ? orphanGraceMs : 0),
      )
      entry.isOrphaned = true
      this.hasChanged = true
    }
    for (const queue of this.#queues.values()) {
      queue.earliestExpiryAt = now.monotonicMs
      this.#prune(queue, now)
    }
  }

  /**
   * Removes all expired entries and tombstones.
   *
   * @param isTry - Whether a non-blocking `acquire` follows. See {@link findSilentWaiters}.
   */
  pruneAll(now: ClockReading, isTry = false): void {
    for (const queue of this.#queues.values()) this.#prune(queue, now, isTry)
    this.#pruneTombstones(now)
  }

  getQueue(name: string): Readonly<Queue> | undefined {
    return this.#queues.get(name)
  }

  listEntries(): Readonly<QueueEntry>[] {
    return [...this.#entriesByOwnerToken.values()]
  }

  getEntry(ownerToken: string): Readonly<QueueEntry> | undefined {
    return this.#entriesByOwnerToken.get(ownerToken)
  }

  /**
   * Returns snapshots of the queues whose names start with one of the prefixes. Does not prune
   * expired entries: with `file:`, each process rebuilds the table from a shared log, so only
   * logged commands may change it.
   */
  list(prefixes: readonly string[], now: ClockReading, maxWaiters?: number): QueueSnapshot[] {
    const names = prefixes.flatMap((prefix) =>
      [...this.#queues.keys()].filter((each) => each.startsWith(prefix)).sort(),
    )
    return names.flatMap((name) => this.inspect(name, now, { maxWaiters }) ?? [])
  }

  /** Returns one queue as a try would find it, or `null` if it has no live entries. Read-only. */
  inspect(
    name: string,
    now: ClockReading,
    { maxWaiters = Infinity, holder }: Pick<InspectCommand, 'maxWaiters' | 'holder'> = {},
  ): QueueSnapshot | null {
    const queue = this.#queues.get(name)
    if (!queue) return null
    const { capacity } = queue
    const entries = holder
      ? [this.#findEntry(holder)].filter((each) => each !== undefined)
      : queue.entries
    const { removable } = this.#findRemovable(queue, now, true, entries)
    const live = entries.filter((entry) => !removable.has(entry))
    if (live.length === 0) return null
    let weight = 0
    const holderCount = live.filter((entry) => (weight += entry.weight) <= capacity).length
    const snapshots = live
      .slice(0, holderCount + maxWaiters)
      .map((entry, index) => createSnapshot(entry, now, index < holderCount))
    const omittedWaiters = live.length - snapshots.length
    return {
      name,
      capacity,
      holders: snapshots.slice(0, holderCount),
      waiters: snapshots.slice(holderCount),
      nowMs: now.wallMs,
      ...(omittedWaiters > 0 ? { omittedWaiters } : {}),
    }
  }

  dump(): TableState {
    const queues = [...this.#queues.values()].map((queue): QueueState => ({
      ...queue.unknownFields,
      name: queue.name,
      capacity: queue.capacity,
      entries: queue.entries,
    }))
    return {
      ...this.#unknownFields,
      lastFencingToken: this.#lastFencingToken,
      queues,
      tombstones: [...this.#tombstones.values()],
    }
  }

  static load(
    { lastFencingToken, queues, tombstones, ...unknownFields }: TableState,
    options?: LockTableOptions,
  ): LockTable {
    const table = new LockTable(options)
    table.#lastFencingToken = lastFencingToken
    for (const tombstone of tombstones) table.#tombstones.set(tombstone.ownerToken, tombstone)
    table.#unknownFields = unknownFields
    for (const { name, capacity, entries, ...unknownFields } of queues) {
      const queue = table.#createQueue(name, capacity, unknownFields)
      queue.earliestExpiryAt = 0
      for (const entry of entries) {
        const copy = {
          ...entry,
          metadata: entry.metadata,
          owner: entry.owner,
          heldAt: entry.heldAt,
        }
        queue.entries.push(copy)
        table.#entriesByOwnerToken.set(copy.ownerToken, copy)
        if (copy.heldAt === undefined) continue
        queue.holderCount += 1
        queue.heldWeight += copy.weight
      }
    }
    return table
  }

  #createQueue(name: string, capacity: number, unknownFields: object = {}): Queue {
    const queue: Queue = {
      name,
      capacity,
      entries: [],
      holderCount: 0,
      heldWeight: 0,
      earliestExpiryAt: Infinity,
      lastCommandAt: -Infinity,
      unknownFields,
    }
    this.#queues.set(name, queue)
    return queue
  }

  #enqueue(
    queue: Queue,
    request: LockRequest,
    now: ClockReading,
    owner: string | undefined,
  ): QueueEntry {
    const { ttlMs, capacity, blocking, shortRetention, ...storedFields } = request
    const wallMs = this.#lastFencingToken === 0 ? getFirstTokenTimeMs(now) : now.wallMs
    const wallMicros = Math.floor(Math.min(wallMs, MAX_TOKEN_TIMESTAMP_MS) * 1000)
    const fencingToken = Math.max(this.#lastFencingToken + 1, wallMicros)
    this.#lastFencingToken = fencingToken
    const entry: QueueEntry = {
      metadata: undefined,
      ...storedFields,
      fencingToken,
      owner,
      expiresAt: 0,
      leaseMs: 0,
      enqueuedAt: now.monotonicMs,
      heldAt: undefined,
      retained: false,
    }
    startLease(entry, request.waiterTtlMs, now)
    queue.entries.push(entry)
    this.#entriesByOwnerToken.set(entry.ownerToken, entry)
    this.hasChanged = true
    this.#promoteWaiters(queue, now)
    if (entry.heldAt !== undefined) {
      markClaimed(entry)
      startLease(entry, ttlMs, now)
    }
    queue.earliestExpiryAt = Math.min(queue.earliestExpiryAt, entry.expiresAt)
    return entry
  }

  /**
   * Promotes waiters to holders in FIFO order while they fit the capacity. A promoted waiter may
   * have crashed, so it gets only a short lease (`claimTimeoutMs`) until its next renewal, which
   * grants the full TTL.
   */
  #promoteWaiters(queue: Queue, now: ClockReading): void {
    for (;;) {
      const next = queue.entries[queue.holderCount]
      if (!next || queue.heldWeight + next.weight > queue.capacity) return
      next.heldAt = now.monotonicMs
      startLease(next, getClaimLeaseMs(next), now)
      queue.earliestExpiryAt = Math.min(queue.earliestExpiryAt, next.expiresAt)
      this.hasChanged = true
      queue.holderCount += 1
      queue.heldWeight += next.weight
      this.newlyGrantedEntries.push(next)
      this.#newHoldersByOwner.get(next.owner)?.push(next)
    }
  }

  /**
   * Extends the lease of a detached holder, whose client is about to receive a `held` result. The
   * entry loses its owner only now, so that a waiter that dies before this is still removed.
   */
  #renewDetached(queue: Queue, entry: QueueEntry, ttlMs: number, now: ClockReading): void {
    renewHolder(entry, ttlMs, now)
    this.hasDetachedLeaseChanged = true
    this.hasChanged = true
    entry.owner = undefined
    // A local monotonic clock stops during system suspend. A remote server has only one clock.
    if (now.clientWallMs === undefined) {
      entry.wallUntil = Math.max(entry.wallUntil ?? 0, now.wallMs + entry.leaseMs)
      queue.earliestExpiryAt = 0
    }
    // Expiry is a normal end for this lease, so the first waiter must schedule a poll for it.
    this.#wakeFirstWaiter(queue)
  }

  #wakeFirstWaiter(queue: Queue): void {
    const first = queue.entries[queue.holderCount]
    if (first) this.entriesToWake.push(first)
  }

  #removeAndPromote(queue: Queue, entry: QueueEntry, now: ClockReading): void {
    if (isDetachedHolder(entry)) this.hasDetachedLeaseChanged = true
    this.#detach(queue, entry)
    this.#promoteWaiters(queue, now)
    if (queue.entries.length === 0) this.#queues.delete(queue.name)
  }

  #detach(queue: Queue, entry: QueueEntry): void {
    const index = findPosition(queue, entry.fencingToken)
    queue.entries.splice(index, 1)
    this.hasChanged = true
    // After this entry was released with `retainMs`, a duplicate `acquire` may have created a
    // second entry with the same owner token. Do not remove that second entry from the index.
    if (this.#entriesByOwnerToken.get(entry.ownerToken) === entry)
      this.#entriesByOwnerToken.delete(entry.ownerToken)
    const next = queue.entries[index]
    if (next && next.heldAt === undefined) this.waitersWithNewPredecessor.push(next)
    if (entry.heldAt === undefined) return
    // Drop any pending grant notification for the removed entry. There can be one if the same
    // command has just promoted the entry, as when a force release first prunes an expired holder.
    this.#cancelGrantEvent(entry)
    queue.holderCount -= 1
    queue.heldWeight -= entry.weight
  }

  /** Withdraws the pending grant notification of an entry that has since been released. */
  #cancelGrantEvent(entry: QueueEntry): void {
    const granted = this.newlyGrantedEntries.lastIndexOf(entry)
    if (granted !== -1) this.newlyGrantedEntries.splice(granted, 1)
  }

  #getPrunedQueue(name: string, now: ClockReading, isTry = false): Queue | undefined {
    const queue = this.#queues.get(name)
    if (!queue) return undefined
    this.#prune(queue, now, isTry)
    return queue.entries.length > 0 ? queue : undefined
  }

  /**
   * Finds the expired ones among `entries`, and the dead waiters that are removed with them. For
   * `isTry` and `suspected`, see {@link findSilentWaiters}.
   */
  #findRemovable(
    queue: Queue,
    now: ClockReading,
    isTry: boolean,
    entries: readonly QueueEntry[],
  ): { removable: ReadonlySet<QueueEntry>; suspected: ReadonlyMap<QueueEntry, number> } {
    const expired = entries.filter((each) => getRemainingMs(each, now) <= 0)
    const silent = findSilentWaiters(queue, expired, now, isTry)
    const { suspected } = silent
    const dead = this.#hasRollCall ? silent.dead : findAbsentWaiters(suspected, expired, now, isTry)
    return { removable: new Set([...expired, ...dead]), suspected }
  }

  /** Removes expired entries and the waiters that have missed a roll call, and promotes waiters. */
  #prune(queue: Queue, now: ClockReading, isTry = false): void {
    const wasSetBack = now.monotonicMs < queue.lastCommandAt
    queue.lastCommandAt = now.monotonicMs
    if (now.monotonicMs < queue.earliestExpiryAt && !wasSetBack) return
    const { removable, suspected } = this.#findRemovable(queue, now, isTry, queue.entries)
    for (const entry of removable) {
      this.#detach(queue, entry)
      // If the owner is alive, the tombstone tells it that the server has not lost its data.
      if (entry.claimTimeoutMs !== undefined) this.#addTombstone(entry.ownerToken, now, false)
    }
    const { lagMs = 0 } = now
    for (const entry of queue.entries) {
      const remainingMs = getRemainingMs(entry, now)
      const limitMs = suspected.get(entry) ?? Infinity
      const serverRemainingMs = getServerRemainingMs(entry, now)
      if (remainingMs > limitMs || remainingMs > serverRemainingMs)
        startLease(entry, Math.min(remainingMs, limitMs), now)
      else if (serverRemainingMs > remainingMs + lagMs) {
        // The server's clock was set back. Restart the lease from now, and add `lagMs`, because the
        // clock reading may be that much out of date.
        const wasExtendedByClient = entry.clientLeaseStartAt === 0
        startLease(entry, remainingMs, now)
        entry.expiresAt += lagMs
        // Otherwise two skewed readings of the server's clock could take turns extending it. An
        // atomic reading, as in the server-side scripts, has no `lagMs` and cannot be skewed.
        if (wasExtendedByClient && now.lagMs !== undefined) entry.clientLeaseStartAt = 0
      }
      // If the lease has expired on the server's clock and survived only by the client's clock,
      // reset its client-side start time, so that this can happen only once. Otherwise a stopped
      // client clock would keep a dead holder forever.
      if (serverRemainingMs <= 0) entry.clientLeaseStartAt = 0
    }
    this.#promoteWaiters(queue, now)
    queue.earliestExpiryAt = queue.entries.reduce(
      (earliest, entry) => Math.min(earliest, entry.wallUntil === undefined ? entry.expiresAt : 0),
      Infinity,
    )
    if (queue.entries.length === 0) this.#queues.delete(queue.name)
  }

  /**
   * Garbage-collects abandoned queues. Checks two queues for each new one, so that collection keeps
   * up with creation.
   *
   * Processes that replay the same `file:` log may check different queues here, but must compute
   * the same results. This therefore only removes queues whose entries have all expired by the
   * monotonic clock: no later command can observe whether those still exist.
   */
  #sweep(now: ClockReading): void {
    for (let checked = 0; checked < 2 && this.#queues.size > 0; checked += 1) {
      const { value: queue } = this.#sweepCursor.next()
      if (!queue) this.#sweepCursor = this.#queues.values()
      else if (queue.entries.every((entry) => entry.expiresAt <= now.monotonicMs))
        this.#prune(queue, now)
    }
  }

  #createNotFoundResult(ref: RequestRef, now: ClockReading): NotFoundResult {
    const tombstone = this.#findTombstone(ref, now)
    if (!tombstone) return NOT_FOUND
    return tombstone.isForceReleased ? FORCE_RELEASED : PASSED_OVER
  }

  #findTombstone({ ownerToken }: RequestRef, now: ClockReading): Tombstone | undefined {
    const tombstone = this.#tombstones.get(ownerToken)
    return tombstone && tombstone.expiresAt > now.monotonicMs ? tombstone : undefined
  }

  #addTombstone(ownerToken: string, now: ClockReading, isForceReleased: boolean): void {
    if (this.#tombstones.size >= this.#tombstoneLimit) this.#pruneTombstones(now)
    const expiresAt = now.monotonicMs + TOMBSTONE_TTL_MS + (now.skewMs ?? 0)
    this.#tombstones.set(ownerToken, { ownerToken, expiresAt, isForceReleased })
  }

  /** Removes expired tombstones. Runs again when their number has doubled: amortized O(1). */
  #pruneTombstones(now: ClockReading): void {
    for (const { ownerToken, expiresAt } of this.#tombstones.values())
      if (expiresAt <= now.monotonicMs) this.#tombstones.delete(ownerToken)
    this.#tombstoneLimit = 2 * this.#tombstones.size
  }

  /** Finds the entry of a request. Ignores retained entries, which no longer have an owner. */
  #findEntry(ref: RequestRef): QueueEntry | undefined {
    const entry = this.#entriesByOwnerToken.get(ref.ownerToken)
    return entry && entry.name === ref.name && !entry.retained ? entry : undefined
  }
}

/**
 * Whether an entry belongs to no process, and so survives process exit and a reboot: it is
 * retained, or it is a detached holder whose grant has been reported.
 */
export function isOwnerless(entry: Readonly<QueueEntry>): boolean {
  return entry.retained || (isDetachedHolder(entry) && entry.owner === undefined)
}

function isDetachedHolder({ detached, heldAt }: Readonly<QueueEntry>): boolean {
  return detached === true && heldAt !== undefined
}

/**
 * Returns the time for the first fencing token of a table, which may replace a lost one. A clock of
 * whole seconds would repeat the lost table's tokens of this second, so start in its middle.
 */
function getFirstTokenTimeMs({ wallMs, skewMs = 0 }: ClockReading): number {
  const mayBeTruncated = skewMs >= 1000 && wallMs % 1000 === 0
  return mayBeTruncated ? wallMs + 500 : wallMs
}

/**
 * Starts a lease of `durationMs`. Commands can arrive out of order, so the recorded client time
 * never moves backwards.
 */
function startLease(entry: QueueEntry, durationMs: number, now: ClockReading): void {
  entry.expiresAt = now.monotonicMs + durationMs
  entry.leaseMs = durationMs
  if (now.clientWallMs !== undefined)
    entry.clientLeaseStartAt = Math.max(now.clientWallMs, entry.clientLeaseStartAt ?? 0)
}

/** Returns the TTL between the promotion of a waiter and its first renewal as a holder. */
function getClaimLeaseMs({ claimTimeoutMs, waiterTtlMs }: QueueEntry): number {
  return claimTimeoutMs === undefined ? waiterTtlMs : claimTimeoutMs * CLAIM_LEASE_FACTOR
}

/** An entry of a local backend never has the field, so that it equals its copy from the log. */
function markClaimed(entry: QueueEntry): void {
  if (entry.claimTimeoutMs !== undefined) entry.claimTimeoutMs = undefined
}

function getLeaseAgeMs({ expiresAt, leaseMs }: QueueEntry, now: ClockReading): number {
  return now.monotonicMs - (expiresAt - leaseMs)
}

/** Whether a holder may expire within the claim timeout of this waiter. */
function isInRollCall(queue: Queue, { claimTimeoutMs }: QueueEntry, now: ClockReading): boolean {
  return claimTimeoutMs !== undefined && getMinHolderRemainingMs(queue, now) <= claimTimeoutMs
}

/**
 * Evaluates the roll call if a holder has expired. A waiter is silent if its lease was last
 * restarted at least a claim timeout ago.
 *
 * @param isTry - Whether the caller cannot wait for a second roll call.
 * @returns The silent waiters. Those that had a fair chance to answer are `dead`. The others are
 *   `suspected`, and get the given time to renew: the roll call was shorter than their claim
 *   timeout, or no waiter has answered, so the server may have been unreachable.
 */
function findSilentWaiters(
  queue: Queue,
  expired: readonly QueueEntry[],
  now: ClockReading,
  isTry: boolean,
): { readonly dead: readonly QueueEntry[]; readonly suspected: ReadonlyMap<QueueEntry, number> } {
  let rollCallMs = -Infinity
  for (const entry of expired) {
    // Count from the grant, because a client's clock may have restarted the lease just now. Only a
    // retention can have shortened it.
    if (entry.retained) rollCallMs = Math.max(rollCallMs, getLeaseAgeMs(entry, now))
    else rollCallMs = Math.max(rollCallMs, now.monotonicMs - (entry.heldAt ?? Infinity))
  }
  const suspected = new Map<QueueEntry, number>()
  let wasReachable = isTry
  for (const waiter of rollCallMs === -Infinity ? [] : queue.entries.slice(queue.holderCount)) {
    const { claimTimeoutMs } = waiter
    if (claimTimeoutMs === undefined) continue
    if (getLeaseAgeMs(waiter, now) < claimTimeoutMs) wasReachable = true
    else suspected.set(waiter, claimTimeoutMs)
  }
  const dead = [...suspected].flatMap(([waiter, claimTimeoutMs]) =>
    wasReachable && claimTimeoutMs <= rollCallMs ? [waiter] : [],
  )
  return { dead, suspected }
}

/**
 * Returns the suspected waiters that a try may remove if there was no roll call. A live waiter would
 * have removed an expired holder within its claim timeout.
 */
function findAbsentWaiters(
  suspected: ReadonlyMap<QueueEntry, number>,
  expired: readonly QueueEntry[],
  now: ClockReading,
  isTry: boolean,
): QueueEntry[] {
  const holders = isTry ? expired.filter(({ heldAt }) => heldAt !== undefined) : []
  const overdueMs = Math.max(0, ...holders.map((holder) => -getRemainingMs(holder, now)))
  return [...suspected].flatMap(([waiter, claimTimeoutMs]) =>
    claimTimeoutMs <= overdueMs ? [waiter] : [],
  )
}

function renewWaiter(entry: QueueEntry, now: ClockReading, mustRecord: boolean): void {
  const { skewMs = 0 } = now
  const isDue =
    getRemainingMs(entry, now) - skewMs <
    (entry.waiterTtlMs - skewMs) * (1 - WAITER_RENEWAL_FRACTION)
  if (isDue || mustRecord) startLease(entry, entry.waiterTtlMs, now)
}

function renewHolder(entry: QueueEntry, ttlMs: number, now: ClockReading): void {
  markClaimed(entry)
  // Renewals can arrive out of order, so never shorten a lease, by either clock. Restart it in any
  // case, because the holder measures its validity from this renewal.
  const leaseMs = Math.max(getRemainingMs(entry, now), getClientRemainingMs(entry, now), ttlMs)
  startLease(entry, leaseMs, now)
}

function canGrantImmediately(queue: Queue, weight: number): boolean {
  return queue.holderCount === queue.entries.length && queue.heldWeight + weight <= queue.capacity
}

function createStatusResult(
  queue: Queue,
  entry: QueueEntry,
  now: ClockReading,
): HeldResult | WaitingResult {
  const { fencingToken } = entry
  const ttlMs = getRemainingMs(entry, now)
  if (entry.heldAt !== undefined) return { status: 'held', fencingToken, ttlMs }
  const ahead = findPosition(queue, fencingToken)
  // The first waiter polls when the earliest holder expires. It may be dead, so in a roll call the
  // others do too.
  const awaitsExpiry = ahead === queue.holderCount || isInRollCall(queue, entry, now)
  const retryAfterMs = awaitsExpiry ? getMinHolderRemainingMs(queue, now) : ttlMs
  return { status: 'waiting', fencingToken, ttlMs, ahead, retryAfterMs }
}

function createRejectedResult(
  reason: RejectedResult['reason'],
  queue: Queue,
  now: ClockReading,
): RejectedResult {
  const firstHolder = queue.entries[0]!
  const holderMetadata = firstHolder.metadata
  return {
    status: 'rejected',
    reason,
    retryAfterMs: getRemainingMs(firstHolder, now),
    ...(holderMetadata === undefined ? {} : { holderMetadata }),
  }
}

/** Returns the time until the earliest holder expires, unless it renews. */
function getMinHolderRemainingMs(queue: Queue, now: ClockReading): number {
  let first = Infinity
  for (let index = 0; index < queue.holderCount; index += 1)
    first = Math.min(first, getRemainingMs(queue.entries[index]!, now))
  return first
}

/** Returns the time until an entry expires, unless it is renewed. */
function getRemainingMs(entry: QueueEntry, now: ClockReading): number {
  // If more time remains than the lease's duration, the server's clock was set back, and the lease
  // restarts.
  const remainingMs = Math.min(getServerRemainingMs(entry, now), entry.leaseMs)
  // The client's clock can postpone an expiry, to protect a holder that is still working. That does
  // not apply to a retained (already released) entry, which expires by the server's clock.
  if (remainingMs > 0 || entry.retained) return remainingMs
  // The lease has expired on the server's clock, but that clock may have jumped forward. Keep the
  // lease until it has also elapsed on the client's clock.
  return Math.max(remainingMs, getClientRemainingMs(entry, now))
}

/** Returns the time until an entry expires by the calling client's clock, if that is known. */
function getClientRemainingMs(entry: QueueEntry, { clientWallMs }: ClockReading): number {
  const { clientLeaseStartAt, leaseMs } = entry
  if (clientLeaseStartAt === undefined || clientWallMs === undefined) return -Infinity
  return leaseMs - Math.max(0, clientWallMs - clientLeaseStartAt)
}

/**
 * Returns the time until an entry expires by the server's clocks alone. An ownerless entry expires
 * by the monotonic or the wall clock, whichever is first. The monotonic clock stops during system
 * suspend, so on a laptop it alone could keep a ten-minute reservation through the night.
 */
function getServerRemainingMs(entry: QueueEntry, now: ClockReading): number {
  return Math.min(entry.expiresAt - now.monotonicMs, (entry.wallUntil ?? Infinity) - now.wallMs)
}

/** Finds the index of a queued entry by binary search. Queues are sorted by fencing token. */
function findPosition(queue: Queue, fencingToken: number): number {
  let low = 0
  let high = queue.entries.length - 1
  while (low < high) {
    const middle = (low + high) >>> 1
    if (queue.entries[middle]!.fencingToken < fencingToken) low = middle + 1
    else high = middle
  }
  return low
}

function createSnapshot(entry: QueueEntry, now: ClockReading, isHolder: boolean): RequestSnapshot {
  const nowMs = now.monotonicMs
  return {
    fencingToken: entry.fencingToken,
    weight: entry.weight,
    ageMs: Math.max(0, nowMs - entry.enqueuedAt),
    remainingMs: getRemainingMs(entry, now),
    retained: entry.retained,
    ...(isHolder ? { heldMs: Math.max(0, nowMs - (entry.heldAt ?? nowMs)) } : {}),
    ...(entry.metadata === undefined ? {} : { metadata: entry.metadata }),
  }
}
