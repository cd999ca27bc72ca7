/** A period in which a fault, or the recovery from it, can delay a process. */
export interface Disruption {
  readonly from: number
  readonly until: number
}

export function isDisrupted(
  disruptions: readonly Disruption[],
  from: number,
  until: number,
): boolean {
  return disruptions.some((each) => each.from <= until && from <= each.until)
}

/**
 * Returns the end of the first `limitMs` without a disruption, from `startedAt` on.
 *
 * @param disruptions - Ordered by their start.
 */
export function getDueAt(
  disruptions: readonly Disruption[],
  startedAt: number,
  limitMs: number,
): number {
  let dueAt = startedAt + limitMs
  for (const { from, until } of disruptions) {
    if (from > dueAt) break
    dueAt = Math.max(dueAt, until + limitMs)
  }
  return dueAt
}
