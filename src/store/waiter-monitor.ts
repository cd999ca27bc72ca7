import { CAS_CLAIM_TIMEOUT_MS } from '../backend-kit/cas-claim-timeout.ts'
import type { BackendEvent, HeldResult, WaitingResult } from '../contract.ts'
import type { QueueEntry } from '../queue/entry.ts'
import type { LockTable } from '../queue/lock-table.ts'
import type { Runtime, Timer } from '../runtime/runtime.ts'
import { decodeAttachment } from './codec.ts'
import type { DocumentCache } from './document-cache.ts'
import type { Poller, PollTarget } from './poller.ts'
import type { ChangeListener, PooledStore, SummaryUpdate } from './pooled-store.ts'
import { EMPTY_SUMMARY, parseSummary, type QueueSummary, summarizeQueue } from './summary.ts'
import { getEntries } from './table-state.ts'

/** The poll interval of the first waiter. */
const BASE_POLL_INTERVAL_MS = 20
/**
 * Most holds are short, so polling starts faster: the interval grows to the base interval as this
 * fraction of the time since the holders or the first waiter last changed.
 */
const EARLY_POLL_FRACTION = 1 / 4
const MIN_POLL_INTERVAL_MS = 1
/** The least that each waiter in the queue adds to a client's poll interval and to its backoff. */
export const DELAY_PER_WAITER_MS = 5
/**
 * Polling slows down while a queue is idle: the interval is at least this fraction of the time
 * since the holders or the first waiter last changed.
 */
const IDLE_POLL_FRACTION = 1 / 50
/** The longest poll interval of the first waiter, and the limit of the backoff after errors. */
const MAX_POLL_INTERVAL_MS = CAS_CLAIM_TIMEOUT_MS / 4
/**
 * A client watches a lock's document only if at most this many waiters are ahead of the client's
 * own first waiter. Clients further back in the queue poll instead.
 */
const MAX_WATCH_POSITION = 4
/** The poll interval while watching, as a fallback for lost notifications. */
const POLL_WHILE_WATCHING_MS = 3000

/** The round loop, through which a monitor has the whole document read. */
export interface MonitoredDocument {
  readonly name: string
  /** Whether the document is being read or written. */
  readonly isInRound: boolean
  /** Ends a backoff if one of the commands that it delays has become urgent. */
  reviewBackoff(): void
  /** Reads the document, and resolves when the monitor has been given its table. */
  refresh(): Promise<unknown>
}

export interface WaiterMonitorOptions {
  readonly store: PooledStore
  readonly runtime: Runtime
  readonly poller: Poller
  readonly emit: (event: BackendEvent) => void
}

/** Watches or polls one lock's document while this client has waiters in it, and wakes them. */
export class WaiterMonitor implements PollTarget {
  readonly name: string
  readonly #options: WaiterMonitorOptions
  readonly #document: MonitoredDocument
  readonly #cache: DocumentCache
  /** The fencing tokens of this client's waiters. */
  readonly #waiters = new Set<number>()
  #summary = EMPTY_SUMMARY
  #summaryChangedAt = -Infinity
  /** `waitersAheadCount` at that change. */
  #lastAheadCount = 0
  /** The time in which the queue moves by one place. It falls at once, and rises slowly. */
  #turnMs = 0
  #minPollIntervalMs = MIN_POLL_INTERVAL_MS
  /** The updates that arrived during the current round, whose read may predate them. */
  readonly #deferredUpdates: SummaryUpdate[] = []
  #pollTimer: Timer | undefined
  #unwatch: (() => void) | undefined
  /** Whether the store has confirmed the watch, by reporting to it. */
  #isWatchActive = false
  #isClosed = false

  constructor(options: WaiterMonitorOptions, document: MonitoredDocument, cache: DocumentCache) {
    this.name = document.name
    this.#options = options
    this.#document = document
    this.#cache = cache
  }

  get hasWaiters(): boolean {
    return !this.#isClosed && this.#waiters.size > 0
  }

  get isNearFront(): boolean {
    return this.#waitersAheadCount <= 1
  }

  get isQueueMoving(): boolean {
    const idleMs = this.#options.runtime.monotonicMs() - this.#summaryChangedAt
    return EARLY_POLL_FRACTION * idleMs < BASE_POLL_INTERVAL_MS
  }

  /**
   * The number of waiters ahead of this client's first waiter. A queue is never reordered, so this
   * needs no read: it counts the entries of the cached queue, starting at the waiter that the latest
   * poll showed at the front.
   */
  get #waitersAheadCount(): number {
    const front = this.#summary.entries.at(-1)?.[0] ?? 0
    const own = Math.min(...this.#waiters)
    return getEntries(this.#cache.table).filter(
      ({ fencingToken }) => fencingToken >= front && fencingToken < own,
    ).length
  }

  /** Whether this client was last told that the request with this fencing token is waiting. */
  isWaiting(fencingToken: number): boolean {
    return this.#waiters.has(fencingToken)
  }

  /** Starts or stops monitoring a request, whose status is being reported to its caller. */
  recordResult({ status, fencingToken }: HeldResult | WaitingResult): void {
    if (status === 'waiting') this.#waiters.add(fencingToken)
    else this.#waiters.delete(fencingToken)
  }

  /**
   * Wakes the first waiter before a holder's release is written, if both are in this client, so
   * that the release and the claim share one write. An event is only a hint, and may be early.
   */
  wakeSuccessor(ownerToken: string): void {
    const entries = getEntries(this.#cache.table)
    const next = entries.find(({ heldAt }) => heldAt === undefined)
    if (!next || !this.isWaiting(next.fencingToken)) return
    const holders = entries.slice(0, entries.indexOf(next))
    if (holders.some((holder) => holder.ownerToken === ownerToken)) this.#wake(next.fencingToken)
  }

  /** Backs off exponentially after a store error, until the queue's state is known again. */
  recordFailure(): void {
    const backoffMs = 2 * Math.max(this.#minPollIntervalMs, BASE_POLL_INTERVAL_MS)
    this.#minPollIntervalMs = Math.min(backoffMs, MAX_POLL_INTERVAL_MS)
  }

  /** Wakes the waiters whose status has changed, given the table at the end of a round. */
  handleTable(table: LockTable): void {
    const { entries = [], holderCount = 0 } = table.getQueue(this.name) ?? {}
    const holders = entries.slice(0, holderCount)
    const hasChanged = this.#updateSummary(summarizeQueue(entries))
    this.#minPollIntervalMs = MIN_POLL_INTERVAL_MS
    for (const fencingToken of this.#waiters) {
      const ahead = entries.findIndex((entry) => entry.fencingToken === fencingToken) - holderCount
      const isWaiting = ahead >= 0
      if (!isWaiting) this.#waiters.delete(fencingToken)
      // The first waiter has scheduled its next poll for when the holder's lease expires. A holder
      // that is detached, or was released with `retainMs`, may expire sooner, so wake that waiter.
      const mayBeGrantedSooner = hasChanged && ahead === 0 && holders.some(endsByExpiry)
      if (!isWaiting || mayBeGrantedSooner) this.#wake(fencingToken)
    }
  }

  /**
   * Handles a polled or pushed summary. Has the whole document read only if one of this client's
   * waiters has become the first, because reading a long queue is expensive.
   */
  handleSummary(update: SummaryUpdate): void {
    const summary = parseSummary(update.summary)
    const own = (summary ?? EMPTY_SUMMARY).entries.filter(([token]) => this.isWaiting(token))
    const granted = own.filter(([, isHolder]) => isHolder).map(([fencingToken]) => fencingToken)
    if (this.#document.isInRound) {
      this.#deferredUpdates.push(update)
      // The lock is idle until the claim, which must not wait for the backoff of another command.
      return this.#wakeGrantedWaiters(granted)
    }
    if (!this.hasWaiters || update.summary === this.#summary.json) return this.#endBackoff()
    // The document may have been deleted, along with this client's requests.
    if (!summary) return this.#options.poller.requestRefresh(this)
    if (granted.length > 0) {
      this.#cache.replace(decodeAttachment(update.document))
      this.#wakeGrantedWaiters(granted)
    } else if (own.length > 0 && mayEndByExpiry(update)) {
      return this.#options.poller.requestRefresh(this)
    } else {
      this.#updateSummary(summary)
    }
    this.#endBackoff()
  }

  /** Discards the deferred updates, because a round that starts later sees their changes itself. */
  handleRoundStart(): void {
    this.#deferredUpdates.length = 0
  }

  /** Resumes monitoring after the last round. Ignoring a deferred update could lose a wakeup. */
  resume(): void {
    this.updatePolling()
    for (const update of this.#deferredUpdates.splice(0)) this.handleSummary(update)
  }

  refresh(): Promise<unknown> {
    return this.#document.refresh()
  }

  handlePollFailure(): void {
    this.recordFailure()
    this.updatePolling()
  }

  /** Keeps a watch or a poll timer active while this client has waiters, and otherwise neither. */
  updatePolling(): void {
    const { store, runtime, poller } = this.#options
    this.#pollTimer?.cancel()
    if (!this.hasWaiters) {
      poller.cancel(this)
      return this.#stopWatching()
    }
    const poll = (): void => {
      if (this.hasWaiters) poller.requestSummary(this)
    }
    const onChange: ChangeListener = (summary, document) => {
      this.#isWatchActive = this.hasWaiters
      if (summary === undefined) poll()
      else this.handleSummary({ summary, document })
    }
    const aheadCount = this.#waitersAheadCount
    // Each change notification adds load on the store and on every watching client.
    if (aheadCount <= MAX_WATCH_POSITION) this.#unwatch ??= store.watch?.(this.name, onChange)
    else this.#stopWatching()
    const delayMs = this.#isWatchActive
      ? POLL_WHILE_WATCHING_MS
      : this.#getPollIntervalMs(aheadCount)
    const { minPollIntervalMs = 0 } = store
    this.#pollTimer = runtime.after(Math.max(delayMs, minPollIntervalMs), () => {
      // If polls are rationed, a round in flight counts as one. Its end restarts this timer.
      if (minPollIntervalMs === 0 || !this.#document.isInRound) poll()
    })
  }

  close(): void {
    this.#isClosed = true
    this.updatePolling()
  }

  #stopWatching(): void {
    this.#unwatch?.()
    this.#unwatch = undefined
    this.#isWatchActive = false
  }

  /** Resumes normal polling after a summary that needs no read. A read might fail again. */
  #endBackoff(): void {
    this.#minPollIntervalMs = MIN_POLL_INTERVAL_MS
    this.updatePolling()
  }

  #getPollIntervalMs(aheadCount: number): number {
    const idleMs = this.#options.runtime.monotonicMs() - this.#summaryChangedAt
    // Only the built-in stores batch their polls. A custom store may bill each one.
    const earlyMs = this.#options.store.readSummaries ? EARLY_POLL_FRACTION * idleMs : Infinity
    const baseMs = Math.max(this.#minPollIntervalMs, Math.min(earlyMs, BASE_POLL_INTERVAL_MS))
    const intervalMs = Math.max(
      baseMs + DELAY_PER_WAITER_MS * aheadCount,
      // Each poll halves the distance to the front, so their number is logarithmic.
      (this.#turnMs * (aheadCount - 1)) / 2,
      IDLE_POLL_FRACTION * idleMs,
    )
    // Behind the first waiter, the client's own renewals suffice to claim the lock in time.
    return aheadCount === 0 ? Math.min(intervalMs, MAX_POLL_INTERVAL_MS) : intervalMs
  }

  /** Stores the latest summary, and returns whether it differs from the previous one. */
  #updateSummary(summary: QueueSummary): boolean {
    if (summary.json === this.#summary.json) return false
    this.#summary = summary
    const now = this.#options.runtime.monotonicMs()
    const aheadCount = this.#waitersAheadCount
    const turnMs = (now - this.#summaryChangedAt) / (this.#lastAheadCount - aheadCount)
    if (aheadCount < this.#lastAheadCount)
      this.#turnMs = Math.min(turnMs, 1.25 * this.#turnMs + DELAY_PER_WAITER_MS)
    this.#summaryChangedAt = now
    this.#lastAheadCount = aheadCount
    return true
  }

  /**
   * Wakes waiters that a summary shows as holders, without reading the document first. That read
   * would have the low priority of a poll, and could outlast the claim timeout under load.
   */
  #wakeGrantedWaiters(fencingTokens: readonly number[]): void {
    for (const fencingToken of fencingTokens) {
      this.#waiters.delete(fencingToken)
      this.#wake(fencingToken)
      // Its caller may have given up, and its request now blocks the lock.
      this.#document.reviewBackoff()
    }
  }

  #wake(fencingToken: number): void {
    this.#options.emit({ type: 'request-changed', name: this.name, fencingToken })
  }
}

/** Whether expiry is a normal end of a lease. No write announces that to the first waiter. */
function endsByExpiry({ retained, detached }: QueueEntry): boolean {
  return retained || detached === true
}

/** Whether the queue may have such a lease. Its summary alone does not tell. */
function mayEndByExpiry({ document }: SummaryUpdate): boolean {
  const attached = decodeAttachment(document)
  return !attached || getEntries(attached.stored.table).some(endsByExpiry)
}
