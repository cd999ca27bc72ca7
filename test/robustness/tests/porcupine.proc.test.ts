/** Porcupine, a checker by other authors, beside our own. */

import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { exclusion } from '../../harness/history/checkers/exclusion.ts'
import type { History } from '../../harness/history/history.ts'
import { toNdjson, toOperations, findNonLinearizable } from '../operations.ts'
import {
  createHistory,
  createHistoryFromSpans,
  type HistoryBuilder,
  spans,
} from './history-builder.ts'

const hasGo = findNonLinearizable('') !== undefined
const rejected = (histories: readonly History[]) =>
  findNonLinearizable(toNdjson(histories.flatMap(toOperations)))

/** `a` has fencing token 1, and its lease is over at 10. */
const cases: Record<string, (s: HistoryBuilder, name: string) => HistoryBuilder> = {
  'good: the next one holds when the lease is over': (s, name) => s.hold('b', 2, [2, 10], { name }),
  'two hold at once': (s, name) => s.hold('b', 2, [2, 9], { name }),
  'a fencing token decreases': (s, name) => s.hold('b', 0, [2, 10], { name }),
  "the late release of one ends the other's lease": (s, name) =>
    s
      .hold('b', 2, [2, 10], { name })
      .at(13, 'a', { kind: 'released', hold: 'a' })
      .at(14, 'a', { kind: 'release-result', hold: 'a', outcome: 'released' }),
}

test.skipIf(!hasGo)('it accepts a lock, and rejects one with any injected violation', () => {
  const histories = Object.entries(cases).map(([name, next]) =>
    next(createHistory().hold('a', 1, [0, 1], { name, until: 10 }), name).history(),
  )
  const [, ...bad] = Object.keys(cases)
  expect(rejected(histories)).toEqual(bad.toSorted())
})

test.skipIf(!hasGo)('on thousands of small histories it agrees with our checker', async () => {
  const histories = (await fc.sample(spans, { numRuns: 3000 })).map((all, index) => {
    const lasting = all
      .filter(({ from, until }) => from < until)
      .toSorted((a, b) => a.from - b.from)
    return createHistoryFromSpans(lasting, String(index)).history()
  })
  const bad = histories.flatMap((history) =>
    exclusion(history).map(({ text }) => text.split('"')[1]!),
  )
  expect(bad.length).toBeGreaterThan(300)
  expect(rejected(histories)).toEqual([...new Set(bad)].toSorted())
})
