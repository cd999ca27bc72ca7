/** Implements `jobConcurrency`: the attempts of one client take turns, in the order in which they ask. */
import type { Client } from '../core/client.ts'

/** The permission to make one attempt, or a place in the queue for it. */
export interface Slot {
  readonly isGranted: boolean
  /** Frees the slot, or leaves the queue. */
  release(): void
}

interface Slots {
  readonly granted: Set<Slot>
  readonly waiting: Map<Slot, () => void>
}

const slotsByClient = new WeakMap<Client, Slots>()

/** @param onGrant - Called later if the slot is not granted at once. */
export function requestSlot(client: Client, onGrant: () => void): Slot {
  const slots: Slots = slotsByClient.get(client) ?? { granted: new Set(), waiting: new Map() }
  slotsByClient.set(client, slots)
  const { granted, waiting } = slots
  const slot: Slot = {
    get isGranted() {
      return granted.has(slot)
    },
    release() {
      waiting.delete(slot)
      const [next] = waiting
      if (!granted.delete(slot) || !next) return
      const [successor, notify] = next
      waiting.delete(successor)
      granted.add(successor)
      notify()
    },
  }
  if (granted.size < client.limits.jobConcurrency) granted.add(slot)
  else waiting.set(slot, onGrant)
  return slot
}

/** Calls `fn` with a slot, and frees that when it has settled. */
export async function runInSlot<T>(client: Client, fn: () => Promise<T>): Promise<T> {
  const { promise: grant, resolve } = Promise.withResolvers<void>()
  const slot = requestSlot(client, resolve)
  try {
    if (!slot.isGranted) await grant
    return await fn()
  } finally {
    slot.release()
  }
}
