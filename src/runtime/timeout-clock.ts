/**
 * Runs the time limits of callers: how long they wait for a lock, and for an answer.
 *
 * Only the time during which this process is running counts. Otherwise: 1. a request is on its way;  2. the program computes for six seconds;  3. the
 * answer is there, but nobody has read it;  4. the timer fires first, and the caller is told that the server does not answer. Changing the date does
 * not count, either. Leases need another clock, because they end while their process stands still.
 */
import { Agenda } from './timer-queue.ts'
import type { Runtime } from './runtime.ts'

/**
 * Shorter pauses count. Every timer is a little late, and a program has thousands: if that did not count, a wait of 3 s could take 12 s.
 */
const STANDS_STILL_MS = 1000

export class Patience extends Agenda {
  constructor(runtime: Runtime) {
    super(runtime, new RunningClock(runtime))
  }
}

/** Stands still while a timer is long overdue. So the time during which the process was frozen does not count. */
class RunningClock {
  readonly #runtime: Runtime
  #stoodMs = 0
  #timerAt = Infinity

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  now(): number {
    const now = this.#runtime.monotonicMs() - this.#stoodMs
    return now - this.#timerAt > STANDS_STILL_MS ? this.#timerAt : now
  }

  sleepsUntil(at: number): void {
    this.#timerAt = at
  }

  /** @returns how much too late the timer has fired */
  wakes(): number {
    const lateMs = this.#runtime.monotonicMs() - this.#stoodMs - this.#timerAt
    if (lateMs > STANDS_STILL_MS) this.#stoodMs += lateMs
    this.#timerAt = Infinity
    return lateMs
  }
}
