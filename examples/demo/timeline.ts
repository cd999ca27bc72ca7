/** Prints the timeline in 80 columns, with a lane for each process. Only a terminal gets colors. */
import { styleText } from 'node:util'

const COLORS = { Alice: 'cyan', Bob: 'yellow', Carol: 'magenta' } as const
export type Name = keyof typeof COLORS
const NAMES = Object.keys(COLORS) as Name[]
const WIDTHS = { Alice: 21, Bob: 16, Carol: 16 }

// A reader such as `head` may close the pipe early. The demo then finishes without output.
process.stdout.on('error', () => {})

export function printScene(title: string): void {
  console.log(`\n${styleText('bold', title)}`)
  printRow('time', (name) => name, 'balance')
}

/** Returns a function that prints an event in a process's lane, and the balance after a write. */
export function createLane(name: Name, startedAt: number) {
  return (event: string, balance?: number): void => {
    const time = formatSeconds(Date.now() - startedAt)
    printRow(time, (lane) => (lane === name ? event : ''), String(balance ?? ''))
  }
}

export function printOutcome(color: 'red' | 'green', ...lines: string[]): void {
  for (const line of lines) console.log(`   ${styleText(color, line)}`)
}

export function formatSeconds(ms: number): string {
  return `${(ms / 1000).toFixed(2)}s`
}

function printRow(time: string, getCell: (name: Name) => string, balance: string): void {
  const lanes = NAMES.map((name) => styleText(COLORS[name], getCell(name).padEnd(WIDTHS[name])))
  const cells = [styleText('gray', time.padStart(8)), ...lanes, balance]
  console.log(cells.join(styleText('gray', ' │ ')).trimEnd())
}
