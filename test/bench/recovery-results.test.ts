import { readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import {
  formatOverview,
  formatTables,
  getLongestGap,
  type MedianOutcome,
  mergeRows,
  type Outcome,
  type Row,
  summarize,
} from '../../bench/recovery/results.ts'

function createOutcome(stallMs: number, more: Partial<Outcome> = {}): Outcome {
  return { library: 'holdfast', ttlMs: 15_000, stallMs, hasRecovered: true, failures: {}, ...more }
}

function createRow(event: string, ...outcomes: MedianOutcome[]): Row {
  return {
    backend: 'redis',
    event,
    rounds: 3,
    environment: 'Redis 8',
    unavailableMs: 1000,
    outcomes,
  }
}

test.for([
  ['between two times, in any order', [19, 12, 17], 5],
  ['at the start', [0, 16], 6],
  ['at the end', [13, 99], 7],
  ['the whole period', [], 10],
] as const)('the longest gap may be %s', ([, times, expected]) => {
  expect(getLongestGap(times, 10, 20)).toBe(expected)
})

test('each figure has its own median', () => {
  const summary = summarize([
    { unavailableMs: 200, outcomes: [createOutcome(9000, { failures: { A: 1, B: 1 } })] },
    { unavailableMs: 1000, outcomes: [createOutcome(800)] },
    { unavailableMs: 100, outcomes: [createOutcome(30, { failures: { A: 5 } })] },
  ])
  expect(summary).toMatchObject({
    unavailableMs: 200,
    outcomes: [createOutcome(800, { failures: { A: 1, B: 1 } })],
  })
})

test('of two rounds, the one without recovery counts', () => {
  const outcomes = [createOutcome(100, { hasRecovered: false }), createOutcome(5000)]
  const summary = summarize(outcomes.map((each) => ({ unavailableMs: 0, outcomes: [each] })))
  expect(summary.outcomes).toMatchObject([outcomes[0]!])
})

test.for([
  ['no range if the rounds agree', [200, 1200, 300], '| 0.3 s |'],
  ['a round that stranded a lock', [200, 10_000, 300], '| 0.3 s (0.2 s to 10.0 s) |'],
  ['a round without recovery', [200, 50_000, 300], '| 0.3 s (0.2 s to ≥ 50.0 s) |'],
  ['no range if no round recovered', [50_000, 52_000, 51_000], '| **≥ 51.0 s** |'],
] as const)('a cell shows %s', ([, stallsMs, expected]) => {
  const samples = stallsMs.map((stallMs) => ({
    unavailableMs: 100,
    outcomes: [createOutcome(stallMs, { hasRecovered: stallMs < 50_000 })],
  }))
  const row = { ...createRow('reset'), ...summarize(samples) }
  expect(formatTables([row], () => 'Redis')).toContain(expected)
})

test('a run replaces only its own rows, and rows of removed events disappear', () => {
  const published = ['kept', 'measured', 'removed'].map((event) => createRow(event))
  const measured = [createRow('measured', createOutcome(1)), createRow('new')]
  const order = ['new', 'kept', 'never', 'measured'].map((event) => ({ backend: 'redis', event }))
  expect(mergeRows(published, measured, order)).toEqual([measured[1], published[0], measured[0]])
})

test('the table marks long stalls, and leaves the cells of a missing peer empty', () => {
  const peer = createOutcome(200, {
    library: 'peer',
    ttlMs: 10_000,
    hasRecovered: false,
    failures: { A: 1, B: 2 },
  })
  const rows = [
    createRow('crash', createOutcome(3000), peer),
    createRow('drop', createOutcome(3100), createOutcome(500, { library: 'holdfast with x' })),
  ]
  expect(formatTables(rows, () => 'Redis').split('\n')).toEqual([
    '### Redis',
    '',
    '| event | server unavailable | holdfast (TTL 15 s) | holdfast with x (TTL 15 s) | peer (TTL 10 s) |',
    '|---|---:|---:|---:|---:|',
    '| `crash` | 1.0 s | 3.0 s |  | **≥ 0.2 s**, 3 failed |',
    '| `drop` | 1.0 s | **3.1 s** | 0.5 s |  |',
    '',
    'Medians of 3 rounds. Measured by `npm run bench -- recovery redis` with Redis 8.',
    'Calls of peer failed with `A`, `B`.',
  ])
})

test('tuned peers get a second table, with holdfast and only the events that they ran', () => {
  const [peer, tuned] = ['peer', 'tuned peer'].map((library) => createOutcome(200, { library }))
  const rows = [
    createRow('crash', createOutcome(100), peer!),
    createRow('drop', createOutcome(300), peer!, { ...tuned!, stallMs: 400 }),
  ]
  expect(formatTables(rows, () => 'Redis').match(/^\| .*/gm)).toEqual([
    '| event | server unavailable | holdfast (TTL 15 s) | peer (TTL 15 s) |',
    '| `crash` | 1.0 s | 0.1 s | 0.2 s |',
    '| `drop` | 1.0 s | 0.3 s | 0.2 s |',
    '| event | server unavailable | holdfast (TTL 15 s) | tuned peer (TTL 15 s) |',
    '| `drop` | 1.0 s | 0.3 s | 0.4 s |',
  ])
})

test("the stall after a dead holder is marked only if it is long apart from the library's TTL", () => {
  const outcomes = [
    createOutcome(18_000),
    createOutcome(18_100),
    createOutcome(18_200, { ttlMs: 60_000 }),
  ]
  const rows = outcomes.map((each) => ({ ...createRow('killed', each), waitsForExpiry: true }))
  expect(formatTables(rows, () => 'Redis').match(/\S*18\.\d s[^|]*(?= \|)/g)).toEqual([
    '18.0 s',
    '**18.1 s**',
    '18.2 s (TTL 60 s)',
  ])
})

test('the pages show the published results', () => {
  const rows = JSON.parse(readFileSync('bench/results/recovery.json', 'utf8')) as Row[]
  const page = readFileSync('bench/recovery/README.md', 'utf8').replaceAll(/^### .*$/gm, '### ')
  expect(page).toContain(formatTables(rows, () => ''))
  expect(readFileSync('docs/performance.md', 'utf8')).toContain(formatOverview(rows))
})
