/**
 * Runs many deadlines on one timer.
 *
 * Times are readings of the clock that it is given. While there is a deadline, the timer wakes at least once a second: after a machine has
 * slept, its timers are late by as long as it slept, and the end of a lease must not be.
 */
import type { Runtime, Timer } from './runtime.ts'

const LONGEST_SLEEP_MS = 1000

/** If a process was frozen for longer than the first value, it gets the second one to read its answers before any time limit ends. */
const STOOD_STILL_MS = 50
const READ_MS = 50

/** The clock of an agenda. */
interface AgendaClock {
  now(): number
  /** Only a clock that can jump ahead has this. */
  onLeap?(leapt: () => void): void
  /** Only a clock that stands still together with the process has these two. The second one returns how late the timer is. */
  sleepsUntil?(at: number): void
  wakes?(): number
}

export interface Appointment {
  cancel(): void
}

interface Item {
  readonly at: number
  readonly fire: () => void
  /** Its index in the list. */
  place: number
}

export class Agenda {
  readonly #runtime: Runtime
  readonly #clock: AgendaClock
  readonly #items: Item[] = []
  #timer: Timer | undefined
  #timerAt = Infinity
  #isReading = false

  constructor(runtime: Runtime, clock: AgendaClock) {
    this.#runtime = runtime
    this.#clock = clock
    clock.onLeap?.(() => this.#rearm())
  }

  now(): number {
    return this.#clock.now()
  }

  after(ms: number, fire: () => void): Appointment {
    return this.at(this.now() + ms, fire)
  }

  /** Call `fire` once, when the clock shows `at` or soon after. */
  at(at: number, fire: () => void): Appointment {
    const item = { at, fire, place: this.#items.length }
    this.#items.push(item)
    this.#arm(at)
    return { cancel: () => void this.#remove(item) }
  }

  /** @returns whether it was still there */
  #remove(item: Item): boolean {
    if (this.#items[item.place] !== item) return false
    // The last one takes its place.
    const last = this.#items.pop()!
    if (last !== item) this.#items[(last.place = item.place)] = last
    return true
  }

  #arm(at: number): void {
    if (at >= this.#timerAt) return
    const now = this.#clock.now()
    this.#timer?.cancel()
    // Not in the past, because the clock of `timeout-clock.ts` would go back to that time.
    this.#timerAt = Math.min(Math.max(at, now), now + LONGEST_SLEEP_MS)
    this.#clock.sleepsUntil?.(this.#timerAt)
    this.#timer = this.#runtime.after(this.#timerAt - now, () => this.#ring())
  }

  /** Set the timer again. If the wall clock has jumped forward, or the machine has slept, the old timer is late by that much. */
  #rearm(): void {
    const at = this.#timerAt
    if (!this.#timer) return
    this.#timerAt = Infinity
    this.#arm(at)
  }

  #ring(): void {
    this.#timer = undefined
    this.#timerAt = Infinity
    const stoodStill = (this.#clock.wakes?.() ?? 0) > STOOD_STILL_MS && !this.#isReading
    this.#isReading = stoodStill
    const now = this.#clock.now()
    if (stoodStill) return this.#arm(now + READ_MS)
    const due = this.#items.filter(({ at }) => at <= now).sort((one, other) => one.at - other.at)
    // An appointment that `fire` makes for this same instant waits for the next timer. Otherwise code that makes one after the other would
    // block the event loop.
    for (const item of due) if (this.#remove(item)) item.fire()
    let next = Infinity
    for (const { at } of this.#items) next = Math.min(next, at)
    this.#arm(next)
  }
}
