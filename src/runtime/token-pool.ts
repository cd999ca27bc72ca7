const TOKEN_BYTES = 16
const TOKENS_PER_REFILL = 128
/**
 * Processes that are restored from one snapshot of a virtual machine must not generate the same
 * tokens. A restore moves the wall clock, so older bytes are discarded.
 */
const MAX_AGE_MS = 100

/**
 * Generates owner tokens from random bytes that it fetches in bulk. A call to `randomBytes` for
 * each token would be the most expensive step of an uncontended lock, apart from the network.
 */
export class TokenPool {
  #bytes: Buffer | undefined
  #offset = 0
  #filledAt = 0

  /** Returns 128 random bits in base64url. */
  take(wallMs: number): string {
    const isStale = Math.abs(wallMs - this.#filledAt) > MAX_AGE_MS
    if (!this.#bytes || isStale || this.#offset === this.#bytes.length) {
      // `node:crypto` is loaded on first use, so that the CLI's help and its watchdog process,
      // which generate no tokens, do not pay for loading it.
      const { randomBytes } = process.getBuiltinModule('node:crypto')
      this.#bytes = randomBytes(TOKEN_BYTES * TOKENS_PER_REFILL)
      this.#offset = 0
      this.#filledAt = wallMs
    }
    const start = this.#offset
    this.#offset += TOKEN_BYTES
    return this.#bytes.toString('base64url', start, this.#offset)
  }
}
