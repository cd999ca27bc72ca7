import { HOUR_MS } from './time-units.ts'

/** Bounds the log and the memory of a process in which every lock name has the same problem. */
const MAX_SUBJECTS = 100

/** Allows one warning per hour for each subject, such as a lock name, and 100 per hour in total. */
export class WarningLimiter {
  readonly #clock: { monotonicMs(): number }
  /** In the order of the warnings. */
  readonly #warnedAt = new Map<string, number>()

  constructor(clock: { monotonicMs(): number }) {
    this.#clock = clock
  }

  /** Whether a warning about the subject is allowed now. */
  allows(subject: string): boolean {
    const now = this.#clock.monotonicMs()
    for (const [earlier, warnedAt] of this.#warnedAt) {
      if (now - warnedAt < HOUR_MS) break
      this.#warnedAt.delete(earlier)
    }
    return !this.#warnedAt.has(subject) && this.#warnedAt.size < MAX_SUBJECTS
  }

  /** Like `allows`, but also counts the warning. */
  claim(subject: string): boolean {
    if (!this.allows(subject)) return false
    this.#warnedAt.set(subject, this.#clock.monotonicMs())
    return true
  }

  /** Takes back a claim whose warning was not logged. */
  cancel(subject: string): void {
    this.#warnedAt.delete(subject)
  }
}
