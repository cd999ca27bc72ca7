/**
 * The slowest and simplest implementation of the queues: one list, which is searched for every reply.
 *
 * `src/backends/engine/lock-table.ts` must give the same replies. With a mistake switched on, the model is one of the wrong backends that the conformance
 * suite must recognize.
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
import { TOMBSTONE_TTL_MS } from '../../../src/contract.ts'
import type { ClockReading } from '../../../src/backends/engine/lock-table.ts'

export interface Row extends LockRequest {
  readonly fencingToken: number
  readonly joinedAt: number
  weight: number
  metadata?: string
  until: number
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

export class Model {
  readonly #mistake: Mistake | undefined
  #rows: Row[] = []
  #lastFencingToken = 0

  /** The owner tokens of entries that have left for good, and until when their joins may still arrive. */
  readonly #gone = new Map<string, { readonly until: number; readonly isEvicted: boolean }>()

  constructor(mistake?: Mistake) {
    this.#mistake = mistake
  }

  acquire(entry: LockRequest, now: ClockReading): AcquireResult {
    this.#prune(entry.name, now)
    const known = this.#find(entry)
    if (known && !this.#errs('a repeated join adds an entry')) return this.#standing(known, now)
    const back = this.#errs('a repeated join brings back what lapsed') && this.#revive(entry, now)
    if (back) return this.#standing(back, now)
    const gone = this.#gone.get(entry.ownerToken)
    const mayJoin = this.#errs(
      gone?.isEvicted ? 'an evicted entry joins again' : 'a late join takes a place',
    )
    if (gone && gone.until > now.monotonicMs && !mayJoin) return this.#lost(entry, now)
    const rows = this.#queue(entry.name)
    const others = this.#errs('capacities are compared with the dead')
      ? this.#rows.filter(({ name }) => name === entry.name)
      : rows
    const capacity = others[0]?.capacity ?? entry.capacity
    if (capacity !== entry.capacity && !this.#errs('capacities are not compared'))
      return { ...this.#refused(rows, now), reason: 'capacity-mismatch', capacity }
    const row: Row = {
      ...entry,
      fencingToken: this.#draw(rows, now),
      joinedAt: now.monotonicMs,
      until: 0,
      heldAt: undefined,
      retained: false,
      dead: false,
    }
    const place = this.#errs('last come, first served')
      ? rows.findIndex((each) => !this.#holds(each))
      : -1
    this.#rows.splice(place < 0 ? this.#rows.length : this.#rows.indexOf(rows[place]!), 0, row)
    const holds = this.#holds(row)
    if (!holds && !entry.blocking && !this.#errs('a refused try stays')) {
      row.dead = true
      this.#lastFencingToken = Math.max(
        0,
        ...this.#rows.filter((each) => each !== row).map(({ fencingToken }) => fencingToken),
      )
      this.#rows = this.#rows.filter((each) => each !== row)
      return { ...this.#refused(rows, now), reason: 'busy' }
    }
    this.#lastFencingToken = Math.max(this.#lastFencingToken, row.fencingToken)
    row.until = now.monotonicMs + (holds ? entry.ttlMs : entry.waiterTtlMs)
    if (holds) row.heldAt = now.monotonicMs
    this.#grant(now)
    if (!holds && !entry.blocking) return { ...this.#refused(rows, now), reason: 'busy' }
    return this.#standing(row, now)
  }

  renew(claim: RequestRef, ttlMs: number, now: ClockReading): RenewResult {
    this.#prune(claim.name, now)
    if (
      this.#errs('a renewal brings back what lapsed') ||
      this.#errs('a renewal brings back what left')
    )
      this.#revive(claim, now)
    const row = this.#find(claim)
    if (!row) return this.#lost(claim, now)
    const most = this.#errs('a waiter is kept like a holder') ? ttlMs : row.waiterTtlMs
    let granted = this.#holds(row) ? ttlMs : most
    if (this.#errs('a renewal cannot lengthen')) granted = Math.min(granted, row.ttlMs)
    const until = now.monotonicMs + granted
    // An ask changes nothing while three quarters of the time are left.
    if (!this.#holds(row) && row.until >= now.monotonicMs + 0.75 * granted)
      return this.#standing(row, now)
    row.until = this.#errs('a renewal shortens') ? until : Math.max(row.until, until)
    if (this.#errs('renewals add up')) row.until += granted
    return this.#standing(row, now)
  }

  release(claim: RequestRef, now: ClockReading, retainMs = 0, tombstone = false): boolean {
    this.#prune(claim.name, now)
    if (tombstone) this.#refuseFrom(claim.ownerToken, now, false)
    const row = this.#errs('a leave needs no id') ? this.#queue(claim.name)[0] : this.#find(claim)
    if (!row) return false
    const stays = this.#holds(row) || this.#errs('a waiter lingers')
    const ms = this.#errs('leaving does not linger') ? 0 : retainMs
    if (stays && ms > 0) {
      const until = now.monotonicMs + ms
      row.until = this.#errs('lingering ends with the ttl') ? Math.min(until, row.until) : until
      row.retained = true
    } else {
      row.dead = true
    }
    this.#grant(now)
    return true
  }

  forceRelease(name: string, fencingToken: number, now: ClockReading): boolean {
    this.#prune(name, now)
    const any = this.#errs('whoever holds is evicted')
    const row = this.#queue(name).find((each) => any || each.fencingToken === fencingToken)
    if (row) row.dead = true
    if (row && !row.retained) this.#refuseFrom(row.ownerToken, now, true)
    this.#grant(now)
    return row !== undefined
  }

  /** A view changes nothing, so it does not remove ended entries. */
  view(prefix: string, { monotonicMs }: ClockReading): QueueSnapshot[] {
    const alive = this.#rows.filter(
      (row) => !row.dead && (row.until > monotonicMs || this.#errs('nothing lapses')),
    )
    const names = new Set(alive.map(({ name }) => name).filter((name) => name.startsWith(prefix)))
    return [...names].sort().map((name) => {
      const rows = alive.filter((row) => row.name === name)
      const weights = rows.map((_, place) =>
        rows.slice(0, place + 1).reduce((sum, { weight }) => sum + weight, 0),
      )
      const { capacity } = rows[0]!
      const views = rows.map((row, place) => view(row, monotonicMs, weights[place]! <= capacity))
      return {
        name,
        capacity,
        holders: views.filter((_, place) => weights[place]! <= capacity),
        waiters: views.filter((_, place) => weights[place]! > capacity),
      }
    })
  }

  ids(name: string): string[] {
    return this.#queue(name).map(({ ownerToken }) => ownerToken)
  }

  /** The fences of the holders and the waiters of `name`, after the last command about it. */
  standing(name: string): { readonly holders: number[]; readonly waiters: number[] } {
    const rows = this.#queue(name)
    return {
      holders: rows.filter((row) => this.#holds(row)).map(({ fencingToken }) => fencingToken),
      waiters: rows.filter((row) => !this.#holds(row)).map(({ fencingToken }) => fencingToken),
    }
  }

  fencingTokenOf(claim: RequestRef): number | undefined {
    return this.#find(claim)?.fencingToken
  }

  /** The live entries of `name`, in order. */
  #queue(name: string): Row[] {
    return this.#rows.filter((row) => row.name === name && !row.dead)
  }

  /** A row holds if the weights of all rows up to it fit into the capacity. */
  #holds(row: Row): boolean {
    if (this.#errs('whoever fits holds') && row.heldAt !== undefined) return true
    const rows = this.#queue(row.name)
    const skips =
      this.#errs('whoever fits holds') || (this.#errs('a try overtakes waiters') && !row.blocking)
    const before = rows
      .slice(0, rows.indexOf(row))
      .filter((each) => !skips || each.heldAt !== undefined)
    return before.reduce((sum, { weight }) => sum + weight, row.weight) <= row.capacity
  }

  #grant(now: ClockReading): void {
    for (const row of this.#rows) {
      if (row.dead || row.heldAt !== undefined || !this.#holds(row)) continue
      row.heldAt = now.monotonicMs
      row.until = now.monotonicMs + turnOf(row)
    }
  }

  /** Every command removes the ended entries of its own queue, and of no other. */
  #prune(name: string, now: ClockReading): void {
    if (this.#errs('nothing lapses')) return
    let isSilent = false
    for (const row of this.#queue(name)) {
      const until = this.#errs('everything lapses early')
        ? (row.until + row.joinedAt) / 2
        : row.until
      if (until <= now.monotonicMs) row.dead = true
      isSilent ||= row.dead && row.heldAt !== undefined && !row.retained
    }
    if (isSilent)
      for (const row of this.#queue(name))
        if (row.heldAt === undefined) row.until = Math.min(row.until, now.monotonicMs + turnOf(row))
    this.#grant(now)
  }

  #find(claim: RequestRef): Row | undefined {
    return this.#rows.find(
      (row) =>
        row.ownerToken === claim.ownerToken &&
        (row.name === claim.name || this.#errs('an id counts for every name')) &&
        !row.dead &&
        (!row.retained || this.#errs('what lingers is renewed')),
    )
  }

  #revive(claim: RequestRef, now: ClockReading): Row | undefined {
    const row = this.#rows.findLast(
      (each) => each.ownerToken === claim.ownerToken && each.name === claim.name && each.dead,
    )
    if (!row) return undefined
    const left = row.until > now.monotonicMs
    if (left !== this.#errs('a renewal brings back what left')) return undefined
    row.dead = false
    row.until = now.monotonicMs + row.ttlMs
    return row
  }

  #draw(rows: readonly Row[], now: ClockReading): number {
    if (this.#errs('fences begin anew in an empty queue'))
      return Math.max(0, ...rows.map(({ fencingToken }) => fencingToken)) + 1
    this.#lastFencingToken = Math.max(this.#lastFencingToken + 1, Math.floor(now.wallMs * 1000))
    return this.#lastFencingToken
  }

  #standing(row: Row, now: ClockReading): Exclude<AcquireResult, { status: 'rejected' }> {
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
      retryAfterMs: first ? this.#firstEnd(rows) - now.monotonicMs : ttlMs,
    }
  }

  #refused(rows: readonly Row[], now: ClockReading) {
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

  #lost({ ownerToken }: RequestRef, now: ClockReading): NotFoundResult {
    const { until = 0, isEvicted = false } = this.#gone.get(ownerToken) ?? {}
    const evicted = isEvicted && until > now.monotonicMs
    return evicted && !this.#errs('the owner of an evicted entry is not told')
      ? { status: 'not-found', forceReleased: evicted }
      : { status: 'not-found' }
  }

  #refuseFrom(id: string, now: ClockReading, isEvicted: boolean): void {
    this.#gone.set(id, { until: now.monotonicMs + TOMBSTONE_TTL_MS, isEvicted })
  }

  #errs(mistake: Mistake): boolean {
    return this.#mistake === mistake
  }
}

/** How long it stays when its turn has come, until its owner asks. */
function turnOf({ claimTimeoutMs, waiterTtlMs }: LockRequest): number {
  return claimTimeoutMs ?? waiterTtlMs
}

function view(row: Row, nowMs: number, holds: boolean): RequestSnapshot {
  return {
    fencingToken: row.fencingToken,
    weight: row.weight,
    ageMs: nowMs - row.joinedAt,
    remainingMs: row.until - nowMs,
    retained: row.retained,
    ...(holds ? { heldMs: nowMs - (row.heldAt ?? nowMs) } : {}),
    ...(row.metadata === undefined ? {} : { metadata: row.metadata }),
  }
}
