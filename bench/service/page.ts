/** Formats the results of the service benchmark, and writes them into the documentation. */

import { writeFileSync } from 'node:fs'
import type { Group } from '../lib/contestants/groups.ts'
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
import { describePlot, drawRedisPlot, drawServicePlot } from './plot.ts'
import {
  findSustained,
  isSaturated,
  PERFECT_LOCK,
  type Point,
  type Series,
  type ServiceResult,
  SUSTAINED_P99_MS,
} from './results.ts'
import { type Workload, WORKLOADS } from './workload.ts'

const ROOT = new URL('../../', import.meta.url)
const OWN_LOCKS: Partial<Record<Group, string>> = {
  postgres: '`pg_advisory_lock`',
  mysql: '`GET_LOCK`',
}
const workloads = Object.keys(WORKLOADS) as Workload[]

/** Returns a section with a plot and a table for each workload. */
export function formatServiceSections(results: readonly ServiceResult[]): string {
  const sections = workloads.flatMap((workload) => [
    `### Calls on ${WORKLOADS[workload].title}`,
    `![${describePlot(workload)}](../docs/images/service-${workload}.svg)`,
    'The p50 / p99 of a call, in ms:',
    formatTable(results, workload),
    describeSamples(results, workload),
  ])
  return sections.join('\n\n')
}

/** Returns the table of the loads that one name sustains, with its definition. */
export function formatSustainedLoads(results: readonly ServiceResult[]): string {
  const rows = results.map(({ group, sweeps }) => {
    const { libraries } = sweeps['one-name']
    const holdfast = libraries[0]!
    const own = libraries.find(({ name }) => name === OWN_LOCKS[group])
    return formatRow([
      TITLES[group],
      formatSustained(holdfast),
      formatPoint(findSustained(holdfast.points)),
      own ? `${own.name}: ${formatSustained(own)}` : '–',
    ])
  })
  const columns = [
    'calls per second that one name sustains',
    'p50 / p99 at that load, ms',
    "the database's own lock sustains",
  ]
  const definition = `A lock *sustains* a load if every call succeeds, and 99% of them take at most ${SUSTAINED_P99_MS} ms, including the wait and the work. The table shows the highest such load among ${WORKLOADS['one-name'].loads.join(', ')} calls per second.`
  const table = [formatHead(columns), ...rows].join('\n')
  const machines = results.map(({ machine }) => machine)
  return `${table}\n\n${definition} ${formatSource('service', machines)}`
}

/** Replaces the published results of the measured servers, and regenerates plots and tables. */
export function writeServicePages(measured: readonly ServiceResult[]): void {
  const results = mergeResults(new URL('bench/results/service.json', ROOT), measured)
  for (const workload of workloads) {
    const file = new URL(`docs/images/service-${workload}.svg`, ROOT)
    writeFileSync(file, drawServicePlot(results, workload))
  }
  writeFileSync(new URL('docs/images/service-redis.svg', ROOT), drawRedisPlot(results))
  updatePage('service --write', () => formatServiceSections(results))
  updatePage('service --write', () => formatSustainedLoads(results), PERFORMANCE_PAGE)
}

function formatTable(results: readonly ServiceResult[], workload: Workload): string {
  const { loads } = WORKLOADS[workload]
  const formatSeries = (label: string, points: readonly Point[]): string =>
    formatRow([
      label,
      ...loads.map((load) => formatPoint(points.find((each) => each.load === load))),
    ])
  const sweeps = results.map((result) => result.sweeps[workload])
  // Servers that got the same arrivals share the row of the perfect lock.
  const byArrivals = Map.groupBy(results, (result) =>
    formatSeries('', result.sweeps[workload].perfect),
  )
  const perfectRows = [...byArrivals.values()].map((same) => {
    const servers = same.map(({ group }) => TITLES[group]).join(', ')
    const label = `*${PERFECT_LOCK}*${byArrivals.size > 1 ? `<br>for ${servers}` : ''}`
    return formatSeries(label, same[0]!.sweeps[workload].perfect)
  })
  const rows = sweeps.flatMap(({ libraries }) =>
    libraries.map(({ name, points }, index) => formatSeries(formatName(name, index), points)),
  )
  return [formatHead(loads.map((load) => `${load} calls/s`)), ...perfectRows, ...rows].join('\n')
}

function formatPoint(point: Point | undefined): string {
  if (!point) return '–'
  const bound = point.unfinished > 0 ? '≥' : ''
  const cell = [point.p50Ms, point.p99Ms]
    .map((ms) => bound + formatNumber(Math.round(ms)))
    .join(' / ')
  return isSaturated(point) ? `${cell}<br>**saturated**` : cell
}

/** The highest load on one name that a library sustains, in calls per second. */
function formatSustained({ points }: Series): string {
  const { loads } = WORKLOADS['one-name']
  const load = findSustained(points)?.load
  if (load === undefined) return `under ${loads[0]}`
  return load === loads.at(-1) ? `${load} or more` : String(load)
}

/** Names the servers only if they were not all measured in the same way. */
function describeSamples(results: readonly ServiceResult[], workload: Workload): string {
  const methods = results.map(({ sweeps, rounds, windowMs, machine }) => {
    const sizes = sweeps[workload].perfect.map(({ calls }) => calls.toLocaleString('en'))
    const seconds = (windowMs * WORKLOADS[workload].windowShare) / 1000
    return `Each load ran ${rounds === 1 ? 'once' : `${rounds} times`} for ${seconds} s, which gives samples of ${sizes[0]} to ${sizes.at(-1)} calls. ${formatSource('service', [machine])}`
  })
  if (new Set(methods).size === 1) return methods[0]!
  const byMethod = Map.groupBy(results, (_, index) => methods[index]!)
  return [...byMethod]
    .map(([method, same]) => `- ${same.map(({ group }) => TITLES[group]).join(', ')}: ${method}`)
    .join('\n')
}
