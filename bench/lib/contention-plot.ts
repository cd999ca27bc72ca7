/** Draws the contention benchmark: one line for each server, hold and library, in two panels. */
import type { ContentionResult, Hold } from './contention-result.ts'
import { getMedians } from './contention-result.ts'
import { formatNumber } from './page.ts'
import { THEME, TITLES } from './plot.ts'

export const DESCRIPTION =
  'Locks per second and waiting times of callers that loop on one lock, by server, hold and library'

/** The layout, in pixels. */
const WIDTH = 720
const HEADER_HEIGHT = 62
const TITLE_HEIGHT = 32
const LINE_HEIGHT = 17
const HOLD_GAP = 10
const FOOTER_HEIGHT = 52
const RATE = { left: 236, width: 130 }
const WAIT = { left: 432, width: 264 }

/** The left end of the logarithmic wait axis. Its right end is the length of the window. */
const MIN_WAIT_MS = 0.05
const WAIT_TICKS_MS = [0.1, 1, 10, 100, 1000]

const MARKERS = {
  p50: (x: number) => `<circle class="median" cx="${x}" r="3.5"/>`,
  p99: (x: number) => `<circle cx="${x}" r="4.5"/>`,
  longest: (x: number) => `<path class="mark" d="M${x} -7v14"/>`,
}

export function drawContentionPlot(results: readonly ContentionResult[]): string {
  const maxWaitMs = Math.max(...results.map(({ windowMs }) => windowMs))
  const toX = (ms: number): number => {
    const fraction = Math.log(ms / MIN_WAIT_MS) / Math.log(maxWaitMs / MIN_WAIT_MS)
    return WAIT.left + Math.round(WAIT.width * Math.max(0, fraction))
  }
  const parts: string[] = []
  let top = HEADER_HEIGHT
  for (const { group, holds } of results) {
    const ticks = WAIT_TICKS_MS.filter((ms) => ms < maxWaitMs)
    const labels = ticks.map((ms) => `<text class="axis" x="${toX(ms)}">${formatNumber(ms)}</text>`)
    const title = `<text class="server" x="18">${TITLES[group]}</text>`
    parts.push(moveDown(top + TITLE_HEIGHT - 8, [title, ...labels]))
    top += TITLE_HEIGHT
    for (const hold of holds) {
      const height = hold.libraries.length * LINE_HEIGHT + HOLD_GAP
      const grid = ticks.map((ms) => `M${toX(ms)} 0v${height}`).join('')
      const frame = [
        `<path class="grid" d="M18 0H${toX(maxWaitMs)}${grid}"/>`,
        `<path class="end" d="M${toX(maxWaitMs)} 0v${height}"/>`,
      ]
      parts.push(moveDown(top, [...frame, ...drawHold(hold, toX)]))
      top += height
    }
  }
  const legend = Object.entries(MARKERS).map(([label, draw], index) => {
    const x = WAIT.left + 44 + 62 * index
    return `${draw(x)}<text class="note" x="${x + 9}" y="4">${label}</text>`
  })
  return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${top + FOOTER_HEIGHT}" role="img" aria-labelledby="title" font-size="14">
<title id="title">${DESCRIPTION}</title>
<style>
${THEME}
  g { color: var(--quiet) } .holdfast { color: var(--holdfast) } .peer { color: var(--peer) } .holdfast text { font-weight: 700 }
  .label { font-size: 12px } .name { text-anchor: end } circle, .bar { fill: currentColor } .end { stroke: var(--quiet); stroke-dasharray: 3 3 }
  .mark, .median { stroke: currentColor; stroke-width: 1.5 } .median { fill: var(--paper) }
</style>
<rect width="${WIDTH}" height="${top + FOOTER_HEIGHT}" rx="8" fill="var(--paper)"/>
<text class="heading" x="${RATE.left + RATE.width / 2}" y="30">Locks per second</text>
<text class="axis" x="${RATE.left + RATE.width / 2}" y="52">more is better</text>
<text class="heading" x="${WAIT.left + WAIT.width / 2}" y="30">Wait in ms, less is better</text>
${moveDown(48, legend)}
${parts.join('\n')}
<text class="note" x="18" y="${top + 20}">Each group of bars has its own scale. The wait axis is logarithmic, and ends at the length of a round, ${maxWaitMs / 1000} s.</text>
<text class="note" x="18" y="${top + 37}">If a caller never got the lock in a round, the longest wait is on the dashed line.</text>
</svg>
`
}

function drawHold({ holdMs, libraries }: Hold, toX: (ms: number) => number): string[] {
  const maxRate = Math.max(...libraries.map(({ rounds }) => getMedians(rounds).rate))
  return libraries.map(({ name, rounds }, index) => {
    const { rate, p50Ms, p99Ms, longestMs } = getMedians(rounds)
    const barWidth = Math.round((RATE.width * rate) / maxRate)
    const label = index === 0 ? 'holdfast' : name.replaceAll('`', '')
    return moveDown(HOLD_GAP / 2 + LINE_HEIGHT * index + 8, [
      index === 0 ? `<text class="note" x="18" y="4">${holdMs} ms hold</text>` : '',
      `<g class="${index === 0 ? 'holdfast' : 'peer'}">`,
      `<text class="label name" x="${RATE.left - 8}" y="4">${label}</text>`,
      `<rect class="bar" x="${RATE.left}" y="-5" width="${barWidth}" height="10"/>`,
      `<text class="label" x="${RATE.left + barWidth + 6}" y="4">${formatNumber(rate)}</text>`,
      `<path class="mark" d="M${toX(p50Ms)} 0H${toX(longestMs)}"/>`,
      MARKERS.p50(toX(p50Ms)),
      MARKERS.p99(toX(p99Ms)),
      MARKERS.longest(toX(longestMs)),
      '</g>',
    ])
  })
}

function moveDown(y: number, elements: readonly string[]): string {
  return `<g transform="translate(0 ${y})">${elements.join('')}</g>`
}
