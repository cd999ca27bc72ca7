/**
 * Checks how clients use etcd leases. Two keys on one lease end together, so a revocation for one
 * request would free the lock of the other.
 *
 * - `lease-sharing`: a lease has at most one key at a time.
 * - `lease-revocation`: a client never revokes a lease that has served more than one request. A
 *   violation of the first rule can then only delay a lock.
 */

import type { Message } from '../../../src/backends/etcd/grpc/rpc.ts'
import type { Violation } from '../../harness/history/history.ts'
import type { KeyValueStore } from './key-value-store.ts'

export class LeaseOwnershipChecker {
  readonly violations: Violation[] = []

  /** The requests that each lease has served, by key and create revision. */
  readonly #requestsByLease = new Map<bigint, Set<string>>()

  recordPut({ key, createRevision, lease }: Message<'KeyValue'>, keys: KeyValueStore): void {
    if (lease === 0n) return
    const requests = this.#requestsByLease.get(lease) ?? new Set()
    this.#requestsByLease.set(lease, requests.add(`${key.toString()}@${createRevision}`))
    const attached = keys.listByLease(lease).map((kv) => kv.key.toString())
    if (attached.length > 1)
      this.#report('lease-sharing', `lease ${lease} has the keys ${attached.join(' and ')}`)
  }

  recordRevocation(lease: bigint): void {
    const requests = [...(this.#requestsByLease.get(lease) ?? [])]
    if (requests.length > 1)
      this.#report('lease-revocation', `lease ${lease} has served ${requests.join(' and ')}`)
  }

  #report(checker: string, text: string): void {
    this.violations.push({ checker, text, events: [] })
  }
}
