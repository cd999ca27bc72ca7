/** Formats the results of the contention benchmark, and writes them into the documentation. */

import { writeHeadlines } from '../headline.ts'
import {
  formatCell,
  formatHead,
  formatName,
  formatNumber,
  formatRow,
  formatSource,
  mergeResults,
  updatePage,
} from '../lib/page.ts'
import { TITLES } from '../lib/plot.ts'
import { type ContentionResult, getMedians } from './results.ts'

/** The published results. They let a later run replace those of a single server. */
const RESULTS = new URL('../results/contention.json', import.meta.url)

export function formatContentionTable(results: readonly ContentionResult[]): string {
  const columns = results[0]!.holds.flatMap(({ holdMs }) => [
    `${holdMs} ms hold: locks/s`,
    'wait, ms: p50 / p99 / longest',
  ])
  const rows = results.flatMap(({ holds }) =>
    holds[0]!.libraries.map(({ name }, index) => {
      const cells = holds.flatMap(({ libraries }) => {
        const { rate, p50Ms, p99Ms, longestMs } = getMedians(libraries[index]!.rounds)
        return [
          formatCell(rate, index === 0 ? undefined : getMedians(libraries[0]!.rounds).rate),
          [p50Ms, p99Ms, longestMs].map(formatNumber).join(' / '),
        ]
      })
      return formatRow([formatName(name, index), ...cells])
    }),
  )
  return [formatHead(columns), ...rows].join('\n')
}

/** Replaces the published results of the measured servers, and regenerates the pages. */
export function writeContentionPage(measured: readonly ContentionResult[]): void {
  const results = mergeResults(RESULTS, measured)
  const byMethod = Map.groupBy(
    results,
    ({ holds, windowMs, machine }) =>
      `Medians of ${holds[0]!.libraries[0]!.rounds.length} rounds of ${windowMs / 1000} s. ${formatSource('contention', [machine])}`,
  )
  const methods = [...byMethod].map(
    ([method, servers]) => `- ${servers.map(({ group }) => TITLES[group]).join(', ')}: ${method}`,
  )
  const generated = [formatContentionTable(results), methods.join('\n')]
  updatePage('contention --write', () => generated.join('\n\n'))
  writeHeadlines()
}
