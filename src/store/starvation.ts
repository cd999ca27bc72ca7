/**
 * Prevents starvation under write contention. A compare-and-swap succeeds only if no other client
 * writes during one round trip, so nearby clients can defeat every write of a distant one.
 *
 * 1. A client that is likely to lose to faster clients, or keeps failing to renew a lease, sends a
 *    marker along with its write. The marker is a separate document, because the client may be
 *    unable to write the lock's own.
 * 2. One writer of a busy lock at a time checks for a marker. If it finds one, it renews that
 *    client's waiters, and stores a reservation in the lock's document, where every client sees it.
 * 3. The other clients defer their writes until a starving client has written, or the reservation
 *    has expired.
 *
 * This affects only fairness, not safety.
 */

import { CAS_CLAIM_TIMEOUT_MS } from '../backend-kit/cas-claim-timeout.ts'
import type { Command } from '../contract.ts'
import type { ClockReading } from '../queue/expiry.ts'
import type { LockTable } from '../queue/lock-table.ts'
import type { Runtime } from '../runtime/runtime.ts'
import {
  assertFieldTypes,
  checkReadResult,
  EMPTY_QUEUE,
  encodeQueue,
  FORMAT_VERSION,
  type StoredQueue,
  type WriteSchedule,
} from './codec.ts'
import { type AppliedCommand, isHolderRenewal, isQueued } from './commands.ts'
import type { RequestTracker } from './request-tracker.ts'
import { RETENTION_MS, type Store } from './store.ts'
import { EMPTY_SUMMARY } from './summary.ts'

/** The upper limit of a starving client's backoff, for which its reservation must allow. */
export const BASE_BACKOFF_CAP_MS = 100
/** Clients whose round trips differ by less than this factor all win some conflicts by chance. */
const FAIR_LATENCY_RATIO = 1.5
/** A client is starving once its excess latency, summed over its attempts, reaches this. */
const STARVATION_THRESHOLD_MS = 100
/** A slower client reaches that threshold within this many attempts, however small its excess. */
const MAX_ATTEMPTS = 20
/** After this many conflicts in a row, a holder that needs a renewal is starving at any latency. */
const MAX_RENEWAL_CONFLICTS = 4
/** Another client counts as a rival for this long after its last write. */
const ACTIVE_RIVAL_MS = 2000
/** How often the writers of a lock with several requests, one of which may expire, check. */
const CHECK_INTERVAL_MS = 100
/** The same for an uncontended lock, on which only a new request can starve. */
const UNCONTENDED_CHECK_INTERVAL_MS = 2000
/** A gap this long between the writes of an uncontended lock lets a distant client through. */
const QUIET_GAP_MS = 500
const MARKER_TTL_MS = 2 * UNCONTENDED_CHECK_INTERVAL_MS
/** A reservation covers the attempt that is in flight and the next one, of two round trips each. */
const RESERVED_ROUND_TRIPS = 4
/** A reservation can defer other clients' claims, so it must end well within their timeout. */
const MAX_RESERVATION_MS = CAS_CLAIM_TIMEOUT_MS / 2
/** A renewal waits for a starving client for at most this fraction of its TTL. */
const MAX_DEFERRAL_FRACTION = 1 / 3

/** A document with an empty queue, valid until its `endsAt`. */
interface StarvationMarker extends StoredQueue {
  /** The store's time at the read on which the client's write is based. */
  readonly readAt: number
  readonly reservationMs: number
  /** The requests that the write would renew. */
  readonly fencingTokens: readonly number[]
}

export interface StarvationGuardOptions {
  readonly store: Store
  readonly runtime: Runtime
  readonly requests: RequestTracker
}

/** One client's part in the protocol, for one lock. All times are on the store's clock. */
export class StarvationGuard {
  readonly #options: StarvationGuardOptions
  readonly #name: string
  /** The round-trip time without outliers: it falls at once, and rises slowly. */
  #roundTripMs = Infinity
  /** The schedule of the last write by another client that this client has read. */
  #rival: WriteSchedule | undefined
  /** Whether this client has sent a marker since its last successful write. */
  #hasRequested = false
  #isWritingMarker = false
  /** The version of this client's last marker, which usually saves the next one a read. */
  #markerVersion = ''
  /** The marker that the last check found. */
  #marker: StarvationMarker | undefined

  constructor(options: StarvationGuardOptions, name: string) {
    this.#options = options
    this.#name = name
  }

  /**
   * The key of the marker. The lock name is truncated to fit the store's key limit. Locks whose
   * truncated names are equal share a marker.
   */
  get #markerName(): string {
    return `starving:${this.#name.slice(0, 200)}`
  }

  /** @param rival - The schedule that was read, if another client has written it. */
  recordRead(roundTripMs: number, rival: WriteSchedule | undefined): void {
    this.#roundTripMs = Math.min(roundTripMs, 1.25 * this.#roundTripMs + 1)
    this.#rival = rival ?? this.#rival
  }

  recordWrite(): void {
    this.#hasRequested = false
  }

  /**
   * Whether the commands need a write only to end this client's marker. None may follow a refused or
   * cancelled `acquire`, and the lock would then be reserved for nobody.
   */
  mustEndMarker(commands: readonly Command[]): boolean {
    return this.#hasRequested && commands.some(({ op }) => op === 'acquire')
  }

  /** Whether this client, after so many consecutive conflicts, cannot rely on winning by chance. */
  isStarving(conflictCount: number, nowMs: number, batch: readonly AppliedCommand[] = []): boolean {
    const rival = this.#rival
    if (!rival || nowMs - rival.writtenAt > ACTIVE_RIVAL_MS) return false
    // An equally fast rival also wins every time while it writes back to back from its cache.
    if (conflictCount >= MAX_RENEWAL_CONFLICTS && batch.some(isHolderRenewal)) return true
    const handicapMs = this.#roundTripMs - FAIR_LATENCY_RATIO * rival.roundTripMs
    const totalMs =
      (conflictCount + 1) * Math.max(handicapMs, STARVATION_THRESHOLD_MS / MAX_ATTEMPTS)
    return handicapMs > 0 && (this.#hasRequested || totalMs >= STARVATION_THRESHOLD_MS)
  }

  /** Writes a marker for commands that were applied at the store's time `readAt`, or later. */
  async requestReservation(readAt: number, applied: readonly AppliedCommand[]): Promise<void> {
    this.#hasRequested = true
    if (this.#isWritingMarker) return
    this.#isWritingMarker = true
    const { store, runtime, requests } = this.#options
    const name = this.#markerName
    const marker: StarvationMarker = {
      format: FORMAT_VERSION,
      endsAt: readAt + MARKER_TTL_MS,
      readAt,
      reservationMs: BASE_BACKOFF_CAP_MS + RESERVED_ROUND_TRIPS * this.#roundTripMs,
      fencingTokens: applied.flatMap(({ result }) => (isQueued(result) ? result.fencingToken : [])),
      table: EMPTY_QUEUE.table,
    }
    const content = {
      value: encodeQueue(marker),
      summary: EMPTY_SUMMARY.json,
      ttlMs: MARKER_TTL_MS,
      deleteAt: Math.ceil(marker.endsAt + RETENTION_MS),
    }
    const write = (expectedVersion: string): Promise<boolean> => {
      const version = runtime.token()
      this.#markerVersion = version
      return requests.track(store.compareAndSet({ ...content, name, expectedVersion, version }))
    }
    try {
      // A second conflict is harmless: another starving client has just written a marker.
      if (!(await write(this.#markerVersion)))
        await write(checkReadResult(await requests.track(store.read(name))).version)
    } catch {
      // If the store is down, the next read or write of the lock's document reports the error.
    }
    this.#isWritingMarker = false
  }

  /** Reads the marker, and resolves to whether the lock's document now needs a reservation. */
  async checkForMarker(schedule: WriteSchedule): Promise<boolean> {
    const { store, requests } = this.#options
    try {
      const { version, value, nowMs } = await requests.track(store.read(this.#markerName))
      this.#marker = version === '' ? undefined : decodeMarker(value)
      return this.getRequestedMs(schedule, nowMs) > 0
    } catch {
      // The next check follows shortly.
      return false
    }
  }

  /** Returns the length of the reservation that this client must store, or 0 if there is none. */
  getRequestedMs(schedule: WriteSchedule | undefined, nowMs: number): number {
    const marker = this.#marker
    if (!marker || !schedule) return 0
    const isOpen = marker.endsAt > nowMs && marker.readAt > getReservedUntil(schedule, nowMs)
    // A marker from the future would stay open after it was served.
    const isValid = marker.readAt <= nowMs && marker.reservationMs > 0
    return isOpen && isValid ? Math.min(marker.reservationMs, MAX_RESERVATION_MS) : 0
  }

  /**
   * Renews the marker's waiters for their client, which has reached the store and must keep its
   * place. A promoted waiter gets its time to claim the lock once more.
   */
  renewStarvingWaiters(table: LockTable, now: ClockReading): void {
    const fencingTokens = new Set([this.#marker?.fencingTokens].flat())
    for (const entry of table.getQueue(this.#name)?.entries.slice() ?? []) {
      const { claimTimeoutMs } = entry
      if (claimTimeoutMs === undefined || entry.detached || !fencingTokens.has(entry.fencingToken))
        continue
      table.renew(entry, entry.leaseMs, now)
      // Only the client itself can claim the lock. If it has crashed, others must not wait longer.
      entry.claimTimeoutMs = claimTimeoutMs
    }
  }

  /** Returns the schedule to store with a write, and whether a check must follow that write. */
  createSchedule(
    previous: WriteSchedule | undefined,
    write: {
      readonly nowMs: number
      /** A time that the store's clock has reached. A later end would leave a reservation open. */
      readonly earliestMs: number
      readonly requestCount: number
      readonly isStarving: boolean
      /** Whether this client writes back to back without reading, which no rival can overtake. */
      readonly isStreak: boolean
    },
  ): { readonly schedule: WriteSchedule; readonly mustCheck: boolean } {
    const { nowMs, earliestMs, requestCount, isStarving, isStreak } = write
    const roundTripMs = isStreak ? 0 : Math.round(10 * this.#roundTripMs) / 10
    const writtenAt = Math.floor(nowMs)
    const schedule = { writtenAt, checkedAt: writtenAt, reservedUntil: 0, roundTripMs }
    if (!previous) return { schedule, mustCheck: false }
    // A client may stop starving before it writes. Its open marker would reserve the lock for nobody.
    if (isStarving || this.#hasRequested)
      return { schedule: { ...schedule, reservedUntil: Math.ceil(earliestMs) }, mustCheck: false }
    const requestedMs = this.getRequestedMs(previous, nowMs)
    schedule.reservedUntil =
      requestedMs > 0 ? writtenAt + requestedMs : getReservedUntil(previous, nowMs)
    const isContended = requestCount > 1
    if (!isContended && nowMs - previous.writtenAt >= QUIET_GAP_MS)
      return { schedule, mustCheck: false }
    const intervalMs = isContended ? CHECK_INTERVAL_MS : UNCONTENDED_CHECK_INTERVAL_MS
    const mustCheck = Math.abs(nowMs - previous.checkedAt) >= intervalMs
    if (!mustCheck) schedule.checkedAt = previous.checkedAt
    return { schedule, mustCheck }
  }
}

function decodeMarker(json: string): StarvationMarker {
  const marker = JSON.parse(json) as StarvationMarker
  assertFieldTypes(marker, { endsAt: 'number', readAt: 'number', reservationMs: 'number' })
  return marker
}

/** Whether the document is reserved for a starving client, and the commands can wait for it. */
export function mustDefer(
  commands: readonly Command[],
  schedule: WriteSchedule | undefined,
  nowMs: number,
): boolean {
  const reservedMs = getReservedUntil(schedule, nowMs) - nowMs
  const canWait = (command: Command): boolean =>
    command.op !== 'renew' || reservedMs <= command.ttlMs * MAX_DEFERRAL_FRACTION
  return reservedMs > 0 && commands.every(canWait)
}

/** Returns the end of the last reservation, or 0 if the store's clock has since been set back. */
function getReservedUntil(schedule: WriteSchedule | undefined, nowMs: number): number {
  const reservedUntil = schedule?.reservedUntil ?? 0
  // The margin allows for a writer whose estimate of the clock was ahead.
  return reservedUntil <= nowMs + 2 * MAX_RESERVATION_MS ? reservedUntil : 0
}
