/**
 * Checks once a second that held locks still exist on the server. If an operator flushes the keys,
 * drops the tables or removes the directory, another client can acquire a lock at once, and its
 * holder would otherwise not notice until the next renewal. The check also finds a forced release.
 */

import { DATA_LOSS_CHECK_INTERVAL_MS, type RequestRef } from '../../contract.ts'
import { latest, type LeaseInstant, msBetween } from '../../runtime/instant.ts'
import type { Timing } from '../../runtime/timing.ts'
import { Heap, type HeapNode } from '../../util/heap.ts'
import type { Call } from '../dispatch/call.ts'
import type { Dispatcher } from '../dispatch/dispatcher.ts'
import { MAX_RETRY_DELAY_MS } from './lease-renewer.ts'

/**
 * How long a waiter pauses before it queues again when the server has lost its request. The previous
 * holder notices the loss with its next check, or after a restart with its next retry of a renewal.
 * It then has as long again to stop.
 */
export const DATA_LOSS_GRACE_MS: number =
  2 * Math.max(DATA_LOSS_CHECK_INTERVAL_MS, MAX_RETRY_DELAY_MS)

/**
 * How many locks each check probes. One is enough to detect a total loss. The others detect a
 * partial loss, such as one flushed shard, at a bounded cost.
 */
const PROBES_PER_CHECK = 10

interface MonitoredLock {
  readonly ref: Required<RequestRef>
  /** When the last successful `acquire` or `renew` was sent. */
  readonly renewedAt: LeaseInstant
  /** Whether a renewal is in flight. */
  readonly isRenewing: boolean
}

interface Entry {
  readonly lock: MonitoredLock
  /** `undefined` once the lock is no longer monitored. */
  node: HeapNode<Entry, LeaseInstant> | undefined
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
  readonly #locks = new Heap<Entry, LeaseInstant>()
  #probes: Call[] = []
  #isCheckScheduled = false
  /** The probes of one check report a loss only once, because each report renews all locks. */
  #hasReportedLoss = false

  constructor(dispatcher: Dispatcher, timing: Timing, onLockMissing: () => void) {
    this.#dispatcher = dispatcher
    this.#timing = timing
    this.#onLockMissing = onLockMissing
  }

  /** Returns a function that stops monitoring the lock. */
  add(lock: MonitoredLock): () => void {
    const entry: Entry = { lock, node: undefined }
    this.#setSeenAt(entry, lock.renewedAt)
    this.#scheduleCheck()
    return () => {
      this.#locks.remove(entry.node)
      entry.node = undefined
    }
  }

  #setSeenAt(entry: Entry, seenAt: LeaseInstant): void {
    this.#locks.remove(entry.node)
    entry.node = this.#locks.push(entry, seenAt)
  }

  #scheduleCheck(): void {
    if (this.#isCheckScheduled) return
    this.#isCheckScheduled = true
    this.#timing.leaseTimers.scheduleAfter(DATA_LOSS_CHECK_INTERVAL_MS, () => this.#check())
  }

  #check(): void {
    this.#isCheckScheduled = false
    if (this.#locks.size === 0)
      return this.#dispatcher.setHolderNeeds({ needsConnection: false, needsEvents: false })
    this.#scheduleCheck()
    if (this.#probes.some(({ isQueued }) => isQueued)) return
    const selected: HeapNode<Entry, LeaseInstant>[] = []
    for (let node = this.#locks.first; node; node = this.#locks.first) {
      if (selected.length === PROBES_PER_CHECK) break
      this.#locks.remove(node)
      const { renewedAt } = node.value.lock
      if (renewedAt > node.key) this.#setSeenAt(node.value, renewedAt)
      else selected.push(node)
    }
    // A lock that was granted a moment ago is probably released before a probe could help.
    const unprobed = this.#locks.first
    const unseenMs = unprobed ? msBetween(unprobed.key, this.#timing.clock.now()) : 0
    const needsEvents = unseenMs > DATA_LOSS_CHECK_INTERVAL_MS / 2
    this.#dispatcher.setHolderNeeds({ needsConnection: true, needsEvents })
    for (const { value, key } of selected) this.#setSeenAt(value, key)
    this.#hasReportedLoss = false
    // A renewal reveals a loss too. On a slow server, a probe behind it would delay the next one.
    this.#probes = selected
      .filter(({ value }) => !value.lock.isRenewing)
      .map(({ value }) => this.#probe(value))
  }

  #reportLoss(): void {
    if (this.#hasReportedLoss) return
    this.#hasReportedLoss = true
    this.#onLockMissing()
  }

  #probe(entry: Entry): Call {
    const { ref } = entry.lock
    const { name, fencingToken } = ref
    // A failed probe is ignored, because the renewals report an outage to the holder.
    const ignore = (): void => {}
    return this.#dispatcher.submit(
      { op: 'inspect', name, maxWaiters: 0, holder: ref },
      {
        priority: 'urgent',
        onResult: (snapshot, sentAt) => {
          const { node } = entry
          if (!node) return
          const holder = snapshot?.holders.find((each) => each.fencingToken === fencingToken)
          if (!holder || holder.retained) return this.#reportLoss()
          this.#setSeenAt(entry, latest(node.key, sentAt))
        },
        onError: ignore,
        onTimeout: ignore,
      },
    )
  }
}
