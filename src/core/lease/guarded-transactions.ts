/**
 * The guarded transactions of one lease. Under a guard, the database decides whether a write is
 * valid, so `run` must wait for its decision, and must report it.
 */
export class GuardedTransactions {
  #openCount = 0
  #hasAnyCommitted = false
  #hasLastCommitted = false
  #idleListeners: (() => void)[] = []

  get isOpen(): boolean {
    return this.#openCount > 0
  }

  /** Whether the database has stored the lease's token, and so rejects it after a takeover. */
  get hasAnyCommitted(): boolean {
    return this.#hasAnyCommitted
  }

  /** Whether the transaction that ended last has committed, and none has begun since. */
  get hasLastCommitted(): boolean {
    return this.#hasLastCommitted
  }

  /** Returns a function to call when the transaction has ended. */
  begin(): (hasCommitted: boolean) => void {
    this.#openCount += 1
    this.#hasLastCommitted = false
    return (hasCommitted) => {
      this.#openCount -= 1
      this.#hasLastCommitted = hasCommitted
      this.#hasAnyCommitted ||= hasCommitted
      if (!this.isOpen) for (const listener of this.#idleListeners.splice(0)) listener()
    }
  }

  waitUntilIdle(): Promise<void> {
    return new Promise((resolve) => (this.isOpen ? this.#idleListeners.push(resolve) : resolve()))
  }
}
