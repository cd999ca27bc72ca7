import type { Runtime } from '../../runtime/runtime.ts'
import { StallAwareTimerQueue } from '../../runtime/timeout-clock.ts'

/** Tracks the requests in flight to a store, to tell a slow store from a dead connection. */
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

  /**
   * Whether the store has not replied for `idleMs`, or has replied to requests that were sent much
   * later than the oldest one in flight. A slow command alone does not indicate a dead connection:
   * it may be retrying write conflicts, or be queued for a pooled connection.
   */
  isStalled(idleMs: number): boolean {
    const [oldest] = this.#inFlight
    if (!oldest) return false
    const silentMs = this.#runtime.monotonicMs() - Math.max(oldest.sentAt, this.#lastReplyAt)
    // Allow 10% slack, because the caller measures `idleMs` from when it issued a command, slightly
    // before the store request was sent.
    return silentMs >= 0.9 * idleMs || this.#latestRepliedSentAt - oldest.sentAt >= idleMs / 2
  }
}

/** Settles like `work`, but rejects if that takes longer than `timeoutMs`. */
export function withReplyTimeout<T>(
  work: Promise<T>,
  timeoutMs: number,
  timeouts: StallAwareTimerQueue,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = timeouts.scheduleAt(timeouts.now() + timeoutMs, () =>
      reject(new Error(`no reply within ${timeoutMs} ms`)),
    )
    void work.then(resolve, reject).finally(() => timer.cancel())
  })
}
