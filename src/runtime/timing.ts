import { LeaseClock, selectLeaseClocks } from './lease-clock.ts'
import type { Runtime } from './runtime.ts'
import { StallAwareTimerQueue } from './timeout-clock.ts'
import { TimerQueue } from './timer-queue.ts'

/** The clocks and timers of one client. Readings of its two clocks are not comparable. */
export class Timing {
  readonly runtime: Runtime
  /** The clock for leases, which keeps running while the process is paused. */
  readonly clock: LeaseClock
  /** Deadlines on `clock`. */
  readonly leaseTimers: TimerQueue
  /** The clock and timers for timeouts, which exclude pauses of the process. */
  readonly timeouts: StallAwareTimerQueue

  /** @param pausesDuringSuspend - See `BackendPolicy.pausesDuringSuspend`. */
  constructor(runtime: Runtime, pausesDuringSuspend: boolean) {
    this.runtime = runtime
    this.clock = new LeaseClock(selectLeaseClocks(runtime, pausesDuringSuspend))
    this.leaseTimers = new TimerQueue(runtime, this.clock)
    this.timeouts = new StallAwareTimerQueue(runtime)
  }

  /**
   * Resolves after `ms` on the timeout clock.
   *
   * @param onStart - Receives a function that ends the sleep early.
   * @param keepsAlive - Whether the sleep keeps the process alive.
   */
  sleep(ms: number, onStart?: (wake: () => void) => void, keepsAlive = true): Promise<void> {
    return this.sleepUntil(this.timeouts.now() + ms, onStart, keepsAlive)
  }

  /** Like `sleep`, until a reading of the timeout clock. Sleeps with equal ends resolve in order. */
  sleepUntil(time: number, onStart?: (wake: () => void) => void, keepsAlive = true): Promise<void> {
    return new Promise((resolve) => {
      const allowExit = keepsAlive ? this.runtime.stayAlive() : undefined
      const wake = (): void => {
        allowExit?.()
        timer.cancel()
        resolve()
      }
      const timer = this.timeouts.scheduleAt(time, wake)
      onStart?.(wake)
    })
  }
}
