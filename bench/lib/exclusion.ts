/** Checks mutual exclusion, so that a broken lock or adapter cannot win a benchmark. */

/** The time from a grant to the call of `release`, in milliseconds on the host's clock. */
export interface CriticalSection {
  readonly name: string
  readonly grantedAt: number
  readonly endedAt: number
}

/** @throws Error if two critical sections of one name overlap. */
export function checkExclusion(library: string, sections: readonly CriticalSection[]): void {
  const heldUntil = new Map<string, number>()
  const sorted = sections.toSorted((a, b) => a.grantedAt - b.grantedAt)
  for (const { name, grantedAt, endedAt } of sorted) {
    const earlyMs = (heldUntil.get(name) ?? grantedAt) - grantedAt
    if (earlyMs > 0)
      throw new Error(
        `${library} granted '${name}' ${earlyMs.toFixed(3)} ms before its previous holder had finished. The measurement is invalid: check the library and its adapter.`,
      )
    heldUntil.set(name, endedAt)
  }
}
