/** Formats the results of the growth benchmark, and writes them into the documentation. */
import { writeFileSync } from 'node:fs'
import {
  CAPACITY_PAGE,
  formatHead,
  formatName,
  formatNumber,
  formatRow,
  mergeResults,
  updatePage,
} from '../lib/page.ts'
import { TITLES } from '../lib/plot.ts'
import type { CostPart, Part } from './dimensions.ts'
import { DIMENSIONS, LOADS, PARTS } from './dimensions.ts'
import { describePlot, drawGrowthPlot } from './plot.ts'
import type { CostPoint, GrowthResult } from './results.ts'

const ROOT = new URL('../../', import.meta.url)
const DETAILS_PAGE = 'bench/growth/README.md'
/** A backend suits a size at which a busy lock keeps this much of its rate at the smallest size. */
const SUITABLE_PERCENT = 70

/** Replaces the published results of the measured parts, and regenerates plots and tables. */
export function writeGrowthPage(measured: readonly GrowthResult[]): void {
  const results = mergeResults(new URL('bench/results/growth.json', ROOT), measured)
  for (const part of PARTS) {
    writeFileSync(new URL(`docs/images/growth-${part}.svg`, ROOT), drawGrowthPlot(results, part))
    updatePage(`growth ${part} --write`, () => formatGrowthSection(results, part), DETAILS_PAGE)
  }
  updatePage('growth --write', () => formatGrowthSummary(results), CAPACITY_PAGE)
}

/** Returns the table of the largest size that each backend suits, with its definition. */
export function formatGrowthSummary(results: readonly GrowthResult[]): string {
  const parts = PARTS.filter((part) => part !== 'goodput')
  const columns = parts
    .map((part) => DIMENSIONS[part].unit)
    .map((unit) => `[${unit}](../${DETAILS_PAGE}#${unit.replace(' ', '-')})`)
  const rows = results.map((result) =>
    formatRow([
      TITLES[result.group],
      ...parts.map((part) => formatSuitableSize(result[part]?.series[0]?.points ?? [], part)),
    ]),
  )
  const definition = `Each cell is the largest measured size at which nothing failed, and a busy lock kept ${SUITABLE_PERCENT}% of its rate at the smallest size. A plus means that the benchmark goes no further.`
  return `${[formatHead(columns), ...rows].join('\n')}\n\n${definition} ${describeMachines(results)}`
}

export function formatGrowthSection(results: readonly GrowthResult[], part: Part): string {
  const image = `![${describePlot(part)}](../../docs/images/growth-${part}.svg)`
  return `${image}\n\n${formatGrowthTable(results, part)}`
}

export function formatGrowthTable(results: readonly GrowthResult[], part: Part): string {
  return part === 'goodput' ? formatGoodputTable(results) : formatCostTable(results, part)
}

/** Has a column for each server. The loads that a lock can serve appear only in the plot. */
function formatGoodputTable(results: readonly GrowthResult[]): string {
  const sweeps = results.flatMap(({ group, goodput }) => (goodput ? { group, ...goodput } : []))
  const names = new Set(sweeps.flatMap(({ series }) => series.map(({ name }) => name)))
  const rows = LOADS.filter((load) => load > 1).flatMap((load) =>
    [...names].flatMap((name) => {
      const points = sweeps.map(({ series }) =>
        series.find((each) => each.name === name)?.points.find((each) => each.load === load),
      )
      const cells = points.map((point) =>
        point ? `${point.goodputPercent}%${formatFailures(point.failed)}` : '–',
      )
      return points.some(Boolean)
        ? formatRow([`${load} times the capacity: ${name}`, ...cells])
        : []
    }),
  )
  return [
    formatHead(sweeps.map(({ group }) => TITLES[group])),
    formatRow(['capacity, calls/s', ...sweeps.map(({ capacity }) => capacity.toFixed(0))]),
    ...rows,
  ].join('\n')
}

function formatCostTable(results: readonly GrowthResult[], part: CostPart): string {
  const { sizes, unit } = DIMENSIONS[part]
  const rows = results.flatMap((result) =>
    (result[part]?.series ?? []).map(({ name, points }, index) => {
      const cells = sizes.map((size) => {
        const point = points.find(({ load }) => load === size)
        if (!point) return 'not reached'
        return `${point.cpuPercent}%, ${point.callsPerSecond}/s${formatFailures(point.failed)}`
      })
      return formatRow([formatName(name, index), ...cells])
    }),
  )
  return [formatHead(sizes.map((size) => `${formatNumber(size)} ${unit}`)), ...rows].join('\n')
}

function formatSuitableSize(points: readonly CostPoint[], part: CostPart): string {
  const minRate = ((points[0]?.callsPerSecond ?? 0) * SUITABLE_PERCENT) / 100
  const point = points.findLast(
    ({ callsPerSecond, failed }) => callsPerSecond >= minRate && failed === 0,
  )
  if (!point) return '–'
  return formatNumber(point.load) + (point.load === DIMENSIONS[part].sizes.at(-1) ? '+' : '')
}

function formatFailures(failed: number): string {
  return failed > 0 ? `<br>**${failed.toLocaleString('en')} failed**` : ''
}

function describeMachines(results: readonly GrowthResult[]): string {
  const machines = results.flatMap((result) => PARTS.flatMap((part) => result[part]?.machine ?? []))
  return `Measured with ${[...new Set(machines)].join(', and ')}, which the clients and the server share.`
}
