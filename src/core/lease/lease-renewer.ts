/**
 * Schedules the renewals and deadlines of one client's holders and waiters, and routes backend
 * events to them.
 *
 * Each request has at most one automatic renewal outstanding, so a slow server is not sent
 * duplicates. The renewals of a few requests converge into one batch, and those of many are spread
 * over time.
 */

import { LOCK_DELAY_MS, type RenewResult, type RequestRef } from '../../contract.ts'
import { withJitter } from '../../errors/backoff.ts'
import { UnavailableError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { addMs, earliest, type LeaseInstant, msBetween, NEVER } from '../../runtime/instant.ts'
import type { TimerHandle } from '../../runtime/timer-queue.ts'
import type { Timing } from '../../runtime/timing.ts'
import { formatDuration } from '../../util/format.ts'
import { Heap, type HeapNode } from '../../util/heap.ts'
import { LinkedList, type ListNode } from '../../util/linked-list.ts'
import type { Call, Priority } from '../dispatch/call.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'

/** Renewals that are nearly due join a due one, until the batch has this size. */
const TARGET_BATCH_SIZE = 64
/** With more requests than this, the first renewal of each is moved forward by a random time. */
const JITTER_THRESHOLD = 256
const MIN_RETRY_DELAY_MS = 10
/** The longest delay between failed renewals. */
export const MAX_RETRY_DELAY_MS = 1000
/** A holder is warned when its renewal has used this share of the remaining time without a reply. */
const OVERDUE_FRACTION = 2 / 3

/** A holder or waiter whose request must be renewed. */
export interface Renewable {
  readonly ref: RequestRef
  /** The priority of its routine renewals. */
  readonly priority: Priority
  /** The TTL to request. */
  readonly ttlMs: number
  /** The time between routine renewals. */
  readonly intervalMs: number
  /** Whether its routine renewals are paced. See `pacer.ts`. */
  readonly isPaced?: boolean
  /** When `handleDeadline` is called. */
  readonly deadline: LeaseInstant
  handleRenewResult(result: RenewResult, sentAt: LeaseInstant, ttlMs: number): void
  handleRenewError(error: unknown): void
  /** Must either remove the request from the renewer, or move its deadline and reschedule it. */
  handleDeadline(): void
  /**
   * Called when the status of the request may have changed.
   *
   * @param dueAt - See {@link LeaseRenewer.renewNow}.
   */
  handleEvent(type: 'request-changed' | 'resync', dueAt?: LeaseInstant): void
}

/** The renewal state of one request. Only the renewer changes its fields. */
export interface RenewalEntry {
  readonly request: Renewable
  readonly fencingToken: number
  renewAt: LeaseInstant
  listNode: ListNode<RenewalEntry> | undefined
  node: HeapNode<RenewalEntry, LeaseInstant> | undefined
  outstanding: OutstandingRenewal | undefined
  /** Set if an event arrived while a renewal was in flight, whose result may be older. */
  repeatPriority: Priority | undefined
}

interface OutstandingRenewal {
  readonly submittedAt: LeaseInstant
  /** When to report the renewal as failed, although the server is making progress. */
  overdueAt: LeaseInstant
  call?: Call
}

export class LeaseRenewer {
  readonly #dispatcher: Dispatcher
  readonly #timing: Timing
  readonly #log: Log
  readonly #requestTimeoutMs: number
  readonly #entries = new LinkedList<RenewalEntry>()
  /** The entries by `getIndexKey`. Built at the first event, so uncontended locks do not pay for it. */
  #index: Map<string, RenewalEntry> | undefined
  /** The entries by the time at which they next need attention. */
  readonly #schedule = new Heap<RenewalEntry, LeaseInstant>()
  #timer: TimerHandle | undefined
  #timerAt: LeaseInstant = NEVER
  #unroutedEventCount = 0

  constructor(dispatcher: Dispatcher, timing: Timing, log: Log, requestTimeoutMs: number) {
    this.#dispatcher = dispatcher
    this.#timing = timing
    this.#log = log
    this.#requestTimeoutMs = requestTimeoutMs
  }

  /**
   * How many events matched no request. An event can overtake the reply that tells a waiter its
   * fencing token. To avoid a lost wakeup, a new waiter polls once if this count has grown.
   */
  get unroutedEventCount(): number {
    return this.#unroutedEventCount
  }

  /** The number of holders and waiters. */
  get size(): number {
    return this.#entries.size
  }

  /** Starts to renew a request, for the first time at `renewAt`. */
  add(request: Renewable, fencingToken: number, renewAt: LeaseInstant): RenewalEntry {
    const entry: RenewalEntry = {
      request,
      fencingToken,
      renewAt,
      listNode: undefined,
      node: undefined,
      outstanding: undefined,
      repeatPriority: undefined,
    }
    // Locks that were acquired in one burst would otherwise be renewed in one burst forever.
    if (this.#entries.size > JITTER_THRESHOLD) {
      const jitterMs = (this.#timing.runtime.random() * request.intervalMs) / 2
      entry.renewAt = addMs(renewAt, -jitterMs)
    }
    // `#setTimer` does not reach the timer queue while an earlier deadline is pending.
    this.#timing.leaseTimers.replaceUnreliableTimer()
    entry.listNode = this.#entries.push(entry)
    this.#index?.set(getIndexKey(request.ref.name, fencingToken), entry)
    this.#reschedule(entry)
    return entry
  }

  /** Stops renewing a request. This and the following methods ignore an entry that was removed. */
  remove(entry: RenewalEntry | undefined): void {
    if (!entry?.listNode?.isLinked) return
    this.#entries.remove(entry.listNode)
    this.#schedule.remove(entry.node)
    if (entry.outstanding?.call) this.#dispatcher.cancel(entry.outstanding.call)
    if (!this.#index) return
    const key = getIndexKey(entry.request.ref.name, entry.fencingToken)
    if (this.#index.get(key) === entry) this.#index.delete(key)
    if (this.#index.size === 0) this.#index = undefined
  }

  /** Rereads the request's deadline, and sets the time of its next renewal if one is given. */
  schedule(entry: RenewalEntry | undefined, renewAt?: LeaseInstant): void {
    if (!entry?.listNode?.isLinked) return
    entry.renewAt = renewAt ?? entry.renewAt
    this.#reschedule(entry)
  }

  /** Schedules a retry after a jittered share of the remaining time, or when the server is back. */
  scheduleRetry(entry: RenewalEntry | undefined, cause: unknown): void {
    if (!entry) return
    const now = this.#timing.clock.now()
    const delayMs = Math.min(MAX_RETRY_DELAY_MS, msBetween(now, entry.request.deadline) / 8)
    const jitteredMs = withJitter(delayMs, this.#timing.runtime.random())
    const backoffMs = Math.max(MIN_RETRY_DELAY_MS, jitteredMs)
    const { name } = entry.request.ref
    const retryAt = addMs(now, backoffMs)
    // The retry has its own timer on the lease clock, which keeps running during a pause.
    this.schedule(entry, retryAt)
    this.#log.retry(`the renewal of "${name}"`, backoffMs, cause)
    void this.#dispatcher.recovery.sleep({ name, cause, delayMs: backoffMs }).then(() => {
      if (entry.renewAt === retryAt) this.schedule(entry, this.#timing.clock.now())
    })
  }

  /** Whether a renewal has been sent, and has no outcome yet. */
  isInFlight(entry: RenewalEntry | undefined): boolean {
    return entry?.outstanding?.call?.wasSent === true
  }

  /** Returns for how long, at least, this process has been unable to renew since `since`. */
  getStalledMs(since: LeaseInstant): number {
    return this.#timing.leaseTimers.getStalledMs(since)
  }

  /**
   * Ensures that a renewal is sent after this call, and as soon as `priority` allows.
   *
   * @param dueAt - Moves a holder ahead of those whose leases end after this time.
   */
  renewNow(entry: RenewalEntry | undefined, priority: Priority, dueAt: LeaseInstant = NEVER): void {
    if (!entry?.listNode?.isLinked) return
    const call = entry.outstanding?.call
    if (call?.wasSent) {
      if (entry.repeatPriority !== 'urgent') entry.repeatPriority = priority
    } else if (!call || priority !== entry.request.priority || dueAt < NEVER) {
      if (call) this.#dispatcher.cancel(call)
      this.#renew(entry, priority, dueAt)
    }
  }

  /** Notifies the request that a `request-changed` event is about. */
  handleRequestChanged(name: string, fencingToken: number): void {
    this.#index ??= new Map(
      [...this.#entries].map((each) => [
        getIndexKey(each.request.ref.name, each.fencingToken),
        each,
      ]),
    )
    const entry = this.#index.get(getIndexKey(name, fencingToken))
    if (entry) entry.request.handleEvent('request-changed')
    else this.#unroutedEventCount += 1
  }

  /** Notifies all requests, because events or data were lost and any of them may be affected. */
  resync(): void {
    this.#unroutedEventCount += 1
    for (const { request } of this.#entries) request.handleEvent('resync')
  }

  /**
   * Renews all requests on a new server. The newest go first, because they are the most likely to be
   * lost. Only a lease that would end during the lock delay comes before them.
   */
  checkNewestFirst(): void {
    const dueAt = addMs(this.#timing.clock.now(), LOCK_DELAY_MS)
    for (const { request } of [...this.#entries].toReversed()) request.handleEvent('resync', dueAt)
  }

  #reschedule(entry: RenewalEntry): void {
    const at = earliest(entry.outstanding?.overdueAt ?? entry.renewAt, entry.request.deadline)
    this.#schedule.remove(entry.node)
    entry.node = this.#schedule.push(entry, at)
    this.#setTimer(at)
  }

  #setTimer(at: LeaseInstant): void {
    if (at >= this.#timerAt) return
    this.#timer?.cancel()
    this.#timerAt = at
    this.#timer = this.#timing.leaseTimers.scheduleAt(at, () => this.#processDueEntries())
  }

  #processDueEntries(): void {
    const now = this.#timing.clock.now()
    let batchSize = 0
    for (let node = this.#schedule.first; node; node = this.#schedule.first) {
      const entry = node.value
      const { request, outstanding } = entry
      if (node.key > now) {
        const isNearlyDue = !outstanding && msBetween(now, entry.renewAt) <= request.intervalMs / 2
        if (batchSize === 0 || batchSize >= TARGET_BATCH_SIZE || !isNearlyDue) break
      }
      this.#schedule.remove(node)
      if (request.deadline <= now) {
        request.handleDeadline()
      } else if (outstanding) {
        outstanding.overdueAt = NEVER
        request.handleRenewError(createTimeoutError(msBetween(outstanding.submittedAt, now)))
      } else {
        this.#renew(entry, request.priority)
        batchSize += 1
      }
    }
    this.#timerAt = NEVER
    this.#setTimer(this.#schedule.first?.key ?? NEVER)
  }

  #renew(entry: RenewalEntry, priority: Priority, dueAt: LeaseInstant = NEVER): void {
    const { request } = entry
    const { ref, ttlMs, deadline } = request
    const now = this.#timing.clock.now()
    const isHolder = priority === 'renewal'
    const remainingMs = msBetween(now, deadline)
    // Use at most half of the remaining time, which leaves the other half for a retry.
    const timeoutMs = Math.min(this.#requestTimeoutMs, remainingMs / 2)
    const renewal: OutstandingRenewal = {
      submittedAt: now,
      overdueAt: isHolder ? addMs(now, OVERDUE_FRACTION * remainingMs) : NEVER,
    }
    // A claim must arrive within the claim timeout, which is longer than one interval.
    const queueDeadlines: Partial<Record<Priority, LeaseInstant>> = {
      renewal: earliest(deadline, dueAt),
      urgent: addMs(now, request.intervalMs),
    }
    const fail = (error: unknown): void => {
      if (entry.outstanding !== renewal) return
      entry.outstanding = undefined
      request.handleRenewError(error)
    }
    entry.outstanding = renewal
    entry.repeatPriority = undefined
    this.#reschedule(entry)
    renewal.call = this.#dispatcher.submit(
      { op: 'renew', ref, ttlMs },
      {
        priority,
        isPaced: priority === request.priority && request.isPaced,
        deadline: queueDeadlines[priority],
        timeoutMs,
        onResult: (result, sentAt) => {
          if (entry.outstanding === renewal) entry.outstanding = undefined
          // A result that arrives after the timeout is still valid.
          request.handleRenewResult(result, sentAt, ttlMs)
          if (entry.repeatPriority) this.renewNow(entry, entry.repeatPriority)
        },
        onError: fail,
        onTimeout: () => fail(createTimeoutError(timeoutMs)),
      },
    )
  }
}

function getIndexKey(name: string, fencingToken: number): string {
  return `${fencingToken} ${name}`
}

function createTimeoutError(elapsedMs: number): UnavailableError {
  return new UnavailableError(undefined, `a renewal timed out after ${formatDuration(elapsedMs)}`)
}
