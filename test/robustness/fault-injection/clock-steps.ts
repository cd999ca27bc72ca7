/**
 * The periods in which a worker's wall clock was set to a wrong time. On a local backend, a
 * detached lease expires when the host's wall clock passes its `expiresAt`, so such a step may end
 * it.
 */

import type { Event } from '../../harness/history/history.ts'

export class ClockSteps {
  readonly #periods: { readonly from: number; until: number }[] = []
  #offsetMs = 0

  /** Records a step that happened between `from` and `until`. The opposite step ends its period. */
  record(byMs: number, from: number, until: number): void {
    if (this.#offsetMs === 0) this.#periods.push({ from, until: Infinity })
    this.#offsetMs += byMs
    if (this.#offsetMs === 0) this.#periods.at(-1)!.until = until
  }

  /**
   * Ends each detached lease at the start of the first period that may have affected it.
   *
   * @param events - Each `granted` event must follow its `invoked`.
   */
  limitDetachedLeases(events: readonly Event[]): Event[] {
    const askedAt = new Map<string, number>()
    const limits = new Map<string, number>()
    for (const event of events) {
      if (event.kind === 'invoked') askedAt.set(event.hold, event.at)
      if (event.kind !== 'granted' || !event.isDetached) continue
      const period = this.#periods.find(({ until }) => until >= askedAt.get(event.hold)!)
      if (period) limits.set(event.hold, period.from)
    }
    return events.map((event) =>
      event.kind === 'granted' || event.kind === 'deadline'
        ? { ...event, until: Math.min(event.until, limits.get(event.hold) ?? Infinity) }
        : event,
    )
  }
}
