/**
 * The limit on commands in flight. It follows latency, like the congestion window of TCP Vegas.
 *
 * While commands are queued, the window doubles per round trip as long as latency stays near its
 * baseline, and halves per round trip otherwise. A distant server thus gets enough commands to be
 * busy, and the queue at a slow server stays short enough for a renewal to pass in time.
 */

import type { Op } from '../../contract.ts'
import { addMs, DISTANT_PAST, msBetween, type TimeoutInstant } from '../../runtime/instant.ts'

const MIN_SIZE = 8
const INITIAL_SIZE = 32
/** Latency may exceed twice its baseline by this much before the window shrinks. */
const TOLERATED_QUEUEING_MS = 100
/**
 * A window that has been less than half full for this long starts over, as in RFC 2861. The server
 * may have become slower, and the next burst would then queue up in front of the renewals.
 */
const RESTART_AFTER_MS = 1000

interface Reply {
  readonly op: Op
  readonly latencyMs: number
  /** How many other commands were in flight when this one was sent. */
  readonly aheadCount: number
}

export class AdaptiveWindow {
  readonly #minSize: number
  readonly #maxSize: number
  /**
   * The lowest latency of each command, as an estimate of its latency without queueing. They differ
   * widely, because only some commands wait for the disk or for replicas.
   */
  #baselinesMs: Partial<Record<Op, number>> = {}
  #size: number
  #usedAt: TimeoutInstant = DISTANT_PAST
  /** One slow reply stops the growth for a round trip, even if other commands are fast. */
  #congestedUntil: TimeoutInstant = DISTANT_PAST

  constructor(maxSize: number) {
    this.#minSize = Math.min(MIN_SIZE, maxSize)
    this.#maxSize = maxSize
    this.#size = Math.min(INITIAL_SIZE, maxSize)
  }

  get size(): number {
    return Math.floor(this.#size)
  }

  /** Call this before each submission and reply, with the number of slots that are in use. */
  recordUsage(usedSlots: number, now: TimeoutInstant): void {
    if (usedSlots >= this.#size / 2) this.#usedAt = now
    else if (msBetween(this.#usedAt, now) > RESTART_AFTER_MS)
      this.#size = Math.min(this.#size, INITIAL_SIZE)
  }

  /**
   * Adapts the window to the latency of a reply.
   *
   * @param isSaturated - Whether commands are waiting for a slot. If not, the reply says nothing
   *   about the right size.
   */
  recordLatency(reply: Reply, isSaturated: boolean, now: TimeoutInstant): void {
    const { op, latencyMs, aheadCount } = reply
    const baselineMs = Math.min(this.#baselinesMs[op] ?? Infinity, latencyMs)
    const isSlow = latencyMs >= 2 * baselineMs + TOLERATED_QUEUEING_MS
    if (isSlow && aheadCount < this.#minSize) {
      // No smaller window would have helped, so the server itself has become slower or more distant.
      // With the old baselines, the window would stay too small for the usual load.
      this.#baselinesMs = { [op]: latencyMs }
      return
    }
    this.#baselinesMs[op] = baselineMs
    if (!isSaturated) return
    if (isSlow) {
      this.#congestedUntil = addMs(now, latencyMs)
      this.#size = Math.max(this.#size - 0.5, this.#minSize)
    } else if (now >= this.#congestedUntil) {
      this.#size = Math.min(this.#size + 1, this.#maxSize)
    }
  }
}
