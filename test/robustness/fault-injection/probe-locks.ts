/** A worker's side of `handover-probe.ts`. */

import { subscribe } from 'node:diagnostics_channel'
import type { HoldfastEvents } from '../../../src/core/lease/events.ts'
import type { Lease } from '../../../src/core/lease/lease.ts'
import type { LockClient } from './workloads.ts'

/** Long enough for the default poll interval, which a short TTL would reduce. */
const TTL_MS = 6000
const WAIT_MS = 60_000

interface Acquisition {
  readonly lease: Promise<Lease>
  /** Cancels the acquisition, or releases its lease. */
  end(): Promise<void>
}

export class ProbeLocks {
  readonly #locks: LockClient
  readonly #acquisitions = new Map<string, Acquisition>()
  readonly #onQueued = new Map<string, () => void>()
  #parked: readonly Acquisition[] = []

  constructor(locks: LockClient) {
    this.#locks = locks
    subscribe('holdfast:queued', (message) => {
      this.#onQueued.get((message as HoldfastEvents['holdfast:queued']).lockName)?.()
    })
  }

  /** Starts an acquisition, and resolves when it is queued or granted. */
  async enqueue(name: string): Promise<void> {
    const queued = new Promise<void>((resolve) => this.#onQueued.set(name, resolve))
    const acquisition = this.#acquire(name)
    this.#acquisitions.set(name, acquisition)
    await Promise.race([queued, acquisition.lease])
  }

  async awaitGrant(name: string): Promise<void> {
    await this.#acquisitions.get(name)?.lease
  }

  async release(name: string): Promise<void> {
    await this.#acquisitions.get(name)?.end()
    this.#acquisitions.delete(name)
  }

  /**
   * Keeps a holder and a waiter on the lock until `unpark`, so that its subscription lives through
   * the next fault. A new subscription may work although the old ones are broken.
   */
  park(name: string): void {
    this.#parked = [this.#acquire(name), this.#acquire(name)]
  }

  async unpark(): Promise<void> {
    await Promise.all(this.#parked.map((acquisition) => acquisition.end()))
    this.#parked = []
  }

  #acquire(name: string): Acquisition {
    const controller = new AbortController()
    const { signal } = controller
    const lease = this.#locks.acquire(name, { ttl: TTL_MS, wait: WAIT_MS, signal })
    // A failed acquisition has nothing to release, and `awaitGrant` reports its error.
    const settled = lease.catch(() => undefined)
    return {
      lease,
      async end() {
        controller.abort()
        await (await settled)?.release()
      },
    }
  }
}
