/** Draws lines against a load: one row for each server, with two panels. */

import type { Group } from './contestants/groups.ts'
import { THEME } from './plot.ts'

/** The layout, in pixels. */
const WIDTH = 720
const HEADER_HEIGHT = 44
const ROW_HEIGHT = 184
const FOOTER_HEIGHT = 44
const PANEL = { width: 270, height: 116, top: 36, lefts: [66, 416] }
const LEGEND = { left: 126, entryWidth: 48, letterWidth: 7 }

export interface Axis {
  readonly ticks: readonly number[]
  /** Returns the position of a value, from 0 to 1. */
  readonly toFraction: (value: number) => number
}

export interface Line<Point> {
  readonly label: string
  readonly style: 'holdfast' | 'peer' | 'second-peer' | 'model' | Group
  readonly points: readonly Point[]
}

export interface Panel<Point> {
  readonly title: string
  readonly read: (point: Point) => number
  /** An axis that all rows share, in place of `getValueAxis`. */
  readonly axis?: Axis
}

export interface LinePlot<Point> {
  readonly description: string
  readonly panels: readonly [Panel<Point>, Panel<Point>]
  /** The first line of a row is drawn on top. */
  readonly rows: readonly { readonly title: string; readonly lines: readonly Line<Point>[] }[]
  readonly loadTitle: string
  readonly loadAxis: Axis
  readonly getValueAxis: (values: readonly number[]) => Axis
  /** Whether a point gets a red ring, which `failureNote` explains. */
  readonly hasFailed: (point: Point) => boolean
  readonly failureNote: string | undefined
}

export function drawLinePlot<Point extends { readonly load: number }>(
  plot: LinePlot<Point>,
): string {
  const footerTop = HEADER_HEIGHT + ROW_HEIGHT * plot.rows.length
  const note = plot.failureNote
    ? `<circle class="failed" cx="24" cy="${footerTop + 26}" r="6"/><text class="note" x="38" y="${footerTop + 30}">${plot.failureNote}</text>`
    : ''
  const height = footerTop + (note ? FOOTER_HEIGHT : FOOTER_HEIGHT / 2)
  const headings = plot.panels.map(({ title }, index) => {
    const x = PANEL.lefts[index]! + PANEL.width / 2
    return `<text class="heading" x="${x}" y="30">${title}</text><text class="axis" x="${x}" y="${footerTop + 6}">${plot.loadTitle}</text>`
  })
  const rows = plot.rows.map(({ title, lines }, row) => {
    const panels = plot.panels.map((panel, index) =>
      move(PANEL.lefts[index]!, PANEL.top, drawPanel(plot, panel, lines)),
    )
    const parts = [
      `<text class="server" x="18" y="18">${title}</text>`,
      drawLegend(lines),
      ...panels,
    ]
    return move(0, HEADER_HEIGHT + ROW_HEIGHT * row, parts.join('\n'))
  })
  return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${height}" role="img" aria-labelledby="title" font-size="14">
<title id="title">${plot.description}</title>
<style>
${THEME}
  .holdfast { color: var(--holdfast) } .peer { color: var(--peer) } .second-peer { color: var(--second-peer) } .model { color: var(--quiet) }
  .peer polyline { stroke-dasharray: 5 4 } .second-peer polyline { stroke-dasharray: 2 3 } .model polyline { stroke-width: 1 } .model circle { display: none }
  .redis { color: var(--bad) } .etcd { color: var(--holdfast) } .postgres { color: var(--second-peer) } .mysql { color: var(--peer) } .mongodb { color: var(--quiet) }
  .postgres polyline { stroke-dasharray: 10 3 } .mysql polyline { stroke-dasharray: 5 4 } .mongodb polyline { stroke-dasharray: 2 3 }
  polyline { fill: none; stroke: currentColor; stroke-width: 2 } circle, .legend { fill: currentColor } .legend { font-size: 13px } .failed { fill: none; stroke: var(--bad); stroke-width: 2 }
</style>
<rect width="${WIDTH}" height="${height}" rx="8" fill="var(--paper)"/>
${headings.join('\n')}
${rows.join('\n')}
${note}
</svg>
`
}

/** Returns an axis that is linear from 0, so that a collapse is visible. */
export function getLinearAxis(values: readonly number[]): Axis {
  const max = roundUp(Math.max(2, ...values))
  return { ticks: [0, max / 2, max], toFraction: (value) => value / max }
}

/** Rounds up to a number whose half is also a readable axis label. */
function roundUp(value: number): number {
  const magnitude = 10 ** Math.floor(Math.log10(value))
  const step = [1, 1.5, 2, 3, 4, 5, 6, 8].find((each) => each * magnitude >= value) ?? 10
  return step * magnitude
}

function drawLegend(lines: readonly Line<unknown>[]): string {
  let { left } = LEGEND
  let legend = ''
  for (const { style, label } of lines) {
    const entry = `<g class="${style}"><polyline points="0,13 24,13"/><text class="legend" x="30" y="18">${label}</text></g>`
    legend += move(left, 0, entry)
    left += LEGEND.entryWidth + LEGEND.letterWidth * label.length
  }
  return legend
}

function drawPanel<Point extends { readonly load: number }>(
  { loadAxis, getValueAxis, hasFailed }: LinePlot<Point>,
  { read, axis }: Panel<Point>,
  lines: readonly Line<Point>[],
): string {
  const valueAxis = axis ?? getValueAxis(lines.flatMap(({ points }) => points.map(read)))
  const toX = (load: number): number => Math.round(PANEL.width * loadAxis.toFraction(load))
  const toY = (value: number): number =>
    Math.round(PANEL.height * (1 - valueAxis.toFraction(value)))
  const gridLines = valueAxis.ticks.map(
    (value) =>
      `<path class="grid" d="M0 ${toY(value)}h${PANEL.width}"/>` +
      `<text class="value" x="-9" y="${toY(value) + 4}">${value.toLocaleString('en')}</text>`,
  )
  const loadLabels = loadAxis.ticks.map(
    (load) =>
      `<text class="axis" x="${toX(load)}" y="${PANEL.height + 19}">${load.toLocaleString('en')}</text>`,
  )
  const drawnLines = lines.toReversed().map(({ style, points }) => {
    const path = points.map((point) => `${toX(point.load)},${toY(read(point))}`)
    const markers = points.map((point) => {
      const center = `cx="${toX(point.load)}" cy="${toY(read(point))}"`
      const ring = hasFailed(point) ? `<circle class="failed" ${center} r="6"/>` : ''
      return `<circle ${center} r="3"/>${ring}`
    })
    return `<g class="${style}"><polyline points="${path.join(' ')}"/>${markers.join('')}</g>`
  })
  return [...gridLines, ...loadLabels, ...drawnLines].join('')
}

function move(x: number, y: number, content: string): string {
  return `<g transform="translate(${x} ${y})">${content}</g>`
}
