/** Draws one workload of the service benchmark: the p50 and the p99 against the load. */

import { type Axis, drawLinePlot, type Line } from '../lib/line-plot.ts'
import { TITLES } from '../lib/plot.ts'
import { isSaturated, PERFECT_LOCK, type Point, type ServiceResult, type Sweep } from './results.ts'
import { type Workload, WORKLOADS } from './workload.ts'

const STYLES = ['holdfast', 'peer', 'second-peer'] as const
const MIN_LATENCY_MS = 5

export function describePlot(workload: Workload, server = 'each server'): string {
  return `Median and 99th percentile of the latency by calls per second on ${WORKLOADS[workload].title}, for holdfast, other locks and a perfect FIFO lock on ${server}`
}

export function drawServicePlot(results: readonly ServiceResult[], workload: Workload): string {
  const { title, loads } = WORKLOADS[workload]
  const rows = results.map(({ group, sweeps }) => ({
    title: TITLES[group],
    lines: getLines(sweeps[workload]),
  }))
  const points = rows.flatMap(({ lines }) => lines.flatMap((line) => line.points))
  const maxMs = Math.max(1000, ...points.map(({ p99Ms }) => p99Ms))
  // All panels share one axis, so that servers can be compared.
  const latencyAxis: Axis = {
    ticks: [10, 100, 1000, 10_000].filter((ms) => ms <= maxMs),
    toFraction: (ms) => Math.log(ms / MIN_LATENCY_MS) / Math.log(maxMs / MIN_LATENCY_MS),
  }
  return drawLinePlot<Point>({
    description: describePlot(workload, rows.length === 1 ? rows[0]?.title : undefined),
    panels: [
      { title: 'Median latency, ms', read: ({ p50Ms }) => p50Ms },
      { title: 'p99 latency, ms', read: ({ p99Ms }) => p99Ms },
    ],
    rows,
    loadTitle: `calls per second on ${title}`,
    loadAxis: { ticks: loads, toFraction: (load) => load / Math.max(...loads) },
    getValueAxis: () => latencyAxis,
    hasFailed: isSaturated,
    failureNote: points.some(isSaturated)
      ? 'Saturated, so the load was not raised further. The latency axis is logarithmic, and lower is better.'
      : undefined,
  })
}

/** Draws the plot of docs/comparison.md: one name on Redis. */
export function drawRedisPlot(results: readonly ServiceResult[]): string {
  const redis = results.filter(({ group }) => group === 'redis')
  return drawServicePlot(redis, 'one-name')
}

function getLines({ libraries, perfect }: Sweep): Line<Point>[] {
  const measured = libraries.map(({ name, points }, index) => ({
    label: index === 0 ? 'holdfast' : name.replaceAll('`', ''),
    style: STYLES[index] ?? 'peer',
    points,
  }))
  return [...measured, { label: PERFECT_LOCK, style: 'model', points: perfect }]
}
