/**
 * The leases of a cluster, as its leader keeps them. They end by the leader's clock, which nobody else knows.
 *
 * A new leader gives each lease its whole ttl again, and adds the time that an election may have taken. The old leader remembers when the
 * leases ended by its own clock. If it stood still during the election, it acts on that when it goes on.
 */
import type { Member } from './member.ts'

interface Lease {
  readonly ms: number
  /** On the leader's clock. */
  endsAt: number
}

export class Leases {
  readonly #electionMs: number
  readonly #leases = new Map<bigint, Lease>()
  /** Real ids are random numbers. For the model, a counter is as good. */
  #last = 0x1000n

  constructor(electionMs: number) {
    this.#electionMs = electionMs
  }

  get size(): number {
    return this.#leases.size
  }

  has(id: bigint): boolean {
    return this.#leases.has(id)
  }

  /** etcd silently raises a shorter ttl to its own minimum. @returns the id, and how long it lasts in seconds */
  grant(seconds: number, leader: Member): { readonly id: bigint; readonly ttl: number } {
    const ttl = Math.max(seconds, Math.ceil((1.5 * this.#electionMs) / 1000))
    const id = (this.#last += 1n)
    this.#leases.set(id, { ms: ttl * 1000, endsAt: leader.now() + ttl * 1000 })
    return { id, ttl }
  }

  /** @returns how long it lasts, in seconds; 0: it is gone, or over */
  renew(id: bigint, leader: Member): number {
    const lease = this.#leases.get(id)
    if (!lease || lease.endsAt <= leader.now()) return 0
    lease.endsAt = leader.now() + lease.ms
    return lease.ms / 1000
  }

  /** As etcd tells it: cut to whole seconds, and -1 if the lease is gone. */
  secondsLeft(id: bigint, leader: Member): number {
    const lease = this.#leases.get(id)
    return lease ? Math.trunc((lease.endsAt - leader.now()) / 1000) : -1
  }

  remove(id: bigint): boolean {
    return this.#leases.delete(id)
  }

  /** When the first lease ends, on the leader's clock. */
  firstEnd(): number {
    return Math.min(...[...this.#leases.values()].map(({ endsAt }) => endsAt))
  }

  over(leader: Member): bigint[] {
    return [...this.#leases].flatMap(([id, { endsAt }]) => (endsAt <= leader.now() ? [id] : []))
  }

  /**
   * Remembers when each lease ends by this leader's clock. The returned function lists those that have ended by now, whatever has become
   * of them.
   */
  remembered(leader: Member): () => bigint[] {
    const ends = [...this.#leases].map(([id, { endsAt }]) => [id, endsAt] as const)
    return () => ends.flatMap(([id, endsAt]) => (endsAt <= leader.now() ? [id] : []))
  }

  /** Hands the leases to a new leader. */
  promote(leader: Member): void {
    for (const lease of this.#leases.values())
      lease.endsAt = leader.now() + this.#electionMs + lease.ms
  }
}
