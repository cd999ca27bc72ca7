/**
 * A naive model of the lock table: a single list that is scanned for every command.
 *
 * `src/backends/engine/lock-table.ts` must return the same results. With a mistake enabled, the
 * model is one of the faulty backends that the conformance suite must detect.
 */
import type {
  RequestRef,
  LockRequest,
  RequestSnapshot,
  NotFoundResult,
  QueueSnapshot,
  RenewResult,
  AcquireResult,
} from '../../../src/contract.ts'
import { CLAIM_LEASE_FACTOR, TOMBSTONE_TTL_MS } from '../../../src/contract.ts'
import type { ClockReading } from '../../../src/backends/engine/lock-table.ts'

export interface Row extends LockRequest {
  readonly fencingToken: number
  readonly enqueuedAt: number
  weight: number
  metadata?: string
  until: number
  /** When its lease was last started. */
  startedAt: number
  /** Whether it has waited, and its owner has not been told of a grant since. */
  isUnclaimed: boolean
  heldAt: number | undefined
  retained: boolean
  dead: boolean
}

export type Mistake =
  | 'last come, first served'
  | 'whoever fits holds'
  | 'a try overtakes waiters'
  | 'a refused try stays'
  | 'a repeated join adds an entry'
  | 'a repeated join brings back what lapsed'
  | 'a renewal shortens'
  | 'renewals add up'
  | 'a renewal cannot lengthen'
  | 'a renewal brings back what lapsed'
  | 'a renewal brings back what left'
  | 'what lingers is renewed'
  | 'a waiter is kept like a holder'
  | 'nothing lapses'
  | 'everything lapses early'
  | 'a leave needs no id'
  | 'an id counts for every name'
  | 'leaving does not linger'
  | 'lingering ends with the ttl'
  | 'a waiter lingers'
  | 'capacities are not compared'
  | 'capacities are compared with the dead'
  | 'fences begin anew in an empty queue'
  | 'whoever holds is evicted'
  | 'the owner of an evicted entry is not told'
  | 'an evicted entry joins again'
  | 'a late join takes a place'
  | 'a promoted waiter ignores its claim timeout'
  | 'silent waiters are promoted one after another'
  | 'a roll call removes waiters that have answered'

export class Model {
  readonly #mistake: Mistake | undefined
  #rows: Row[] = []
  #lastFencingToken = 0

  /** The tombstones of cancelled and force-released requests, by owner token. */
  readonly #tombstones = new Map<
    string,
    { readonly until: number; readonly isForceReleased: boolean }
  >()

  constructor(mistake?: Mistake) {
    this.#mistake = mistake
  }

  acquire(request: LockRequest, now: ClockReading): AcquireResult {
    this.#prune(request.name, now, !request.blocking)
    const known = this.#find(request)
    if (known?.detached && this.#holds(known)) {
      known.until = Math.max(known.until, now.monotonicMs + request.ttlMs)
      known.isUnclaimed = false
    }
    if (known && !this.#hasMistake('a repeated join adds an entry'))
      return this.#createStatusResult(known, now)
    const back =
      this.#hasMistake('a repeated join brings back what lapsed') && this.#revive(request, now)
    if (back) return this.#createStatusResult(back, now)
    const tombstone = this.#tombstones.get(request.ownerToken)
    const ignoresTombstone = this.#hasMistake(
      tombstone?.isForceReleased ? 'an evicted entry joins again' : 'a late join takes a place',
    )
    if (tombstone && tombstone.until > now.monotonicMs && !ignoresTombstone)
      return this.#createNotFoundResult(request, now, { status: 'not-found' })
    const rows = this.#queue(request.name)
    const others = this.#hasMistake('capacities are compared with the dead')
      ? this.#rows.filter(({ name }) => name === request.name)
      : rows
    const capacity = others[0]?.capacity ?? request.capacity
    if (capacity !== request.capacity && !this.#hasMistake('capacities are not compared'))
      return { ...this.#createRejectedResult(rows, now), reason: 'capacity-mismatch', capacity }
    const row: Row = {
      ...request,
      fencingToken: this.#nextFencingToken(rows, now),
      enqueuedAt: now.monotonicMs,
      until: 0,
      startedAt: now.monotonicMs,
      isUnclaimed: true,
      heldAt: undefined,
      retained: false,
      dead: false,
    }
    const index = this.#hasMistake('last come, first served')
      ? rows.findIndex((each) => !this.#holds(each))
      : -1
    this.#rows.splice(index < 0 ? this.#rows.length : this.#rows.indexOf(rows[index]!), 0, row)
    const holds = this.#holds(row)
    if (!holds && !request.blocking && !this.#hasMistake('a refused try stays')) {
      row.dead = true
      this.#lastFencingToken = Math.max(
        0,
        ...this.#rows.filter((each) => each !== row).map(({ fencingToken }) => fencingToken),
      )
      this.#rows = this.#rows.filter((each) => each !== row)
      return { ...this.#createRejectedResult(rows, now), reason: 'busy' }
    }
    this.#lastFencingToken = Math.max(this.#lastFencingToken, row.fencingToken)
    row.until = now.monotonicMs + (holds ? request.ttlMs : request.waiterTtlMs)
    if (holds) row.heldAt = now.monotonicMs
    row.isUnclaimed = !holds
    this.#grant(now)
    if (!holds && !request.blocking)
      return { ...this.#createRejectedResult(rows, now), reason: 'busy' }
    return this.#createStatusResult(row, now)
  }

  renew(ref: RequestRef, ttlMs: number, now: ClockReading): RenewResult {
    this.#prune(ref.name, now)
    if (
      this.#hasMistake('a renewal brings back what lapsed') ||
      this.#hasMistake('a renewal brings back what left')
    )
      this.#revive(ref, now)
    const row = this.#find(ref)
    if (!row) return this.#createNotFoundResult(ref, now, { status: 'not-found', passedOver: true })
    if (this.#holds(row)) row.isUnclaimed = false
    const most = this.#hasMistake('a waiter is kept like a holder') ? ttlMs : row.waiterTtlMs
    let granted = this.#holds(row) ? ttlMs : most
    if (this.#hasMistake('a renewal cannot lengthen')) granted = Math.min(granted, row.ttlMs)
    const until = now.monotonicMs + granted
    // Outside a roll call, a waiter's renewal has no effect while three quarters of its lease remain.
    const isFresh = row.until >= now.monotonicMs + 0.75 * granted
    if (!this.#holds(row) && isFresh && !this.#isInRollCall(row, now))
      return this.#createStatusResult(row, now)
    row.startedAt = now.monotonicMs
    row.until = this.#hasMistake('a renewal shortens') ? until : Math.max(row.until, until)
    if (this.#hasMistake('renewals add up')) row.until += granted
    return this.#createStatusResult(row, now)
  }

  release(ref: RequestRef, now: ClockReading, retainMs = 0, tombstone = false): boolean {
    this.#prune(ref.name, now)
    if (tombstone) this.#addTombstone(ref.ownerToken, now, false)
    const row = this.#hasMistake('a leave needs no id') ? this.#queue(ref.name)[0] : this.#find(ref)
    if (!row) return false
    const stays = this.#holds(row) || this.#hasMistake('a waiter lingers')
    const ms = this.#hasMistake('leaving does not linger') ? 0 : retainMs
    if (stays && ms > 0) {
      const until = now.monotonicMs + ms
      row.until = this.#hasMistake('lingering ends with the ttl')
        ? Math.min(until, row.until)
        : until
      row.retained = true
      row.isUnclaimed = false
      row.startedAt = now.monotonicMs
    } else {
      row.dead = true
    }
    this.#grant(now)
    return true
  }

  forceRelease(name: string, fencingToken: number, now: ClockReading): boolean {
    this.#prune(name, now)
    const any = this.#hasMistake('whoever holds is evicted')
    const row = this.#queue(name).find((each) => any || each.fencingToken === fencingToken)
    if (row) row.dead = true
    if (row && !row.retained) this.#addTombstone(row.ownerToken, now, true)
    this.#grant(now)
    return row !== undefined
  }

  /** Returns snapshots of the queues. Read-only, so expired entries are skipped but not removed. */
  view(prefix: string, { monotonicMs }: ClockReading): QueueSnapshot[] {
    const alive = this.#rows.filter(
      (row) => !row.dead && (row.until > monotonicMs || this.#hasMistake('nothing lapses')),
    )
    const names = new Set(alive.map(({ name }) => name).filter((name) => name.startsWith(prefix)))
    return [...names].sort().map((name) => {
      const rows = alive.filter((row) => row.name === name)
      const weights = rows.map((_, index) =>
        rows.slice(0, index + 1).reduce((sum, { weight }) => sum + weight, 0),
      )
      const { capacity } = rows[0]!
      const views = rows.map((row, index) => view(row, monotonicMs, weights[index]! <= capacity))
      return {
        name,
        capacity,
        holders: views.filter((_, index) => weights[index]! <= capacity),
        waiters: views.filter((_, index) => weights[index]! > capacity),
      }
    })
  }

  ids(name: string): string[] {
    return this.#queue(name).map(({ ownerToken }) => ownerToken)
  }

  /** Returns the fencing tokens of a lock's holders and waiters, as of its last command. */
  standing(name: string): { readonly holders: number[]; readonly waiters: number[] } {
    const rows = this.#queue(name)
    return {
      holders: rows.filter((row) => this.#holds(row)).map(({ fencingToken }) => fencingToken),
      waiters: rows.filter((row) => !this.#holds(row)).map(({ fencingToken }) => fencingToken),
    }
  }

  isDetached(ref: RequestRef): boolean {
    return this.#find(ref)?.detached ?? false
  }

  fencingTokenOf(ref: RequestRef): number | undefined {
    return this.#find(ref)?.fencingToken
  }

  /** The live entries of `name`, in order. */
  #queue(name: string): Row[] {
    return this.#rows.filter((row) => row.name === name && !row.dead)
  }

  /** A row holds if the weights of all rows up to it fit into the capacity. */
  #holds(row: Row): boolean {
    if (this.#hasMistake('whoever fits holds') && row.heldAt !== undefined) return true
    const rows = this.#queue(row.name)
    const skips =
      this.#hasMistake('whoever fits holds') ||
      (this.#hasMistake('a try overtakes waiters') && !row.blocking)
    const before = rows
      .slice(0, rows.indexOf(row))
      .filter((each) => !skips || each.heldAt !== undefined)
    return before.reduce((sum, { weight }) => sum + weight, row.weight) <= row.capacity
  }

  #grant(now: ClockReading): void {
    for (const row of this.#rows) {
      if (row.dead || row.heldAt !== undefined || !this.#holds(row)) continue
      row.heldAt = now.monotonicMs
      const { claimTimeoutMs, waiterTtlMs } = row
      const hasClaimTimeout =
        claimTimeoutMs !== undefined &&
        !this.#hasMistake('a promoted waiter ignores its claim timeout')
      row.until =
        now.monotonicMs + (hasClaimTimeout ? claimTimeoutMs * CLAIM_LEASE_FACTOR : waiterTtlMs)
    }
  }

  /** Removes the expired entries of one queue. A command never prunes other queues. */
  #prune(name: string, now: ClockReading, isTry = false): void {
    if (this.#hasMistake('nothing lapses')) return
    const rows = this.#queue(name)
    for (const row of rows) {
      const until = this.#hasMistake('everything lapses early')
        ? (row.until + row.enqueuedAt) / 2
        : row.until
      if (until <= now.monotonicMs) row.dead = true
    }
    if (!this.#hasMistake('silent waiters are promoted one after another'))
      this.#endRollCall(rows, now.monotonicMs, isTry)
    for (const row of rows)
      if (row.dead && row.isUnclaimed && row.claimTimeoutMs !== undefined)
        this.#addTombstone(row.ownerToken, now, false)
    this.#grant(now)
  }

  #endRollCall(rows: readonly Row[], nowMs: number, isTry: boolean): void {
    const starts = rows.flatMap(({ dead, heldAt, retained, startedAt }) =>
      dead && heldAt !== undefined ? [retained ? startedAt : heldAt] : [],
    )
    if (starts.length === 0) return
    const waiters = rows.filter(
      (row) => row.heldAt === undefined && row.claimTimeoutMs !== undefined,
    )
    const silent = waiters.filter(
      (row) =>
        row.startedAt <= nowMs - row.claimTimeoutMs! ||
        this.#hasMistake('a roll call removes waiters that have answered'),
    )
    const wasReachable = isTry || waiters.some((row) => row.startedAt > nowMs - row.claimTimeoutMs!)
    for (const row of silent) {
      const claimTimeoutMs = row.claimTimeoutMs!
      if (wasReachable && Math.min(...starts) <= nowMs - claimTimeoutMs) row.dead = true
      else if (row.until > nowMs + claimTimeoutMs)
        Object.assign(row, { startedAt: nowMs, until: nowMs + claimTimeoutMs })
    }
  }

  #isInRollCall({ name, claimTimeoutMs = -Infinity }: Row, now: ClockReading): boolean {
    return this.#firstEnd(this.#queue(name)) <= now.monotonicMs + claimTimeoutMs
  }

  #find(ref: RequestRef): Row | undefined {
    return this.#rows.find(
      (row) =>
        row.ownerToken === ref.ownerToken &&
        (row.name === ref.name || this.#hasMistake('an id counts for every name')) &&
        !row.dead &&
        (!row.retained || this.#hasMistake('what lingers is renewed')),
    )
  }

  #revive(ref: RequestRef, now: ClockReading): Row | undefined {
    const row = this.#rows.findLast(
      (each) => each.ownerToken === ref.ownerToken && each.name === ref.name && each.dead,
    )
    if (!row) return undefined
    const left = row.until > now.monotonicMs
    if (left !== this.#hasMistake('a renewal brings back what left')) return undefined
    row.dead = false
    row.until = now.monotonicMs + row.ttlMs
    return row
  }

  #nextFencingToken(rows: readonly Row[], now: ClockReading): number {
    if (this.#hasMistake('fences begin anew in an empty queue'))
      return Math.max(0, ...rows.map(({ fencingToken }) => fencingToken)) + 1
    this.#lastFencingToken = Math.max(this.#lastFencingToken + 1, Math.floor(now.wallMs * 1000))
    return this.#lastFencingToken
  }

  #createStatusResult(row: Row, now: ClockReading): Exclude<AcquireResult, { status: 'rejected' }> {
    const { fencingToken } = row
    const ttlMs = row.until - now.monotonicMs
    if (this.#holds(row)) return { status: 'held', fencingToken, ttlMs }
    const rows = this.#queue(row.name)
    const ahead = rows.indexOf(row)
    const first = !this.#holds(row) && (ahead === 0 || this.#holds(rows[ahead - 1]!))
    return {
      status: 'waiting',
      fencingToken,
      ttlMs,
      ahead,
      retryAfterMs:
        first || this.#isInRollCall(row, now) ? this.#firstEnd(rows) - now.monotonicMs : ttlMs,
    }
  }

  #createRejectedResult(rows: readonly Row[], now: ClockReading) {
    const holder = rows[0]?.metadata
    const retryAfterMs = this.#firstEnd(rows) - now.monotonicMs
    return {
      status: 'rejected' as const,
      retryAfterMs,
      ...(holder === undefined ? {} : { holderMetadata: holder }),
    }
  }

  #firstEnd(rows: readonly Row[]): number {
    return Math.min(...rows.filter((row) => this.#holds(row)).map(({ until }) => until))
  }

  /** @param ifTombstoned - The result for a tombstone that is not from a force release. */
  #createNotFoundResult(
    { ownerToken }: RequestRef,
    now: ClockReading,
    ifTombstoned: NotFoundResult,
  ): NotFoundResult {
    const { until = 0, isForceReleased = false } = this.#tombstones.get(ownerToken) ?? {}
    if (until <= now.monotonicMs) return { status: 'not-found' }
    return isForceReleased && !this.#hasMistake('the owner of an evicted entry is not told')
      ? { status: 'not-found', forceReleased: true }
      : ifTombstoned
  }

  #addTombstone(id: string, now: ClockReading, isForceReleased: boolean): void {
    this.#tombstones.set(id, { until: now.monotonicMs + TOMBSTONE_TTL_MS, isForceReleased })
  }

  #hasMistake(mistake: Mistake): boolean {
    return this.#mistake === mistake
  }
}

function view(row: Row, nowMs: number, holds: boolean): RequestSnapshot {
  return {
    fencingToken: row.fencingToken,
    weight: row.weight,
    ageMs: nowMs - row.enqueuedAt,
    remainingMs: row.until - nowMs,
    retained: row.retained,
    ...(holds ? { heldMs: nowMs - (row.heldAt ?? nowMs) } : {}),
    ...(row.metadata === undefined ? {} : { metadata: row.metadata }),
  }
}
