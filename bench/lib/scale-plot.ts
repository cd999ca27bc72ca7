/** Draws the results of `npm run bench -- scale`: one row for each server, with two panels. */
import { THEME, TITLES } from './plot.ts'
import type { MeasuredPoint, ScaleResult, Series } from './scale.ts'
import { isMeasured } from './scale.ts'

/** The layout, in pixels. */
const WIDTH = 720
const HEADER_HEIGHT = 44
const ROW_HEIGHT = 172
const FOOTER_HEIGHT = 44
const PANEL = { width: 270, height: 104, top: 36 }

interface Metric {
  readonly title: string
  readonly left: number
  readonly read: (point: MeasuredPoint) => number
}

const METRICS: readonly Metric[] = [
  { title: 'Successful calls per second', left: 66, read: ({ throughput }) => throughput },
  { title: 'Peak memory, MB', left: 416, read: ({ peakMb }) => peakMb },
]

export function drawScalePlot(results: readonly ScaleResult[]): string {
  const loads = results.flatMap(({ holdfast }) => holdfast.points.map(({ load }) => load))
  const decades = Math.max(1, Math.ceil(Math.log10(Math.max(...loads))))
  const footerTop = HEADER_HEIGHT + ROW_HEIGHT * results.length
  const height = footerTop + FOOTER_HEIGHT
  const headings = METRICS.map(
    ({ title, left }) =>
      `<text class="heading" x="${left + PANEL.width / 2}" y="30">${title}</text>` +
      `<text class="axis" x="${left + PANEL.width / 2}" y="${footerTop + 6}">concurrent calls</text>`,
  )
  const rows = results.map(
    (result, index) =>
      `<g transform="translate(0 ${HEADER_HEIGHT + ROW_HEIGHT * index})">${drawRow(result, decades)}</g>`,
  )
  return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${height}" role="img" aria-labelledby="title" font-size="14">
<title id="title">Throughput and peak memory by the number of concurrent calls, for holdfast and one other library on each server</title>
<style>
${THEME}
  .holdfast { color: var(--holdfast) } .peer { color: var(--peer) } .peer polyline { stroke-dasharray: 5 4 }
  polyline { fill: none; stroke: currentColor; stroke-width: 2 } circle, .legend { fill: currentColor } .failed { fill: none; stroke: var(--bad); stroke-width: 2 }
</style>
<rect width="${WIDTH}" height="${height}" rx="8" fill="var(--paper)"/>
${headings.join('\n')}
${rows.join('\n')}
<circle class="failed" cx="24" cy="${footerTop + 26}" r="6"/><text class="note" x="38" y="${footerTop + 30}">Calls failed, or were cut off after a minute. A line ends where the next load could not finish: see the table.</text>
</svg>
`
}

function drawRow(result: ScaleResult, decades: number): string {
  const drawLegend = (kind: string, left: number, label: string): string =>
    `<g class="${kind}" transform="translate(${left} 0)"><polyline points="0,13 24,13"/><text class="legend" x="30" y="18">${label}</text></g>`
  return [
    `<text class="server" x="18" y="18">${TITLES[result.group]}</text>`,
    drawLegend('holdfast', 126, 'holdfast'),
    drawLegend('peer', 232, result.peer.library),
    ...METRICS.map((metric) => drawPanel(result, metric, decades)),
  ].join('\n')
}

/** The load axis is logarithmic. The value axis is linear from 0, so that a collapse is visible. */
function drawPanel({ holdfast, peer }: ScaleResult, metric: Metric, decades: number): string {
  const values = [...holdfast.points, ...peer.points].filter(isMeasured).map(metric.read)
  const maxValue = roundUp(Math.max(2, ...values))
  const toX = (load: number): number => Math.round((PANEL.width * Math.log10(load)) / decades)
  const toY = (value: number): number => Math.round(PANEL.height * (1 - value / maxValue))
  const gridLines = [0, maxValue / 2, maxValue].map(
    (value) =>
      `<path class="grid" d="M0 ${toY(value)}h${PANEL.width}"/>` +
      `<text class="value" x="-9" y="${toY(value) + 4}">${value.toLocaleString('en')}</text>`,
  )
  const loadLabels = Array.from({ length: decades + 1 }, (_, decade) => 10 ** decade).map(
    (load) =>
      `<text class="axis" x="${toX(load)}" y="${PANEL.height + 19}">${load.toLocaleString('en')}</text>`,
  )
  const drawSeries = (kind: string, series: Series): string => {
    const points = series.points.filter(isMeasured).map((point) => ({
      x: toX(point.load),
      y: toY(metric.read(point)),
      hasFailed: point.failed > 0 || point.status === 'cut off',
    }))
    const markers = points.map(
      ({ x, y, hasFailed }) =>
        `<circle cx="${x}" cy="${y}" r="3"/>` +
        (hasFailed ? `<circle class="failed" cx="${x}" cy="${y}" r="6"/>` : ''),
    )
    const line = `<polyline points="${points.map(({ x, y }) => `${x},${y}`).join(' ')}"/>`
    return `<g class="${kind}">${line}${markers.join('')}</g>`
  }
  const parts = [
    ...gridLines,
    ...loadLabels,
    drawSeries('peer', peer),
    drawSeries('holdfast', holdfast),
  ]
  return `<g transform="translate(${metric.left} ${PANEL.top})">${parts.join('')}</g>`
}

/** Rounds up to a number whose half is also a readable axis label. */
function roundUp(value: number): number {
  const magnitude = 10 ** Math.floor(Math.log10(value))
  const step = [1, 1.5, 2, 3, 4, 5, 6, 8].find((each) => each * magnitude >= value) ?? 10
  return step * magnitude
}
