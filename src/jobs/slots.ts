/** Implements `jobConcurrency`: the attempts of one client take turns, in the order in which they ask. */

import type { ClientServices } from '../core/client-services.ts'
import { WaitingList } from './waiting-list.ts'

interface Queue {
  readonly granted: Set<Slot>
  readonly waiting: Set<Slot>
  readonly waitingList: WaitingList
}

const queuesByClient = new WeakMap<ClientServices, Queue>()

function createQueue(client: ClientServices): Queue {
  const waiting = new Set<Slot>()
  const listJobs = (): string[] => Array.from(waiting, (slot) => slot.logQueueName)
  return { granted: new Set(), waiting, waitingList: new WaitingList(client, listJobs) }
}

/** The permission to make an attempt, which its owner can ask for any number of times. */
export class Slot {
  /** Called when a slot that has had to wait is granted. */
  onGrant = (): void => {}
  /** Identifies the job. */
  readonly logQueueName: string
  readonly #queue: Queue
  readonly #limit: number

  constructor(client: ClientServices, logQueueName: string) {
    this.logQueueName = logQueueName
    this.#queue = queuesByClient.get(client) ?? createQueue(client)
    this.#limit = client.limits.jobConcurrency
    queuesByClient.set(client, this.#queue)
  }

  /** Returns whether the slot is granted. If not, it is in the queue. */
  request(): boolean {
    const { granted, waiting, waitingList } = this.#queue
    if (granted.size < this.#limit) granted.add(this)
    if (granted.has(this)) return true
    waiting.add(this)
    waitingList.start()
    return false
  }

  /** Frees the slot, or leaves the queue. */
  release(): void {
    const { granted, waiting, waitingList } = this.#queue
    waiting.delete(this)
    const [next] = granted.delete(this) ? waiting : []
    if (next) {
      waiting.delete(next)
      granted.add(next)
    }
    if (waiting.size === 0) waitingList.stop()
    next?.onGrant()
  }
}
