/** Draws the results of `npm run compare` for the fault that pauses the holder. */

import type { Round } from './analyze-round.ts'
import { LOCKS } from './locks.ts'

/** The rows. A package that appears with a weak check also appears with its strongest one. */
const ROWS: readonly (readonly [lock: string, name: string, detail: string])[] = [
  ['holdfast default on Redis', 'holdfast', 'assertHeld()'],
  ['syncguard extend on Redis', 'syncguard', 'extend()'],
  ['etcd3 lock on etcd', 'etcd3', 'lease comparison'],
  ['redlock5 extend on three Redis servers', 'redlock 5', 'extend()'],
  ['redlock5 using on three Redis servers', 'redlock 5', 'using()'],
  ['redis-semaphore Mutex refresh on Redis', 'redis-semaphore', 'refresh'],
  ['redis-semaphore Mutex isAcquired on Redis', 'redis-semaphore', 'isAcquired'],
  ['proper-lockfile lock on files', 'proper-lockfile', 'onCompromised'],
  ['pg pg_advisory_lock on PostgreSQL', 'pg_advisory_lock', ''],
]

const COLUMN_TITLES = [
  ['paused between', 'two writes'],
  ['paused in a write,', 'without fencing'],
  ['paused in a write,', 'with its fencing'],
] as const

/** In pixels. The results of a row start at `left`, and `down` below its label. */
interface Layout {
  readonly width: number
  readonly row: number
  readonly left: number
  readonly down: number
  readonly head: readonly string[]
  readonly note: readonly string[]
}

const MARGIN = 18
const GAP = 6

export const WIDE: Layout = {
  width: 760,
  row: 30,
  left: 256,
  down: 0,
  head: ['The holder is paused for longer than its lease, and then resumes.'],
  note: [
    'No check stops a write that has already begun. Measured with 5 s leases: npm run compare',
  ],
}

/** The narrow layout. Results go below their labels, so that the text stays readable. */
export const PHONE: Layout = {
  width: 388,
  row: 52,
  left: MARGIN,
  down: 22,
  head: ['The holder is paused for longer', 'than its lease, and then resumes.'],
  note: [
    'No check stops a write that has already begun.',
    'Measured with 5 s leases: npm run compare',
  ],
}

type Verdict = readonly [kind: 'good' | 'bad' | 'neutral', text: string]

function judgeCounts(counts: readonly number[]): Verdict {
  const max = Math.max(...counts)
  if (max === 0) return ['good', 'stops in time']
  return ['bad', max === 1 ? '1 stale write' : `${max} stale writes`]
}

function judgeFencing(lock: string, rounds: readonly Round[]): Verdict {
  if (!LOCKS[lock]!.fencing) return ['neutral', 'has none']
  if (rounds.some(({ data }) => data === 'overwritten')) return ['bad', 'write accepted']
  if (rounds.some(({ data }) => data === 'locked out')) return ['bad', 'locked out']
  return ['good', 'write rejected']
}

/** Returns a verdict for each column, or a single one that spans them all. */
function judge(lock: string, rounds: readonly Round[]): Verdict[] {
  if (rounds.every(({ data }) => data === 'no takeover'))
    return [['neutral', 'no stale write: keeps the lock, and the others wait']]
  return [
    judgeCounts(rounds.map(({ afterWrongCheck }) => afterWrongCheck)),
    judgeCounts(rounds.map(({ inProgress }) => inProgress)),
    judgeFencing(lock, rounds),
  ]
}

/** Divides the space for results into `count` columns, and returns the position of one. */
function locateColumn(
  { width, left }: Layout,
  index: number,
  count: number,
): { readonly x: number; readonly size: number; readonly center: number } {
  const step = (width - MARGIN - left + GAP) / count
  const [x, size] = [Math.round(left + index * step), Math.round(step - GAP)]
  return { x, size, center: x + size / 2 }
}

function drawVerdicts(verdicts: readonly Verdict[], layout: Layout): string {
  const boxes = verdicts.map(([kind, text], index) => {
    const { x, size, center } = locateColumn(layout, index, verdicts.length)
    return `<g class="${kind}"><rect x="${x}" y="-2" width="${size}" height="23" rx="3"/><text x="${center}" y="14">${text}</text></g>`
  })
  return `<g class="verdicts" transform="translate(0 ${layout.down})">${boxes.join('')}</g>`
}

/** @param getRounds - Returns the rounds in which a lock's holder was paused. */
export function frozenPicture(
  getRounds: (lock: string) => readonly Round[] | undefined,
  layout: Layout,
): string {
  const { width, row } = layout
  const rows = ROWS.flatMap(([lock, name, detail]) => {
    const rounds = getRounds(lock)
    return rounds ? { name, detail, verdicts: judge(lock, rounds) } : []
  })
  const top = 66 + 26 * layout.head.length
  const noteTop = top + row * rows.length + 18
  const height = noteTop + 20 * layout.note.length
  const head = layout.head.map(
    (text, index) => `<text class="head" x="${MARGIN}" y="${36 + 26 * index}">${text}</text>`,
  )
  const titles = COLUMN_TITLES.flatMap((lines, column) => {
    const { center } = locateColumn(layout, column, COLUMN_TITLES.length)
    return lines.map(
      (text, line) =>
        `<text class="column" x="${center}" y="${top - 27 + 15 * line}">${text}</text>`,
    )
  })
  const lines = rows.map(({ name, detail, verdicts }, index) => {
    const label = `<text x="${MARGIN}" y="14"><tspan class="name">${name}</tspan> <tspan class="quiet">${detail}</tspan></text>`
    return `<g transform="translate(0 ${top + row * index})">${label}${drawVerdicts(verdicts, layout)}</g>`
  })
  const note = layout.note.map(
    (text, index) => `<text class="quiet" x="${MARGIN}" y="${noteTop + 20 * index}">${text}</text>`,
  )
  return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${height}" role="img" aria-labelledby="title" font-size="14">
<title id="title">The holder is paused for longer than its lease. A check can stop its next write, but only fencing rejects a write that has already begun.</title>
<style>
  svg { --paper: #fff; --ink: #24292f; --quiet: #57606a; --neutral: #f0f2f4; --good: #dcedf1; --on-good: #17434e; --bad: #fde7e5; --on-bad: #a81d19; font-family: system-ui, sans-serif }
  @media (prefers-color-scheme: dark) { svg { --paper: #1b1b1f; --ink: #e6e8ec; --quiet: #a0a7b1; --neutral: #26292f; --good: #213c44; --on-good: #cfe6ec; --bad: #442423; --on-bad: #ff9a93 } }
  text { fill: var(--ink) } .head { font-size: 18px; font-weight: 700 } .name { font-weight: 600 } .quiet, .column { fill: var(--quiet); font-size: 12px }
  .column, .verdicts { text-anchor: middle } .verdicts { font-size: 12px } .good, .bad { font-weight: 600 }
  .good rect { fill: var(--good) } .good text { fill: var(--on-good) } .bad rect { fill: var(--bad) } .bad text { fill: var(--on-bad) } .neutral rect { fill: var(--neutral) } .neutral text { fill: var(--quiet) }
</style>
<rect width="${width}" height="${height}" rx="8" fill="var(--paper)"/>
${head.join('')}
${titles.join('')}
${lines.join('\n')}
${note.join('')}
</svg>
`
}
