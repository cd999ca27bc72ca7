/**
 * Counts down the TTLs of detached holders, so that a snapshot asks etcd only about those that it
 * has not seen before. `LeaseTimeToLive` takes one lease and cannot be batched, whereas every replica
 * reads all records of a job's log several times for each run.
 *
 * The lease of a detached holder is never kept alive: a renewal moves the key to a new lease. So one
 * reply tells when it expires, until a new Raft leader restarts all TTLs.
 *
 * The countdown uses only the monotonic clock, because jobs compare it with the wall clock to detect
 * clock skew. It is an estimate for snapshots, and no grant or renewal may depend on it.
 */

import type { EtcdClient } from '../grpc/client.ts'
import type { EtcdLeases } from './leases.ts'
import { hasClaimed, type StoredRequest } from './records.ts'

/** A queue is forgotten after this time without a read. A started job reads its log more often. */
const MAX_IDLE_MS = 15 * 60_000
/**
 * The monotonic clock stops during system suspend. If the wall clock has moved against it by more
 * than etcd's resolution, the TTLs are read again.
 */
const MAX_CLOCK_DRIFT_MS = 1000

interface CachedQueue {
  /** When each lease expires, on the monotonic clock. */
  readonly expiries: Map<bigint, number>
  readonly raftTerm: number
  /** The wall clock minus the monotonic clock, when the first TTL was read. */
  readonly wallOffsetMs: number
  /** On the monotonic clock. */
  lastReadAt: number
}

export class TtlCache {
  readonly #client: Pick<EtcdClient, 'runtime' | 'raftTerm'>
  readonly #leases: Pick<EtcdLeases, 'readRemainingMs'>
  /** The queues with detached holders by name, least recently read first. */
  readonly #queues = new Map<string, CachedQueue>()

  constructor(
    client: Pick<EtcdClient, 'runtime' | 'raftTerm'>,
    leases: Pick<EtcdLeases, 'readRemainingMs'>,
  ) {
    this.#client = client
    this.#leases = leases
  }

  /** The number of leases whose expiry is cached. */
  get size(): number {
    return [...this.#queues.values()].reduce((sum, { expiries }) => sum + expiries.size, 0)
  }

  /** Drops what a read of a queue has outdated. Call this before `readRemainingMs`. */
  update(name: string, requests: readonly StoredRequest[]): void {
    const { runtime, raftTerm } = this.#client
    const now = runtime.monotonicMs()
    this.#removeIdleQueues(now)
    const cached = this.#queues.get(name)
    this.#queues.delete(name)
    const leaseIds = new Set(requests.filter(isDetachedHolder).map(({ lease }) => lease))
    if (leaseIds.size === 0) return
    const wallOffsetMs = runtime.wallMs() - now
    const isValid =
      cached?.raftTerm === raftTerm &&
      Math.abs(wallOffsetMs - cached.wallOffsetMs) <= MAX_CLOCK_DRIFT_MS
    const queue: CachedQueue = isValid
      ? cached
      : { expiries: new Map(), raftTerm, wallOffsetMs, lastReadAt: now }
    for (const id of queue.expiries.keys()) if (!leaseIds.has(id)) queue.expiries.delete(id)
    queue.lastReadAt = now
    this.#queues.set(name, queue)
  }

  /** Starts the countdown of a holder that this client has just appended to a queue that it reads. */
  add(name: string, stored: StoredRequest): void {
    if (!isDetachedHolder(stored)) return
    const expiresAt = this.#client.runtime.monotonicMs() + stored.record.leaseTtlMs
    this.#queues.get(name)?.expiries.set(stored.lease, expiresAt)
  }

  /**
   * Returns the remaining TTL of a request, from the cache if possible.
   *
   * @throws EtcdError
   */
  async readRemainingMs(name: string, stored: StoredRequest): Promise<number> {
    const { runtime } = this.#client
    // Taken before the call, so that a reply of the previous leader ends up in a discarded map.
    const expiries = isDetachedHolder(stored) ? this.#queues.get(name)?.expiries : undefined
    const cachedMs = (expiries?.get(stored.lease) ?? -Infinity) - runtime.monotonicMs()
    if (cachedMs >= 1) return Math.floor(cachedMs)
    const remainingMs = await this.#leases.readRemainingMs(stored)
    // Counted from the reply. Otherwise a slow call would age the record, and look like clock skew.
    expiries?.set(stored.lease, runtime.monotonicMs() + remainingMs)
    return remainingMs
  }

  #removeIdleQueues(now: number): void {
    for (const [name, { lastReadAt }] of this.#queues) {
      if (now - lastReadAt <= MAX_IDLE_MS) return
      this.#queues.delete(name)
    }
  }
}

function isDetachedHolder(stored: StoredRequest): boolean {
  return stored.record.detached === true && hasClaimed(stored)
}
