import type { ConnectionActivity } from '../../contract.ts'

/** A faster reply is not recorded, so that a quick read cannot hide the slow write before it. */
const MIN_LATENCY_MS = 250

/** Supplies `ConnectionActivity.slowReply`. All times are on the monotonic clock. */
export class SlowReplyTracker {
  #receivedAt = -Infinity
  #latencyMs = 0

  /** Records the successful reply to the oldest request in flight. */
  record(sentAt: number, now: number): void {
    if (now - sentAt < MIN_LATENCY_MS) return
    this.#receivedAt = now
    this.#latencyMs = now - sentAt
  }

  getLatest(now: number): ConnectionActivity['slowReply'] {
    return { ageMs: now - this.#receivedAt, latencyMs: this.#latencyMs }
  }
}
