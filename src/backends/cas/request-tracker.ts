import type { ConnectionActivity } from '../../contract.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import { StallAwareTimerQueue } from '../../runtime/timeout-clock.ts'

/** Tracks the requests in flight to a store, and their replies. */
export class RequestTracker {
  readonly #runtime: Runtime
  readonly #timeoutMs: number
  readonly #timeoutTimers: StallAwareTimerQueue
  /** The requests in flight, oldest first. */
  readonly #inFlight = new Set<{ readonly sentAt: number }>()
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
    const request = { sentAt: this.#runtime.monotonicMs() }
    this.#inFlight.add(request)
    try {
      const result = await (this.#timeoutMs === Infinity
        ? reply
        : withReplyTimeout(reply, this.#timeoutMs, this.#timeoutTimers))
      this.#lastReplyAt = this.#runtime.monotonicMs()
      this.#latestRepliedSentAt = Math.max(this.#latestRepliedSentAt, request.sentAt)
      return result
    } finally {
      this.#inFlight.delete(request)
    }
  }

  getActivity(): ConnectionActivity {
    const now = this.#runtime.monotonicMs()
    const [oldest = { sentAt: now }] = this.#inFlight
    return {
      silentMs: now - Math.max(oldest.sentAt, this.#lastReplyAt),
      overtakenByMs: this.#latestRepliedSentAt - oldest.sentAt,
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
      reject(new Error(`no reply within ${timeoutMs} ms`)),
    )
    void work.then(resolve, reject).finally(() => timer.cancel())
  })
}
