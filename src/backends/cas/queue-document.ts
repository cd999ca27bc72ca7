/**
 * The queue of one lock name, stored as a single document and updated optimistically.
 *
 * Each round reads the document, applies all of this client's pending commands for the name, and
 * writes it back with compare-and-swap. After a write conflict, the round is repeated. The locking
 * rules are in `src/backends/engine/lock-table.ts`.
 */
import type { Command, BackendEvent, AcquireResult } from '../../contract.ts'
import { BackendError } from '../../errors.ts'
import { closedError } from '../shared/errors.ts'
import type { ClockReading, QueueEntry, QueueCommand, TableState } from '../engine/lock-table.ts'
import { LockTable } from '../engine/lock-table.ts'
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import { getErrorMessage } from '../../util/error-info.ts'
import { InterruptedBatchError } from './interrupted-batch-error.ts'
import type { Poller, PollTarget } from './poller.ts'
import type { RequestTracker } from './request-tracker.ts'
import { BASE_BACKOFF_CAP_MS, StarvationGuard, getReservedUntil } from './starvation.ts'
import type { WriteRequest, Store } from './store.ts'
import { MAX_CLOCK_SKEW_MS } from './store.ts'
import type { StoredQueue, WriteSchedule } from './codec.ts'
import {
  EMPTY_TABLE_JSON,
  FORMAT_VERSION,
  checkReadResult,
  decodeQueue,
  encodeQueue,
  extractTableJson,
} from './codec.ts'

/** The poll interval of the first waiter. It grows with each waiter ahead in the queue. */
const BASE_POLL_INTERVAL_MS = 20
const DELAY_PER_WAITER_MS = 5
/**
 * Polling slows down while a queue is idle: the interval is at least this fraction of the time
 * since the holders or the first waiter last changed.
 */
const IDLE_POLL_FRACTION = 1 / 50
const MAX_POLL_INTERVAL_MS = 500
/** The poll interval after a store error. */
const POLL_AFTER_ERROR_MS = 500
/**
 * A client watches a lock's document only if at most this many waiters are ahead of the client's
 * own first waiter. Clients further back in the queue poll instead.
 */
const MAX_WATCH_POSITION = 20
/** The poll interval while watching, as a fallback for lost notifications. */
const POLL_WHILE_WATCHING_MS = 3000
/** The upper limit of every backoff. */
const MAX_BACKOFF_MS = 1000
/** How long after its last read a client may write without reading again. */
const CACHE_TTL_MS = 60_000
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
/**
 * Normally only `acquire` commands and waiters' polls back off after a write conflict. After this
 * many consecutive conflicts, all commands do, because the client is probably reading stale
 * versions of the document, as from a lagging replica.
 */
const STALE_READ_CONFLICT_THRESHOLD = 20
/** How long after a holder's expiry the first write may read the document, and end a roll call. */
const ROLL_CALL_MARGIN_MS = 250
/** How much longer than the previous one a read may take, and still be the base of a write. */
const MAX_READ_DELAY_MS = 500
/** A renewal waits for a starving client for at most this fraction of its TTL. */
const MAX_DEFERRAL_FRACTION = 1 / 3

interface PendingCommand {
  readonly command: Command
  readonly resolve: (result: unknown) => void
  readonly reject: (error: unknown) => void
}

/**
 * Releases and force releases that found their request, but whose write has an unknown outcome. If
 * a retry finds no request, the first write removed it, so the command still reports success.
 */
const UNCONFIRMED_RELEASES = new WeakSet<Command>()
/**
 * The unconfirmed releases of detached leases. Another process with the same token may have removed
 * the request instead, so a retry that finds no request cannot tell its outcome.
 */
const AMBIGUOUS_RELEASES = new WeakSet<Command>()

/** The document as this client last read or wrote it. */
interface CachedDocument {
  readonly stored: StoredQueue | undefined
  readonly version: string
  /** The serialized lock table, for detecting whether a batch of commands has changed it. */
  readonly tableJson: string
}

/** Where a document comes from. Only a consistent read is known not to be stale. */
type ReadSource = 'cache' | 'lagging-read' | 'consistent-read'

/** A mutable copy of a lock's document, to which commands are applied before it is written back. */
interface WorkingCopy extends CachedDocument {
  /** The store's clock. If estimated, `monotonicMs` is its upper and `wallMs` its lower bound. */
  readonly now: ClockReading
  readonly table: LockTable
  readonly source: ReadSource
  /** How far the store's clock may be ahead of `now`, if that is an estimate or predates a command. */
  readonly toleranceMs: number
}

/** An updated document: the fields to write, and the state to cache if the write succeeds. */
type SerializedDocument = Omit<CachedDocument, 'version'> &
  Pick<WriteRequest, 'value' | 'summary' | 'ttlMs'>

export interface QueueDocumentOptions {
  readonly store: Store
  readonly runtime: Runtime
  readonly requests: RequestTracker
  readonly poller: Poller
  readonly emit: (event: BackendEvent) => void
}

export class QueueDocument implements PollTarget {
  readonly name: string
  readonly #options: QueueDocumentOptions
  readonly #starvation: StarvationGuard
  #pending: PendingCommand[] = []
  #isRunning = false
  #isClosed = false
  /** Whether the document may have changed, so it must be read even without a pending command. */
  #needsRefresh = false
  /** The version on which a write without a reply was based. That write may still be applied. */
  #interruptedWriteVersion: string | undefined
  /** The fencing tokens of this client's waiters. */
  readonly #waiterFencingTokens = new Set<number>()
  #queueFrontSummaryJson = '[]'
  #summaryChangedAt = -Infinity
  #basePollIntervalMs = BASE_POLL_INTERVAL_MS
  #pollTimer: Timer | undefined
  #unwatch: (() => void) | undefined
  /** When the last read was sent. */
  #readAt = -Infinity
  /** The round-trip time of the last read. */
  #roundTripMs = 0
  /** The store's clock at some moment during the last read. */
  #storeTimeAtReadMs = 0
  /** The document that this client last read or wrote. */
  #cached: CachedDocument | undefined
  /**
   * Whether the last read returned the cached version of the document, which means that no other
   * client had written since this client's previous read or write.
   */
  #isSoleWriter = false
  /**
   * Whether the document must be read before the next write, because the cache may be stale: a
   * write from the cache is in flight or has failed, or a poll has shown a change.
   */
  #isCacheSuspect = false
  /** The number of consecutive write conflicts. */
  #conflictCount = 0
  /** Whether the last round left the document to a starving client, instead of writing it. */
  #isDeferring = false
  /** Cuts the current backoff short, because a new command may be urgent. */
  #endBackoff = (): void => {}
  /** When the last lease that this client was granted or has renewed expires. */
  #heldUntil = -Infinity

  constructor(options: QueueDocumentOptions, name: string) {
    this.#options = options
    this.name = name
    this.#starvation = new StarvationGuard(options, name)
  }

  /**
   * Whether the object can be discarded. That of a held lock is kept, because its cached document
   * saves each renewal a read.
   */
  get isEvictable(): boolean {
    if (this.#isRunning || this.#hasWaiters) return false
    const isEmpty = !this.#cached?.stored?.table.queues.length
    const keepUntil = Math.min(this.#heldUntil, this.#readAt + CACHE_TTL_MS)
    return isEmpty || this.#options.runtime.monotonicMs() > keepUntil
  }

  execute(command: Command): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#pending.push({ command, resolve, reject })
      this.#endBackoff()
      void this.#drainPendingCommands()
    })
  }

  close(): void {
    this.#isClosed = true
    this.#endBackoff()
    for (const { reject } of this.#pending.splice(0)) reject(closedError(this.#options.store.kind))
    this.#updatePolling()
  }

  async #drainPendingCommands(): Promise<void> {
    if (this.#isRunning) return
    this.#isRunning = true
    // Yield for one microtask, so that commands submitted together share one read and one write.
    await Promise.resolve()
    while (!this.#isClosed && (this.#pending.length > 0 || this.#needsRefresh)) {
      if (this.#conflictCount > 0 || this.#isDeferring) await this.#backOff()
      await this.#runRound()
    }
    this.#isRunning = false
    this.#updatePolling()
  }

  async #runRound(): Promise<void> {
    const batch = this.#pending.splice(0)
    this.#needsRefresh = false
    this.#isDeferring = false
    try {
      const copy =
        this.#beginWriteFromCache(batch) ??
        this.#addLateClaims(batch, await this.#readPromptly(batch))
      await this.#applyBatch(batch, copy)
    } catch (error) {
      if (error instanceof InterruptedBatchError) return this.#requeue(batch)
      // The commands may or may not have been applied, so retrying is up to their callers. A failed
      // poll is retried by the poll timer.
      this.#basePollIntervalMs = POLL_AFTER_ERROR_MS
      const backendError = toStoreError(this.#options.store.kind, error)
      for (const { command, reject } of batch) {
        // Callers take NOT_REPLICATED on a release to mean that the request existed and was
        // removed. If this release did not find its request, report UNAVAILABLE instead.
        const isMisleading =
          backendError.code === 'NOT_REPLICATED' &&
          command.op === 'release' &&
          !UNCONFIRMED_RELEASES.has(command) &&
          !AMBIGUOUS_RELEASES.has(command)
        reject(
          isMisleading
            ? new BackendError('UNAVAILABLE', backendError.message, { cause: backendError })
            : backendError,
        )
      }
    }
  }

  async #applyBatch(batch: readonly PendingCommand[], copy: WorkingCopy): Promise<void> {
    const results = batch.map(({ command }) => {
      const result = this.#applyCommand(command, copy)
      return UNCONFIRMED_RELEASES.has(command) || result
    })
    const nowMs = copy.now.monotonicMs
    const previous = copy.stored?.schedule
    const isStarving = this.#starvation.isStarving(this.#conflictCount, nowMs)
    const { schedule, mustCheck } = this.#starvation.createSchedule(previous, {
      nowMs,
      requestCount: copy.table.entryCount,
      isStarving,
      isStreak: copy.source === 'cache' && this.#isSoleWriter,
    })
    const mustReserve = this.#starvation.getRequestedMs(previous, nowMs) > 0
    if (mustReserve) this.#starvation.renewStarvingWaiters(copy.table, copy.now)
    const next = serializeWorkingCopy(copy, schedule)
    // An interrupted write could add a request after its release has found nothing. A new version
    // makes that write conflict.
    const mustFenceWrite =
      copy.version === this.#interruptedWriteVersion &&
      batch.some(({ command }) => command.op === 'release')
    // An inspection must not store its pruning, which promotes waiters that a try would presume
    // dead. Under contention, repeated answers to a roll call would crowd out others' first ones.
    const isRedundant =
      batch.every(({ command }) => command.op === 'inspect') ||
      (this.#conflictCount > 0 && hasAnsweredRollCall(batch, copy))
    const isReadOnly =
      !mustFenceWrite &&
      !mustReserve &&
      (isRedundant || next.tableJson === copy.tableJson) &&
      !batch.some(({ command }, index) => mustBeDurable(command, results[index]))
    // A successful write proves that the copy was current. Without one, a final result needs a
    // consistent read.
    const needsConsistentRead =
      isReadOnly &&
      copy.source !== 'consistent-read' &&
      batch.some(({ command }, index) => this.#isFinal(command, results[index]))
    if (needsConsistentRead && !this.#isClosed)
      return this.#applyBatch(batch, await this.#read(batch, { isConsistent: true }))
    if (!isReadOnly && !isStarving && mustDefer(batch, copy)) {
      this.#isDeferring = true
      this.#options.emit({ type: 'contention', name: this.name })
      return this.#requeue(batch)
    }
    if (!isReadOnly && isStarving) void this.#starvation.requestReservation(nowMs, results)
    const markUnconfirmed = (error: unknown): never => {
      if (!(error instanceof BackendError) || error.code === 'UNAVAILABLE')
        this.#interruptedWriteVersion = copy.version
      for (const [index, { command }] of batch.entries()) {
        if (results[index] !== true) continue
        if (isDetachedRelease(command, copy)) AMBIGUOUS_RELEASES.add(command)
        else UNCONFIRMED_RELEASES.add(command)
      }
      throw error
    }
    const mustRetry = isReadOnly
      ? needsConsistentRead || copy.source === 'cache'
      : !(await this.#write(next, copy).catch(markUnconfirmed))
    this.#conflictCount = mustRetry && copy.source !== 'cache' ? this.#conflictCount + 1 : 0
    // The write conflicted, or the result came from a cached document that may be stale.
    if (mustRetry) {
      this.#needsRefresh ||= mustReserve
      return this.#requeue(batch)
    }
    if (mustCheck && !isReadOnly) void this.#checkForStarvingClient(schedule)
    for (const [index, { command, resolve, reject }] of batch.entries()) {
      if (results[index] === false && AMBIGUOUS_RELEASES.delete(command)) {
        const message = `${this.#options.store.kind}: the write of a release was not confirmed`
        reject(new BackendError('UNAVAILABLE', message))
        continue
      }
      const {
        status,
        fencingToken,
        ttlMs = 0,
      } = (results[index] ?? {}) as {
        readonly status?: string
        readonly fencingToken?: number
        readonly ttlMs?: number
      }
      if (status === 'held')
        this.#heldUntil = Math.max(this.#heldUntil, this.#options.runtime.monotonicMs() + ttlMs)
      if (status === 'waiting') this.#waiterFencingTokens.add(fencingToken!)
      else if (fencingToken !== undefined) this.#waiterFencingTokens.delete(fencingToken)
      resolve(results[index])
    }
    this.#notifyWaiters(copy.table)
  }

  /** Runs in the background, and starts a round if the document needs a reservation. */
  async #checkForStarvingClient(schedule: WriteSchedule): Promise<void> {
    if (!(await this.#starvation.checkForMarker(schedule))) return
    this.#needsRefresh = true
    await this.#drainPendingCommands()
  }

  /** Whether the caller acts on a result that changed nothing, instead of polling again. */
  #isFinal(command: Command, result: unknown): boolean {
    if (command.op === 'inspect') return command.linearizable === true
    // Only a known waiter polls. To a holder, `waiting` means that its lease is lost.
    const status = result as AcquireResult
    return status.status !== 'waiting' || !this.#waiterFencingTokens.has(status.fencingToken)
  }

  /** Retries commands together with any that have arrived since. */
  #requeue(batch: readonly PendingCommand[]): void {
    this.#pending.unshift(...batch)
    if (this.#isClosed) this.close()
  }

  #applyCommand(command: Command, { table, now, toleranceMs }: WorkingCopy): unknown {
    if (command.op === 'inspect') return table.inspect(this.name, now, command.maxWaiters)
    const skewMs = Math.min(this.#options.store.maxClockSkewMs ?? 0, MAX_CLOCK_SKEW_MS)
    return reduceReportedTtl(
      table.apply(padTtlsForClockSkew(command, skewMs), now),
      skewMs + toleranceMs,
    )
  }

  /**
   * Reads once more if the reply was held up, as by an event loop stall. A write takes effect at the
   * time of its read, so a waiter that it promotes would have that much less time to claim the lock.
   */
  async #readPromptly(batch: readonly PendingCommand[]): Promise<WorkingCopy> {
    const previousMs = this.#roundTripMs
    const copy = await this.#read(batch)
    const isLate = this.#roundTripMs > previousMs + MAX_READ_DELAY_MS && copy.table.entryCount > 1
    return isLate && !this.#isClosed ? this.#read(batch) : copy
  }

  async #read(
    batch: readonly PendingCommand[],
    { isConsistent = false } = {},
  ): Promise<WorkingCopy> {
    const { store, runtime, requests } = this.#options
    const sentAt = runtime.monotonicMs()
    // Sample the client's wall clock before sending the read. A sample taken after a delayed reply
    // would make leases look older than they were at the read, and could expire them early.
    const clientWallMs = runtime.wallMs()
    const consistentReply = isConsistent ? store.readConsistent?.(this.name) : undefined
    const reply = await requests.track(consistentReply ?? store.read(this.name))
    const { version, value, nowMs } = checkReadResult(reply)
    this.#isCacheSuspect = false
    this.#readAt = sentAt
    this.#roundTripMs = runtime.monotonicMs() - sentAt
    this.#storeTimeAtReadMs = nowMs
    this.#isSoleWriter = version === this.#cached?.version
    if (this.#conflictCount > 0 && !this.#isSoleWriter)
      this.#options.emit({ type: 'contention', name: this.name })
    const description = `${store.kind}: the document for '${this.name}'`
    const stored = version === '' ? undefined : decodeQueue(value, nowMs, description)
    this.#starvation.recordRead(
      this.#roundTripMs,
      this.#isSoleWriter ? undefined : stored?.schedule,
    )
    this.#cached = {
      stored,
      version,
      tableJson: stored ? extractTableJson(value) : EMPTY_TABLE_JSON,
    }
    const now = { monotonicMs: nowMs, wallMs: nowMs, clientWallMs, lagMs: this.#roundTripMs }
    const mayLag = !isConsistent && store.readConsistent !== undefined
    const source = mayLag ? 'lagging-read' : 'consistent-read'
    const hasTry = batch.some(
      ({ command }) => command.op === 'acquire' && !command.request.blocking,
    )
    return createWorkingCopy(this.#cached, now, source, hasTry)
  }

  /**
   * Moves the claims that arrived during a read into its batch, because a distant client may have
   * no time for another round. Their leases start at the read, which is before they were sent, so
   * the reported TTLs must be shorter by that much.
   */
  #addLateClaims(batch: PendingCommand[], copy: WorkingCopy): WorkingCopy {
    const claims: PendingCommand[] = []
    for (const pending of this.#pending) {
      const { command } = pending
      // A claim may overtake only commands that it commutes with.
      if (command.op !== 'renew' && command.op !== 'acquire') break
      if (isClaim(command, copy.table)) claims.push(pending)
    }
    if (claims.length === 0) return copy
    this.#pending = this.#pending.filter((each) => !claims.includes(each))
    batch.push(...claims)
    return { ...copy, toleranceMs: this.#options.runtime.monotonicMs() - this.#readAt }
  }

  /**
   * Returns a copy of the cached document, if it is likely to be current, so that the client can
   * write without reading first. An uncontended command then takes one request instead of two.
   *
   * Without a read, the client has to estimate the store's clock. The store rejects the write if
   * the version has changed, or if its clock is too far ahead of the estimate, which would make a
   * lease end early. An estimate that is ahead of the store's clock only lengthens the new lease.
   * It could also expire other entries early, so the cache is not used if any appear expired.
   *
   * A fencing token needs a lower bound of the clock instead. After a data loss, tokens restart
   * from the store's clock, and would be smaller than one that was ahead of it.
   */
  #beginWriteFromCache(batch: readonly PendingCommand[]): WorkingCopy | undefined {
    const { runtime, store } = this.#options
    const cached = this.#cached
    if (!store.checksDeadline || !cached?.stored || this.#isCacheSuspect || batch.length === 0)
      return undefined
    const sinceReadMs = runtime.monotonicMs() - this.#readAt
    const { table } = cached.stored
    const isLikelyCurrent = batch.every(
      ({ command }) =>
        !needsExactClock(command, table) &&
        !findPolledWaiter(command, table) &&
        (this.#isSoleWriter || command.op === 'renew' || command.op === 'release'),
    )
    const latestMs = this.#storeTimeAtReadMs + sinceReadMs
    if (!isLikelyCurrent || sinceReadMs > CACHE_TTL_MS || hasAnyExpiredBy(table, latestMs))
      return undefined
    const earliestMs = latestMs - this.#roundTripMs - sinceReadMs * MAX_CLOCK_DRIFT_FRACTION
    this.#isCacheSuspect = true
    return createWorkingCopy(
      cached,
      {
        monotonicMs: latestMs,
        wallMs: earliestMs,
        clientWallMs: runtime.wallMs(),
        lagMs: this.#getClockToleranceMs(batch, table),
      },
      'cache',
    )
  }

  /**
   * Returns how far the store's clock may be ahead of the estimate when a write from the cache
   * arrives. Behind a backlog, the write first waits for a pooled connection. If that made it miss
   * its deadline, each command would take three requests instead of one, just when the store is
   * busiest.
   */
  #getClockToleranceMs(batch: readonly PendingCommand[], { queues }: TableState): number {
    if (this.#options.requests.inFlightCount < BACKLOG_THRESHOLD) return CLOCK_TOLERANCE_MS
    // The tolerance also shortens the lease of a waiter, which may be much shorter than the TTL.
    if (queues[0]?.entries.some(({ heldAt }) => heldAt === undefined)) return CLOCK_TOLERANCE_MS
    const shortestTtlMs = batch.reduce(
      (shortest, { command }) => Math.min(shortest, getShortestTtlMs(command)),
      Infinity,
    )
    const limitMs = Math.min(MAX_CLOCK_TOLERANCE_MS, shortestTtlMs * MAX_CLOCK_TOLERANCE_FRACTION)
    return Math.max(CLOCK_TOLERANCE_MS, limitMs)
  }

  /**
   * Writes the document with compare-and-swap.
   *
   * @returns `false` after a write conflict, or if the write was based on an estimate of the
   *   store's clock and the store rejected it as past `deadlineAt`.
   */
  async #write(
    { stored, tableJson, ...content }: SerializedDocument,
    base: WorkingCopy,
  ): Promise<boolean> {
    const { store, runtime, requests } = this.#options
    const version = runtime.token()
    const deadlineAt = base.source === 'cache' ? base.now.monotonicMs + base.toleranceMs : undefined
    const request = {
      ...content,
      name: this.name,
      expectedVersion: base.version,
      version,
      deadlineAt,
    }
    if (!(await requests.track(store.compareAndSet(request)))) return false
    this.#isCacheSuspect = false
    this.#cached = { stored, version, tableJson }
    this.#starvation.recordWrite()
    return true
  }

  /**
   * Waits before a round is repeated, so that other clients can write. After a conflict, urgent
   * commands such as claims and releases do not wait, which gives them priority.
   */
  async #backOff(): Promise<void> {
    const { runtime } = this.#options
    const table = this.#cached?.stored?.table
    const others = this.#pending.filter(({ command }) => command.op !== 'acquire')
    const isUrgent = others.some(({ command }) => !findPolledWaiter(command, table))
    if (isUrgent && !this.#isDeferring && this.#conflictCount < STALE_READ_CONFLICT_THRESHOLD)
      return
    // Exponential backoff with full jitter, which adapts the write rate to what the store can
    // accept. A longer queue allows a longer backoff, because a new request has to wait anyway.
    const isStarving = this.#starvation.isStarving(this.#conflictCount, this.#storeTimeAtReadMs)
    const aheadCount = isStarving || others.length > 0 ? 0 : this.#waitersAheadCount
    const capMs = Math.min(BASE_BACKOFF_CAP_MS + DELAY_PER_WAITER_MS * aheadCount, MAX_BACKOFF_MS)
    const limitMs = this.#isDeferring ? capMs : this.#roundTripMs * 2 ** this.#conflictCount
    const backoffMs = runtime.random() * Math.min(capMs, limitMs)
    const timer = runtime.after(backoffMs, () => this.#endBackoff(), true)
    await new Promise<void>((resolve) => (this.#endBackoff = resolve))
    timer.cancel()
  }

  /** Emits an event for each of this client's waiters whose status has changed. */
  #notifyWaiters(table: LockTable): void {
    const name = this.name
    const { entries = [], holderCount = 0 } = table.getQueue(name) ?? {}
    const holders = entries.slice(0, holderCount)
    const summary = encodeSummary(entries.slice(0, holderCount + 1))
    const hasChanged = summary !== this.#queueFrontSummaryJson
    this.#queueFrontSummaryJson = summary
    if (hasChanged) this.#summaryChangedAt = this.#options.runtime.monotonicMs()
    this.#basePollIntervalMs = BASE_POLL_INTERVAL_MS
    for (const fencingToken of this.#waiterFencingTokens) {
      const ahead =
        entries.findIndex((request) => request.fencingToken === fencingToken) - holderCount
      const isWaiting = ahead >= 0
      if (!isWaiting) this.#waiterFencingTokens.delete(fencingToken)
      // The first waiter has scheduled its next poll for when the holder's lease expires. A holder
      // that is detached, or was released with `retainMs`, may expire sooner, so wake that waiter.
      const mayBeGrantedSooner =
        hasChanged && ahead === 0 && holders.some(({ retained, detached }) => retained || detached)
      if (!isWaiting || mayBeGrantedSooner)
        this.#options.emit({ type: 'request-changed', name, fencingToken })
    }
  }

  /**
   * The number of waiters ahead of this client's first waiter, or of all waiters if it has none. A
   * queue is never reordered, so this needs no read: it counts the entries of the cached queue,
   * starting at the waiter that the latest poll showed at the front.
   */
  get #waitersAheadCount(): number {
    const entries = this.#cached?.stored?.table.queues[0]?.entries ?? []
    // The summary comes from the store, and may not be JSON.
    const summary = this.#queueFrontSummaryJson
    const next = Number.parseInt(summary.slice(summary.lastIndexOf('[') + 1), 10) || 0
    const first = Math.min(...this.#waiterFencingTokens)
    return entries.filter(({ fencingToken }) => fencingToken >= next && fencingToken < first).length
  }

  get #hasWaiters(): boolean {
    return !this.#isClosed && this.#waiterFencingTokens.size > 0
  }

  /**
   * Keeps a watch or a poll timer active while this client has waiters, and stops both otherwise.
   */
  #updatePolling(): void {
    const { store, runtime, poller } = this.#options
    const poll = (summary?: string): void => {
      if (summary !== undefined) this.handleSummary(summary)
      else if (this.#hasWaiters) poller.requestSummary(this)
    }
    this.#pollTimer?.cancel()
    if (!this.#hasWaiters) {
      poller.cancel(this)
      this.#unwatch?.()
      this.#unwatch = undefined
      return
    }
    const ahead = this.#waitersAheadCount
    // Watch the document only if this client has a waiter near the front of the queue, and poll
    // otherwise. Each change notification adds load on the store and on every watching client.
    if (ahead <= MAX_WATCH_POSITION) this.#unwatch ??= store.watch?.(this.name, poll)
    const idlePollMs = Math.min(
      MAX_POLL_INTERVAL_MS,
      IDLE_POLL_FRACTION * (runtime.monotonicMs() - this.#summaryChangedAt),
    )
    const pollMs = Math.max(
      Math.min(MAX_POLL_INTERVAL_MS, this.#basePollIntervalMs + DELAY_PER_WAITER_MS * ahead),
      idlePollMs,
    )
    this.#pollTimer = runtime.after(
      store.watch && this.#unwatch ? POLL_WHILE_WATCHING_MS : pollMs,
      () => poll(),
    )
  }

  /**
   * Handles a polled or pushed summary (the holders and the first waiter). Has the whole document
   * read only if one of this client's waiters is now among them, because reading a long queue is
   * expensive.
   */
  handleSummary(summary: string): void {
    const hasChanged = summary !== this.#queueFrontSummaryJson
    // Commands are being processed, but their read of the document may predate this change. Request
    // another read, to avoid a lost wakeup.
    if (this.#isRunning) return void (this.#needsRefresh ||= hasChanged)
    if (!this.#hasWaiters) return
    const affected = hasChanged
      ? [...this.#waiterFencingTokens].filter((token) => summary.includes(String(token)))
      : []
    const granted = affected.filter((token) => isHolderInSummary(summary, token))
    if (granted.length > 0) return this.#notifyGrantedWaiters(granted)
    // An empty summary may mean that the document was deleted, along with this client's requests.
    if (summary === '' || affected.length > 0) return this.#options.poller.requestRefresh(this)
    if (hasChanged) this.#summaryChangedAt = this.#options.runtime.monotonicMs()
    this.#queueFrontSummaryJson = summary
    this.#updatePolling()
  }

  refresh(): Promise<unknown> {
    if (this.#isClosed) return Promise.reject(closedError(this.#options.store.kind))
    this.#isCacheSuspect = true
    return this.execute({ op: 'inspect', name: this.name, maxWaiters: 0 })
  }

  handlePollFailure(): void {
    this.#basePollIntervalMs = POLL_AFTER_ERROR_MS
    this.#updatePolling()
  }

  /**
   * Wakes waiters that a summary shows as holders, without reading the document first. That read
   * would have the low priority of a poll, and could outlast the claim timeout under load.
   */
  #notifyGrantedWaiters(fencingTokens: readonly number[]): void {
    this.#isCacheSuspect = true
    for (const fencingToken of fencingTokens) {
      this.#waiterFencingTokens.delete(fencingToken)
      this.#options.emit({ type: 'request-changed', name: this.name, fencingToken })
    }
    this.#updatePolling()
  }
}

function createWorkingCopy(
  cached: CachedDocument,
  now: Required<ClockReading>,
  source: ReadSource,
  hasTry = false,
): WorkingCopy {
  const table = cached.stored ? LockTable.load(cached.stored.table) : new LockTable()
  table.pruneAll(now, hasTry)
  return { ...cached, now, table, source, toleranceMs: source === 'cache' ? now.lagMs : 0 }
}

/**
 * Whether a command needs a read of the store's clock instead of an estimate. A retention period
 * or a detached lease must end on time, because no renewal follows that could correct it.
 */
function needsExactClock(command: Command, { queues }: TableState): boolean {
  if (command.op === 'release') return command.retainMs > 0
  if (command.op === 'acquire') return command.request.detached === true
  if (command.op !== 'renew') return false
  const { ownerToken } = command.ref
  return queues[0]?.entries.some((each) => each.detached && each.ownerToken === ownerToken) ?? false
}

/** Whether a command is the first renewal of a waiter since its promotion. */
function isClaim(command: Command, table: LockTable): boolean {
  const entry = command.op === 'renew' ? table.getEntry(command.ref.ownerToken) : undefined
  return entry?.heldAt !== undefined && entry.claimTimeoutMs !== undefined && !entry.detached
}

/** Returns the waiter that a command renews, if it renews one. */
function findPolledWaiter(command: Command, table: TableState | undefined): QueueEntry | undefined {
  if (command.op !== 'renew') return undefined
  const entry = table?.queues[0]?.entries.find((each) => each.ownerToken === command.ref.ownerToken)
  return entry?.heldAt === undefined ? entry : undefined
}

/** Whether a batch only renews waiters whose stored renewals will count when a holder expires. */
function hasAnsweredRollCall(
  batch: readonly PendingCommand[],
  { stored, now }: WorkingCopy,
): boolean {
  if (!stored || hasAnyExpiredBy(stored.table, now.monotonicMs)) return false
  const entries = stored.table.queues[0]?.entries ?? []
  const rollCallEndsAt = entries.reduce(
    (earliest, { heldAt, expiresAt }) =>
      heldAt === undefined ? earliest : Math.min(earliest, expiresAt),
    Infinity,
  )
  return batch.every(({ command }) => {
    const waiter = findPolledWaiter(command, stored.table)
    if (waiter?.claimTimeoutMs === undefined) return false
    const silentAt = waiter.expiresAt - waiter.leaseMs + waiter.claimTimeoutMs
    return silentAt > rollCallEndsAt + ROLL_CALL_MARGIN_MS
  })
}

/** Whether the document is reserved for a starving client, and the commands can wait for it. */
function mustDefer(batch: readonly PendingCommand[], { stored, now }: WorkingCopy): boolean {
  const reservedMs = getReservedUntil(stored?.schedule, now.monotonicMs) - now.monotonicMs
  const canWait = ({ command }: PendingCommand): boolean =>
    command.op !== 'renew' || reservedMs <= command.ttlMs * MAX_DEFERRAL_FRACTION
  return reservedMs > 0 && batch.every(canWait)
}

/** Whether a command releases a detached request of the document. */
function isDetachedRelease(command: Command, { stored }: CachedDocument): boolean {
  if (command.op !== 'release') return false
  const entries = stored?.table.queues[0]?.entries ?? []
  return entries.some(
    ({ detached, ownerToken }) => detached && ownerToken === command.ref.ownerToken,
  )
}

/** Returns the shortest lease that a command can start, or `Infinity` if it starts none. */
function getShortestTtlMs(command: Command): number {
  if (command.op === 'renew') return command.ttlMs
  if (command.op !== 'acquire') return Infinity
  return Math.min(command.request.ttlMs, command.request.waiterTtlMs)
}

/** Whether a request or a tombstone of the document expires by this time on the store's clock. */
function hasAnyExpiredBy({ queues, tombstones }: TableState, at: number): boolean {
  const isExpired = ({ expiresAt }: { readonly expiresAt: number }): boolean => expiresAt <= at
  return tombstones.some(isExpired) || queues.some(({ entries }) => entries.some(isExpired))
}

/**
 * Whether a command's result may be reported only after a write, even if the queue is unchanged. A
 * retried command can find its first attempt already applied, but not yet replicated, so a failover
 * could still undo it. Reads do not wait for replication; a new write does.
 */
function mustBeDurable(command: Command, result: unknown): boolean {
  const { status } = Object(result) as Partial<AcquireResult>
  switch (command.op) {
    case 'acquire':
      return status === 'held' || status === 'waiting'
    case 'renew':
      return status === 'held'
    case 'release':
      return result === true || command.retainMs > 0
    case 'forceRelease':
      return result === true
    default:
      return false
  }
}

/** Serializes a working copy for writing. */
function serializeWorkingCopy(
  { stored: before, now, table }: WorkingCopy,
  schedule: WriteSchedule,
): SerializedDocument {
  const state = table.dump()
  // A document contains at most one queue.
  const entries = state.queues[0]?.entries ?? []
  const holderCount = entries.filter(({ heldAt }) => heldAt !== undefined).length
  // Fencing tokens are timestamps, and the last one may come from a clock that was ahead. Keep the
  // document, which records that token, until the store's clock has passed it. Otherwise the next
  // token could be smaller.
  const tokenLeadMs = Math.max(0, table.lastFencingToken / 1000 - now.wallMs)
  const ttlMs = entries.reduce(
    (max, request) => Math.max(max, request.expiresAt - now.monotonicMs),
    tokenLeadMs,
  )
  const stored = {
    ...before,
    format: FORMAT_VERSION,
    endsAt: now.monotonicMs + ttlMs,
    schedule,
    table: state,
  }
  const value = encodeQueue(stored)
  return {
    stored,
    tableJson: extractTableJson(value),
    value,
    summary: encodeSummary(entries.slice(0, holderCount + 1)),
    ttlMs,
  }
}

/** Encodes the holders and the first waiter as `WriteRequest.summary`. */
function encodeSummary(entries: readonly QueueEntry[]): string {
  return JSON.stringify(
    entries.map(({ fencingToken, heldAt, retained }) => [
      fencingToken,
      heldAt !== undefined,
      retained,
    ]),
  )
}

function isHolderInSummary(summary: string, fencingToken: number): boolean {
  return summary.includes(`[${fencingToken},true,`)
}

/**
 * Extends a command's TTLs by the clock skew, so that a client whose clock is ahead cannot expire
 * the lease before its owner expects it.
 */
function padTtlsForClockSkew(command: QueueCommand, ms: number): QueueCommand {
  if (command.op === 'renew') return { ...command, ttlMs: command.ttlMs + ms }
  if (command.op !== 'acquire') return command
  const { ttlMs, waiterTtlMs, claimTimeoutMs } = command.request
  const padded = {
    ttlMs: ttlMs + ms,
    waiterTtlMs: waiterTtlMs + ms,
    ...(claimTimeoutMs !== undefined && { claimTimeoutMs: claimTimeoutMs + ms }),
  }
  return { ...command, request: { ...command.request, ...padded } }
}

function reduceReportedTtl(result: unknown, ms: number): unknown {
  const { ttlMs } = Object(result) as { readonly ttlMs?: number }
  return ttlMs === undefined ? result : { ...(result as object), ttlMs: Math.max(0, ttlMs - ms) }
}

function toStoreError(kind: string, cause: unknown): BackendError {
  return cause instanceof BackendError
    ? cause
    : new BackendError('UNAVAILABLE', `${kind}: ${getErrorMessage(cause)}`, { cause })
}
