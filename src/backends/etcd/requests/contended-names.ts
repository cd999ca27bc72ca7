import type { LeaseInstant } from '../../../runtime/instant.ts'
import { addMs, DISTANT_PAST } from '../../../runtime/instant.ts'
import type { LeaseClock } from '../../../runtime/lease-clock.ts'

/** After this time, an earlier wait says little about the next request. */
const REMEMBER_MS = 3000

/**
 * The names for which this backend's last request had to wait. It is only a guess about the next
 * request, and a wrong one costs one more transaction.
 */
export class ContendedNames {
  readonly #clock: LeaseClock
  /** When each name is forgotten, earliest first. */
  readonly #expiries = new Map<string, LeaseInstant>()

  constructor(clock: LeaseClock) {
    this.#clock = clock
  }

  has(name: string): boolean {
    return (this.#expiries.get(name) ?? DISTANT_PAST) > this.#clock.now()
  }

  set(name: string, isContended: boolean): void {
    const now = this.#clock.now()
    this.#expiries.delete(name)
    for (const [oldest, expiresAt] of this.#expiries) {
      if (expiresAt > now) break
      this.#expiries.delete(oldest)
    }
    if (isContended) this.#expiries.set(name, addMs(now, REMEMBER_MS))
  }
}
