/** Formats the results of `npm run bench -- scale`, and writes them into the documentation. */

import { writeFileSync } from 'node:fs'
import { formatSource, mergeResults, updatePage } from '../lib/page.ts'
import { isMeasured, type Point, type ScaleResult, type Series } from './measure.ts'
import { drawScalePlot } from './plot.ts'

const PLOT = new URL('../../docs/images/scale.svg', import.meta.url)
/** The published results. They let a later run replace those of a single server. */
const RESULTS = new URL('../results/scale.json', import.meta.url)

export function formatScaleTable(results: readonly ScaleResult[]): string {
  const allLoads = results.flatMap(({ holdfast }) => holdfast.points.map(({ load }) => load))
  const loads = [...new Set(allLoads)].sort((a, b) => a - b)
  const formatSeries = (title: string, series: Series): string => {
    const cells = loads.map((load) => formatPoint(series.points.find((each) => each.load === load)))
    return `| ${[title, ...cells].join(' | ')} |`
  }
  return [
    `| concurrent calls | ${loads.map((load) => load.toLocaleString('en')).join(' | ')} |`,
    `|---|${'---:|'.repeat(loads.length)}`,
    ...results.flatMap(({ holdfast, peer }) => [
      formatSeries(`**\`${holdfast.library}\`**`, holdfast),
      formatSeries(peer.library, peer),
    ]),
  ].join('\n')
}

/** Replaces the published results of the measured servers, and regenerates the plot and table. */
export function writeScalePage(measured: readonly ScaleResult[]): void {
  const results = mergeResults(RESULTS, measured)
  const machines = results.map(({ machine }) => machine)
  const generated = [
    '![Throughput and peak memory by the number of concurrent calls, for holdfast and one other library on each server](../docs/images/scale.svg)',
    `Successful calls per second, and peak memory. ${formatSource('scale', machines)}`,
    formatScaleTable(results),
  ].join('\n\n')
  writeFileSync(PLOT, drawScalePlot(results))
  updatePage('scale --write', () => generated)
}

function formatPoint(point: Point | undefined): string {
  if (point === undefined) return ''
  if (!isMeasured(point)) return point.status
  return [
    `${point.throughput.toLocaleString('en', { maximumSignificantDigits: 3 })}/s`,
    `${point.peakMb.toLocaleString('en')} MB`,
    ...(point.failed > 0 ? [`**${point.failed.toLocaleString('en')} failed**`] : []),
    ...(point.status === 'cut off' ? ['**cut off**'] : []),
  ].join('<br>')
}
