import { getBackoffMs, getMaxOverloadBackoffMs, withJitter } from '../../errors/backoff.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import type { ResolvedOptions } from '../request/options.ts'
import { getValidityMs } from '../request/validity.ts'

/** One slow reply may be due to a pause, a failover or a new connection. */
const SLOW_REPLIES_OF_OVERLOAD = 2

interface BackoffDeps {
  readonly timing: { readonly runtime: Runtime }
  readonly limits: { readonly requestTimeoutMs: number }
}

/** How the attempts of one caller have fared, and so how long it waits before its next command. */
export class RetryBackoff {
  readonly #deps: BackoffDeps
  readonly #options: Pick<ResolvedOptions, 'ttlMs' | 'marginMs'>
  /** The number of attempts in a row that have ended without a reply. */
  #retryCount = 0
  /** The number of replies in a row that took longer than the caller's lease is valid. */
  #slowReplyCount = 0

  constructor(deps: BackoffDeps, options: Pick<ResolvedOptions, 'ttlMs' | 'marginMs'>) {
    this.#deps = deps
    this.#options = options
  }

  /** Whether the previous attempt has ended without a reply. */
  get isRetrying(): boolean {
    return this.#retryCount > 0
  }

  /** Whether replies are so slow that a grant would expire before it reaches the caller. */
  get hasSlowReplies(): boolean {
    return this.#slowReplyCount >= SLOW_REPLIES_OF_OVERLOAD
  }

  recordReply(latencyMs: number): void {
    const { ttlMs, marginMs } = this.#options
    this.#retryCount = 0
    this.#slowReplyCount = latencyMs < getValidityMs(ttlMs, marginMs) ? 0 : this.#slowReplyCount + 1
  }

  /** Records that an attempt has ended without a reply. Returns the delay before the next one. */
  recordNoReply(): number {
    return withJitter(getBackoffMs(this.#retryCount++), this.#deps.timing.runtime.random())
  }

  /**
   * Returns the delay before the next command while {@link hasSlowReplies}. The pacer limits only
   * one client, but many can overload a server with one command each.
   *
   * @param remainingMs - What is left of the caller's `wait`.
   */
  getOverloadDelayMs(remainingMs: number): number {
    const { timing, limits } = this.#deps
    const doubledMs = this.#options.ttlMs * 2 ** (this.#slowReplyCount - 1)
    const maxMs = getMaxOverloadBackoffMs(limits.requestTimeoutMs, remainingMs)
    return withJitter(Math.min(doubledMs, maxMs), timing.runtime.random())
  }
}
