/**
 * Multiplexes many deadlines onto one timer.
 *
 * Deadlines are readings of the given clock. While any is pending, the timer fires at least once
 * per second, because a system suspend delays timers by its duration and lease expiry must not be
 * delayed.
 */

import { Heap } from '../util/heap.ts'
import { addMs, earliest, type Instant, latest, msBetween, NEVER } from './instant.ts'
import { MAX_SLEEP_MS } from './lease-clock.ts'
import type { Runtime, Timer } from './runtime.ts'

/** A timer that is later than this indicates an event loop stall or a paused process. */
const STALL_THRESHOLD_MS = 50
/** After a stall, deadlines are deferred by this long, so that pending replies are read first. */
const STALL_GRACE_MS = 50
/** How many past stalls `getStalledMs` can add up. */
const MAX_RECORDED_STALLS = 32

/** The clock against which a timer queue measures its deadlines. */
interface TimerQueueClock<Clock> {
  now(): Instant<Clock>
  /** Registers a listener for forward jumps. Only for clocks that can jump. */
  onJump?(listener: () => void): void
  /**
   * Tells the clock when the queue's timer is due, so that it can detect a stall when the timer is
   * overdue. Only for clocks that exclude stalls.
   */
  onTimerSet?(at: Instant<Clock>): void
  /** Reports that the timer has fired, and returns how late it was. Paired with `onTimerSet`. */
  onTimerFired?(): number
}

/** A pending deadline in a timer queue. */
export interface TimerHandle {
  cancel(): void
}

/** The time from when the timer was due until the process ran again. */
interface Stall<Clock> {
  readonly from: Instant<Clock>
  readonly until: Instant<Clock>
}

export class TimerQueue<Clock> {
  readonly #runtime: Runtime
  readonly #clock: TimerQueueClock<Clock>
  readonly #callbacks = new Heap<() => void, Instant<Clock>>()
  #timer: Timer | undefined
  #timerDueAt: Instant<Clock> = NEVER
  #isInStallGrace = false
  #stalls: readonly Stall<Clock>[] = []

  constructor(runtime: Runtime, clock: TimerQueueClock<Clock>) {
    this.#runtime = runtime
    this.#clock = clock
    clock.onJump?.(() => this.#rearm())
  }

  now(): Instant<Clock> {
    this.replaceUnreliableTimer()
    return this.#clock.now()
  }

  scheduleAfter(ms: number, callback: () => void): TimerHandle {
    return this.scheduleAt(addMs(this.now(), ms), callback)
  }

  /** Calls `callback` once, as soon as the clock has reached `at`. */
  scheduleAt(at: Instant<Clock>, callback: () => void): TimerHandle {
    this.replaceUnreliableTimer()
    const node = this.#callbacks.push(callback, at)
    this.#arm(at)
    return { cancel: () => this.#callbacks.remove(node) }
  }

  /**
   * Returns for how long the timer has been overdue since `since`, in total. This is a lower bound
   * for the stalls, pauses and forward clock jumps in that time, including a current one.
   */
  getStalledMs(since: Instant<Clock>): number {
    const now = this.#clock.now()
    return [...this.#stalls, { from: this.#timerDueAt, until: now }]
      .map(({ from, until }) => Math.max(0, msBetween(latest(from, since), until)))
      .reduce((sum, ms) => sum + ms)
  }

  /** Sets a new timer if a test's fake clock may have discarded the one that all deadlines share. */
  replaceUnreliableTimer(): void {
    if (!this.#timer?.mayBeDiscarded?.()) return
    this.#timer.cancel()
    this.#timer = undefined
    this.#timerDueAt = NEVER
    this.#clock.onTimerSet?.(NEVER)
    this.#arm(this.#callbacks.first?.key ?? NEVER)
  }

  #arm(at: Instant<Clock>): void {
    if (at >= this.#timerDueAt) return
    const now = this.#clock.now()
    this.#timer?.cancel()
    // Never set the due time in the past: `TimeoutClock` reads as the due time while the timer is
    // long overdue, so it would run backwards.
    this.#timerDueAt = earliest(latest(at, now), addMs(now, MAX_SLEEP_MS))
    this.#clock.onTimerSet?.(this.#timerDueAt)
    this.#timer = this.#runtime.after(msBetween(now, this.#timerDueAt), () => this.#onTimer())
  }

  /** Restarts the timer, which a wall clock jump or a system suspend has made late. */
  #rearm(): void {
    const at = this.#timerDueAt
    if (!this.#timer) return
    this.#timerDueAt = NEVER
    this.#recordStall(at, this.#clock.now())
    this.#arm(at)
  }

  #recordStall(from: Instant<Clock>, until: Instant<Clock>): void {
    if (msBetween(from, until) > STALL_THRESHOLD_MS)
      this.#stalls = [...this.#stalls, { from, until }].slice(-MAX_RECORDED_STALLS)
  }

  #onTimer(): void {
    const dueAt = this.#timerDueAt
    this.#timer = undefined
    this.#timerDueAt = NEVER
    const hasStalled =
      (this.#clock.onTimerFired?.() ?? 0) > STALL_THRESHOLD_MS && !this.#isInStallGrace
    this.#isInStallGrace = hasStalled
    const now = this.#clock.now()
    this.#recordStall(dueAt, now)
    if (hasStalled) return this.#arm(addMs(now, STALL_GRACE_MS))
    const callbacks = this.#callbacks
    // A deadline that a callback adds for the current instant waits for the next timer. Otherwise,
    // a chain of such callbacks would block the event loop.
    const endOfRound = callbacks.push(() => {}, now)
    let node = callbacks.first
    while (node && node.sequence < endOfRound.sequence) {
      callbacks.remove(node)
      node.value()
      node = callbacks.first
    }
    callbacks.remove(endOfRound)
    this.#arm(callbacks.first?.key ?? NEVER)
  }
}
