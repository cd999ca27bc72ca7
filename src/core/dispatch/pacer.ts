/**
 * Lets one paced command per round trip through, as TCP does after a timeout (RFC 5681).
 *
 * On an overloaded server, the polls and retries of waiters can make a round trip longer than their
 * `ttl`. Each grant then expires in flight, and its caller queues again, so the load never falls.
 * The commands of such callers therefore take turns, and each is sent behind the polls that are due.
 */
export class Pacer<T> {
  /** The call whose turn it is. */
  #current: T | undefined
  readonly #waiting = new Set<T>()
  readonly #onTurn: (call: T) => void

  constructor(onTurn: (call: T) => void) {
    this.#onTurn = onTurn
  }

  /** Registers a call. If this returns `false`, the call must wait for `onTurn`. */
  admit(call: T): boolean {
    this.#current ??= call
    if (call === this.#current) return true
    this.#waiting.add(call)
    return false
  }

  /** Removes a call that is settled, and passes its turn on. Idempotent. */
  remove(call: T): void {
    this.#waiting.delete(call)
    if (call !== this.#current) return
    const [next] = this.#waiting
    this.#current = next
    if (next === undefined) return
    this.#waiting.delete(next)
    this.#onTurn(next)
  }
}
