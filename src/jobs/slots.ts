/** Implements `jobConcurrency`: the attempts of one client take turns, in the order in which they ask. */

import type { ClientServices } from '../core/client-services.ts'

interface Queue {
  readonly granted: Set<Slot>
  readonly waiting: Set<Slot>
}

const queuesByClient = new WeakMap<ClientServices, Queue>()

/** The permission to make an attempt, which its owner can ask for any number of times. */
export class Slot {
  /** Called when a slot that has had to wait is granted. */
  onGrant = (): void => {}
  readonly #queue: Queue
  readonly #limit: number

  constructor(client: ClientServices) {
    this.#queue = queuesByClient.get(client) ?? { granted: new Set(), waiting: new Set() }
    this.#limit = client.limits.jobConcurrency
    queuesByClient.set(client, this.#queue)
  }

  /** Returns whether the slot is granted. If not, it is in the queue. */
  request(): boolean {
    const { granted, waiting } = this.#queue
    if (granted.size < this.#limit) granted.add(this)
    if (!granted.has(this)) waiting.add(this)
    return granted.has(this)
  }

  /** Frees the slot, or leaves the queue. */
  release(): void {
    const { granted, waiting } = this.#queue
    waiting.delete(this)
    const [next] = waiting
    if (!granted.delete(this) || !next) return
    waiting.delete(next)
    granted.add(next)
    next.onGrant()
  }
}
