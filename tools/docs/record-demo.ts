/** Runs the demo, and draws its output as a picture whose lines light up at their recorded times. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'

/** The size of a character, and the margin of the picture, in pixels. */
const [CHAR_WIDTH, LINE_HEIGHT, MARGIN] = [8.4, 18, 24]
const WIDTH = 80 * CHAR_WIDTH + 2 * MARGIN

interface Line {
  readonly text: string
  readonly elapsedMs: number
}

export async function recordDemo(): Promise<string> {
  const demo = spawn(process.execPath, ['examples/demo/main.ts'], {
    env: { ...process.env, HOLDFAST_URL: undefined, NO_COLOR: undefined, FORCE_COLOR: '1' },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  const startedAt = Date.now()
  const lines: Line[] = [{ text: '$ npm run demo', elapsedMs: 0 }]
  createInterface(demo.stdout).on('line', (text) => {
    lines.push({ text, elapsedMs: Date.now() - startedAt })
  })
  const [code] = await once(demo, 'close')
  if (code !== 0) throw new Error(`the demo exited with ${code}`)
  // The last paragraph says what to try next, as the README itself does.
  const end = lines.findLastIndex(({ text }) => text === '')
  const height = end * LINE_HEIGHT + 2 * MARGIN
  return `<svg xmlns="http://www.w3.org/2000/svg" width="${WIDTH}" height="${height}" viewBox="0 0 ${WIDTH} ${height}" role="img">
<title>The four scenes of npm run demo</title>
<style>
  text { font: 14px ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace; fill: #d7dae0 } path { stroke: #3d434f }
  .c1 { font-weight: 700; fill: #fff } .c31 { fill: #ff7b72 } .c32 { fill: #7ee787 } .c33 { fill: #f0b45c } .c35 { fill: #d2a8ff } .c36 { fill: #56c2d9 } .c90 { fill: #8b93a1 }
  @media (prefers-reduced-motion: no-preference) { g { animation: print .2s backwards } } @keyframes print { from { opacity: .55 } }
</style>
<rect width="100%" height="100%" rx="8" fill="#16181d"/>
${lines.slice(0, end).map(drawLine).join('')}</svg>
`
}

/** Places each run of one ANSI style by its column, so that the lanes line up in every font. */
function drawLine({ text, elapsedMs }: Line, row: number): string {
  const top = MARGIN + row * LINE_HEIGHT
  let [column, texts, rules] = [0, '', '']
  for (const run of `0m${text}`.split('\u001B[')) {
    const [, style, indent = '', words = '', padding = ''] = /^(\d+)m( *)(.*?)( *)$/.exec(run) ?? []
    const x = Math.round(MARGIN + (column + indent.length) * CHAR_WIDTH)
    const escaped = words.replaceAll('&', '&amp;').replaceAll('<', '&lt;')
    if (words === '│') rules += `M${x + 4.5} ${top}v${LINE_HEIGHT}`
    else if (words) texts += `<text class="c${style}" x="${x}" y="${top + 14}">${escaped}</text>`
    column += indent.length + words.length + padding.length
  }
  const path = rules && `<path d="${rules}"/>`
  return texts && `${path}<g style="animation-delay:${elapsedMs}ms">${texts}</g>\n`
}
