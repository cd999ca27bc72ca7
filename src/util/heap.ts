/** A value in a {@link Heap}. Pass it to `remove` to take the value out early. */
export interface HeapNode<T, Key = number> {
  readonly value: T
  readonly key: Key
  /** The insertion order, which breaks ties between equal keys. */
  readonly sequence: number
  /** The position in the heap's array, or -1 after removal. */
  index: number
}

/**
 * A binary min-heap in which any node can be removed in O(log n). Values with equal keys leave in
 * insertion order, so a heap with a constant key is a FIFO queue. Keys are compared with `<`.
 */
export class Heap<T, Key = number> {
  readonly #nodes: HeapNode<T, Key>[] = []
  #nextSequence = 0

  get size(): number {
    return this.#nodes.length
  }

  /** The node with the smallest key. */
  get first(): HeapNode<T, Key> | undefined {
    return this.#nodes[0]
  }

  push(value: T, key: Key): HeapNode<T, Key> {
    const node = { value, key, sequence: this.#nextSequence++, index: -1 }
    this.#settle(node, this.#nodes.length)
    return node
  }

  /** Removes a node. Has no effect if it was already removed. */
  remove(node: HeapNode<T, Key> | undefined): void {
    if (!node || node.index < 0) return
    const last = this.#nodes.pop()
    if (last && last !== node) this.#settle(last, node.index)
    node.index = -1
  }

  /** Places `node` into the gap at `index`, and moves it up or down to restore the heap order. */
  #settle(node: HeapNode<T, Key>, index: number): void {
    const nodes = this.#nodes
    while (index > 0) {
      const parent = nodes[(index - 1) >> 1]
      if (!parent || !precedes(node, parent)) break
      index = this.#move(parent, index)
    }
    while (2 * index + 1 < nodes.length) {
      const left = nodes[2 * index + 1]
      const right = nodes[2 * index + 2]
      const child = left && right && precedes(right, left) ? right : left
      if (!child || !precedes(child, node)) break
      index = this.#move(child, index)
    }
    this.#move(node, index)
  }

  /** Moves a node to `index`, and returns its previous position. */
  #move(node: HeapNode<T, Key>, index: number): number {
    const previous = node.index
    node.index = index
    this.#nodes[index] = node
    return previous
  }
}

function precedes<Key>(one: HeapNode<unknown, Key>, other: HeapNode<unknown, Key>): boolean {
  return one.key === other.key ? one.sequence < other.sequence : one.key < other.key
}
