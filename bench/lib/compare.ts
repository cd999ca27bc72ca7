/** Measures contestants in turns, and shows their medians as a table. */

import { formatCell, formatHead, formatName, formatRow } from './page.ts'
import { runRounds, type Schedule } from './rounds.ts'
import { median } from './statistics.ts'

/**
 * Returns one table row of medians for each contestant. Each measure returns the values of some of
 * the columns, with `NaN` for an empty cell.
 */
export async function compare(schedule: Schedule<readonly number[]>): Promise<string[]> {
  const medians = (await runRounds(schedule)).map((measures) =>
    measures.flatMap((rounds) =>
      rounds[0]!.map((_, column) => median(rounds.map((values) => values[column]!))),
    ),
  )
  return schedule.names.map((name, index) => {
    const cells = medians[index]!.map((value, column) =>
      formatCell(value, index === 0 ? undefined : medians[0]![column]),
    )
    return formatRow([formatName(name, index), ...cells])
  })
}

export function printTable(columns: readonly string[], rows: readonly string[]): void {
  console.log([formatHead(columns), ...rows, ''].join('\n'))
}
