/** Formats the results of the growth benchmark, and writes them into the documentation. */

import { writeFileSync } from 'node:fs'
import {
  formatHead,
  formatName,
  formatNumber,
  formatRow,
  formatSource,
  mergeResults,
  PERFORMANCE_PAGE,
  updatePage,
} from '../lib/page.ts'
import { TITLES } from '../lib/plot.ts'
import { type CostPart, DIMENSIONS, type Part, PARTS } from './dimensions.ts'
import { describePlot, drawGrowthPlot } from './plot.ts'
import type { CostPoint, GoodputPoint, GrowthResult } from './results.ts'
import { LOADS, OTHER_FLEETS, OTHER_FLEETS_LOAD, SCENARIOS, VARIANTS } from './scenarios.ts'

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
  updatePage('growth --write', () => formatGrowthSummary(results), PERFORMANCE_PAGE)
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
  return `${[formatHead(columns), ...rows].join('\n')}\n\n${definition} ${describeSource(results, 'growth', parts)}`
}

export function formatGrowthSection(results: readonly GrowthResult[], part: Part): string {
  const image = `![${describePlot(part)}](../../docs/images/growth-${part}.svg)`
  const source = describeSource(results, `growth ${part}`, [part])
  return [image, formatGrowthTable(results, part), source].join('\n\n')
}

export function formatGrowthTable(results: readonly GrowthResult[], part: Part): string {
  if (part !== 'goodput') return formatCostTable(results, part)
  const title = `Other fleets, at ${OTHER_FLEETS_LOAD} times the capacity, with the defaults and \`wait\`:`
  return [formatGoodputTable(results), title, formatOtherFleets(results)].join('\n\n')
}

/** Has a row for each variant on each server, and a column for each scenario. */
function formatGoodputTable(results: readonly GrowthResult[]): string {
  const rows = results.flatMap(({ group, goodput }) =>
    VARIANTS.flatMap(({ name }, index) => {
      const points = (goodput?.points ?? []).filter(({ variant }) => variant === name)
      if (!goodput || points.length === 0) return []
      const capacity = `capacity ${goodput.capacity.toFixed(0)}/s`
      const title = index === 0 ? `**${TITLES[group]}, ${name}**<br>${capacity}` : name
      const cells = SCENARIOS.map(({ layout, givesUpBy }) =>
        formatGoodputCell(
          points.filter((point) => point.layout === layout && point.givesUpBy === givesUpBy),
        ),
      )
      return formatRow([title, ...cells])
    }),
  )
  const columns = SCENARIOS.map(({ layout, givesUpBy }) => `${layout}, \`${givesUpBy}\``)
  return [formatHead(columns), ...rows].join('\n')
}

function formatOtherFleets(results: readonly GrowthResult[]): string {
  const rows = results.map(({ group, goodput }) => {
    const cells = OTHER_FLEETS.map((layout) => {
      const points = (goodput?.points ?? []).filter((point) => point.layout === layout)
      return formatGoodputCell(points, [OTHER_FLEETS_LOAD])
    })
    return formatRow([TITLES[group], ...cells])
  })
  return [formatHead([...OTHER_FLEETS]), ...rows].join('\n')
}

/** Shows the goodput at each load, and under it the worst share and wait of those loads. */
function formatGoodputCell(points: readonly GoodputPoint[], loads = LOADS): string {
  if (points.length === 0) return '–'
  const goodputs = loads.map((load) => {
    const point = points.find((each) => each.load === load)
    if (!point) return '–'
    return point.figures ? `${point.figures.goodputPercent}%` : '**no result**'
  })
  const figures = points.flatMap((point) => point.figures ?? [])
  const shares = figures.map(({ smallestSharePercent }) => smallestSharePercent)
  const waitsMs = figures.flatMap(({ waitMs }) => waitMs ?? [])
  const worst =
    waitsMs.length > 0
      ? `<br>share ${Math.min(...shares)}%, ${(Math.max(...waitsMs) / 1000).toFixed(2)} s`
      : ''
  const failures = (['failed', 'hung'] as const).map((kind) => {
    const count = figures.reduce((sum, each) => sum + each[kind], 0)
    return formatFailures(count, kind)
  })
  return goodputs.join(' / ') + worst + failures.join('')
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

function formatFailures(count: number, kind: 'failed' | 'hung' = 'failed'): string {
  return count > 0 ? `<br>**${count.toLocaleString('en')} ${kind}**` : ''
}

function describeSource(
  results: readonly GrowthResult[],
  args: string,
  parts: readonly Part[],
): string {
  const machines = results.flatMap((result) => parts.flatMap((part) => result[part]?.machine ?? []))
  return formatSource(args, machines)
}
