/** Draws one part of the growth benchmark. */
import type { Axis, Line } from '../lib/line-plot.ts'
import { drawLinePlot, getLinearAxis } from '../lib/line-plot.ts'
import { TITLES } from '../lib/plot.ts'
import type { CostPart, Part } from './dimensions.ts'
import { DIMENSIONS, LOADS } from './dimensions.ts'
import type { CostPoint, GoodputPoint, GrowthResult } from './results.ts'

/** For `wait`, `maxWaiters` and the other library. */
const GOODPUT_STYLES = ['holdfast', 'second-peer', 'peer'] as const

export function describePlot(part: Part): string {
  return part === 'goodput'
    ? 'Goodput and median wait by offered load, with and without maxWaiters, on each server'
    : `CPU time of each server and calls per second of one busy lock, by the number of ${DIMENSIONS[part].unit}`
}

export function drawGrowthPlot(results: readonly GrowthResult[], part: Part): string {
  return part === 'goodput' ? drawGoodputPlot(results) : drawCostPlot(results, part)
}

function drawGoodputPlot(results: readonly GrowthResult[]): string {
  const rows = results.map(({ group, goodput }) => ({
    title: TITLES[group],
    lines: (goodput?.series ?? [])
      .filter(({ points }) => points.length > 1)
      .map(({ name, points }, index) => ({
        label: name.replaceAll('`', ''),
        style: GOODPUT_STYLES[index] ?? 'peer',
        points,
      })),
  }))
  return drawLinePlot<GoodputPoint>({
    description: describePlot('goodput'),
    panels: [
      {
        title: 'Goodput, % of the capacity',
        read: ({ goodputPercent }) => goodputPercent,
        axis: { ticks: [0, 50, 100], toFraction: (percent) => percent / 140 },
      },
      {
        title: 'Median wait of a served call, ms',
        read: ({ waitMs }) => waitMs,
        axis: { ticks: [0, 1000, 2000], toFraction: (ms) => ms / 2500 },
      },
    ],
    rows,
    loadTitle: 'offered load, in multiples of the capacity',
    loadAxis: getLogarithmicAxis(LOADS),
    getValueAxis: getLinearAxis,
    hasFailed,
    failureNote: explainFailures(rows.flatMap(({ lines }) => lines)),
  })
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
