import { SlowReplyTracker } from '../backend-kit/connection/slow-reply-tracker.ts'
import type { ConnectionActivity } from '../contract.ts'
import type { Runtime } from '../runtime/runtime.ts'
import { StallAwareTimerQueue } from '../runtime/timeout-clock.ts'
import { LinkedList } from '../util/linked-list.ts'

/** Tracks the requests in flight to a store, and their replies. */
export class RequestTracker {
  readonly #runtime: Runtime
  readonly #timeoutMs: number
  readonly #timeoutTimers: StallAwareTimerQueue
  /** The send times of the requests in flight, oldest first. */
  readonly #inFlight = new LinkedList<number>()
  readonly #slowReplies = new SlowReplyTracker()
  #lastReplyAt = -Infinity
  /** The send time of the most recently sent request that has received a reply. */
  #latestRepliedSentAt = -Infinity

  /** @param timeoutMs - The timeout of one request, or `Infinity` for none. */
  constructor(runtime: Runtime, timeoutMs: number) {
    this.#runtime = runtime
    this.#timeoutMs = timeoutMs
    this.#timeoutTimers = new StallAwareTimerQueue(runtime)
  }

  get inFlightCount(): number {
    return this.#inFlight.size
  }

  /** Settles like `reply`, which belongs to a request that has just been sent, or times out. */
  async track<T>(reply: Promise<T>): Promise<T> {
    const sentAt = this.#runtime.monotonicMs()
    const request = this.#inFlight.push(sentAt)
    try {
      const result = await (this.#timeoutMs === Infinity
        ? reply
        : withReplyTimeout(reply, this.#timeoutMs, this.#timeoutTimers))
      this.#lastReplyAt = this.#runtime.monotonicMs()
      this.#latestRepliedSentAt = Math.max(this.#latestRepliedSentAt, sentAt)
      if (request === this.#inFlight.first) this.#slowReplies.record(sentAt, this.#lastReplyAt)
      return result
    } finally {
      this.#inFlight.remove(request)
    }
  }

  getActivity(): ConnectionActivity {
    const now = this.#runtime.monotonicMs()
    const oldestSentAt = this.#inFlight.first?.value ?? now
    return {
      silentMs: now - Math.max(oldestSentAt, this.#lastReplyAt),
      overtakenByMs: this.#latestRepliedSentAt - oldestSentAt,
      slowReply: this.#slowReplies.getLatest(now),
    }
  }
}

/** Settles like `work`, but rejects if that takes longer than `timeoutMs`. */
export function withReplyTimeout<T>(
  work: Promise<T>,
  timeoutMs: number,
  timeouts: StallAwareTimerQueue,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = timeouts.scheduleAfter(timeoutMs, () =>
      reject(new Error(`the server did not reply within ${timeoutMs} ms`)),
    )
    void work.then(resolve, reject).finally(() => timer.cancel())
  })
}
