import { CAS_CLAIM_TIMEOUT_MS } from '../backend-kit/cas-claim-timeout.ts'
import { isTry } from '../command.ts'
import type { Command } from '../contract.ts'
import type { TableState } from '../queue/lock-table.ts'
import type { Runtime } from '../runtime/runtime.ts'
import {
  checkReadResult,
  decodeQueue,
  EMPTY_QUEUE,
  encodeQueue,
  type VersionedQueue,
  type WriteSchedule,
} from './codec.ts'
import { findPolledWaiter, getShortestTtlMs, isRelease, needsExactClock } from './commands.ts'
import type { RequestTracker } from './request-tracker.ts'
import { RETENTION_MS, type Store } from './store.ts'
import { summarizeQueue } from './summary.ts'
import { getEntries, hasAnyExpiredBy } from './table-state.ts'
import { createWorkingCopy, toStoredQueue, type WorkingCopy } from './working-copy.ts'

/** How long after its last read a client may write without reading again. */
export const CACHE_TTL_MS = 60_000
/**
 * When a client writes from its cache without reading first, it estimates the store's clock. This
 * is how far the real clock may be ahead of that estimate before the store rejects the write. It
 * covers network jitter, and is deducted from the TTL that is reported to the caller.
 */
const CLOCK_TOLERANCE_MS = 25
/** How much faster than the store's clock the client's can run. NTP slews each by up to 0.05%. */
const MAX_CLOCK_DRIFT_FRACTION = 1 / 1000
/** With this many requests in flight, a new one is likely to queue for a pooled connection. */
const BACKLOG_THRESHOLD = 4
/** The limits on the clock tolerance behind a backlog: absolute, and as a fraction of the TTL. */
const MAX_CLOCK_TOLERANCE_MS = 1000
const MAX_CLOCK_TOLERANCE_FRACTION = 1 / 10
/** A read is late if it takes this much longer than the previous one. */
const MAX_READ_DELAY_MS = CAS_CLAIM_TIMEOUT_MS / 4
/** A client recognizes this many of its unconfirmed writes. An older one counts as a conflict. */
const MAX_UNCONFIRMED_VERSIONS = 8

/** What the last read has shown about the store and its other clients. */
interface LastRead {
  readonly sentAt: number
  readonly roundTripMs: number
  /** The store's clock at some moment during the read. */
  readonly storeTimeMs: number
  /** Whether the reply was held up, as by an event loop stall. */
  readonly isLate: boolean
  /** Whether no other client had written since this client's previous read or write. */
  readonly isSoleWriter: boolean
}

const NEVER_READ: LastRead = {
  sentAt: -Infinity,
  roundTripMs: 0,
  storeTimeMs: 0,
  isLate: false,
  isSoleWriter: false,
}

export interface DocumentCacheOptions {
  readonly store: Store
  readonly runtime: Runtime
  readonly requests: RequestTracker
}

/** A write-through cache of one lock's document, with an estimate of the store's clock. */
export class DocumentCache {
  readonly #options: DocumentCacheOptions
  readonly #name: string
  /** The document as this client last read, wrote or received it. */
  #stored = EMPTY_QUEUE
  /** The version of that document, which is `''` if it does not exist. */
  #version = 'never read'
  /** The versions of the writes since the last confirmed one. One of them may have been applied. */
  #unconfirmedVersions: readonly string[] = []
  #lastRead = NEVER_READ
  /**
   * Whether the document must be read before the next write, because the cache may be stale: a
   * write is in flight or has failed, or a poll has shown a change.
   */
  #isSuspect = false
  /** Whether another client had written during the hold that this client last released. */
  #wasLastHoldContended = false
  /** When the last lease that this client was granted or has renewed expires. */
  #heldUntil = -Infinity
  /** When this client was last told that. */
  #grantedAt = -Infinity

  constructor(options: DocumentCacheOptions, name: string) {
    this.#options = options
    this.#name = name
  }

  get table(): TableState {
    return this.#stored.table
  }

  get lastRead(): LastRead {
    return this.#lastRead
  }

  /** Whether this client may hold the lock, so that the cache saves each renewal a read. */
  get isWorthKeeping(): boolean {
    const keepUntil = Math.min(this.#heldUntil, this.#lastRead.sentAt + CACHE_TTL_MS)
    return this.table.queues.length > 0 && this.#options.runtime.monotonicMs() <= keepUntil
  }

  /** Records that this client holds the lock for `ttlMs` from now. */
  recordLease(ttlMs: number): void {
    this.#grantedAt = this.#options.runtime.monotonicMs()
    this.#heldUntil = Math.max(this.#heldUntil, this.#grantedAt + ttlMs)
  }

  /** Makes the next write follow a read. */
  invalidate(): void {
    this.#isSuspect = true
  }

  /**
   * Records that another client has written the document. If that version is given, the next write
   * can start from it. A stale one is safe, because the write is conditional on its version.
   */
  replace(queue: VersionedQueue | undefined): void {
    if (!queue) return this.invalidate()
    this.#stored = queue.stored
    this.#version = queue.version
    this.#isSuspect = false
    this.#lastRead = { ...this.#lastRead, isSoleWriter: false }
  }

  /** Reads the document, and returns a working copy for these commands. */
  async read(
    commands: readonly Command[],
    { isConsistent }: { readonly isConsistent: boolean },
  ): Promise<WorkingCopy> {
    const { store, runtime, requests } = this.#options
    const sentAt = runtime.monotonicMs()
    // Sample the client's wall clock before sending the read. A sample taken after a delayed reply
    // would make leases look older than they were at the read, and could expire them early.
    const clientWallMs = runtime.wallMs()
    const consistentReply = isConsistent ? store.readConsistent?.(this.#name) : undefined
    const reply = await requests.track(consistentReply ?? store.read(this.#name))
    const { version, value, nowMs } = checkReadResult(reply)
    const roundTripMs = runtime.monotonicMs() - sentAt
    this.#isSuspect = false
    this.#lastRead = {
      sentAt,
      roundTripMs,
      storeTimeMs: nowMs,
      isLate: roundTripMs > this.#lastRead.roundTripMs + MAX_READ_DELAY_MS,
      isSoleWriter: version === this.#version || this.#unconfirmedVersions.includes(version),
    }
    if (commands.some(isRelease)) this.#wasLastHoldContended = !this.#lastRead.isSoleWriter
    const description = `${store.kind}: the document for '${this.#name}'`
    const decoded = version === '' ? undefined : decodeQueue(value, nowMs, description)
    const base = decoded ?? EMPTY_QUEUE
    this.#stored = base
    this.#version = version
    const now = { monotonicMs: nowMs, wallMs: nowMs, clientWallMs, lagMs: roundTripMs }
    const mayLag = !isConsistent && store.readConsistent !== undefined
    const source = mayLag ? 'lagging-read' : 'consistent-read'
    return createWorkingCopy({ base, version, source, now, toleranceMs: 0 }, commands.some(isTry))
  }

  /**
   * Returns a working copy of the cached document if it is likely to be current, so that the client
   * can write without reading first. An uncontended command then takes one request instead of two.
   *
   * Without a read, the client has to estimate the store's clock. The store rejects the write if
   * the version has changed, or if its clock is too far ahead of the estimate, which would make a
   * lease end early. An estimate that is ahead of the store's clock only lengthens the new lease.
   * It could also expire other entries early, so the cache is not used if any appear expired.
   *
   * A fencing token needs a lower bound of the clock instead. After a data loss, tokens restart
   * from the store's clock, and would be smaller than one that was ahead of it.
   */
  beginWriteWithoutRead(commands: readonly Command[]): WorkingCopy | undefined {
    const { runtime, store } = this.#options
    const [stored, version] = [this.#stored, this.#version]
    const hasDocument = stored !== EMPTY_QUEUE
    if (!store.checksDeadline || !hasDocument || this.#isSuspect || commands.length === 0)
      return undefined
    const { sentAt, roundTripMs, storeTimeMs, isSoleWriter } = this.#lastRead
    const sinceReadMs = runtime.monotonicMs() - sentAt
    const hasRelease = commands.some(isRelease)
    // On a busy lock, a waiter has probably joined, and a rejected write would delay its grant. If
    // the cache already shows a waiter, the read would delay that one instead.
    if (hasRelease && this.#wasLastHoldContended && getEntries(stored.table).length === 1)
      return undefined
    // A grant lets the next caller of this client join, and the holder's release waits for that.
    const isAfterGrant = runtime.monotonicMs() - this.#grantedAt < roundTripMs
    // A waiter's renewal usually writes nothing, so it needs a read unless a release is written.
    const isLikelyCurrent = commands.every(
      (command) =>
        !needsExactClock(command, stored.table) &&
        (hasRelease || !findPolledWaiter(command, stored.table)) &&
        (isSoleWriter || isAfterGrant || command.op === 'renew' || command.op === 'release'),
    )
    const latestMs = storeTimeMs + sinceReadMs
    if (!isLikelyCurrent || sinceReadMs > CACHE_TTL_MS || hasAnyExpiredBy(stored.table, latestMs))
      return undefined
    const earliestMs = latestMs - roundTripMs - sinceReadMs * MAX_CLOCK_DRIFT_FRACTION
    const toleranceMs = this.#getClockToleranceMs(commands)
    const now = {
      monotonicMs: latestMs,
      wallMs: earliestMs,
      clientWallMs: runtime.wallMs(),
      lagMs: toleranceMs,
    }
    this.#isSuspect = true
    return createWorkingCopy({ base: stored, version, source: 'cache', now, toleranceMs })
  }

  /**
   * Returns how far the store's clock may be ahead of the estimate when a write from the cache
   * arrives. Behind a backlog, the write first waits for a pooled connection. If that made it miss
   * its deadline, each command would take three requests instead of one, just when the store is
   * busiest.
   */
  #getClockToleranceMs(commands: readonly Command[]): number {
    if (this.#options.requests.inFlightCount < BACKLOG_THRESHOLD) return CLOCK_TOLERANCE_MS
    // The tolerance also shortens the lease of a waiter, which may be much shorter than the TTL.
    if (getEntries(this.table).some(({ heldAt }) => heldAt === undefined)) return CLOCK_TOLERANCE_MS
    const shortestTtlMs = commands.reduce(
      (shortest, command) => Math.min(shortest, getShortestTtlMs(command)),
      Infinity,
    )
    const limitMs = Math.min(MAX_CLOCK_TOLERANCE_MS, shortestTtlMs * MAX_CLOCK_TOLERANCE_FRACTION)
    return Math.max(CLOCK_TOLERANCE_MS, limitMs)
  }

  /**
   * Writes a working copy back with compare-and-swap.
   *
   * @returns `false` after a write conflict, if the document had to be created first, or if the
   *   write was based on an estimate of the store's clock and was rejected as past `deadlineAt`.
   */
  async write(copy: WorkingCopy, schedule: WriteSchedule): Promise<boolean> {
    const { store, runtime, requests } = this.#options
    const { stored, ttlMs } = toStoredQueue(copy, schedule)
    // While this process is paused, others can use the lock, and the store can delete its document
    // again (the ABA problem). The insert would then succeed with an old fencing token. A lease that
    // could outlast all this is therefore written only to a document that has a version.
    if (copy.version === '' && ttlMs > RETENTION_MS) {
      await this.write(createWorkingCopy(copy), schedule)
      this.#isSuspect = true
      return false
    }
    const version = runtime.token()
    const request = {
      name: this.#name,
      expectedVersion: copy.version,
      version,
      value: encodeQueue(stored),
      summary: summarizeQueue(getEntries(stored.table)).json,
      ttlMs,
      deleteAt: Math.ceil(stored.endsAt + RETENTION_MS),
      deadlineAt: copy.source === 'cache' ? copy.now.monotonicMs + copy.toleranceMs : undefined,
    }
    this.#isSuspect = true
    this.#unconfirmedVersions = [version, ...this.#unconfirmedVersions].slice(
      0,
      MAX_UNCONFIRMED_VERSIONS,
    )
    if (!(await requests.track(store.compareAndSet(request)))) return false
    this.#unconfirmedVersions = []
    this.#isSuspect = false
    this.#stored = stored
    this.#version = version
    return true
  }
}
