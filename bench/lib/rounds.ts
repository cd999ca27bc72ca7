/** Lets contestants take turns, so that a slow phase of the machine affects all of them. */

import { setTimeout as sleep } from 'node:timers/promises'

/** The timeout of one measurement. */
const LIMIT_MS = 120_000

export interface Schedule<T> {
  readonly title: string
  readonly names: readonly string[]
  /** Each measures one contestant once. */
  readonly measures: readonly ((name: string) => Promise<T>)[]
  readonly rounds: number
  readonly beforeRound?: () => Promise<void>
}

/** Returns the results by contestant, measure and round. Another contestant starts each round. */
export async function runRounds<T>(schedule: Schedule<T>): Promise<T[][][]> {
  const { title, names, measures, rounds, beforeRound } = schedule
  const results = names.map(() => measures.map((): T[] => []))
  for (let round = 0; round < rounds; round += 1) {
    console.error(`${title}: round ${round + 1} of ${rounds}`)
    await beforeRound?.()
    for (const [measureIndex, measure] of measures.entries())
      for (let turn = 0; turn < names.length; turn += 1) {
        const index = (round + turn) % names.length
        results[index]![measureIndex]!.push(await bounded(measure(names[index]!)))
      }
  }
  return results
}

export function bounded<T>(work: Promise<T>, limitMs = LIMIT_MS): Promise<T> {
  const late = sleep(limitMs, undefined, { ref: false }).then(() => {
    throw new Error(`a measurement took more than ${limitMs / 1000} s`)
  })
  return Promise.race([work, late])
}
