/** Maps each primitive to a queue: its kind, its name, and the weight of a request in it. */

import { MAX_CAPACITY } from '../../contract.ts'

/** The kind of queue that a primitive uses, and the share of its capacity that a request takes. */
export interface LockType {
  readonly kind: QueueKind
  readonly mode: Mode
  readonly weight: number
  readonly capacity: number
  /** Set for a semaphore: the permits that `weight` stands for. */
  readonly permits?: number | undefined
  /** Set for a semaphore: the limit that the caller has declared. */
  readonly limit?: number | undefined
}

/**
 * The kinds of queue, each with its own namespace. A mutex and a read-write lock with the same name
 * share a `'lock'` queue, while a semaphore or an election with that name has a separate one.
 */
export const QUEUE_KINDS = ['lock', 'semaphore', 'election'] as const
/**
 * The namespace of a name. `'lock'` covers both mutexes and read-write locks.
 *
 * @useDeclaredType
 */
export type QueueKind = (typeof QUEUE_KINDS)[number]
/**
 * How a lease holds its name: as a mutex or write lock (`'exclusive'`), as a read lock
 * (`'shared'`), with permits (`'semaphore'`), or as the winner of an election (`'leader'`).
 */
export type Mode = 'exclusive' | 'shared' | 'semaphore' | 'leader'

export const EXCLUSIVE_LOCK_TYPE: LockType = {
  kind: 'lock',
  mode: 'exclusive',
  weight: MAX_CAPACITY,
  capacity: MAX_CAPACITY,
}
export const SHARED_LOCK_TYPE: LockType = {
  kind: 'lock',
  mode: 'shared',
  weight: 1,
  capacity: MAX_CAPACITY,
}

/**
 * The highest limit of a semaphore: the square root of `MAX_CAPACITY`, rounded down. Weights are
 * rounded down too, and up to this limit, the capacity that remains is less than one permit.
 */
export const MAX_SEMAPHORE_LIMIT = 46_340

/**
 * Returns the type of a request for permits. All semaphores have the same capacity, of which each
 * permit takes `1 / limit`, so that clients with different limits can share a queue.
 */
export function createSemaphoreLockType(permits: number, limit: number): LockType {
  const weight = Math.floor((permits * MAX_CAPACITY) / limit)
  return { kind: 'semaphore', mode: 'semaphore', weight, capacity: MAX_CAPACITY, permits, limit }
}

export function formatQueueName(kind: QueueKind, prefix: string, name: string): string {
  return `${kind}:${prefix}${name}`
}
