/**
 * Records a server's externally visible behaviour. After each command, the queue is inspected and
 * the changes since the previous snapshot are added to the history. This works for every backend,
 * regardless of its internals.
 *
 * A request is queued if a snapshot shows it. It is a holder if its position implies that, or if
 * any client was notified of its grant.
 */

import type { RequestSnapshot, QueueSnapshot } from '../../src/contract.ts'
import type { Queue, QueueEntry } from '../../src/queue/entry.ts'
import type { Recorder } from '../harness/history/history.ts'

/** A request as it appears in a queue snapshot. */
export interface ObservedRequest {
  readonly fencingToken: number
  readonly weight: number
  /** The hold that it belongs to. */
  readonly hold: string | undefined
  /** If set, the request has no owner, and is retained until this time on the history's clock. */
  readonly retainedUntil: number | undefined
}

/** A snapshot of a queue. */
export interface ObservedQueue {
  readonly capacity: number
  readonly holders: readonly ObservedRequest[]
  readonly waiters: readonly ObservedRequest[]
}

interface TrackedRequest {
  readonly observed: ObservedRequest
  isHolder: boolean
  /** The request may be retained until this time, because the clock has since jumped back. */
  readonly maxRetainedUntil: number
}

/** The most that rounding can add to a retained request's expiry time. */
const ROUNDING_MS = 1

export class Observer {
  readonly #process: string
  readonly #recorder: Recorder
  readonly #queues = new Map<string, Map<number, TrackedRequest>>()

  constructor(process: string, recorder: Recorder) {
    this.#process = process
    this.#recorder = recorder
  }

  /** Whether the last snapshot of any queue has a request. */
  get hasRequests(): boolean {
    return [...this.#queues.values()].some(({ size }) => size > 0)
  }

  /** Returns the requests in a queue's last snapshot, in order. */
  entries(name: string): ObservedRequest[] {
    return [...(this.#queues.get(name)?.values() ?? [])].map(({ observed }) => observed)
  }

  /** Returns the queue of the mutex `name`, or if that was never used, that of another lock. */
  findQueueToEvict(name: string): string {
    const mutex = `lock:${name}`
    if (this.#queues.has(mutex)) return mutex
    const busy = [...this.#queues].find(
      ([other, { size }]) => size > 0 && !other.startsWith('job:'),
    )
    return busy?.[0] ?? mutex
  }

  /** Records the changes between the previous snapshot and `queue`, the current one. */
  recordQueue(name: string, queue: ObservedQueue | undefined): void {
    const tracked = this.#queues.get(name) ?? new Map<number, TrackedRequest>()
    this.#queues.set(name, tracked)
    const { holders = [], waiters = [], capacity = 0 } = queue ?? {}
    const requests = [...holders, ...waiters]
    const fencingTokens = new Set(requests.map(({ fencingToken }) => fencingToken))
    for (const { observed } of tracked.values()) {
      if (fencingTokens.has(observed.fencingToken)) continue
      tracked.delete(observed.fencingToken)
      this.recordRemoval(name, observed)
    }
    for (const observed of requests) this.#recordRequest(name, capacity, tracked, observed)
    for (const { fencingToken } of holders) this.#recordGrant(name, fencingToken)
  }

  /** Records that a client was notified that this request is granted, or that it is waiting. */
  recordReply(name: string, fencingToken: number, isWaiting = false): void {
    if (!isWaiting) return this.#recordGrant(name, fencingToken)
    const hold = this.#queues.get(name)?.get(fencingToken)?.observed.hold
    this.#recorder.record(this.#process, { kind: 'server-waiting', name, fencingToken, hold })
  }

  recordRemoval(
    name: string,
    { fencingToken, hold }: Pick<ObservedRequest, 'fencingToken' | 'hold'>,
  ): void {
    this.#recorder.record(this.#process, { kind: 'removed', name, fencingToken, hold })
  }

  recordForceRelease(
    name: string,
    { fencingToken, hold }: Pick<ObservedRequest, 'fencingToken' | 'hold'>,
  ): void {
    this.#recorder.record(this.#process, { kind: 'force-released', name, fencingToken, hold })
  }

  /**
   * Records that the server has lost live requests, or will have lost them by `until`. The
   * remaining queue is recorded again.
   *
   * @returns The lost requests. The caller knows when they were removed, and records that.
   */
  recordDataLoss(name: string, until: number, queue: ObservedQueue | undefined): ObservedRequest[] {
    const before = this.entries(name)
    this.#recorder.record(this.#process, { kind: 'data-loss', name, until })
    this.#queues.delete(name)
    this.recordQueue(name, queue)
    const remaining = this.#queues.get(name)!
    return before.filter(({ fencingToken }) => !remaining.has(fencingToken))
  }

  /**
   * Allows currently retained requests to last `byMs` longer, after the server's clock jumped back
   * or when processes read different clocks. Their expiry depends on that clock alone.
   */
  extendRetention(name: string, byMs: number): void {
    const queue = this.#queues.get(name) ?? new Map<number, TrackedRequest>()
    for (const [fencingToken, tracked] of queue) {
      const maxRetainedUntil = Math.max(
        tracked.maxRetainedUntil,
        byMs + (tracked.observed.retainedUntil ?? -Infinity),
      )
      queue.set(fencingToken, { ...tracked, maxRetainedUntil })
    }
  }

  #recordGrant(name: string, fencingToken: number): void {
    const tracked = this.#queues.get(name)?.get(fencingToken)
    if (tracked?.isHolder) return
    if (tracked) tracked.isHolder = true
    this.#recorder.record(this.#process, {
      kind: 'server-granted',
      name,
      fencingToken,
      hold: tracked?.observed.hold,
    })
  }

  #recordRequest(
    name: string,
    capacity: number,
    tracked: Map<number, TrackedRequest>,
    current: ObservedRequest,
  ): void {
    const { fencingToken, weight, retainedUntil: getRetainedUntil } = current
    const before = tracked.get(fencingToken)
    const observed = before ? { ...current, hold: before.observed.hold } : current
    const fields = { name, fencingToken, hold: observed.hold }
    if (!before)
      this.#recorder.record(this.#process, { kind: 'enqueued', ...fields, weight, capacity })
    const maxRetainedUntil = before?.maxRetainedUntil ?? -Infinity
    const untilBefore = Math.max(before?.observed.retainedUntil ?? -Infinity, maxRetainedUntil)
    if (getRetainedUntil !== undefined && getRetainedUntil > untilBefore + ROUNDING_MS)
      this.#recorder.record(this.#process, { kind: 'retained', ...fields, until: getRetainedUntil })
    tracked.set(fencingToken, { observed, isHolder: before?.isHolder ?? false, maxRetainedUntil })
  }
}

/** @param rate - The rate of the server's clock relative to the history's clock. */
export function observeSnapshot(
  snapshot: QueueSnapshot | null | undefined,
  now: number,
  rate: number,
): ObservedQueue | undefined {
  if (!snapshot) return undefined
  const toObserved = ({
    fencingToken,
    weight,
    metadata,
    retained,
    remainingMs,
  }: RequestSnapshot): ObservedRequest => ({
    fencingToken,
    weight,
    hold: parseHoldLabel(metadata),
    retainedUntil: retained ? now + remainingMs / rate : undefined,
  })
  return {
    capacity: snapshot.capacity,
    holders: snapshot.holders.map(toObserved),
    waiters: snapshot.waiters.map(toObserved),
  }
}

/**
 * Returns a snapshot of a document's queue as last written. An expired request remains until a
 * writer removes it.
 */
export function observeStoredQueue(
  queue: Queue | undefined,
  getRetainedUntil: (entry: QueueEntry) => number,
): ObservedQueue | undefined {
  if (!queue) return undefined
  const observed = queue.entries.map((entry) => ({
    fencingToken: entry.fencingToken,
    weight: entry.weight,
    hold: parseHoldLabel(entry.metadata),
    retainedUntil: entry.retained ? getRetainedUntil(entry) : undefined,
  }))
  return {
    capacity: queue.capacity,
    holders: observed.slice(0, queue.holderCount),
    waiters: observed.slice(queue.holderCount),
  }
}

/**
 * Returns the hold that a request belongs to, which is stored as its label. Diagnostic requests
 * have none.
 */
export function parseHoldLabel(metadata: string | undefined): string | undefined {
  return metadata === undefined || metadata === ''
    ? undefined
    : (JSON.parse(metadata) as { label?: string }).label
}
