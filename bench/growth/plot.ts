/** Draws one part of the growth benchmark. */

import { type Axis, drawLinePlot, getLinearAxis, type Line } from '../lib/line-plot.ts'
import { TITLES } from '../lib/plot.ts'
import { type CostPart, DIMENSIONS, type Part } from './dimensions.ts'
import type { CostPoint, GoodputPoint, GrowthResult } from './results.ts'
import { LOADS, SCENARIOS, VARIANTS } from './scenarios.ts'

/** For the defaults and `maxWaiters`. redis-semaphore is only in the table. */
const GOODPUT_STYLES = ['holdfast', 'second-peer'] as const
const PERCENT_AXIS: Axis = { ticks: [0, 50, 100], toFraction: (percent) => percent / 125 }

/** The worst figures of all scenarios at one load. */
interface WorstCase {
  readonly load: number
  readonly goodputPercent: number
  readonly sharePercent: number
  readonly hasFailures: boolean
}

export function describePlot(part: Part): string {
  return part === 'goodput'
    ? 'Lowest goodput and smallest share of a replica by offered load, on each server'
    : `CPU time of each server and calls per second of one busy lock, by the number of ${DIMENSIONS[part].unit}`
}

export function drawGrowthPlot(results: readonly GrowthResult[], part: Part): string {
  return part === 'goodput' ? drawGoodputPlot(results) : drawCostPlot(results, part)
}

function drawGoodputPlot(results: readonly GrowthResult[]): string {
  const rows = results.map(({ group, goodput }) => ({
    title: TITLES[group],
    lines: GOODPUT_STYLES.flatMap((style, index) => {
      const { name, loads } = VARIANTS[index]!
      const points = (goodput?.points ?? []).filter(
        ({ variant, layout }) =>
          variant === name && SCENARIOS.some((each) => each.layout === layout),
      )
      if (points.length === 0) return []
      const worstCases = loads.map((load) => getWorstCase(points, load))
      return { label: name.replaceAll('`', ''), style, points: worstCases }
    }),
  }))
  const points = rows.flatMap(({ lines }) => lines.flatMap((line) => line.points))
  return drawLinePlot<WorstCase>({
    description: describePlot('goodput'),
    panels: [
      {
        title: 'Lowest goodput, % of the capacity',
        read: ({ goodputPercent }) => goodputPercent,
        axis: PERCENT_AXIS,
      },
      {
        title: 'Smallest share, % of an equal one',
        read: ({ sharePercent }) => sharePercent,
        axis: PERCENT_AXIS,
      },
    ],
    rows,
    loadTitle: 'offered load, in multiples of the capacity',
    loadAxis: getLogarithmicAxis(LOADS),
    getValueAxis: getLinearAxis,
    hasFailed: ({ hasFailures }) => hasFailures,
    failureNote: points.some(({ hasFailures }) => hasFailures)
      ? 'Calls hung, or failed for another reason than a busy lock. A run without a result is drawn as 0.'
      : undefined,
  })
}

function getWorstCase(points: readonly GoodputPoint[], load: number): WorstCase {
  const figures = points.filter((point) => point.load === load).map((point) => point.figures)
  return {
    load,
    goodputPercent: Math.min(...figures.map((each) => each?.goodputPercent ?? 0)),
    sharePercent: Math.min(...figures.map((each) => each?.smallestSharePercent ?? 0)),
    hasFailures: figures.some((each) => !each || each.failed + each.hung > 0),
  }
}

/** Draws holdfast on all servers in one row. The other libraries appear only in the table. */
function drawCostPlot(results: readonly GrowthResult[], part: CostPart): string {
  const { unit, sizes } = DIMENSIONS[part]
  const lines = results.map((result) => ({
    label: TITLES[result.group],
    style: result.group,
    points: result[part]?.series[0]?.points ?? [],
  }))
  return drawLinePlot<CostPoint>({
    description: describePlot(part),
    panels: [
      { title: 'Server CPU, % of a core', read: ({ cpuPercent }) => cpuPercent },
      { title: 'Calls per second', read: ({ callsPerSecond }) => callsPerSecond },
    ],
    rows: [{ title: 'holdfast on', lines }],
    loadTitle: unit,
    loadAxis: getLogarithmicAxis(sizes),
    getValueAxis: getLinearAxis,
    hasFailed,
    failureNote: explainFailures(lines),
  })
}

function getLogarithmicAxis(ticks: readonly number[]): Axis {
  const [min, max] = [Math.min(...ticks), Math.max(...ticks)]
  return { ticks, toFraction: (value) => Math.log(value / min) / Math.log(max / min) }
}

function hasFailed({ failed }: { readonly failed: number }): boolean {
  return failed > 0
}

function explainFailures(lines: readonly Line<{ readonly failed: number }>[]): string | undefined {
  return lines.some(({ points }) => points.some(hasFailed))
    ? 'Calls failed for another reason than a busy lock, or locks were lost.'
    : undefined
}
