/**
 * The entries of this process, after etcd's own recipe for locks. Each entry is a key with a lease of its own.
 *
 * 1. A join puts the key. If it would hold, it gets a lease for the ttl, and otherwise a shorter one, for a waiter.
 * 2. Each renewal keeps the lease alive and reads the key. A waiter that holds now first gets a lease for its ttl.
 *    Behind `etcd grpc-proxy`, a renewal moves the key to a new lease (see `KeepAliveResult`).
 * 3. A leave deletes the key. If the join had no answer, it revokes the lease, and etcd refuses the join if it still arrives. Whoever has left
 *    for good has a key that says so.
 * 4. If the process dies, etcd ends the lease, and deletes the key with it.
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
import type { ElapsedClock } from '../../runtime/lease-clock.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import { pause } from '../../runtime/runtime.ts'
import { isFull } from './errors.ts'
import type { EntryRecord, EtcdPlace } from './keys.ts'
import { firstInQueue, holdersOf, keyOf } from './keys.ts'
import type { EtcdLease, EtcdLeases } from './leases.ts'
import type { Member, Notifications, EtcdQueue } from './notifications.ts'
import type { Queues } from './queues.ts'
import { FRONT } from './queues.ts'
import type { Sent } from './rpc.ts'

/** etcd ends a lease up to half a second late. This is the pause before the first waiter looks again. */
const OVERDUE_MS = 100

const LOST = { status: 'not-found' } as const
const GIVEN_UP = { status: 'rejected', reason: 'busy', retryAfterMs: 0 } as const
const EMPTY: EtcdQueue = { places: [], revision: 0 }

interface Own extends Member {
  /** Set when its join is sent. */
  lease?: EtcdLease | undefined
  /** 0 until the join was answered. */
  fencingToken: number
  holds: boolean
  hasLeft: boolean
  /**
   * The key's mod revision when it was last sent to another lease. While the key has this revision,
   * that transaction may still be in flight, and would undo a keep-alive of the current lease.
   */
  movedFromRevision?: number
}

/** The joins of one name. Each waits for the one before it, and begins with the queue that it has seen. */
interface Joins {
  last: Promise<unknown> | undefined
  seen: EtcdQueue
}

/** What the entries need from the backend. */
interface EntriesParts {
  readonly queues: Queues
  readonly leases: EtcdLeases
  readonly notifications: Notifications
  readonly clock: ElapsedClock
  readonly runtime: Runtime
}

export class Entries {
  readonly #parts: EntriesParts
  /** By key. */
  readonly #own = new Map<string, Own>()
  /** The joins that are on their way, by name. */
  readonly #joins = new Map<string, Joins>()

  constructor(parts: EntriesParts) {
    this.#parts = parts
  }

  join(entry: LockRequest): Promise<AcquireResult> {
    const { name } = entry
    const key = keyOf(entry)
    const own = this.#own.get(key.toString()) ?? {
      name,
      key,
      fencingToken: 0,
      holds: false,
      hasLeft: false,
    }
    this.#own.set(key.toString(), own)
    // The next join of this name waits for the end of this one, whatever its outcome is. Etcd grants it a lease meanwhile, if it may have to wait.
    if (entry.blocking && this.#joins.has(name))
      this.#parts.leases.prepare(entry.claimTimeoutMs ?? entry.waiterTtlMs)
    const joins = this.#joins.get(name) ?? { last: undefined, seen: EMPTY }
    this.#joins.set(name, joins)
    const standing = Promise.allSettled([joins.last]).then(() => this.#join(own, entry, joins))
    joins.last = standing
    const over = (): void => void (joins.last === standing && this.#joins.delete(name))
    standing.then(over, over)
    return standing
  }

  async renew(claim: RequestRef, ttlMs: number): Promise<RenewResult> {
    const { clock, leases, notifications, queues, runtime } = this.#parts
    const startedAt = clock.now()
    const own = await this.#find(claim)
    if (!own?.lease) return this.#lost(claim, own)
    if (own.news === 'gone') {
      const lost = await this.#confirmLoss(claim, own)
      if (lost) return lost
    }
    const turn = own.turn && !own.holds ? ownedBy(claim, [own.turn]) : undefined
    own.turn = undefined
    if (turn?.lease === own.lease.id && (await this.#promoteIfFirst(own, turn, ttlMs)))
      return own.hasLeft
        ? LOST
        : held(own, own.fencingToken, Math.min(ttlMs, own.lease.until - startedAt))
    // A holder only reads its own entry, because it goes on holding as long as that is there.
    const read = (): Promise<EtcdQueue> =>
      own.holds ? queues.readEntry(own.key) : queues.readFront(claim.name, own.key)
    const [keepAlive, { places }] = await Promise.all([leases.beat(own.lease), read()])
    const place = ownedBy(claim, places)
    if (place && place.lease !== own.lease.id) {
      own.lease = await leases.of(place)
      return this.renew(claim, ttlMs)
    }
    if (!place || keepAlive === 'expired') return this.#lost(claim, own)
    const ahead = places.indexOf(place)
    const holders = holdersOf(places)
    if (keepAlive === 'unsupported' && ahead >= holders.length) {
      const lease = await leases.grant(place.record.keptMs)
      if (!(await this.#moveKey(own, place, lease))) return this.renew(claim, ttlMs)
    }
    const keptMs = Math.min(place.record.keptMs, own.lease.until - startedAt)
    const waiting = this.#waiting(place.fencingToken, ahead, places, keptMs)
    if (ahead > holders.length)
      return ahead === FRONT
        ? { ...waiting, ahead: Math.max(ahead, notifications.aheadOf(own)) }
        : waiting
    if (ahead === holders.length) {
      if ((await leases.leftMs(holders[0]!)) > 0) return waiting
      // The lease of the last holder should have ended, and etcd is late.
      await pause(runtime, OVERDUE_MS)
      return this.renew(claim, ttlMs)
    }
    const isNew = place.record.heldAt === undefined
    const needsNewLease = keepAlive === 'unsupported' || own.movedFromRevision === place.modRevision
    if (isNew || needsNewLease || own.lease.ms < ttlMs) {
      // A waiter that holds now is about to begin its work. It needs its whole time for that.
      try {
        if (!(await this.#extend(own, place, ttlMs))) return await this.renew(claim, ttlMs)
      } catch (error) {
        // The first waiter keeps its place until there is space again.
        if (isFull(error) && isNew) return waiting
        throw error
      }
      if (own.hasLeft) return LOST
    }
    own.holds = true
    return held(own, place.fencingToken, Math.min(ttlMs, own.lease.until - startedAt))
  }

  async leave(claim: RequestRef, retainMs: number): Promise<boolean> {
    const { leases, queues, runtime } = this.#parts
    const own = await this.#find(claim)
    if (!own) return false
    if (own.fencingToken === 0) return this.#giveUp(own)
    if (retainMs > 0) {
      const { places } = await queues.read(claim.name)
      const place = places.find(({ key }) => key.equals(own.key))
      // The answer to the first request was lost.
      if (place?.record.retainedUntil !== undefined) {
        this.#forget(own)
        return true
      }
      if (place && holdersOf(places).includes(place)) {
        // The date ends a lingering entry. The lease only cleans up, so it may last longer.
        const lease = await leases.take(2 * retainMs)
        const lingersUntil = runtime.wallMs() + retainMs
        if (!(await queues.change(place, { retainedUntil: lingersUntil, keptMs: retainMs }, lease)))
          return this.leave(claim, retainMs)
        this.#forget(own, own.lease)
        return true
      }
    }
    const isThere = await queues.remove(own.key)
    this.#forget(own, isThere ? own.lease : undefined)
    return isThere
  }

  async #join(own: Own, entry: LockRequest, joins: Joins): Promise<AcquireResult> {
    const { clock, leases, notifications, queues, runtime } = this.#parts
    const startedAt = clock.now()
    // The join was repeated, and finds its entry.
    if (own.fencingToken !== 0) return this.renew(entry, entry.ttlMs)
    // An earlier join had no answer, and must not come in after this one. If it had a place, nobody was told of it, so it may lose it.
    if (own.lease) await leases.revoke(own.lease)
    // A free name is taken without looking at it first. A name that is watched is hardly ever free.
    const cached = notifications.queueOf(entry.name)
    // The cache may be wrong. With revision 0, etcd grants the lock only if the queue is empty.
    let seen = cached ? { places: cached, revision: 0 } : joins.seen
    for (let isNew = false; !own.hasLeft; isNew = true) {
      const refusal = refusalOf(entry, seen.places, runtime.wallMs())
      if (refusal && isNew) {
        this.#forget(own)
        return refusal
      }
      const answer = refusal
        ? await queues.read(entry.name)
        : await this.#add(own, entry, seen, startedAt)
      if ('status' in answer) return answer
      seen = joins.seen = answer
    }
    return GIVEN_UP
  }

  /** @param seen the queue, as far as it is known @returns the queue as it is, if it is not as it was seen */
  async #add(
    own: Own,
    entry: LockRequest,
    seen: EtcdQueue,
    startedAt: number,
  ): Promise<HeldResult | WaitingResult | NotFoundResult | EtcdQueue> {
    const { leases, notifications, queues, runtime } = this.#parts
    const { name, ownerToken, weight, capacity, metadata } = entry
    const holds = fits(entry, seen.places)
    // A place is a lease of etcd, and lasts as long when its turn has come.
    const keptMs = holds ? entry.ttlMs : (entry.claimTimeoutMs ?? entry.waiterTtlMs)
    const lease = await leases.take(keptMs)
    if (own.hasLeft) {
      leases.giveBack(lease)
      return seen
    }
    // From now on, a caller that gives up revokes this lease.
    own.lease = lease
    const joinedAt = runtime.wallMs()
    const heldAt = holds ? joinedAt : undefined
    const answer = await queues.add(
      name,
      { ownerToken, weight, capacity, heldAt, keptMs, joinedAt, metadata },
      seen,
      lease,
    )
    if (own.hasLeft) return seen
    if (answer && 'fencingToken' in answer) {
      const { fencingToken, ahead } = answer
      Object.assign(own, { fencingToken, holds })
      const ttlMs = Math.min(keptMs, lease.until - startedAt)
      if (holds) notifications.holds(own)
      else notifications.waits(own)
      return holds
        ? held(own, fencingToken, ttlMs)
        : this.#waiting(fencingToken, ahead, seen.places, ttlMs)
    }
    own.lease = undefined
    // The lease has ended.
    if (!answer) return seen
    leases.giveBack(lease)
    if ('status' in answer) this.#forget(own)
    return answer
  }

  /** How long a waiter is kept, and when it should ask again. Only the first one has to know when the holders end. */
  #waiting(
    fencingToken: number,
    ahead: number,
    places: readonly EtcdPlace[],
    ttlMs: number,
  ): WaitingResult {
    const holders = holdersOf(places)
    const retryAfterMs =
      ahead === holders.length ? freeAfter(holders, this.#parts.runtime.wallMs()) : ttlMs
    return { status: 'waiting', fencingToken, ahead, ttlMs, retryAfterMs }
  }

  /** The entry of a claim. If another backend has made it, this one takes over what etcd knows. */
  async #find(claim: RequestRef): Promise<Own | undefined> {
    const { leases, queues } = this.#parts
    const key = keyOf(claim)
    const known = this.#own.get(key.toString())
    const place = known ? undefined : ownedBy(claim, (await queues.read(claim.name)).places)
    if (!place) return known
    const { fencingToken, record } = place
    const lease = await leases.of(place)
    const own = {
      name: claim.name,
      key,
      fencingToken,
      lease,
      holds: record.heldAt !== undefined,
      hasLeft: false,
    }
    this.#own.set(key.toString(), own)
    return own
  }

  /**
   * Checks a deletion that the watch reported against a linearizable read.
   *
   * @returns `undefined` if the key still exists
   */
  async #confirmLoss(claim: RequestRef, own: Own): Promise<NotFoundResult | undefined> {
    const { notifications, queues } = this.#parts
    // In parallel, so that a holder learns of a real loss after one round trip.
    const [{ places }, lost] = await Promise.all([
      queues.readEntry(own.key),
      queues.lost(claim.ownerToken),
    ])
    if (!ownedBy(claim, places)) {
      this.#forget(own)
      return lost
    }
    own.news = own.holds ? 'holds' : ''
    if (!own.hasLeft) notifications.resync(own)
    return undefined
  }

  /**
   * Fast path of a hand-over: promotes a waiter without reading the queue. `cached` may be wrong,
   * so etcd checks in the same transaction that the key is unchanged and first in its queue.
   *
   * @returns `false` if the caller has to read the queue
   */
  async #promoteIfFirst(own: Own, cached: EtcdPlace, ttlMs: number): Promise<boolean> {
    try {
      if (!(await this.#extend(own, cached, ttlMs, [firstInQueue(own)]))) return false
    } catch (error) {
      // The slow path handles a full store, and keeps the waiter's lease alive.
      if (isFull(error)) return false
      throw error
    }
    own.holds = true
    return true
  }

  /** Put a holder on a lease that lasts longer. @returns `false`: the entry has changed meanwhile */
  async #extend(
    own: Own,
    place: EtcdPlace,
    ttlMs: number,
    conditions?: readonly Sent<'Compare'>[],
  ): Promise<boolean> {
    const { leases, runtime } = this.#parts
    const isPromotion = place.record.heldAt === undefined
    // A renewal must never shorten a holder's lease, so it cannot use a pooled or a shorter one.
    const keptMs = isPromotion ? ttlMs : Math.max(ttlMs, place.record.keptMs)
    const lease = await (isPromotion ? leases.take(keptMs) : leases.grant(keptMs))
    const heldAt = place.record.heldAt ?? runtime.wallMs()
    return this.#moveKey(own, place, lease, { heldAt, keptMs }, conditions)
  }

  /**
   * Attaches the key to `lease`, and returns its previous lease to the pool.
   *
   * @returns `false` if the key has changed since it was read, or a condition is false
   */
  async #moveKey(
    own: Own,
    place: EtcdPlace,
    lease: EtcdLease,
    change: Partial<EntryRecord> = {},
    conditions?: readonly Sent<'Compare'>[],
  ): Promise<boolean> {
    const { leases, queues } = this.#parts
    own.movedFromRevision = place.modRevision
    if (!(await queues.change(place, change, lease, conditions))) return false
    // If its owner has left meanwhile, the next entry may have the old lease.
    if (own.hasLeft) return true
    // A concurrent renewal may have moved the key again, and that lease is still in use.
    if (own.lease?.id === place.lease) leases.giveBack(own.lease)
    own.lease = lease
    return true
  }

  /** The owner does not know whether it joined. Without its lease, the entry is gone, and a join that arrives later is refused. */
  async #giveUp(own: Own): Promise<boolean> {
    own.hasLeft = true
    const isThere = own.lease !== undefined && (await this.#parts.leases.revoke(own.lease))
    this.#forget(own)
    return isThere
  }

  #lost({ ownerToken }: RequestRef, own: Own | undefined): Promise<NotFoundResult> {
    if (own) this.#forget(own)
    return this.#parts.queues.lost(ownerToken)
  }

  /** Forget an entry that is gone. @param lease it no longer has a key, and no request is on its way that would give it one */
  #forget(own: Own, lease?: EtcdLease): void {
    own.hasLeft = true
    this.#own.delete(own.key.toString())
    this.#parts.notifications.isOver(own)
    if (lease) this.#parts.leases.giveBack(lease)
  }
}

function held({ key }: Own, fencingToken: number, ttlMs: number): HeldResult {
  return { status: 'held', fencingToken, ttlMs, key: key.toString() }
}

/** Whether the entry would hold behind these. */
function fits(entry: LockRequest, places: readonly EtcdPlace[]): boolean {
  return places.reduce((sum, { record }) => sum + record.weight, entry.weight) <= entry.capacity
}

function refusalOf(
  entry: LockRequest,
  places: readonly EtcdPlace[],
  wallMs: number,
): RejectedResult | undefined {
  const [first, last] = [places[0], places.at(-1)]
  if (!first || !last) return undefined
  const holder = first.record.metadata
  // The last request is the one whose existence etcd verifies when a waiter joins.
  const { capacity } = last.record
  const isSame = capacity === entry.capacity
  if (isSame && (entry.blocking || fits(entry, places))) return undefined
  const retryAfterMs = freeAfter(holdersOf(places), wallMs)
  const refused = {
    status: 'rejected',
    reason: isSame ? 'busy' : 'capacity-mismatch',
    retryAfterMs,
    capacity,
  } as const
  return holder === undefined ? refused : { ...refused, holderMetadata: holder }
}

/** The place of a claim. A lingering entry has no owner. */
function ownedBy({ ownerToken }: RequestRef, places: readonly EtcdPlace[]): EtcdPlace | undefined {
  return places.find(
    ({ record }) => record.ownerToken === ownerToken && record.retainedUntil === undefined,
  )
}

/** How long the first of these holders is kept without renewal, at most. */
function freeAfter(holders: readonly EtcdPlace[], wallMs: number): number {
  const left = holders.map(({ record: { keptMs, retainedUntil } }) =>
    retainedUntil === undefined ? keptMs : retainedUntil - wallMs,
  )
  return Math.min(...left)
}
