/**
 * The slowest and simplest implementation of the queues: one list, which is searched for every reply.
 *
 * `src/backends/engine/lock-table.ts` must give the same replies. With a mistake switched on, the model is one of the wrong backends that the conformance
 * suite must recognize.
 */
import type { Claim, Entry, EntryView, Lost, QueueView, Renewal, Standing } from '../../../src/contract.ts'
import { LATE_MS } from '../../../src/contract.ts'
import type { Moment } from '../../../src/backends/engine/lock-table.ts'

export interface Row extends Entry {
  readonly fence: number
  readonly joinedAt: number
  weight: number
  info?: string
  until: number
  heldAt: number | undefined
  lingering: boolean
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
  #lastFence = 0

  /** The owner tokens of entries that have left for good, and until when their joins may still arrive. */
  readonly #gone = new Map<string, { readonly until: number; readonly isEvicted: boolean }>()

  constructor(mistake?: Mistake) {
    this.#mistake = mistake
  }

  join(entry: Entry, now: Moment): Standing {
    this.#prune(entry.name, now)
    const known = this.#find(entry)
    if (known && !this.#errs('a repeated join adds an entry')) return this.#standing(known, now)
    const back = this.#errs('a repeated join brings back what lapsed') && this.#revive(entry, now)
    if (back) return this.#standing(back, now)
    const gone = this.#gone.get(entry.id)
    const mayJoin = this.#errs(gone?.isEvicted ? 'an evicted entry joins again' : 'a late join takes a place')
    if (gone && gone.until > now.monotonicMs && !mayJoin) return this.#lost(entry, now)
    const rows = this.#queue(entry.name)
    const others = this.#errs('capacities are compared with the dead')
      ? this.#rows.filter(({ name }) => name === entry.name)
      : rows
    const capacity = others[0]?.capacity ?? entry.capacity
    if (capacity !== entry.capacity && !this.#errs('capacities are not compared'))
      return { ...this.#refused(rows, now), reason: 'capacity', capacity }
    const row: Row = {
      ...entry,
      fence: this.#draw(rows, now),
      joinedAt: now.monotonicMs,
      until: 0,
      heldAt: undefined,
      lingering: false,
      dead: false,
    }
    const place = this.#errs('last come, first served') ? rows.findIndex((each) => !this.#holds(each)) : -1
    this.#rows.splice(place < 0 ? this.#rows.length : this.#rows.indexOf(rows[place]!), 0, row)
    const holds = this.#holds(row)
    if (!holds && !entry.wait && !this.#errs('a refused try stays')) {
      row.dead = true
      this.#lastFence = Math.max(0, ...this.#rows.filter((each) => each !== row).map(({ fence }) => fence))
      this.#rows = this.#rows.filter((each) => each !== row)
      return { ...this.#refused(rows, now), reason: 'held' }
    }
    this.#lastFence = Math.max(this.#lastFence, row.fence)
    row.until = now.monotonicMs + (holds ? entry.ttlMs : entry.waitTtlMs)
    if (holds) row.heldAt = now.monotonicMs
    this.#grant(now)
    if (!holds && !entry.wait) return { ...this.#refused(rows, now), reason: 'held' }
    return this.#standing(row, now)
  }

  renew(claim: Claim, ttlMs: number, now: Moment): Renewal {
    this.#prune(claim.name, now)
    if (this.#errs('a renewal brings back what lapsed') || this.#errs('a renewal brings back what left'))
      this.#revive(claim, now)
    const row = this.#find(claim)
    if (!row) return this.#lost(claim, now)
    const most = this.#errs('a waiter is kept like a holder') ? ttlMs : row.waitTtlMs
    let granted = this.#holds(row) ? ttlMs : most
    if (this.#errs('a renewal cannot lengthen')) granted = Math.min(granted, row.ttlMs)
    const until = now.monotonicMs + granted
    // An ask changes nothing while three quarters of the time are left.
    if (!this.#holds(row) && row.until >= now.monotonicMs + 0.75 * granted) return this.#standing(row, now)
    row.until = this.#errs('a renewal shortens') ? until : Math.max(row.until, until)
    if (this.#errs('renewals add up')) row.until += granted
    return this.#standing(row, now)
  }

  leave(claim: Claim, now: Moment, lingerMs = 0, forGood = false): boolean {
    this.#prune(claim.name, now)
    if (forGood) this.#refuseFrom(claim.id, now, false)
    const row = this.#errs('a leave needs no id') ? this.#queue(claim.name)[0] : this.#find(claim)
    if (!row) return false
    const stays = this.#holds(row) || this.#errs('a waiter lingers')
    const ms = this.#errs('leaving does not linger') ? 0 : lingerMs
    if (stays && ms > 0) {
      const until = now.monotonicMs + ms
      row.until = this.#errs('lingering ends with the ttl') ? Math.min(until, row.until) : until
      row.lingering = true
    } else {
      row.dead = true
    }
    this.#grant(now)
    return true
  }

  evict(name: string, fence: number, now: Moment): boolean {
    this.#prune(name, now)
    const any = this.#errs('whoever holds is evicted')
    const row = this.#queue(name).find((each) => any || each.fence === fence)
    if (row) row.dead = true
    if (row && !row.lingering) this.#refuseFrom(row.id, now, true)
    this.#grant(now)
    return row !== undefined
  }

  /** A view changes nothing, so it does not remove ended entries. */
  view(prefix: string, { monotonicMs }: Moment): QueueView[] {
    const alive = this.#rows.filter((row) => !row.dead && (row.until > monotonicMs || this.#errs('nothing lapses')))
    const names = new Set(alive.map(({ name }) => name).filter((name) => name.startsWith(prefix)))
    return [...names].sort().map((name) => {
      const rows = alive.filter((row) => row.name === name)
      const weights = rows.map((_, place) => rows.slice(0, place + 1).reduce((sum, { weight }) => sum + weight, 0))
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
    return this.#queue(name).map(({ id }) => id)
  }

  /** The fences of the holders and the waiters of `name`, after the last command about it. */
  standing(name: string): { readonly holders: number[]; readonly waiters: number[] } {
    const rows = this.#queue(name)
    return {
      holders: rows.filter((row) => this.#holds(row)).map(({ fence }) => fence),
      waiters: rows.filter((row) => !this.#holds(row)).map(({ fence }) => fence),
    }
  }

  fenceOf(claim: Claim): number | undefined {
    return this.#find(claim)?.fence
  }

  /** The live entries of `name`, in order. */
  #queue(name: string): Row[] {
    return this.#rows.filter((row) => row.name === name && !row.dead)
  }

  /** A row holds if the weights of all rows up to it fit into the capacity. */
  #holds(row: Row): boolean {
    if (this.#errs('whoever fits holds') && row.heldAt !== undefined) return true
    const rows = this.#queue(row.name)
    const skips = this.#errs('whoever fits holds') || (this.#errs('a try overtakes waiters') && !row.wait)
    const before = rows.slice(0, rows.indexOf(row)).filter((each) => !skips || each.heldAt !== undefined)
    return before.reduce((sum, { weight }) => sum + weight, row.weight) <= row.capacity
  }

  #grant(now: Moment): void {
    for (const row of this.#rows) {
      if (row.dead || row.heldAt !== undefined || !this.#holds(row)) continue
      row.heldAt = now.monotonicMs
      row.until = now.monotonicMs + turnOf(row)
    }
  }

  /** Every command removes the ended entries of its own queue, and of no other. */
  #prune(name: string, now: Moment): void {
    if (this.#errs('nothing lapses')) return
    let isSilent = false
    for (const row of this.#queue(name)) {
      const until = this.#errs('everything lapses early') ? (row.until + row.joinedAt) / 2 : row.until
      if (until <= now.monotonicMs) row.dead = true
      isSilent ||= row.dead && row.heldAt !== undefined && !row.lingering
    }
    if (isSilent)
      for (const row of this.#queue(name))
        if (row.heldAt === undefined) row.until = Math.min(row.until, now.monotonicMs + turnOf(row))
    this.#grant(now)
  }

  #find(claim: Claim): Row | undefined {
    return this.#rows.find(
      (row) =>
        row.id === claim.id &&
        (row.name === claim.name || this.#errs('an id counts for every name')) &&
        !row.dead &&
        (!row.lingering || this.#errs('what lingers is renewed')),
    )
  }

  #revive(claim: Claim, now: Moment): Row | undefined {
    const row = this.#rows.findLast((each) => each.id === claim.id && each.name === claim.name && each.dead)
    if (!row) return undefined
    const left = row.until > now.monotonicMs
    if (left !== this.#errs('a renewal brings back what left')) return undefined
    row.dead = false
    row.until = now.monotonicMs + row.ttlMs
    return row
  }

  #draw(rows: readonly Row[], now: Moment): number {
    if (this.#errs('fences begin anew in an empty queue')) return Math.max(0, ...rows.map(({ fence }) => fence)) + 1
    this.#lastFence = Math.max(this.#lastFence + 1, Math.floor(now.wallMs * 1000))
    return this.#lastFence
  }

  #standing(row: Row, now: Moment): Exclude<Standing, { state: 'refused' }> {
    const { fence } = row
    const ttlMs = row.until - now.monotonicMs
    if (this.#holds(row)) return { state: 'held', fence, ttlMs }
    const rows = this.#queue(row.name)
    const ahead = rows.indexOf(row)
    const first = !this.#holds(row) && (ahead === 0 || this.#holds(rows[ahead - 1]!))
    return {
      state: 'waiting',
      fence,
      ttlMs,
      ahead,
      retryAfterMs: first ? this.#firstEnd(rows) - now.monotonicMs : ttlMs,
    }
  }

  #refused(rows: readonly Row[], now: Moment) {
    const holder = rows[0]?.info
    const retryAfterMs = this.#firstEnd(rows) - now.monotonicMs
    return { state: 'refused' as const, retryAfterMs, ...(holder === undefined ? {} : { holder }) }
  }

  #firstEnd(rows: readonly Row[]): number {
    return Math.min(...rows.filter((row) => this.#holds(row)).map(({ until }) => until))
  }

  #lost({ id }: Claim, now: Moment): Lost {
    const { until = 0, isEvicted = false } = this.#gone.get(id) ?? {}
    const evicted = isEvicted && until > now.monotonicMs
    return evicted && !this.#errs('the owner of an evicted entry is not told')
      ? { state: 'lost', evicted }
      : { state: 'lost' }
  }

  #refuseFrom(id: string, now: Moment, isEvicted: boolean): void {
    this.#gone.set(id, { until: now.monotonicMs + LATE_MS, isEvicted })
  }

  #errs(mistake: Mistake): boolean {
    return this.#mistake === mistake
  }
}

/** How long it stays when its turn has come, until its owner asks. */
function turnOf({ turnMs, waitTtlMs }: Entry): number {
  return turnMs ?? waitTtlMs
}

function view(row: Row, nowMs: number, holds: boolean): EntryView {
  return {
    fence: row.fence,
    weight: row.weight,
    ageMs: nowMs - row.joinedAt,
    ttlMs: row.until - nowMs,
    lingering: row.lingering,
    ...(holds ? { heldMs: nowMs - (row.heldAt ?? nowMs) } : {}),
    ...(row.info === undefined ? {} : { info: row.info }),
  }
}
