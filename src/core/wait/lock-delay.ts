/**
 * The lock delay: a client starts no holder on a server that has just been restarted or promoted.
 * That server may not know of the earlier holders, which need time to reconnect, find their locks
 * missing, and stop.
 *
 * The server grants as usual, so the queue keeps its order and its format. The client only keeps a
 * grant from its caller: see `waiter.ts`.
 */

import { LOCK_DELAY_MS, type NewServerEvent } from '../../contract.ts'
import { DISTANT_PAST, NEVER, type TimeoutInstant } from '../../runtime/instant.ts'
import { sleepDespiteFakeTimers } from '../../runtime/runtime.ts'
import type { Timing } from '../../runtime/timing.ts'
import { formatDuration } from '../../util/format.ts'

/** Completes "the server (redis) …". */
export const LOCK_DELAY_CAUSE: string = `was restarted or promoted, so no new holder may start for ${formatDuration(LOCK_DELAY_MS)}`

/** The delay of one server. */
export interface Delay {
  /** `false` while the backend is still looking for evidence. See `pendingEvidence`. */
  readonly isConfirmed: boolean
  readonly ended: Promise<void>
  readonly serves: NewServerEvent['serves']
}

export class LockDelay {
  readonly #timing: Timing
  readonly #onEnd: () => void
  #delays: readonly Delay[] = []
  #evidencePendingUntil: TimeoutInstant = DISTANT_PAST

  /** @param onEnd - Called after each delay, so that the grants that were held back are claimed. */
  constructor(timing: Timing, onEnd: () => void) {
    this.#timing = timing
    this.#onEnd = onEnd
  }

  start({ ageMs, serves, pendingEvidence }: NewServerEvent): void {
    if (ageMs >= LOCK_DELAY_MS) return
    // The earlier holders stop in real time, whatever a test does to the timers of this process.
    const end =
      pendingEvidence ?? sleepDespiteFakeTimers(this.#timing.runtime, LOCK_DELAY_MS - ageMs)
    const delay: Delay = {
      isConfirmed: !pendingEvidence,
      serves,
      ended: end.then(() => this.#end(delay)),
    }
    this.#delays = delay.isConfirmed ? [delay, ...this.#delays] : [...this.#delays, delay]
    if (pendingEvidence) this.#evidencePendingUntil = NEVER
  }

  /** Returns a delay that is in force for a queue, preferably a confirmed one. */
  find(queueName: string): Delay | undefined {
    if (this.#delays.length === 0) return undefined
    return this.#delays.find(({ serves }) => serves?.(queueName) ?? true)
  }

  /** Whether the backend has been looking for evidence at any time since `time`. */
  wasUnconfirmedSince(time: TimeoutInstant): boolean {
    return this.#evidencePendingUntil > time
  }

  #end(delay: Delay): void {
    this.#delays = this.#delays.filter((each) => each !== delay)
    if (!delay.isConfirmed && this.#delays.every(({ isConfirmed }) => isConfirmed))
      this.#evidencePendingUntil = this.#timing.timeouts.now()
    this.#onEnd()
  }
}
