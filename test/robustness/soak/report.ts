/** Formats the progress and the result of a soak test. */

import type { Series, SoakResult } from './result.ts'
import type { Comparison, Metric, Readings } from './verdict.ts'

const LABELS: Readonly<Record<Metric, string>> = {
  heapBytes: 'heap',
  rssBytes: 'RSS',
  fileDescriptors: 'fds',
  timers: 'timers',
  timerQueueEntries: 'queued timers',
  connections: 'connections',
  keys: 'keys',
  expiringKeys: 'expiring keys',
  channels: 'channels',
  leases: 'leases',
  watchers: 'watchers',
}

function formatValue(metric: Metric, value: number): string {
  return metric.endsWith('Bytes') ? `${(value / 2 ** 20).toFixed(2)} MiB` : String(value)
}

/** Formats sets of readings as one line. The values of a metric are separated by slashes. */
function formatReadings(all: readonly (Readings | undefined)[]): string {
  return (Object.keys(LABELS) as Metric[])
    .flatMap((metric) => {
      const values = all.flatMap((readings) => readings?.[metric] ?? [])
      if (values.length === 0) return []
      return `${LABELS[metric]} ${values.map((value) => formatValue(metric, value)).join('/')}`
    })
    .join(', ')
    .replaceAll(' MiB/', '/')
}

export function formatProgress(series: readonly Series[]): string {
  return formatReadings(series.map(({ samples }) => samples.at(-1)?.readings))
}

export function formatGrowth({ metric, baseline, end, tolerance, lockCount }: Comparison): string {
  const format = (value: number): string => formatValue(metric, value)
  const perLock = metric.endsWith('Bytes')
    ? ` (${Math.round((end - baseline) / lockCount)} bytes per lock)`
    : ''
  return `${LABELS[metric]} grew from ${format(baseline)} to ${format(end)}${perLock}; the tolerance is ${format(tolerance)}`
}

export function formatResult({
  backend,
  outcome,
  failures,
  series,
  afterClose,
}: SoakResult): string {
  const formatRow = (source: string, metric: string, numbers: string[], status: string): string =>
    `  ${source.padEnd(21)}${metric.padEnd(14)}${numbers.map((cell) => cell.padStart(12)).join('')}  ${status}`.trimEnd()
  const rows = series.flatMap(({ source, comparisons }) =>
    comparisons.map(({ metric, baseline, end, tolerance, status }) =>
      formatRow(
        source,
        LABELS[metric],
        [baseline, end, tolerance].map((value) => formatValue(metric, value)),
        status === 'skipped' ? 'skipped: the run is too short' : status,
      ),
    ),
  )
  const lines = [`${backend}: ${outcome}`]
  if (rows.length > 0) lines.push(formatRow('', '', ['baseline', 'end', 'tolerance'], ''), ...rows)
  if (afterClose) lines.push(`  after close(): ${formatReadings([afterClose])}`)
  return [...lines, ...failures.map((failure) => `  FAILED: ${failure}`)].join('\n')
}
