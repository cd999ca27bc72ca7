/**
 * A naive model of the lock table: a single list that is scanned for every command.
 *
 * `src/queue/lock-table.ts` must return the same results. With a bug enabled, the
 * model is one of the faulty backends that the conformance suite must detect.
 */

import {
  type AcquireResult,
  CLAIM_LEASE_FACTOR,
  type LockRequest,
  type NotFoundResult,
  type QueueSnapshot,
  type RenewResult,
  type RequestRef,
  type RequestSnapshot,
  TOMBSTONE_TTL_MS,
} from '../../src/contract.ts'
import type { ClockReading } from '../../src/queue/expiry.ts'

export interface Row extends LockRequest {
  readonly fencingToken: number
  readonly enqueuedAt: number
  weight: number
  metadata?: string
  expiresAt: number
  /** When its lease was last started. */
  startedAt: number
  /** Whether it has waited, and no result has reported its grant since. */
  isUnclaimed: boolean
  heldAt: number | undefined
  retained: boolean
  isRemoved: boolean
}

export type QueueBug =
  | 'waiters are served in LIFO order'
  | 'any request that fits is granted'
  | 'a non-blocking acquire overtakes waiters'
  | 'a rejected acquire stays queued'
  | 'a repeated acquire adds a request'
  | 'a repeated acquire restores an expired request'
  | 'a renewal shortens'
  | 'renewals add up'
  | 'a renewal cannot lengthen'
  | 'a renewal restores an expired request'
  | 'a renewal restores a released request'
  | 'a retained request can be renewed'
  | 'a waiter gets the TTL of a holder'
  | 'nothing expires'
  | 'everything expires early'
  | 'a release needs no owner token'
  | 'an owner token is valid for every name'
  | 'a release ignores retainMs'
  | 'retention ends with the TTL'
  | 'a waiter is retained'
  | 'capacities are not compared'
  | 'capacities are compared with removed requests'
  | 'fencing tokens restart in an empty queue'
  | 'a force release ignores the fencing token'
  | 'a force release is not reported to the owner'
  | 'a force-released request is queued again'
  | 'a late acquire ignores its tombstone'
  | 'a promoted waiter ignores its claim timeout'
  | 'silent waiters are promoted one after another'
  | 'inspect shows a dead waiter as the holder'
  | 'a roll call removes waiters that have renewed'

export class Model {
  readonly #bug: QueueBug | undefined
  #rows: Row[] = []
  #lastFencingToken = 0

  /** The tombstones of cancelled and force-released requests, by owner token. */
  readonly #tombstones = new Map<
    string,
    { readonly expiresAt: number; readonly isForceReleased: boolean }
  >()

  constructor(bug?: QueueBug) {
    this.#bug = bug
  }

  acquire(request: LockRequest, now: ClockReading): AcquireResult {
    this.#prune(request.name, now, !request.blocking)
    const existing = this.#find(request)
    if (existing?.detached && this.#isHolder(existing)) {
      existing.expiresAt = Math.max(existing.expiresAt, now.monotonicMs + request.ttlMs)
      existing.isUnclaimed = false
    }
    if (existing && !this.#hasBug('a repeated acquire adds a request'))
      return this.#createStatusResult(existing, now)
    const revived =
      this.#hasBug('a repeated acquire restores an expired request') && this.#revive(request, now)
    if (revived) return this.#createStatusResult(revived, now)
    const tombstone = this.#tombstones.get(request.ownerToken)
    const ignoresTombstone = this.#hasBug(
      tombstone?.isForceReleased
        ? 'a force-released request is queued again'
        : 'a late acquire ignores its tombstone',
    )
    if (tombstone && tombstone.expiresAt > now.monotonicMs && !ignoresTombstone)
      return this.#createNotFoundResult(request, now, { status: 'not-found' })
    const rows = this.#getQueue(request.name)
    const comparedRows = this.#hasBug('capacities are compared with removed requests')
      ? this.#rows.filter(({ name }) => name === request.name)
      : rows
    const capacity = comparedRows[0]?.capacity ?? request.capacity
    if (capacity !== request.capacity && !this.#hasBug('capacities are not compared'))
      return { ...this.#createRejectedResult(comparedRows, now), reason: 'capacity-mismatch' }
    const row: Row = {
      ...request,
      fencingToken: this.#nextFencingToken(rows, now),
      enqueuedAt: now.monotonicMs,
      expiresAt: 0,
      startedAt: now.monotonicMs,
      isUnclaimed: true,
      heldAt: undefined,
      retained: false,
      isRemoved: false,
    }
    const index = this.#hasBug('waiters are served in LIFO order')
      ? rows.findIndex((other) => !this.#isHolder(other))
      : -1
    this.#rows.splice(index < 0 ? this.#rows.length : this.#rows.indexOf(rows[index]!), 0, row)
    const isHolder = this.#isHolder(row)
    if (!isHolder && !request.blocking && !this.#hasBug('a rejected acquire stays queued')) {
      row.isRemoved = true
      this.#lastFencingToken = Math.max(
        0,
        ...this.#rows.filter((other) => other !== row).map(({ fencingToken }) => fencingToken),
      )
      this.#rows = this.#rows.filter((other) => other !== row)
      return { ...this.#createRejectedResult(rows, now), reason: 'busy' }
    }
    this.#lastFencingToken = Math.max(this.#lastFencingToken, row.fencingToken)
    row.expiresAt = now.monotonicMs + (isHolder ? request.ttlMs : request.waiterTtlMs)
    if (isHolder) row.heldAt = now.monotonicMs
    row.isUnclaimed = !isHolder
    this.#grant(now)
    if (!isHolder && !request.blocking)
      return { ...this.#createRejectedResult(rows, now), reason: 'busy' }
    return this.#createStatusResult(row, now)
  }

  renew(ref: RequestRef, ttlMs: number, now: ClockReading): RenewResult {
    this.#prune(ref.name, now)
    if (
      this.#hasBug('a renewal restores an expired request') ||
      this.#hasBug('a renewal restores a released request')
    )
      this.#revive(ref, now)
    const row = this.#find(ref)
    if (!row) return this.#createNotFoundResult(ref, now, { status: 'not-found', passedOver: true })
    if (this.#isHolder(row)) row.isUnclaimed = false
    const waiterTtlMs = this.#hasBug('a waiter gets the TTL of a holder') ? ttlMs : row.waiterTtlMs
    let grantedMs = this.#isHolder(row) ? ttlMs : waiterTtlMs
    if (this.#hasBug('a renewal cannot lengthen')) grantedMs = Math.min(grantedMs, row.ttlMs)
    const expiresAt = now.monotonicMs + grantedMs
    // Outside a roll call, a waiter's renewal has no effect while three quarters of its lease remain.
    const isFresh = row.expiresAt >= now.monotonicMs + 0.75 * grantedMs
    if (!this.#isHolder(row) && isFresh && !this.#isInRollCall(row, now))
      return this.#createStatusResult(row, now)
    row.startedAt = now.monotonicMs
    row.expiresAt = this.#hasBug('a renewal shortens')
      ? expiresAt
      : Math.max(row.expiresAt, expiresAt)
    if (this.#hasBug('renewals add up')) row.expiresAt += grantedMs
    return this.#createStatusResult(row, now)
  }

  release(ref: RequestRef, now: ClockReading, retainMs = 0, tombstone = false): boolean {
    this.#prune(ref.name, now)
    if (tombstone) this.#addTombstone(ref.ownerToken, now, false)
    const row = this.#hasBug('a release needs no owner token')
      ? this.#getQueue(ref.name)[0]
      : this.#find(ref)
    if (!row) return false
    this.#retainOrRemove(row, retainMs, now)
    return true
  }

  #retainOrRemove(row: Row, retainMs: number, now: ClockReading): void {
    const isRetainable = this.#isHolder(row) || this.#hasBug('a waiter is retained')
    const ms = this.#hasBug('a release ignores retainMs') ? 0 : retainMs
    if (isRetainable && ms > 0) {
      const expiresAt = now.monotonicMs + ms
      row.expiresAt = this.#hasBug('retention ends with the TTL')
        ? Math.min(expiresAt, row.expiresAt)
        : expiresAt
      row.retained = true
      row.isUnclaimed = false
      row.startedAt = now.monotonicMs
    } else {
      row.isRemoved = true
    }
    this.#grant(now)
  }

  forceRelease(name: string, fencingToken: number, now: ClockReading, retainMs = 0): boolean {
    this.#prune(name, now)
    const ignoresToken = this.#hasBug('a force release ignores the fencing token')
    const row = this.#getQueue(name).find(
      (other) => ignoresToken || other.fencingToken === fencingToken,
    )
    if (row && !row.retained) this.#addTombstone(row.ownerToken, now, true)
    if (row) this.#retainOrRemove(row, retainMs, now)
    else this.#grant(now)
    return row !== undefined
  }

  /** Returns snapshots of the queues. Read-only, so it only skips what a try would remove. */
  list(prefix: string, { monotonicMs, wallMs }: ClockReading): QueueSnapshot[] {
    const stored = this.#rows.filter((row) => !row.isRemoved)
    const copies = stored.map((row) => ({
      ...row,
      isRemoved: row.expiresAt <= monotonicMs && !this.#hasBug('nothing expires'),
    }))
    if (!this.#hasBug('inspect shows a dead waiter as the holder'))
      for (const queue of Map.groupBy(copies, ({ name }) => name).values())
        this.#endRollCall(queue, monotonicMs, true)
    const alive = stored.filter((_, index) => !copies[index]!.isRemoved)
    const names = new Set(alive.map(({ name }) => name).filter((name) => name.startsWith(prefix)))
    return [...names].sort().map((name) => {
      const rows = alive.filter((row) => row.name === name)
      const weights = rows.map((_, index) =>
        rows.slice(0, index + 1).reduce((sum, { weight }) => sum + weight, 0),
      )
      const { capacity } = rows[0]!
      const snapshots = rows.map((row, index) =>
        toSnapshot(row, monotonicMs, weights[index]! <= capacity),
      )
      return {
        name,
        capacity,
        holders: snapshots.filter((_, index) => weights[index]! <= capacity),
        waiters: snapshots.filter((_, index) => weights[index]! > capacity),
        nowMs: wallMs,
      }
    })
  }

  getOwnerTokens(name: string): string[] {
    return this.#getQueue(name).map(({ ownerToken }) => ownerToken)
  }

  /** Returns the fencing tokens of a lock's holders and waiters, as of its last command. */
  getQueueState(name: string): { readonly holders: number[]; readonly waiters: number[] } {
    const rows = this.#getQueue(name)
    return {
      holders: rows.filter((row) => this.#isHolder(row)).map(({ fencingToken }) => fencingToken),
      waiters: rows.filter((row) => !this.#isHolder(row)).map(({ fencingToken }) => fencingToken),
    }
  }

  isDetached(ref: RequestRef): boolean {
    return this.#find(ref)?.detached ?? false
  }

  getFencingToken(ref: RequestRef): number | undefined {
    return this.#find(ref)?.fencingToken
  }

  /** The live entries of `name`, in order. */
  #getQueue(name: string): Row[] {
    return this.#rows.filter((row) => row.name === name && !row.isRemoved)
  }

  /** A row holds if the weights of all rows up to it fit into the capacity. */
  #isHolder(row: Row): boolean {
    if (this.#hasBug('any request that fits is granted') && row.heldAt !== undefined) return true
    const rows = this.#getQueue(row.name)
    const skipsWaiters =
      this.#hasBug('any request that fits is granted') ||
      (this.#hasBug('a non-blocking acquire overtakes waiters') && !row.blocking)
    const rowsAhead = rows
      .slice(0, rows.indexOf(row))
      .filter((other) => !skipsWaiters || other.heldAt !== undefined)
    return rowsAhead.reduce((sum, { weight }) => sum + weight, row.weight) <= row.capacity
  }

  #grant(now: ClockReading): void {
    for (const row of this.#rows) {
      if (row.isRemoved || row.heldAt !== undefined || !this.#isHolder(row)) continue
      row.heldAt = now.monotonicMs
      const { claimTimeoutMs, waiterTtlMs } = row
      const hasClaimTimeout =
        claimTimeoutMs !== undefined && !this.#hasBug('a promoted waiter ignores its claim timeout')
      row.expiresAt =
        now.monotonicMs + (hasClaimTimeout ? claimTimeoutMs * CLAIM_LEASE_FACTOR : waiterTtlMs)
    }
  }

  /** Removes the expired entries of one queue. A command never prunes other queues. */
  #prune(name: string, now: ClockReading, isTry = false): void {
    if (this.#hasBug('nothing expires')) return
    const rows = this.#getQueue(name)
    for (const row of rows) {
      const expiresAt = this.#hasBug('everything expires early')
        ? (row.expiresAt + row.enqueuedAt) / 2
        : row.expiresAt
      if (expiresAt <= now.monotonicMs) row.isRemoved = true
    }
    if (!this.#hasBug('silent waiters are promoted one after another'))
      this.#endRollCall(rows, now.monotonicMs, isTry)
    for (const row of rows)
      if (row.isRemoved && row.isUnclaimed && row.claimTimeoutMs !== undefined)
        this.#addTombstone(row.ownerToken, now, false)
    this.#grant(now)
  }

  #endRollCall(rows: readonly Row[], nowMs: number, isTry: boolean): void {
    const rollCallStarts = rows.flatMap(({ isRemoved, heldAt, retained, startedAt }) =>
      isRemoved && heldAt !== undefined ? [retained ? startedAt : heldAt] : [],
    )
    if (rollCallStarts.length === 0) return
    const waiters = rows.filter(
      (row) => row.heldAt === undefined && row.claimTimeoutMs !== undefined,
    )
    const silent = waiters.filter(
      (row) =>
        row.startedAt <= nowMs - row.claimTimeoutMs! ||
        this.#hasBug('a roll call removes waiters that have renewed'),
    )
    const wasReachable = isTry || waiters.some((row) => row.startedAt > nowMs - row.claimTimeoutMs!)
    for (const row of silent) {
      const claimTimeoutMs = row.claimTimeoutMs!
      if (wasReachable && Math.min(...rollCallStarts) <= nowMs - claimTimeoutMs)
        row.isRemoved = true
      else if (row.expiresAt > nowMs + claimTimeoutMs)
        Object.assign(row, { startedAt: nowMs, expiresAt: nowMs + claimTimeoutMs })
    }
  }

  #isInRollCall({ name, claimTimeoutMs = -Infinity }: Row, now: ClockReading): boolean {
    return this.#getEarliestExpiry(this.#getQueue(name)) <= now.monotonicMs + claimTimeoutMs
  }

  #find(ref: RequestRef): Row | undefined {
    return this.#rows.find(
      (row) =>
        row.ownerToken === ref.ownerToken &&
        (row.name === ref.name || this.#hasBug('an owner token is valid for every name')) &&
        !row.isRemoved &&
        (!row.retained || this.#hasBug('a retained request can be renewed')),
    )
  }

  #revive(ref: RequestRef, now: ClockReading): Row | undefined {
    const row = this.#rows.findLast(
      (other) => other.ownerToken === ref.ownerToken && other.name === ref.name && other.isRemoved,
    )
    if (!row) return undefined
    const wasReleased = row.expiresAt > now.monotonicMs
    if (wasReleased !== this.#hasBug('a renewal restores a released request')) return undefined
    row.isRemoved = false
    row.expiresAt = now.monotonicMs + row.ttlMs
    return row
  }

  #nextFencingToken(rows: readonly Row[], now: ClockReading): number {
    if (this.#hasBug('fencing tokens restart in an empty queue'))
      return Math.max(0, ...rows.map(({ fencingToken }) => fencingToken)) + 1
    this.#lastFencingToken = Math.max(this.#lastFencingToken + 1, Math.floor(now.wallMs * 1000))
    return this.#lastFencingToken
  }

  #createStatusResult(row: Row, now: ClockReading): Exclude<AcquireResult, { status: 'rejected' }> {
    const { fencingToken } = row
    const ttlMs = row.expiresAt - now.monotonicMs
    if (this.#isHolder(row)) return { status: 'held', fencingToken, ttlMs }
    const rows = this.#getQueue(row.name)
    const ahead = rows.indexOf(row)
    const isFirstWaiter = !this.#isHolder(row) && (ahead === 0 || this.#isHolder(rows[ahead - 1]!))
    return {
      status: 'waiting',
      fencingToken,
      ttlMs,
      ahead,
      retryAfterMs:
        isFirstWaiter || this.#isInRollCall(row, now)
          ? this.#getEarliestExpiry(rows) - now.monotonicMs
          : ttlMs,
    }
  }

  #createRejectedResult(rows: readonly Row[], now: ClockReading) {
    const holder = rows[0]?.metadata
    const retryAfterMs = rows[0]!.expiresAt - now.monotonicMs
    return {
      status: 'rejected' as const,
      retryAfterMs,
      ...(holder === undefined ? {} : { holderMetadata: holder }),
    }
  }

  #getEarliestExpiry(rows: readonly Row[]): number {
    return Math.min(...rows.filter((row) => this.#isHolder(row)).map(({ expiresAt }) => expiresAt))
  }

  /** @param ifTombstoned - The result for a tombstone that is not from a force release. */
  #createNotFoundResult(
    { ownerToken }: RequestRef,
    now: ClockReading,
    ifTombstoned: NotFoundResult,
  ): NotFoundResult {
    const { expiresAt = 0, isForceReleased = false } = this.#tombstones.get(ownerToken) ?? {}
    if (expiresAt <= now.monotonicMs) return { status: 'not-found' }
    return isForceReleased && !this.#hasBug('a force release is not reported to the owner')
      ? { status: 'not-found', forceReleased: true }
      : ifTombstoned
  }

  #addTombstone(ownerToken: string, now: ClockReading, isForceReleased: boolean): void {
    this.#tombstones.set(ownerToken, {
      expiresAt: now.monotonicMs + TOMBSTONE_TTL_MS,
      isForceReleased,
    })
  }

  #hasBug(bug: QueueBug): boolean {
    return this.#bug === bug
  }
}

function toSnapshot(row: Row, nowMs: number, isHolder: boolean): RequestSnapshot {
  return {
    fencingToken: row.fencingToken,
    weight: row.weight,
    ageMs: nowMs - row.enqueuedAt,
    remainingMs: row.expiresAt - nowMs,
    retained: row.retained,
    ...(isHolder ? { heldMs: nowMs - (row.heldAt ?? nowMs) } : {}),
    ...(row.metadata === undefined ? {} : { metadata: row.metadata }),
  }
}
