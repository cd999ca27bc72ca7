/** A set of strings, each of which expires a fixed time after it was last added. */
export class ExpiringSet {
  readonly #clock: { monotonicMs(): number }
  readonly #ttlMs: number
  /** When each member expires, earliest first. */
  readonly #expiries = new Map<string, number>()

  constructor(clock: { monotonicMs(): number }, ttlMs: number) {
    this.#clock = clock
    this.#ttlMs = ttlMs
  }

  get size(): number {
    this.#removeExpired()
    return this.#expiries.size
  }

  has(member: string): boolean {
    this.#removeExpired()
    return this.#expiries.has(member)
  }

  add(member: string): void {
    this.#removeExpired()
    this.#expiries.delete(member)
    this.#expiries.set(member, this.#clock.monotonicMs() + this.#ttlMs)
  }

  delete(member: string): void {
    this.#expiries.delete(member)
  }

  /** Adds or deletes a member. */
  toggle(member: string, isMember: boolean): void {
    if (isMember) this.add(member)
    else this.delete(member)
  }

  /** Does not read the clock while the set is empty, as it is for an uncontended lock. */
  #removeExpired(): void {
    for (const [oldest, expiresAt] of this.#expiries) {
      if (expiresAt > this.#clock.monotonicMs()) return
      this.#expiries.delete(oldest)
    }
  }
}
