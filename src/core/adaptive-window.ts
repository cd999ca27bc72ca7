/**
 * The limit on commands in flight. It follows latency, like the congestion window of TCP Vegas.
 *
 * While commands are queued, the window doubles per round trip as long as latency stays near its
 * baseline, and halves per round trip otherwise. A distant server thus gets enough commands to be
 * busy, and the queue at a slow server stays short enough for a renewal to pass in time.
 */

const MIN_SIZE = 16
const INITIAL_SIZE = 64
/** Latency may exceed twice its baseline by this much before the window shrinks. */
const TOLERATED_QUEUEING_MS = 100

export class AdaptiveWindow {
  readonly #minSize: number
  readonly #maxSize: number
  #size: number
  /** The lowest latency seen, as an estimate of the round-trip time without queueing. */
  #baselineMs = Infinity

  constructor(maxSize: number) {
    this.#minSize = Math.min(MIN_SIZE, maxSize)
    this.#maxSize = maxSize
    this.#size = Math.min(INITIAL_SIZE, maxSize)
  }

  get size(): number {
    return Math.floor(this.#size)
  }

  /**
   * Adapts the window to the latency of a reply.
   *
   * @param isSaturated - Whether commands are waiting for a slot. If not, the reply says nothing
   *   about the right size.
   */
  recordLatency(latencyMs: number, isSaturated: boolean): void {
    this.#baselineMs = Math.min(this.#baselineMs, latencyMs)
    if (!isSaturated) return
    if (latencyMs < 2 * this.#baselineMs + TOLERATED_QUEUEING_MS) {
      this.#size = Math.min(this.#size + 1, this.#maxSize)
    } else if (this.#size > this.#minSize) {
      this.#size -= 0.5
    } else {
      // Shrinking has not helped, so the server itself has become slower or more distant. With the
      // old baseline, the window would stay too small to renew many locks.
      this.#baselineMs = latencyMs
    }
  }
}
