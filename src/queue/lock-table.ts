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
 * server's clock would grant a held lock to a second client. See `expiry.ts`.
 */

import { throwUnknownCommand } from '../command.ts'
import {
  type AcquireResult,
  type Command,
  type CommandResult,
  type InspectCommand,
  type LockRequest,
  type NotFoundResult,
  type Op,
  type QueueSnapshot,
  type RenewResult,
  type RequestRef,
  TOMBSTONE_TTL_MS,
} from '../contract.ts'
import {
  canGrantImmediately,
  findPosition,
  isDetachedHolder,
  type Queue,
  type QueueEntry,
} from './entry.ts'
import {
  type ClockReading,
  getClaimLeaseMs,
  getRemainingMs,
  getServerRemainingMs,
  markClaimed,
  renewHolder,
  renewWaiter,
  startLease,
} from './expiry.ts'
import {
  createRejectedResult,
  createSnapshot,
  createStatusResult,
  FORCE_RELEASED,
  NOT_FOUND,
  PASSED_OVER,
} from './results.ts'
import { findAbsentWaiters, findSilentWaiters, isInRollCall } from './roll-call.ts'

/**
 * The upper limit for the wall clock when it is used for fencing tokens. Tokens are microseconds,
 * and numbers above 2^53 (the year 2255) can no longer be incremented. Without the limit, one
 * acquisition under a fake date such as 9999 would give all later holders the same token.
 */
const MAX_TOKEN_TIMESTAMP_MS = Date.UTC(2200, 0)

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
 * this folder requires a new log format.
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
        return this.forceRelease(command.name, command.fencingToken, now, command.retainMs)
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
    this.#retainOrRemove(queue, entry, retainMs, now)
    return true
  }

  forceRelease(name: string, fencingToken: number, now: ClockReading, retainMs = 0): boolean {
    const queue = this.#getPrunedQueue(name, now)
    const entry = queue?.entries.find((each) => each.fencingToken === fencingToken)
    if (!queue || !entry) return false
    if (!entry.retained) {
      this.#addTombstone(entry.ownerToken, now, true)
      this.entriesToWake.push(entry)
    }
    this.#retainOrRemove(queue, entry, retainMs, now)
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
    { maxWaiters = Infinity, holder, retainedToken }: Omit<InspectCommand, 'op' | 'name'> = {},
  ): QueueSnapshot | null {
    const queue = this.#queues.get(name)
    if (!queue) return null
    const { capacity } = queue
    let { entries } = queue
    if (holder) entries = [this.#findEntry(holder)].filter((each) => each !== undefined)
    else if (retainedToken !== undefined)
      entries = entries.filter((each) => each.retained && each.fencingToken === retainedToken)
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

  #retainOrRemove(queue: Queue, entry: QueueEntry, retainMs: number, now: ClockReading): void {
    if (retainMs === 0 || entry.heldAt === undefined)
      return this.#removeAndPromote(queue, entry, now)
    entry.retained = true
    markClaimed(entry)
    entry.owner = undefined
    startLease(entry, retainMs, now)
    entry.wallUntil = now.wallMs + retainMs
    this.#cancelGrantEvent(entry)
    this.hasChanged = true
    queue.earliestExpiryAt = 0
    // The retention may end before the first waiter's next scheduled poll. Wake that waiter, so
    // that it reschedules the poll.
    this.#wakeFirstWaiter(queue)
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
 * Returns the time for the first fencing token of a table, which may replace a lost one. A clock of
 * whole seconds would repeat the lost table's tokens of this second, so start in its middle.
 */
function getFirstTokenTimeMs({ wallMs, skewMs = 0 }: ClockReading): number {
  const mayBeTruncated = skewMs >= 1000 && wallMs % 1000 === 0
  return mayBeTruncated ? wallMs + 500 : wallMs
}
