/** The scenarios of the goodput benchmark on simulated time, where the machine adds no noise. */

import { overload, type OverloadResult, WAIT_MS } from '../../test/harness/overload.ts'
import { formatHead, formatRow } from '../lib/page.ts'
import { LAYOUTS, LOADS, type Scenario, SCENARIOS } from './scenarios.ts'

export interface SimulatedPoint extends OverloadResult {
  /** What the replica with the fewest served calls got, relative to an equal share. */
  readonly smallestShare: number
}

/** Counts the served calls for ten waits, after the first five. */
export async function simulateGoodput(
  { layout, givesUpBy }: Scenario,
  load: number,
): Promise<SimulatedPoint> {
  const result = await overload((locks, options, work) => locks.run('a', options, work), {
    timesCapacity: load,
    givesUpBy,
    turns: LAYOUTS[layout].turns,
    warmUpMs: 5 * WAIT_MS,
    measuredMs: 10 * WAIT_MS,
  })
  const { servedCounts } = result
  const equalCount = servedCounts.reduce((sum, count) => sum + count) / servedCounts.length
  return { ...result, smallestShare: Math.min(...servedCounts) / equalCount }
}

export async function formatSimulatedGoodput(): Promise<string> {
  const rows = [formatHead(LOADS.map((load) => `${load} times the capacity`))]
  for (const scenario of SCENARIOS) {
    const cells = [`${scenario.layout}, \`${scenario.givesUpBy}\``]
    for (const load of LOADS) {
      const { goodputShare, smallestShare } = await simulateGoodput(scenario, load)
      cells.push(`${Math.round(100 * goodputShare)}%, share ${Math.round(100 * smallestShare)}%`)
    }
    rows.push(formatRow(cells))
  }
  return rows.join('\n')
}
