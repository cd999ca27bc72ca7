/**
 * Runs the timeouts of callers: how long they wait for a lock or for a reply.
 *
 * Only time during which the process is running counts. Otherwise, after a long event loop stall, a
 * timeout would fire before a reply that has already arrived is read, and the server would be
 * blamed. Wall clock changes do not count either. Leases use `LeaseClock` instead, because they
 * also expire while the process is paused.
 */

import { msBetween, NEVER, type TimeoutInstant, toInstant } from './instant.ts'
import type { Runtime } from './runtime.ts'
import { TimerQueue } from './timer-queue.ts'

/**
 * Only stalls longer than this are excluded from timeouts. Excluding ordinary timer lag as well
 * would add up, stretching a 3 s timeout to as much as 12 s.
 */
const STALL_THRESHOLD_MS = 1000

/** A timer queue whose deadlines exclude the time during which the process was stalled. */
export class StallAwareTimerQueue extends TimerQueue<'timeout'> {
  constructor(runtime: Runtime) {
    super(runtime, new TimeoutClock(runtime))
  }
}

/**
 * A clock that excludes event loop stalls and process pauses. It stops while the timer of the
 * `TimerQueue` that uses it is long overdue.
 */
class TimeoutClock {
  readonly #runtime: Runtime
  #totalStalledMs = 0
  #timerDueAt: TimeoutInstant = NEVER

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  now(): TimeoutInstant {
    const now = this.#readUncapped()
    return msBetween(this.#timerDueAt, now) > STALL_THRESHOLD_MS ? this.#timerDueAt : now
  }

  onTimerSet(at: TimeoutInstant): void {
    this.#timerDueAt = at
  }

  /** Records that the timer has fired, and returns how late it was, in milliseconds. */
  onTimerFired(): number {
    const lateMs = msBetween(this.#timerDueAt, this.#readUncapped())
    if (lateMs > STALL_THRESHOLD_MS) this.#totalStalledMs += lateMs
    this.#timerDueAt = NEVER
    return lateMs
  }

  /** Returns the time without the past stalls, but including the current one. */
  #readUncapped(): TimeoutInstant {
    return toInstant(this.#runtime.monotonicMs() - this.#totalStalledMs)
  }
}
