import type { Timing } from '../../runtime/timing.ts'

/**
 * The guarded transactions of one lease. A commit that is in flight can succeed after the lease is
 * lost, so `run` must wait for the database's decision, and must report it.
 */
export class GuardedTransactions {
  readonly #timing: Pick<Timing, 'watchTurn'>
  #openCount = 0
  /** Set if the transaction that ended last has committed. */
  #commitTurn: { readonly isCurrent: boolean } | undefined
  #idleListeners: (() => void)[] = []

  constructor(timing: Pick<Timing, 'watchTurn'>) {
    this.#timing = timing
  }

  get isOpen(): boolean {
    return this.#openCount > 0
  }

  /**
   * Whether the last transaction has committed in this turn of the event loop. A function that
   * goes on to wait for I/O or a timer does work that the commit does not vouch for.
   */
  get hasJustCommitted(): boolean {
    return !this.isOpen && this.#commitTurn?.isCurrent === true
  }

  /** Returns a function to call when the transaction has ended. */
  begin(): (hasCommitted: boolean) => void {
    this.#openCount += 1
    return (hasCommitted) => {
      this.#openCount -= 1
      this.#commitTurn = hasCommitted ? this.#timing.watchTurn() : undefined
      if (!this.isOpen) for (const listener of this.#idleListeners.splice(0)) listener()
    }
  }

  waitUntilIdle(): Promise<void> {
    return new Promise((resolve) => (this.isOpen ? this.#idleListeners.push(resolve) : resolve()))
  }
}
