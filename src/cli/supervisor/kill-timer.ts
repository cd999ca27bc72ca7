/**
 * Stops a command before its lease expires: first with a termination signal, then with KILL. The
 * supervisor and its watchdog each run one timer.
 *
 * Deadlines are exchanged as readings of the machine's monotonic clock, which all processes share.
 * Each timer converts a deadline to its own lease clock on receipt. A later system suspend
 * therefore counts against the deadline, but an earlier one does not. Without the conversion, a
 * watchdog that had been through a suspend would treat new deadlines as expired and kill a healthy
 * command.
 */

import { type LeaseInstant, msBetween, NEVER } from '../../runtime/instant.ts'
import { LeaseClock, MAX_SLEEP_MS } from '../../runtime/lease-clock.ts'
import { type Clocks, readMachineClockMs } from '../../runtime/runtime.ts'

/** Clocks whose readings are comparable between processes on one machine. */
export const machineClocks: Clocks = { monotonicMs: readMachineClockMs, wallMs: () => Date.now() }

/** When to send the termination signal and KILL, on the machine's monotonic clock. */
export interface KillDeadline {
  readonly terminateAt: number
  readonly killAt: number
}

interface KillTimerCallbacks {
  terminate(killInMs: number): void
  /**
   * Kills the command. Called repeatedly once the kill deadline has passed, because the command may
   * not have been spawned yet at the first call.
   */
  kill(): void
}

export class KillTimer {
  readonly #clock: LeaseClock
  readonly #callbacks: KillTimerCallbacks
  #terminateAt: LeaseInstant = NEVER
  #killAt: LeaseInstant = NEVER
  #hasSentSignal = false
  #timer: NodeJS.Timeout | undefined
  #pendingCheck: NodeJS.Immediate | undefined

  constructor(clocks: Clocks, callbacks: KillTimerCallbacks) {
    this.#clock = new LeaseClock(clocks)
    this.#callbacks = callbacks
  }

  /** Replaces the deadline, even if the previous one has already passed. */
  setDeadline({ terminateAt, killAt }: KillDeadline): void {
    this.#terminateAt = this.#clock.fromMonotonic(terminateAt)
    this.#killAt = this.#clock.fromMonotonic(killAt)
    this.#hasSentSignal = false
  }

  /**
   * Whether the termination deadline has passed. Reads the clock, because this process may have
   * been paused before its timer could fire.
   */
  get isTerminationDue(): boolean {
    return this.#clock.now() >= this.#terminateAt
  }

  /**
   * Checks the deadline soon, and keeps checking it until `stop`.
   *
   * Each check is deferred with `setImmediate`, so that pending input is read first. After a pause,
   * an overdue timer would otherwise kill a healthy command although a newer deadline is already in
   * the pipe.
   */
  schedule(): void {
    this.#pendingCheck ??= setImmediate(() => {
      this.#pendingCheck = undefined
      clearTimeout(this.#timer)
      this.#timer = setTimeout(() => this.schedule(), Math.max(1, this.fireIfDue()))
    })
  }

  /** Fires the callback that is due, if any, and returns the delay in ms until the next check. */
  fireIfDue(): number {
    const now = this.#clock.now()
    if (now >= this.#killAt) {
      this.#callbacks.kill()
      return MAX_SLEEP_MS
    }
    if (now >= this.#terminateAt && !this.#hasSentSignal) {
      this.#hasSentSignal = true
      this.#callbacks.terminate(msBetween(now, this.#killAt))
    }
    const dueAt = this.#hasSentSignal ? this.#killAt : this.#terminateAt
    return Math.min(msBetween(now, dueAt), MAX_SLEEP_MS)
  }

  stop(): void {
    clearTimeout(this.#timer)
    clearImmediate(this.#pendingCheck)
    this.#pendingCheck = undefined
  }
}
