/**
 * Ends the backoff of retries when the server is back. While any retry sleeps, the client probes
 * the server with one read at a time, like a half-open circuit breaker. The end of an outage is
 * thus noticed quickly, at a cost that does not depend on the number of callers.
 */

import { isServerError, isTimeout } from '../../errors/backoff.ts'
import type { Timing } from '../../runtime/timing.ts'
import { LinkedList } from '../../util/linked-list.ts'

const PROBE_INTERVAL_MS = 250

/** A failed command, and the time until its retry. */
export interface Backoff {
  /** The name of the command's queue. It routes the probe, because only one shard may be down. */
  readonly name: string
  /** Why the command failed, or `undefined` if it timed out. */
  readonly cause: unknown
  readonly delayMs: number
  /** Whether the sleep keeps the process alive. */
  readonly keepsAlive?: boolean
}

export class RecoveryMonitor {
  readonly #timing: Timing
  readonly #probe: (name: string) => Promise<boolean>
  readonly #sleepers = new LinkedList<{ readonly name: string; wake(): void }>()
  #isProbing = false
  #hasLastProbeFailed = false

  /** @param probe - Reads a queue, and returns whether the server replied. Never rejects. */
  constructor(timing: Timing, probe: (name: string) => Promise<boolean>) {
    this.#timing = timing
    this.#probe = probe
  }

  /** Resolves after the backoff, or as soon as an unreachable server replies again. */
  async sleep({ name, cause, delayMs, keepsAlive = false }: Backoff): Promise<void> {
    // After a timeout, the command has waited longer than any backoff. Its retry is its own probe.
    if (cause === undefined || isTimeout(cause))
      return this.#timing.sleep(Math.min(delayMs, PROBE_INTERVAL_MS), undefined, keepsAlive)
    let wake = (): void => {}
    const sleep = this.#timing.sleep(delayMs, (endSleep) => (wake = endSleep), keepsAlive)
    // A read says nothing about an error such as `STORE_FULL`, and cannot shorten a short backoff.
    if (isServerError(cause) || delayMs <= PROBE_INTERVAL_MS) return sleep
    const node = this.#sleepers.push({ name, wake })
    if (!this.#isProbing) void this.#probeUntilAnswered()
    await sleep
    this.#sleepers.remove(node)
  }

  async #probeUntilAnswered(): Promise<void> {
    this.#isProbing = true
    for (;;) {
      await this.#timing.sleep(PROBE_INTERVAL_MS, undefined, false)
      const oldest = this.#sleepers.first?.value
      if (!oldest) break
      const isAnswered = await this.#probe(oldest.name)
      // A server that keeps answering reads while it fails writes must not defeat the backoff.
      const isBack = isAnswered && this.#hasLastProbeFailed
      this.#hasLastProbeFailed = !isAnswered
      if (isBack) for (const sleeper of this.#sleepers) sleeper.wake()
      if (isAnswered) break
    }
    this.#isProbing = false
  }
}
