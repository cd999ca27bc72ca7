/**
 * The callers of one name that have no waiter slot, in call order.
 *
 * A caller is *skipped* if a later one has got a slot first. The skipped callers are the oldest
 * ones, so one mark divides them from those that are still in line.
 */

import { LinkedList, type ListNode } from '../../util/linked-list.ts'
import type { ParentLock } from '../request/owner-info.ts'

export interface LocalWaiter {
  /** The innermost lock that the caller already holds. */
  readonly parentLock: ParentLock | undefined
}

interface Place<Waiter> {
  readonly waiter: Waiter
  /** Rises with each caller. */
  readonly number: number
}

export class LocalWaiters<Waiter extends LocalWaiter> {
  /** The callers that hold another lock, and so could be part of a deadlock. */
  readonly nested: Set<Waiter> = new Set()

  readonly #places = new LinkedList<Place<Waiter>>()
  readonly #nodes = new Map<Waiter, ListNode<Place<Waiter>>>()
  /** The first caller that has not been skipped. */
  #firstInLine: ListNode<Place<Waiter>> | undefined
  #addedCount = 0

  /** Includes the skipped callers. */
  get size(): number {
    return this.#places.size
  }

  /** The oldest caller, whether or not it has been skipped. */
  get oldest(): Waiter | undefined {
    return this.#places.first?.value.waiter
  }

  /** The newest caller, unless it has been skipped. */
  get lastInLine(): Waiter | undefined {
    return this.#firstInLine && this.#places.last?.value.waiter
  }

  get hasCallerInLine(): boolean {
    return this.#firstInLine !== undefined
  }

  has(waiter: Waiter): boolean {
    return this.#nodes.has(waiter)
  }

  isSkipped(waiter: Waiter): boolean {
    return this.#getDistance(waiter) < 0
  }

  /** Estimates how many callers are in line before this one. */
  countAhead(waiter: Waiter): number {
    // The distance also counts callers that have since given up, so cap it at the line's length.
    return Math.max(0, Math.min(this.#getDistance(waiter), this.size - 1))
  }

  findInLine(isMatch: (waiter: Waiter) => boolean): Waiter | undefined {
    let node = this.#firstInLine
    while (node && !isMatch(node.value.waiter)) node = node.next
    return node?.value.waiter
  }

  add(waiter: Waiter): void {
    if (waiter.parentLock) this.nested.add(waiter)
    const node = this.#places.push({ waiter, number: this.#addedCount++ })
    this.#nodes.set(waiter, node)
    this.#firstInLine ??= node
  }

  remove(waiter: Waiter): void {
    const node = this.#nodes.get(waiter)
    if (node === this.#firstInLine) this.#firstInLine = node?.next
    this.#places.remove(node)
    this.#nodes.delete(waiter)
    this.nested.delete(waiter)
  }

  /** Takes out a caller that has got a slot, and skips those before it. A new caller skips all. */
  admit(waiter: Waiter): void {
    if (!this.isSkipped(waiter)) this.#firstInLine = this.#nodes.get(waiter)
    this.remove(waiter)
  }

  /** Negative for a skipped caller. A caller that is not here counts as the newest. */
  #getDistance(waiter: Waiter): number {
    const number = this.#nodes.get(waiter)?.value.number ?? this.#addedCount
    return number - (this.#firstInLine?.value.number ?? this.#addedCount)
  }
}
