/** A value in a {@link LinkedList}. Pass it to `remove` to take the value out. */
export interface ListNode<T> {
  readonly value: T
  previous: ListNode<T> | undefined
  next: ListNode<T> | undefined
  isLinked: boolean
}

/**
 * A doubly linked list. It serves as a FIFO queue with removal in constant time, and replaces `Set`
 * on the fast path, where hashing and rehashing would add a tenth to the cost of a lock.
 */
export class LinkedList<T> {
  #first: ListNode<T> | undefined
  #last: ListNode<T> | undefined
  #size = 0

  get size(): number {
    return this.#size
  }

  get first(): ListNode<T> | undefined {
    return this.#first
  }

  get last(): ListNode<T> | undefined {
    return this.#last
  }

  push(value: T): ListNode<T> {
    const node: ListNode<T> = { value, previous: this.#last, next: undefined, isLinked: true }
    if (this.#last) this.#last.next = node
    else this.#first = node
    this.#last = node
    this.#size += 1
    return node
  }

  /** Removes a node. Has no effect if it was already removed. */
  remove(node: ListNode<T> | undefined): void {
    if (!node?.isLinked) return
    if (node.previous) node.previous.next = node.next
    else this.#first = node.next
    if (node.next) node.next.previous = node.previous
    else this.#last = node.previous
    node.previous = undefined
    node.next = undefined
    node.isLinked = false
    this.#size -= 1
  }

  /** Yields the current values in order, except those that are removed during the iteration. */
  *[Symbol.iterator](): Iterator<T> {
    const nodes: ListNode<T>[] = []
    for (let node = this.#first; node; node = node.next) nodes.push(node)
    for (const node of nodes) if (node.isLinked) yield node.value
  }
}
