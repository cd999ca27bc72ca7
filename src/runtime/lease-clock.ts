/**
 * The clock for lease expiry. It may overestimate elapsed time, but never underestimates it.
 *
 * The monotonic clock stops during system suspend and the wall clock can be set, so neither alone
 * gives the age of a lease. This clock is the monotonic clock plus every forward jump of the wall
 * clock relative to it:
 *
 * - After a suspend, the result is accurate.
 * - If the wall clock is set forward, leases expire early, which is safe.
 * - If it is set back, nothing is subtracted, and a later suspend is still counted.
 */

import { type LeaseInstant, toInstant } from './instant.ts'
import type { Clocks } from './runtime.ts'

/**
 * The wall clock must move by more than this against the monotonic clock to count as a jump: it has
 * millisecond resolution, and NTP slews it by up to a few hundred ppm. Missing a jump this small is
 * harmless, because the minimum lease margin is much larger.
 */
const JUMP_TOLERANCE_MS = 10

/**
 * The longest timer towards a deadline on this clock. Timers stop during system suspend, so a single
 * long one could fire long after the deadline.
 */
export const MAX_SLEEP_MS = 1000

/**
 * Returns the clocks by which a backend's leases expire. If the backend pauses during a suspend, the
 * wall clock is ignored: a suspend or a date correction would otherwise end a valid lease.
 */
export function selectLeaseClocks(clocks: Clocks, pausesDuringSuspend = false): Clocks {
  return pausesDuringSuspend ? { monotonicMs: () => clocks.monotonicMs(), wallMs: () => 0 } : clocks
}

export class LeaseClock {
  readonly #clocks: Clocks
  /** The wall clock minus the monotonic clock, as of the last jump. */
  #wallOffsetMs: number
  /** The sum of all forward jumps. */
  #totalJumpMs = 0
  #jumpListener = (): void => {}

  constructor(clocks: Clocks) {
    this.#clocks = clocks
    this.#wallOffsetMs = clocks.wallMs() - clocks.monotonicMs()
  }

  /** Sets the listener for forward jumps of the wall clock, which make pending timers late. */
  onJump(listener: () => void): void {
    this.#jumpListener = listener
  }

  /** Converts a monotonic time to this clock's scale, assuming no further wall clock jumps. */
  fromMonotonic(monotonicMs: number): LeaseInstant {
    this.now()
    return toInstant(monotonicMs + this.#totalJumpMs)
  }

  /** Returns the current time, which never decreases. */
  now(): LeaseInstant {
    const monotonicMs = this.#clocks.monotonicMs()
    const jumpMs = this.#clocks.wallMs() - monotonicMs - this.#wallOffsetMs
    return Math.abs(jumpMs) > JUMP_TOLERANCE_MS
      ? this.#handleJump()
      : toInstant(monotonicMs + this.#totalJumpMs)
  }

  /**
   * Reads both clocks again, because a process pause between two readings looks like a jump, and
   * would be counted twice. Returns the current time.
   */
  #handleJump(): LeaseInstant {
    const monotonicMs = this.#clocks.monotonicMs()
    const jumpMs = this.#clocks.wallMs() - monotonicMs - this.#wallOffsetMs
    if (Math.abs(jumpMs) > JUMP_TOLERANCE_MS) {
      this.#wallOffsetMs += jumpMs
      if (jumpMs > 0) {
        this.#totalJumpMs += jumpMs
        this.#jumpListener()
      }
    }
    return toInstant(monotonicMs + this.#totalJumpMs)
  }
}
