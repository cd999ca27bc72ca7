/** Draws the results of `npm run compare` for the fault that pauses the holder. */
import type { Round } from './cell.ts'

/**
 * The rows: each library in its default usage, then those that are safe only with manual renewal.
 */
const ROWS: readonly (readonly [lock: string, name: string, how: string])[] = [
  ['holdfast redis:', 'holdfast', 'Redis'],
  ['holdfast postgres:', 'holdfast', 'PostgreSQL'],
  ['redlock5 using', 'redlock 5', 'using()'],
  ['redis-semaphore Mutex', 'redis-semaphore', 'Mutex'],
  ['redlock-universal createLock', 'redlock-universal', ''],
  ['proper-lockfile lock', 'proper-lockfile', 'files'],
  ['etcd3 lock', 'etcd3', 'etcd'],
  ['redlock5 extend', 'redlock 5', 'extend()'],
  ['@verrou/core extend', 'verrou', 'extend()'],
  ['pg pg_advisory_lock', 'pg_advisory_lock', ''],
  ['mysql2 GET_LOCK', 'GET_LOCK', 'MariaDB'],
]

/** The time axis in seconds. A is paused at 0. */
const [START, WAKES, END] = [-1.5, 7.5, 10.5]
/** The tracks in pixels. */
const [LEFT, WIDTH] = [208, 352]

/** In pixels. `right` and `down` offset the bars, and `result` positions the verdict. */
interface Layout {
  readonly width: number
  readonly row: number
  readonly right: number
  readonly down: number
  readonly result: string
  readonly head: readonly string[]
  readonly key: readonly string[]
}

export const WIDE: Layout = {
  width: 760,
  row: 30,
  right: 0,
  down: 0,
  result: 'x="576"',
  head: ['The holder is paused for longer than its lease, and then resumes.'],
  key: [
    'A writes even though B has the lock: data is lost. Measured with 5 s leases: npm run compare',
  ],
}
/** The narrow layout. Bars go below their labels, so that the text stays readable. */
export const PHONE: Layout = {
  width: 388,
  row: 49,
  right: -190,
  down: 20,
  result: 'x="370" text-anchor="end"',
  head: ['The holder is paused for longer', 'than its lease, and then resumes.'],
  key: [
    'A writes even though B has the lock:',
    'data is lost. Measured with 5 s leases:',
    'npm run compare',
  ],
}

const x = (at: number): number => Math.round(LEFT + (WIDTH * (at - START)) / (END - START))

function bar(kind: string, from: number, to: number, text = ''): string {
  const label =
    text === '' ? '' : `<text class="on-${kind}" x="${x(from) + 7}" y="14">${text}</text>`
  return `<rect class="${kind}" x="${x(from)}" width="${x(to) - x(from)}" height="19" rx="2"/>${label}`
}

/** Returns one lock's bars and its verdict. */
function trackOf(
  rounds: readonly Round[],
): readonly [drawing: string, kind: 'good' | 'bad' | 'slow', text: string] {
  const late = rounds.filter(({ overlapMs }) => overlapMs > 0)
  const begins = Math.max(...rounds.map(({ idleMs }) => idleMs)) / 1000
  const frozen = `<rect class="frozen" x="${x(0)}" y="13" width="${x(WAKES) - x(0)}" height="6"/>`
  if (late.length === 0 && begins >= WAKES) {
    const drawing =
      bar('a', START, 0, 'A') +
      bar('nobody', 0, WAKES, 'B waits') +
      frozen +
      bar('a', WAKES, END, 'A')
    return [drawing, 'slow', 'B is blocked']
  }
  const drawing =
    bar('a', START, 0, 'A') + bar('nobody', 0, begins) + bar('b', begins, END, 'B') + frozen
  if (late.length === 0) return [drawing, 'good', 'A stops in time']
  if (!late.every(({ isNotified }) => isNotified))
    return [drawing + bar('late', WAKES, END, 'both write'), 'bad', 'both keep writing']
  const mark = `<path class="late" d="M${x(WAKES)} 1l9 9-9 9-9-9z"/>`
  return [drawing + mark, 'bad', 'writes overlap']
}

/** @param frozen - Returns the rounds in which a lock's holder was paused. */
export function frozenPicture(
  frozen: (lock: string) => readonly Round[] | undefined,
  layout: Layout,
): string {
  const { width, row, right, down, result } = layout
  const rows = ROWS.flatMap(([lock, name, how]) => {
    const rounds = frozen(lock)
    if (!rounds?.length) return []
    const [drawing, kind, text] = trackOf(rounds)
    return { name, how, drawing, kind, text }
  })
  const bad = rows.filter(({ kind }) => kind === 'bad').length
  const top = 66 + 26 * layout.head.length
  const key = top + row * rows.length + 26
  const height = key + 20 * layout.key.length - 2
  const lines = rows.map(({ name, how, drawing, kind, text }, index) => {
    const back =
      name === 'holdfast'
        ? `<rect class="ours" x="8" y="-5" width="${width - 16}" height="${row - 1}" rx="5"/>`
        : ''
    const title = `<text x="18" y="14"><tspan class="name">${name}</tspan> <tspan class="quiet">${how}</tspan></text>`
    return `<g transform="translate(0 ${top + row * index})">${back}${title}<g transform="translate(${right} ${down})">${drawing}</g><text class="${kind}" ${result} y="14">${text}</text></g>`
  })
  const head = layout.head.map(
    (text, index) => `<text class="head" x="18" y="${36 + 26 * index}">${text}</text>`,
  )
  const legend = layout.key.map(
    (text, index) => `<text class="quiet" x="22" y="${20 * index}">${text}</text>`,
  )
  return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${height}" role="img" aria-labelledby="title" font-size="14">
<title id="title">The holder is paused for 7.5 seconds, and then resumes. With ${bad} of ${rows.length} locks, two processes then write at once.</title>
<defs><pattern id="ice" width="7" height="7" patternUnits="userSpaceOnUse" patternTransform="rotate(45)"><rect class="stripe" width="3" height="7"/></pattern></defs>
<style>
  svg { --paper: #fff; --ink: #24292f; --quiet: #57606a; --a: #1c7387; --b: #b9d6de; --on-b: #17434e; --nobody: #f0f2f4; --ours: #eef6f8; --bad: #c4231e; --slow: #7d4b00; font-family: system-ui, sans-serif }
  @media (prefers-color-scheme: dark) { svg { --paper: #1b1b1f; --ink: #e6e8ec; --quiet: #a0a7b1; --a: #2c8aa0; --b: #2b4a53; --on-b: #cfe6ec; --nobody: #26292f; --ours: #1f2c31; --bad: #ff7b72; --slow: #f0b45c } }
  text { fill: var(--ink) } .head { font-size: 20px; font-weight: 700 } .name, .bad, .slow, .good { font-weight: 600 } .quiet, .on-nobody { fill: var(--quiet) } tspan.quiet, .mark { font-size: 12px } .mark { fill: var(--quiet); text-anchor: middle }
  .a, .stripe { fill: var(--a) } .b { fill: var(--b) } .nobody { fill: var(--nobody) } .late { fill: var(--bad) } .ours { fill: var(--ours) } .frozen { fill: url(#ice); opacity: .6 }
  .on-a, .on-b, .on-nobody, .on-late { font-size: 11px; font-weight: 600 } .on-a { fill: #fff } .on-late { fill: var(--paper) } .on-b { fill: var(--on-b) } text.bad { fill: var(--bad) } text.slow { fill: var(--slow) }
  path.late { stroke: var(--paper); stroke-width: 1.5 }
</style>
<rect width="${width}" height="${height}" rx="8" fill="var(--paper)"/>
${head.join('')}
<text class="mark" x="${x(0) + right}" y="${top - 16}">A is paused</text><text class="mark" x="${x(WAKES) + right}" y="${top - 16}">A resumes</text>
${lines.join('\n')}
<g transform="translate(18 ${key})"><path class="late" d="M7 -13l8 8-8 8-8-8z"/>${legend.join('')}</g>
</svg>
`
}
