/**
 * Measures how much time has passed. When in doubt, it shows too much.
 *
 * The monotonic clock stops while the machine sleeps, and the wall clock may be set. So neither clock alone can say how old a lease is.
 * Elapsed time is that of the monotonic clock, plus each jump of the wall clock ahead of it. After the machine has slept, this is right.
 * After somebody has set the wall clock forward, leases are lost too early, which is safe. If somebody sets it back, nothing is taken away,
 * and a later sleep still counts.
 */
import type { Clocks } from './runtime.ts'

/**
 * A smaller difference is not a jump: the wall clock counts in whole milliseconds, and is slewed by up to a few parts in ten thousand. If
 * it was a jump after all, that does no harm, because the smallest margin of a lease is much longer.
 */
const TOLERANCE_MS = 10

export class ElapsedClock {
  readonly #clocks: Clocks
  #lead: number
  #added = 0
  #leapt = (): void => {}

  constructor(clocks: Clocks) {
    this.#clocks = clocks
    this.#lead = clocks.wallMs() - clocks.monotonicMs()
  }

  /** Call `leapt` when a reading shows that the wall clock has jumped ahead. Timers that were set before are late then. */
  onLeap(leapt: () => void): void {
    this.#leapt = leapt
  }

  /** This clock's reading when the monotonic clock shows `monotonicMs`, unless the wall clock jumps ahead until then. */
  at(monotonicMs: number): number {
    this.now()
    return monotonicMs + this.#added
  }

  /** Milliseconds on its own scale that never goes back. Compare only with other readings of the same clock. */
  now(): number {
    const monotonicMs = this.#clocks.monotonicMs()
    const jump = this.#clocks.wallMs() - monotonicMs - this.#lead
    if (Math.abs(jump) > TOLERANCE_MS) {
      this.#lead += jump
      if (jump > 0) {
        this.#added += jump
        this.#leapt()
      }
    }
    return monotonicMs + this.#added
  }
}
