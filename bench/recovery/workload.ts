/** The load that the service puts on its locks. It is light, so that the CPU causes no stalls. */

export interface Workload {
  /** A lock changes hands all the time. The leader of an election stays until it resigns. */
  readonly kind: 'mutex' | 'semaphore' | 'election'
  readonly names: readonly string[]
  /** The permits of each name. 1 is a mutex. */
  readonly permits: number
  /** The concurrent callers of each name in one replica. */
  readonly callers: number
}

export const MUTEXES: Workload = {
  kind: 'mutex',
  names: ['busy-0', 'busy-1', 'busy-2'],
  permits: 1,
  callers: 1,
}
export const SEMAPHORE: Workload = { kind: 'semaphore', names: ['busy-0'], permits: 3, callers: 2 }
export const ELECTION: Workload = { kind: 'election', names: ['leader'], permits: 1, callers: 1 }

/** The length of the critical section. */
export const WORK_MS = 100

/** The Redis Cluster hash tag of a lock. The peer and the probe use it to share holdfast's shard. */
export function getHashTag(name: string): string {
  return `{lock:${name}}`
}
