import { ExpiringSet } from '../util/expiring-set.ts'
import { HOUR_MS } from '../util/time-units.ts'

/** Bounds the log and the memory of a process in which every lock name has the same problem. */
const MAX_SUBJECTS = 100

/** Allows one warning per hour for each subject, such as a lock name, and 100 per hour in total. */
export class WarningLimiter {
  readonly #warnedSubjects: ExpiringSet

  constructor(clock: { monotonicMs(): number }) {
    this.#warnedSubjects = new ExpiringSet(clock, HOUR_MS)
  }

  /** Whether a warning about the subject is allowed now. */
  allows(subject: string): boolean {
    return !this.#warnedSubjects.has(subject) && this.#warnedSubjects.size < MAX_SUBJECTS
  }

  /** Like `allows`, but also counts the warning. */
  reserve(subject: string): boolean {
    if (!this.allows(subject)) return false
    this.#warnedSubjects.add(subject)
    return true
  }

  /** Takes back a reservation whose warning was not logged. */
  cancel(subject: string): void {
    this.#warnedSubjects.delete(subject)
  }
}
