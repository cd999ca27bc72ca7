/**
 * Checks once a second that held locks still exist on the server. If an operator flushes the keys,
 * drops the tables or removes the directory, another client can acquire a lock at once, and its
 * holder would otherwise not notice until the next renewal.
 */
import type { RequestRef } from '../contract.ts'
import type { Timing } from '../runtime/timing.ts'
import type { HeapNode } from '../util/heap.ts'
import { Heap } from '../util/heap.ts'
import type { Call, Dispatcher } from './dispatcher.ts'

const CHECK_INTERVAL_MS = 1000
/**
 * How many locks each check probes. One is enough to detect a total loss. The others detect a
 * partial loss, such as one flushed shard, at a bounded cost.
 */
const PROBES_PER_CHECK = 10

interface MonitoredLock {
  readonly ref: Required<RequestRef>
  /** When the last successful `acquire` or `renew` was sent, on the lease clock. */
  readonly renewedAt: number
}

export class DataLossMonitor {
  readonly #dispatcher: Dispatcher
  readonly #timing: Timing
  readonly #onLockMissing: () => void
  /**
   * The locks by when they were last seen on the server. A lock that was seen after a data loss
   * says nothing about older ones, so the least recently seen are probed. Keys are updated lazily,
   * to keep renewals cheap.
   */
  readonly #locks = new Heap<MonitoredLock>()
  readonly #nodes = new Map<MonitoredLock, HeapNode<MonitoredLock>>()
  #probes: Call[] = []
  #isCheckScheduled = false

  constructor(dispatcher: Dispatcher, timing: Timing, onLockMissing: () => void) {
    this.#dispatcher = dispatcher
    this.#timing = timing
    this.#onLockMissing = onLockMissing
  }

  add(lock: MonitoredLock): void {
    this.#insert(lock, lock.renewedAt)
    this.#scheduleCheck()
  }

  remove(lock: MonitoredLock): void {
    this.#locks.remove(this.#nodes.get(lock))
    this.#nodes.delete(lock)
  }

  #insert(lock: MonitoredLock, seenAt: number): void {
    this.#nodes.set(lock, this.#locks.push(lock, seenAt))
  }

  #scheduleCheck(): void {
    if (this.#isCheckScheduled) return
    this.#isCheckScheduled = true
    this.#timing.leaseTimers.scheduleAfter(CHECK_INTERVAL_MS, () => this.#check())
  }

  #check(): void {
    this.#isCheckScheduled = false
    if (this.#locks.size === 0) return
    this.#scheduleCheck()
    if (this.#probes.some(({ isQueued }) => isQueued)) return
    const selected: HeapNode<MonitoredLock>[] = []
    for (let node = this.#locks.first; node; node = this.#locks.first) {
      if (selected.length === PROBES_PER_CHECK) break
      this.#locks.remove(node)
      if (node.value.renewedAt > node.key) this.#insert(node.value, node.value.renewedAt)
      else selected.push(node)
    }
    for (const { value, key } of selected) this.#insert(value, key)
    this.#probes = selected.map(({ value }) => this.#probe(value))
  }

  #probe(lock: MonitoredLock): Call {
    const { name, fencingToken } = lock.ref
    // A failed probe is ignored, because the renewals report an outage to the holder.
    const ignore = (): void => {}
    return this.#dispatcher.submit(
      { op: 'inspect', name, maxWaiters: 0 },
      {
        priority: 'urgent',
        onResult: (snapshot, sentAt) => {
          const node = this.#nodes.get(lock)
          if (!node) return
          if (!snapshot?.holders.some((holder) => holder.fencingToken === fencingToken))
            return this.#onLockMissing()
          this.#locks.remove(node)
          this.#insert(lock, Math.max(node.key, sentAt))
        },
        onError: ignore,
        onTimeout: ignore,
      },
    )
  }
}
