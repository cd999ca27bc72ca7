/**
 * The queues of all names, as a pure state machine: a command and a time go in, an answer comes out.
 *
 * This is the reference for every backend. `memory:` runs it in the process, `file:` replays it from a log, and the scripts of the servers
 * are tested against it. It reads no clock and draws no random number.
 *
 * All verbs rely on this:
 * - The places of a queue stand in ticket order. The holders are the longest prefix whose weights fit into the capacity. New places join at
 *   the end, so a position never gets worse.
 * - Every verb that changes a queue prunes first, and `look` skips what has ended. So an answer is never about a place whose time is over.
 * - `heldAt` says since when a place holds.
 *
 * **Time.** Each place has a time of its own, and no request about one place makes another one older. A server's clock may jump, and so
 * may that of a process. So a lease ends only when both have seen it pass: the coordinator's clock, and that of whoever asks. Otherwise,
 * when the clock of a server jumps ahead by an hour: 1. A holds.  2. The clock jumps.  3. B holds as well. `leftOf` has this rule.
 */
import type {
  RequestRef,
  Command,
  LockRequest,
  RequestSnapshot,
  HeldResult,
  NotFoundResult,
  CommandResult,
  QueueSnapshot,
  RejectedResult,
  RenewResult,
  AcquireResult,
  Op,
  WaitingResult,
} from '../../contract.ts'
import { TOMBSTONE_TTL_MS } from '../../contract.ts'
import { unknownCommand } from '../../util/command.ts'

/** A place in a queue. `until`, `joinedAt` and `heldAt` are points on the coordinator's clock. */
export interface QueueEntry {
  readonly name: string
  readonly ownerToken: string
  fencingToken: number
  readonly weight: number
  readonly waiterTtlMs: number
  readonly claimTimeoutMs?: number
  readonly orphanGraceMs?: number
  readonly metadata: string | undefined
  /** The place ends when this owner dies. A lingering place has no owner. */
  owner: string | undefined
  /** Processes that the owner has started may still work under this place. So it outlives its owner, by `orphanGraceMs` at most. */
  hasHelpers?: boolean
  /** The owner has died, and the place is kept only because of {@link hasHelpers}. */
  isOrphaned?: boolean
  until: number
  /** How long its last lease was, and what the clock of the asking process showed when that began. */
  keptMs: number
  askedAt?: number | undefined
  /** A lingering place also ends when the wall clock shows this. */
  wallUntil?: number
  readonly joinedAt: number
  heldAt: number | undefined
  retained: boolean
}

export interface Queue {
  readonly name: string
  readonly capacity: number
  readonly places: QueueEntry[]
  /** How many places at the front hold, and what they weigh together. */
  holders: number
  heldWeight: number
  /** No place ends before this. So most verbs need not look for places that have ended. 0: the wall clock may end one at any time. */
  earliestEnd: number
  /** When the last command came. If that is later than now, the coordinator's clock was set back. */
  seenAt: number
  /** The fields of a later version. */
  readonly more: object
}

/**
 * The coordinator's time at which a verb takes effect: `monotonicMs` for expiry, and the wall clock for fences. On one machine, the first one
 * never jumps. A server has only a clock that may jump, so there `askerMs` is what the clock of the asking process shows.
 */
export interface ClockReading {
  readonly monotonicMs: number
  readonly wallMs: number
  readonly askerMs?: number
  /**
   * How much older this reading may be than the queue, if the two were not read atomically. A lease
   * that began within that time does not mean that the clock was set back.
   */
  readonly lagMs?: number
}

/**
 * The year 2200. A wall clock beyond it counts as this: fences are microseconds, and numbers above 2^53 (the year 2255) no
 * longer grow by 1. Otherwise: 1. a test sets the date to 9999 while it locks;  2. all later holders get one and the same fence.
 */
const LATEST_WALL_MS = Date.UTC(2200, 0)

/** Whoever waits asks every few seconds. Its place is leased anew when this part of the lease is over, so most asks change nothing. */
const WAITED_PART = 1 / 4

/** The commands that change a table. */
export type QueueCommand = Command<Exclude<Op, 'inspect'>>

/** An entry that has left for good. Until then, its join may still arrive. */
interface Tombstone {
  readonly ownerToken: string
  readonly until: number
  readonly isEvicted: boolean
}

/**
 * Everything a table knows, in a form that survives JSON. Later versions may add fields anywhere in it. A table keeps them.
 *
 * In a log, two versions build the same state from the same lines. So if a rule of this file changes, the log needs a new format.
 */
export interface TableState {
  readonly lastFencingToken: number
  readonly queues: readonly {
    readonly name: string
    readonly capacity: number
    readonly places: readonly QueueEntry[]
  }[]
  readonly gone: readonly Tombstone[]
}

const LOST = { status: 'not-found' } as const
const FORCE_RELEASED = { status: 'not-found', forceReleased: true } as const

export class LockTable {
  /**
   * The changes since the caller last emptied these lists.
   *
   * - `granted`: places that began to hold.
   * - `shifted`: waiting places that have another place before them now.
   * - `sooner`: evicted places, and first waiters whose turn may come sooner than they were told.
   */
  readonly granted: QueueEntry[] = []
  readonly shifted: QueueEntry[] = []
  readonly sooner: QueueEntry[] = []

  /** Whether the position or the owner of a place may have changed since the caller last set this to false. */
  moved = true

  #lastFencingToken = 0
  readonly #queues = new Map<string, Queue>()
  readonly #places = new Map<string, QueueEntry>()
  /** Goes through all queues, again and again. */
  #round = this.#queues.values()
  #gone: readonly Tombstone[] = []
  /** The fields of a later version. */
  #more: object = {}

  get lastFencingToken(): number {
    return this.#lastFencingToken
  }

  /** Lingering places count, too. Two places may have the same id. */
  get placeCount(): number {
    return [...this.#queues.values()].reduce((sum, { places }) => sum + places.length, 0)
  }

  /** Carry out a command that is about the entries of a queue. @param owner whose entries they are */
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
        return unknownCommand(command)
    }
  }

  acquire(entry: LockRequest, now: ClockReading, owner?: string): AcquireResult {
    const queue = this.#pruned(entry.name, now)
    const known = this.#placeOf(entry)
    if (known && queue) return standing(queue, known, now)
    if (this.#goneOf(entry, now)) return this.#lost(entry, now)
    if (queue && queue.capacity !== entry.capacity) return refused('capacity-mismatch', queue, now)
    if (queue && !entry.blocking && !hasRoom(queue, entry.weight))
      return refused('busy', queue, now)
    if (!queue) this.#tidy(now)
    const joined = queue ?? this.#open(entry.name, entry.capacity)
    joined.seenAt = now.monotonicMs
    const place = this.#sit(joined, entry, now, owner)
    return standing(joined, place, now)
  }

  renew(claim: RequestRef, ttlMs: number, now: ClockReading): RenewResult {
    const queue = this.#pruned(claim.name, now)
    const place = this.#placeOf(claim)
    if (!queue || !place) return this.#lost(claim, now)
    prolong(place, ttlMs, now)
    return standing(queue, place, now)
  }

  release(claim: RequestRef, now: ClockReading, retainMs = 0, tombstone = false): boolean {
    if (tombstone) this.#refuseFrom(claim.ownerToken, now, false)
    const queue = this.#pruned(claim.name, now)
    const place = this.#placeOf(claim)
    if (!queue || !place) return false
    if (retainMs > 0 && place.heldAt !== undefined) {
      place.retained = true
      place.owner = undefined
      lease(place, retainMs, now)
      place.wallUntil = now.wallMs + retainMs
      this.#tellNobody(place)
      this.moved = true
      queue.earliestEnd = 0
      // The first waiter sleeps until the time that it was told, but its turn may come sooner now.
      const first = queue.places[queue.holders]
      if (first) this.sooner.push(first)
    } else {
      this.#remove(queue, place, now)
    }
    return true
  }

  forceRelease(name: string, fencingToken: number, now: ClockReading): boolean {
    const queue = this.#pruned(name, now)
    const place = queue?.places.find((each) => each.fencingToken === fencingToken)
    if (!queue || !place) return false
    if (!place.retained) {
      this.#refuseFrom(place.ownerToken, now, true)
      this.sooner.push(place)
    }
    this.#remove(queue, place, now)
    return true
  }

  /** Whether processes that `owner` has started may work under the places that it holds now. */
  setHelpers(owner: string, areThere: boolean): void {
    for (const place of this.#places.values())
      if (place.owner === owner) place.hasHelpers = areThere && place.heldAt !== undefined
  }

  /** `owner` has died. Its places end now, except for those under which somebody may still work. Lingering places stay. */
  removeOwner(owner: string, now: ClockReading): void {
    for (const place of this.#places.values()) {
      if (place.owner !== owner) continue
      const { hasHelpers = false, orphanGraceMs = Infinity } = place
      place.until = Math.min(place.until, now.monotonicMs + (hasHelpers ? orphanGraceMs : 0))
      place.isOrphaned = true
      this.moved = true
    }
    for (const queue of this.#queues.values()) {
      queue.earliestEnd = now.monotonicMs
      this.#prune(queue, now)
    }
  }

  /** Remove everything whose time has ended, in all queues. */
  pruneAll(now: ClockReading): void {
    for (const queue of this.#queues.values()) this.#prune(queue, now)
    this.#gone = this.#gone.filter(({ until }) => until > now.monotonicMs)
  }

  queue(name: string): Readonly<Queue> | undefined {
    return this.#queues.get(name)
  }

  place(id: string): Readonly<QueueEntry> | undefined {
    return this.#places.get(id)
  }

  /** The queues as people see them. This changes nothing, because only its log may change a replica. */
  view(prefixes: readonly string[], now: ClockReading, waiters?: number): QueueSnapshot[] {
    const names = prefixes.flatMap((prefix) =>
      [...this.#queues.keys()].filter((each) => each.startsWith(prefix)).sort(),
    )
    return names.flatMap((name) => this.inspect(name, now, waiters) ?? [])
  }

  /** The same for one queue. `null`: nobody is in it. */
  inspect(name: string, now: ClockReading, waiters: number = Infinity): QueueSnapshot | null {
    const { capacity = 0, places = [] } = this.#queues.get(name) ?? {}
    const alive = places.filter((place) => leftOf(place, now) > 0)
    if (alive.length === 0) return null
    let weight = 0
    const holders = alive.filter((place) => (weight += place.weight) <= capacity).length
    const entries = alive
      .slice(0, holders + waiters)
      .map((place, index) => view(place, now, index < holders))
    const more = alive.length - entries.length
    return {
      ...{ name, capacity, holders: entries.slice(0, holders), waiters: entries.slice(holders) },
      ...(more > 0 ? { omittedWaiters: more } : {}),
    }
  }

  dump(): TableState {
    const queues = [...this.#queues.values()].map(({ more, name, capacity, places }) => ({
      ...more,
      name,
      capacity,
      places,
    }))
    return { ...this.#more, lastFencingToken: this.#lastFencingToken, queues, gone: this.#gone }
  }

  static load({ lastFencingToken, queues, gone, ...more }: TableState): LockTable {
    const table = new LockTable()
    table.#lastFencingToken = lastFencingToken
    table.#gone = gone
    table.#more = more
    for (const { name, capacity, places, ...more } of queues) {
      const queue = table.#open(name, capacity, more)
      queue.earliestEnd = 0
      for (const place of places) {
        const copy = {
          ...place,
          metadata: place.metadata,
          owner: place.owner,
          heldAt: place.heldAt,
        }
        queue.places.push(copy)
        table.#places.set(copy.ownerToken, copy)
        if (copy.heldAt === undefined) continue
        queue.holders += 1
        queue.heldWeight += copy.weight
      }
    }
    return table
  }

  #open(name: string, capacity: number, more: object = {}): Queue {
    const counts = { holders: 0, heldWeight: 0, earliestEnd: Infinity, seenAt: -Infinity }
    const queue: Queue = { name, capacity, places: [], ...counts, more }
    this.#queues.set(name, queue)
    return queue
  }

  #sit(queue: Queue, entry: LockRequest, now: ClockReading, owner: string | undefined): QueueEntry {
    const { ttlMs, capacity, blocking, ...lasting } = entry
    const fencingToken = Math.max(
      this.#lastFencingToken + 1,
      Math.floor(Math.min(now.wallMs, LATEST_WALL_MS) * 1000),
    )
    this.#lastFencingToken = fencingToken
    const place: QueueEntry = {
      metadata: undefined,
      ...lasting,
      fencingToken,
      owner,
      until: 0,
      keptMs: 0,
      joinedAt: now.monotonicMs,
      heldAt: undefined,
      retained: false,
    }
    lease(place, entry.waiterTtlMs, now)
    queue.places.push(place)
    this.#places.set(place.ownerToken, place)
    this.moved = true
    this.#grant(queue, now)
    if (place.heldAt !== undefined) lease(place, ttlMs, now)
    queue.earliestEnd = Math.min(queue.earliestEnd, place.until)
    return place
  }

  /** Let the next places hold, as long as they fit. Their owners have one turn to ask, and get their own ttl then. */
  #grant(queue: Queue, now: ClockReading): void {
    for (;;) {
      const next = queue.places[queue.holders]
      if (!next || queue.heldWeight + next.weight > queue.capacity) return
      next.heldAt = now.monotonicMs
      lease(next, turnOf(next), now)
      queue.earliestEnd = Math.min(queue.earliestEnd, next.until)
      this.moved = true
      queue.holders += 1
      queue.heldWeight += next.weight
      this.granted.push(next)
    }
  }

  #remove(queue: Queue, place: QueueEntry, now: ClockReading): void {
    this.#forget(queue, place)
    this.#grant(queue, now)
    if (queue.places.length === 0) this.#queues.delete(queue.name)
  }

  #forget(queue: Queue, place: QueueEntry): void {
    const index = indexOf(queue, place.fencingToken)
    queue.places.splice(index, 1)
    this.moved = true
    // A join that arrived twice may have given the id a new place while this one lingered. The new place stays known.
    if (this.#places.get(place.ownerToken) === place) this.#places.delete(place.ownerToken)
    const next = queue.places[index]
    if (next && next.heldAt === undefined) this.shifted.push(next)
    if (place.heldAt === undefined) return
    // An eviction prunes first. That may just have let the evicted place hold.
    this.#tellNobody(place)
    queue.holders -= 1
    queue.heldWeight -= place.weight
  }

  /** The place began to hold, but its owner must no longer be told. */
  #tellNobody(place: QueueEntry): void {
    const granted = this.granted.lastIndexOf(place)
    if (granted !== -1) this.granted.splice(granted, 1)
  }

  #pruned(name: string, now: ClockReading): Queue | undefined {
    const queue = this.#queues.get(name)
    if (!queue) return undefined
    this.#prune(queue, now)
    return queue.places.length > 0 ? queue : undefined
  }

  /**
   * End the places whose time is over, and let the next ones hold.
   *
   * If a holder has not given its place back, the waiters may be dead as well, as when a machine fails. So each has one turn to ask. Otherwise,
   * each of them would get the lock in turn.
   */
  #prune(queue: Queue, now: ClockReading): void {
    const wasSetBack = now.monotonicMs < queue.seenAt
    queue.seenAt = now.monotonicMs
    if (now.monotonicMs < queue.earliestEnd && !wasSetBack) return
    const ended = queue.places.filter((each) => leftOf(each, now) <= 0)
    for (const place of ended) this.#forget(queue, place)
    const { lagMs = 0 } = now
    const isSilent = ended.some(({ heldAt, retained }) => heldAt !== undefined && !retained)
    for (const place of queue.places) {
      const leftMs = leftOf(place, now)
      const claimTimeoutMs = isSilent && place.heldAt === undefined ? turnOf(place) : Infinity
      const byClockMs = untilEnd(place, now)
      if (leftMs > claimTimeoutMs || leftMs > byClockMs)
        lease(place, Math.min(leftMs, claimTimeoutMs), now)
      else if (byClockMs > leftMs + lagMs) {
        // The clock was set back. The lease restarts at the latest time that it can be now.
        lease(place, leftMs, now)
        place.until += lagMs
      }
      // The clock of a process keeps a place only once. One that stands still would keep a dead holder for ever.
      if (byClockMs <= 0) place.askedAt = 0
    }
    this.#grant(queue, now)
    queue.earliestEnd = queue.places.reduce(
      (earliest, { until, wallUntil }) => Math.min(earliest, wallUntil === undefined ? until : 0),
      Infinity,
    )
    if (queue.places.length === 0) this.#queues.delete(queue.name)
  }

  /**
   * Forget names that are no longer used. For each new name, this checks two others, so names go as fast as they come.
   *
   * Two replicas may be at different points of their rounds. So this removes only queues in which everything has ended by the monotonic
   * clock: no later command can tell whether they are still there.
   */
  #tidy(now: ClockReading): void {
    for (let looks = 0; looks < 2 && this.#queues.size > 0; looks += 1) {
      const { value: queue } = this.#round.next()
      if (!queue) this.#round = this.#queues.values()
      else if (queue.places.every(({ until }) => until <= now.monotonicMs)) this.#prune(queue, now)
    }
  }

  /** The answer for an entry that is not there. */
  #lost(claim: RequestRef, now: ClockReading): NotFoundResult {
    return this.#goneOf(claim, now)?.isEvicted ? FORCE_RELEASED : LOST
  }

  #goneOf({ ownerToken }: RequestRef, now: ClockReading): Tombstone | undefined {
    return this.#gone.find((each) => each.ownerToken === ownerToken && each.until > now.monotonicMs)
  }

  #refuseFrom(id: string, now: ClockReading, isEvicted: boolean): void {
    const others = this.#gone.filter(
      (each) => each.ownerToken !== id && each.until > now.monotonicMs,
    )
    this.#gone = [
      ...others,
      { ownerToken: id, until: now.monotonicMs + TOMBSTONE_TTL_MS, isEvicted },
    ]
  }

  /** The place of a claim. A lingering place has no owner, so no claim finds it. */
  #placeOf(claim: RequestRef): QueueEntry | undefined {
    const place = this.#places.get(claim.ownerToken)
    return place && place.name === claim.name && !place.retained ? place : undefined
  }
}

/** A lease of this length begins now. A request that was sent earlier may arrive later, and its clock does not count. */
function lease(place: QueueEntry, ms: number, now: ClockReading): void {
  place.until = now.monotonicMs + ms
  place.keptMs = ms
  if (now.askerMs !== undefined) place.askedAt = Math.max(now.askerMs, place.askedAt ?? 0)
}

/** How long it keeps its place when its turn has come, until its owner asks. */
function turnOf({ claimTimeoutMs, waiterTtlMs }: QueueEntry): number {
  return claimTimeoutMs ?? waiterTtlMs
}

function prolong(place: QueueEntry, ttlMs: number, now: ClockReading): void {
  const leftMs = leftOf(place, now)
  if (place.heldAt === undefined) {
    if (leftMs < place.waiterTtlMs * (1 - WAITED_PART)) lease(place, place.waiterTtlMs, now)
  } else {
    // A request that was sent earlier can land later, so a lease is never made shorter. But its holder counts from now.
    lease(place, Math.max(leftMs, ttlMs), now)
  }
}

function hasRoom(queue: Queue, weight: number): boolean {
  return queue.holders === queue.places.length && queue.heldWeight + weight <= queue.capacity
}

function standing(queue: Queue, place: QueueEntry, now: ClockReading): HeldResult | WaitingResult {
  const { fencingToken } = place
  const ttlMs = leftOf(place, now)
  if (place.heldAt !== undefined) return { status: 'held', fencingToken, ttlMs }
  const ahead = indexOf(queue, fencingToken)
  // Only the first waiter is told when the first holder may end. Otherwise all waiters would ask at once at that time.
  const retryAfterMs = ahead === queue.holders ? firstLeft(queue, now) : ttlMs
  return { status: 'waiting', fencingToken, ttlMs, ahead, retryAfterMs }
}

function refused(
  reason: RejectedResult['reason'],
  queue: Queue,
  now: ClockReading,
): RejectedResult {
  const holder = queue.places[0]!.metadata
  return {
    status: 'rejected',
    reason,
    retryAfterMs: firstLeft(queue, now),
    ...(holder === undefined ? {} : { holderMetadata: holder }),
    ...(reason === 'capacity-mismatch' ? { capacity: queue.capacity } : {}),
  }
}

/** The time until the first of the holders ends if it does not renew. */
function firstLeft(queue: Queue, now: ClockReading): number {
  let first = Infinity
  for (let index = 0; index < queue.holders; index += 1)
    first = Math.min(first, leftOf(queue.places[index]!, now))
  return first
}

/** The time until a place ends if it is not renewed. */
function leftOf(place: QueueEntry, now: ClockReading): number {
  const { keptMs, askedAt, retained } = place
  // If more is left than the lease is long, the coordinator's clock was set back. The lease begins again.
  const leftMs = Math.min(untilEnd(place, now), keptMs)
  // Nobody works under a lingering place, so there, the coordinator alone decides.
  if (leftMs > 0 || retained || askedAt === undefined || now.askerMs === undefined) return leftMs
  // Whoever asks may have seen less time pass. Then the coordinator's clock has jumped ahead.
  return Math.max(leftMs, Math.min(keptMs - (now.askerMs - askedAt), keptMs))
}

/**
 * The same by the coordinator's clocks. A lingering place ends by the one that is ahead, because the monotonic clock stands still while a machine
 * sleeps, and a laptop would skip a daily job.
 */
function untilEnd({ until, wallUntil = Infinity }: QueueEntry, now: ClockReading): number {
  return Math.min(until - now.monotonicMs, wallUntil - now.wallMs)
}

/** The index of the place with this fence, if it is there. Places stand in the order of their fences. */
function indexOf(queue: Queue, fencingToken: number): number {
  let low = 0
  let high = queue.places.length - 1
  while (low < high) {
    const middle = (low + high) >>> 1
    if (queue.places[middle]!.fencingToken < fencingToken) low = middle + 1
    else high = middle
  }
  return low
}

function view(place: QueueEntry, now: ClockReading, holds: boolean): RequestSnapshot {
  const nowMs = now.monotonicMs
  return {
    fencingToken: place.fencingToken,
    weight: place.weight,
    ageMs: Math.max(0, nowMs - place.joinedAt),
    remainingMs: leftOf(place, now),
    retained: place.retained,
    ...(holds ? { heldMs: Math.max(0, nowMs - (place.heldAt ?? nowMs)) } : {}),
    ...(place.metadata === undefined ? {} : { metadata: place.metadata }),
  }
}
