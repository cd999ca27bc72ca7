/**
 * `npm run generate screens`: types commands into real terminals (tmux), and saves the screens as pictures
 * for the documents.
 */

import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

const BIN = resolve('bin/holdfast.cjs')
const OUTPUT_DIR = 'docs/images'
/** The size of a character, and the margin of the picture, in pixels. */
const [CHAR_WIDTH, LINE_HEIGHT, MARGIN] = [8.4, 19, 14]
const [BACKGROUND, FOREGROUND, MUTED] = ['#16181d', '#d7dae0', '#8b93a1']

const home = mkdtempSync(join(tmpdir(), 'holdfast-screens-'))
const sockets: string[] = []

class Screen {
  readonly columns: number
  readonly #socket: string

  constructor(columns: number, rows: number) {
    this.columns = columns
    this.#socket = join(home, `tmux-${sockets.length}`)
    sockets.push(this.#socket)
    const shell = `PS1='$ ' ENV= HOLDFAST_URL=file:${home}/store sh -i`
    this.#tmux(
      '-f',
      '/dev/null',
      'new-session',
      '-d',
      '-x',
      String(columns),
      '-y',
      String(rows),
      shell,
    )
    this.type(`cd ${home}; holdfast() { ${process.execPath} ${BIN} "$@"; }; clear`)
    // The shell would clear what is typed too early.
    execFileSync('sleep', ['1'])
  }

  type(line: string): void {
    this.#tmux('send-keys', '-l', line)
    this.#tmux('send-keys', 'Enter')
  }

  get lines(): string[] {
    return this.#tmux('capture-pane', '-p').trimEnd().split('\n')
  }

  async waitForScreen(pattern: RegExp): Promise<void> {
    for (let tries = 0; !pattern.test(this.lines.join('\n')); tries += 1) {
      if (tries > 200)
        throw new Error(`the terminal does not show ${String(pattern)}: ${this.lines.join('\n')}`)
      await sleep(50)
    }
  }

  #tmux(...args: string[]): string {
    return execFileSync('tmux', ['-S', this.#socket, ...args], { encoding: 'utf8' })
  }
}

/** Draws several terminals below each other. */
function writeSvg(name: string, title: string, screens: readonly Screen[]): void {
  const columns = Math.max(...screens.map((screen) => screen.columns))
  const lines = screens.flatMap((screen, index) => [
    ...(index === 0 ? [] : [undefined]),
    ...screen.lines,
  ])
  const width = Math.ceil(columns * CHAR_WIDTH + 2 * MARGIN)
  const height = lines.length * LINE_HEIGHT + 2 * MARGIN
  const body = lines.map((line, index) => {
    const y = MARGIN + index * LINE_HEIGHT
    if (line === undefined)
      return `<line x1="0" x2="${width}" y1="${y + LINE_HEIGHT / 2}" y2="${y + LINE_HEIGHT / 2}" stroke="${MUTED}"/>`
    const length = line.length === 0 ? '' : ` textLength="${(line.length * CHAR_WIDTH).toFixed(1)}"`
    const color = line.startsWith('$ ') ? FOREGROUND : MUTED
    return `<text x="${MARGIN}" y="${y + 14}" fill="${color}"${length} xml:space="preserve">${escapeXml(line)}</text>`
  })
  const svg = `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}" viewBox="0 0 ${width} ${height}" role="img">
<title>${escapeXml(title)}</title>
<rect width="100%" height="100%" rx="8" fill="${BACKGROUND}"/>
<g font-family="ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace" font-size="14">
${body.join('\n')}
</g>
</svg>
`
  writeFileSync(join(OUTPUT_DIR, `${name}.svg`), svg)
  console.log(`wrote ${OUTPUT_DIR}/${name}.svg`)
}

function escapeXml(text: string): string {
  return text.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll('>', '&gt;')
}

async function captureWaiting(): Promise<void> {
  const [first, second] = [new Screen(115, 6), new Screen(115, 6)]
  first.type('holdfast run demo --label "the nightly report" -- sleep 20')
  await sleep(3000)
  second.type('holdfast run demo -- echo "my turn"')
  await second.waitForScreen(/waiting for demo.*held [3-9]s/)
  writeSvg('waiting', 'Two terminals: one waits for the other', [first, second])
}

async function captureTimeout(): Promise<void> {
  const screen = new Screen(110, 10)
  screen.type('holdfast run demo --wait 2 -- echo "my turn"')
  await screen.waitForScreen(/release +holdfast/)
  writeSvg('gave-up', 'Giving up, with the holder and what to type', [screen])
}

async function captureInspection(): Promise<void> {
  const [holder, screen] = [new Screen(80, 6), new Screen(100, 30)]
  holder.type(
    'holdfast run paid-api --permits 2/3 -- sleep 30 & holdfast run deploy/api --label v2.4.1 -- sleep 30',
  )
  await sleep(2500)
  for (const args of ['ls', 'show deploy/api', 'doctor']) {
    screen.type(`holdfast ${args}`)
    await sleep(1500)
  }
  await screen.waitForScreen(/file: safe/)
  writeSvg('look', 'ls, show and doctor', [screen])
}

try {
  mkdirSync(OUTPUT_DIR, { recursive: true })
  await captureWaiting()
  await captureTimeout()
  await captureInspection()
} finally {
  for (const socket of sockets) execFileSync('tmux', ['-S', socket, 'kill-server'])
  rmSync(home, { recursive: true, force: true })
}
