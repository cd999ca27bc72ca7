/**
 * Generates load in a worker. Each call acquires and releases a name that was never used. These
 * calls are counted but not recorded, because recording would cost more than the calls themselves.
 */

import { hostNow, sleep } from '../../harness/clocks/host-clock.ts'
import type { LockClient } from './workloads.ts'

/** Enough concurrent callers in each worker to saturate a server. */
const SATURATING_CALLERS = 64
const SECOND_MS = 1000
/** Calls start in slices, so that starting them does not stall the event loop. */
const SLICES = 100
const TTL_MS = 30_000

export class LoadGenerator {
  readonly #locks: LockClient
  readonly #prefix: string
  #nameCount = 0

  constructor(locks: LockClient, prefix: string) {
    this.#locks = locks
    this.#prefix = prefix
  }

  /** Returns the successful calls per second at saturation, after a warm-up. */
  async measureThroughput(): Promise<number> {
    await this.#saturate()
    return this.#saturate()
  }

  /**
   * Starts `calls` calls within one second, regardless of how many are pending, and waits for all.
   *
   * @returns The number of failures, by error code or release outcome.
   */
  async offer(calls: number): Promise<Record<string, number>> {
    const startedAt = hostNow()
    const pending: Promise<string>[] = []
    for (let slice = 1; slice <= SLICES; slice += 1) {
      while (pending.length < (calls * slice) / SLICES) pending.push(this.#call())
      await sleep(Math.max(0, startedAt + (SECOND_MS * slice) / SLICES - hostNow()))
    }
    const failures: Record<string, number> = {}
    for (const outcome of await Promise.all(pending))
      if (outcome !== 'released') failures[outcome] = (failures[outcome] ?? 0) + 1
    return failures
  }

  async #saturate(): Promise<number> {
    const startedAt = hostNow()
    let succeeded = 0
    const runCaller = async (): Promise<void> => {
      while (hostNow() - startedAt < SECOND_MS)
        if ((await this.#call()) === 'released') succeeded += 1
    }
    await Promise.all(Array.from({ length: SATURATING_CALLERS }, runCaller))
    return (succeeded * SECOND_MS) / (hostNow() - startedAt)
  }

  /** Returns the outcome of the release, or the error code of the acquisition. */
  async #call(): Promise<string> {
    this.#nameCount += 1
    try {
      const lease = await this.#locks.acquire(`${this.#prefix}${this.#nameCount}`, { ttl: TTL_MS })
      return await lease.release()
    } catch (error) {
      return String((error as { readonly code?: unknown }).code ?? error)
    }
  }
}
