import { addMs, type TimeoutInstant } from './instant.ts'
import { LeaseClock, selectLeaseClocks } from './lease-clock.ts'
import { nextLoopIteration } from './next-tick.ts'
import type { Runtime } from './runtime.ts'
import { StallAwareTimerQueue } from './timeout-clock.ts'
import { TimerQueue } from './timer-queue.ts'

/** The clocks and timers of one client. */
export class Timing {
  readonly runtime: Runtime
  /** The clock for leases, which keeps running while the process is paused. */
  readonly clock: LeaseClock
  readonly leaseTimers: TimerQueue<'lease'>
  /** The clock and timers for timeouts, which exclude pauses of the process. */
  readonly timeouts: StallAwareTimerQueue

  /** @param pausesDuringSuspend - See `BackendPolicy.pausesDuringSuspend`. */
  constructor(runtime: Runtime, pausesDuringSuspend: boolean) {
    this.runtime = runtime
    this.clock = new LeaseClock(selectLeaseClocks(runtime, pausesDuringSuspend))
    this.leaseTimers = new TimerQueue(runtime, this.clock)
    this.timeouts = new StallAwareTimerQueue(runtime)
  }

  /** Returns an object that tells whether the event loop is still in the turn of this call. */
  watchTurn(): { readonly isCurrent: boolean } {
    const turn = { isCurrent: true }
    const endTurn = (): void => {
      turn.isCurrent = false
      timer.cancel()
    }
    // Simulated time passes without a real turn, and real turns pass while fake timers are stopped.
    const timer = this.runtime.after(0, endTurn)
    nextLoopIteration(endTurn)
    return turn
  }

  /**
   * Resolves after `ms` on the timeout clock.
   *
   * @param onStart - Receives a function that ends the sleep early.
   * @param keepsAlive - Whether the sleep keeps the process alive.
   */
  sleep(ms: number, onStart?: (wake: () => void) => void, keepsAlive = true): Promise<void> {
    return this.sleepUntil(addMs(this.timeouts.now(), ms), onStart, keepsAlive)
  }

  /** Like `sleep`, until `time`. Sleeps with equal ends resolve in order. */
  sleepUntil(
    time: TimeoutInstant,
    onStart?: (wake: () => void) => void,
    keepsAlive = true,
  ): Promise<void> {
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
