/**
 * Ends a command in time: asks it to end, and kills it a while later. The wrapper and its guardian do this in the same way.
 *
 * The wrapper sets a deadline, and sends it to the guardian. All processes of a machine read the same monotonic clock. An elapsed clock adds
 * the jumps of the wall clock, but only those since its own process was started. So each of the two converts a deadline when it gets it.
 * Later jumps count, because the machine may have slept. Earlier jumps do not count. Otherwise:
 * 1. the guardian starts, its wrapper waits;  2. the machine sleeps for an hour;  3. the wrapper holds, for 30 s;
 * 4. by the guardian's clock that was over long ago, and it kills a healthy command.
 */
import { ElapsedClock } from '../../runtime/lease-clock.ts'
import type { Clocks } from '../../runtime/runtime.ts'
import { machineMs } from '../../runtime/runtime.ts'

/** The wrapper and its guardian read the same clocks. */
export const machineClocks: Clocks = { monotonicMs: machineMs, wallMs: () => Date.now() }

/**
 * The clocks that decide when a lease ends. A `file:` store uses only the monotonic clock of the machine. That clock stops while the
 * machine sleeps, and nobody can set it. So the wall clock must not count. Otherwise: 1. a job holds;  2. the machine sleeps for an hour,
 * or its date is corrected;  3. the job is killed, although nobody else could hold.
 */
export function clocksOf(backendKind: string): Clocks {
  return backendKind === 'file' ? { monotonicMs: machineMs, wallMs: () => 0 } : machineClocks
}

/** Readings of the machine's monotonic clock. */
export interface Deadline {
  readonly askAt: number
  readonly killAt: number
}

interface CountdownEvents {
  ask(killInMs: number): void
  /** Called again and again, because a command may be started that late. */
  kill(): void
}

/** The longest timer. If the machine sleeps, a timer is late by as long as it slept. */
const LONGEST_SLEEP_MS = 1000

export class Countdown {
  readonly #clock: ElapsedClock
  readonly #events: CountdownEvents
  #askAt = Infinity
  #killAt = Infinity
  #isAsked = false
  #timer: NodeJS.Timeout | undefined
  #next: NodeJS.Immediate | undefined

  constructor(clocks: Clocks, events: CountdownEvents) {
    this.#clock = new ElapsedClock(clocks)
    this.#events = events
  }

  /** Replaces the deadline, even if something was due by the old one. */
  set({ askAt, killAt }: Deadline): void {
    this.#askAt = this.#clock.at(askAt)
    this.#killAt = this.#clock.at(killAt)
    this.#isAsked = false
  }

  /** Whether the command was asked to end, or should have been. The clock decides, because this process may have stood still. */
  get over(): boolean {
    return this.#clock.now() >= this.#askAt
  }

  /**
   * Does what is due, now and later. It looks at the clock only after this process has read what was sent to it: the event loop runs timers
   * first, then reads, then runs `setImmediate`. Otherwise:
   * 1. the guardian stands still, because it was stopped or swapped out;  2. the lease is renewed meanwhile, and renewed again;
   * 3. the guardian goes on, and its timer is due;  4. by the old deadline it kills a healthy command.
   */
  run(): void {
    this.#next ??= setImmediate(() => {
      this.#next = undefined
      clearTimeout(this.#timer)
      this.#timer = setTimeout(() => this.run(), Math.max(1, this.look()))
    })
  }

  /** Does what is due. @returns the pause until the next look */
  look(): number {
    const now = this.#clock.now()
    if (now >= this.#killAt) {
      this.#events.kill()
      return LONGEST_SLEEP_MS
    }
    if (now >= this.#askAt && !this.#isAsked) {
      this.#isAsked = true
      this.#events.ask(this.#killAt - now)
    }
    return Math.min((this.#isAsked ? this.#killAt : this.#askAt) - now, LONGEST_SLEEP_MS)
  }

  stop(): void {
    clearTimeout(this.#timer)
    clearImmediate(this.#next)
    this.#next = undefined
  }
}
