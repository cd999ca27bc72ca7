/**
 * The callers of one name that have no waiter slot. They stand in line for one, in call order.
 *
 * A caller is *skipped* if a later one gets a slot first. It leaves the line, so that it cannot run
 * after that call, but keeps waiting until it gives up.
 */

import { NEVER, type TimeoutInstant } from '../../runtime/instant.ts'
import type { TimerHandle, TimerQueue } from '../../runtime/timer-queue.ts'
import { Heap, type HeapNode } from '../../util/heap.ts'
import type { ParentLock } from '../request/owner-info.ts'

export interface LocalWaiter {
  /** The innermost lock that the caller already holds. */
  readonly parentLock: ParentLock | undefined
  /** Called when the caller leaves the line because it is skipped, and when it returns. */
  setSkipped(isSkipped: boolean): void
}

interface Place<Waiter> {
  readonly waiter: Waiter
  readonly onAdmitted: () => void
}

export class LocalWaiters<Waiter extends LocalWaiter> {
  /** The callers that hold another lock, and so could be part of a deadlock. */
  readonly nested: Set<Waiter> = new Set()

  readonly #timers: TimerQueue<'timeout'>
  readonly #onRequeued: (waiter: Waiter) => void
  readonly #line = new Heap<Place<Waiter>>()
  /** In the order of the line. */
  readonly #nodes = new Map<Waiter, HeapNode<Place<Waiter>>>()
  /** Each with the timer that puts it back in line, if there is one. */
  readonly #skipped = new Map<Waiter, TimerHandle | undefined>()

  /** @param onRequeued - Called when a skipped caller is back in line. */
  constructor(timers: TimerQueue<'timeout'>, onRequeued: (waiter: Waiter) => void) {
    this.#timers = timers
    this.#onRequeued = onRequeued
  }

  /** Includes the skipped callers. */
  get size(): number {
    return this.#nodes.size + this.#skipped.size
  }

  get firstInLine(): Waiter | undefined {
    return this.#line.first?.value.waiter
  }

  has(waiter: Waiter): boolean {
    return this.#nodes.has(waiter) || this.#skipped.has(waiter)
  }

  findInLine(isMatch: (waiter: Waiter) => boolean): Waiter | undefined {
    const first = this.firstInLine
    // A Map is slow to reach its first key after many deletions.
    return first && isMatch(first) ? first : this.#nodes.keys().find(isMatch)
  }

  /** Estimates how many callers are in line before this one. */
  countAhead(waiter: Waiter): number {
    const node = this.#nodes.get(waiter)
    const { first, size } = this.#line
    // The difference also counts callers that have since given up, so cap it at the line's length.
    return node && first ? Math.min(node.sequence - first.sequence, size - 1) : 0
  }

  /** Adds a caller to the end of the line. Resolves when it is admitted. */
  add(waiter: Waiter): Promise<void> {
    if (waiter.parentLock) this.nested.add(waiter)
    return new Promise((onAdmitted) => this.#enqueue({ waiter, onAdmitted }))
  }

  remove(waiter: Waiter): void {
    this.#dequeue(waiter)
    this.#skipped.get(waiter)?.cancel()
    this.#skipped.delete(waiter)
    this.nested.delete(waiter)
  }

  /** Removes a caller that has got a slot, and lets it proceed. */
  admit(waiter: Waiter): void {
    this.#nodes.get(waiter)?.value.onAdmitted()
    this.remove(waiter)
  }

  /**
   * Skips the callers in line before `next`, or all of them if it is a new caller.
   *
   * @param getRequeueAt - Returns when a caller goes back to the end of the line, or `NEVER`.
   */
  skipUpTo(next: Waiter, getRequeueAt: (waiter: Waiter) => TimeoutInstant): void {
    while (this.#line.first && this.firstInLine !== next) {
      const place = this.#line.first.value
      const at = getRequeueAt(place.waiter)
      const timer = at < NEVER ? this.#timers.scheduleAt(at, () => this.#requeue(place)) : undefined
      this.#dequeue(place.waiter)
      this.#skipped.set(place.waiter, timer)
      place.waiter.setSkipped(true)
    }
  }

  #requeue(place: Place<Waiter>): void {
    this.#skipped.delete(place.waiter)
    this.#enqueue(place)
    place.waiter.setSkipped(false)
    this.#onRequeued(place.waiter)
  }

  #enqueue(place: Place<Waiter>): void {
    this.#nodes.set(place.waiter, this.#line.push(place, 0))
  }

  #dequeue(waiter: Waiter): void {
    this.#line.remove(this.#nodes.get(waiter))
    this.#nodes.delete(waiter)
  }
}
