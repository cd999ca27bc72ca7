/** Porcupine, a checker by other authors, beside our own. */
import fc from 'fast-check'
import { expect, test } from 'vitest'
import { exclusion } from '../../harness/history/checkers/exclusion.ts'
import type { History } from '../../harness/history/history.ts'
import { linesOf, operationsOf, refusedByPorcupine } from '../../verify/operations.ts'
import type { Story } from './story.ts'
import { spans, story, storyOf } from './story.ts'

const hasGo = refusedByPorcupine('') !== undefined
const refused = (histories: readonly History[]) =>
  refusedByPorcupine(linesOf(histories.flatMap(operationsOf)))

/** `a` has fence 1, and its lease is over at 10. */
const cases: Record<string, (s: Story, name: string) => Story> = {
  'good: the next one holds when the lease is over': (s, name) => s.hold('b', 2, [2, 10], { name }),
  'two hold at once': (s, name) => s.hold('b', 2, [2, 9], { name }),
  'a fence goes back': (s, name) => s.hold('b', 0, [2, 10], { name }),
  "the late release of one ends the other's lease": (s, name) =>
    s
      .hold('b', 2, [2, 10], { name })
      .at(13, 'a', { kind: 'released', hold: 'a' })
      .at(14, 'a', { kind: 'release-result', hold: 'a', outcome: 'released' }),
}

test.skipIf(!hasGo)('it accepts a lock, and refuses one with any planted fault', () => {
  const histories = Object.entries(cases).map(([name, next]) =>
    next(story().hold('a', 1, [0, 1], { name, until: 10 }), name).history(),
  )
  const [, ...bad] = Object.keys(cases)
  expect(refused(histories)).toEqual(bad.toSorted())
})

test.skipIf(!hasGo)('on thousands of small histories it says the same as our checker', () => {
  const histories = fc.sample(spans, 3000).map((all, index) => {
    const lasting = all
      .filter(({ from, until }) => from < until)
      .toSorted((a, b) => a.from - b.from)
    return storyOf(lasting, String(index)).history()
  })
  const bad = histories.flatMap((history) =>
    exclusion(history).map(({ text }) => text.split('"')[1]!),
  )
  expect(bad.length).toBeGreaterThan(300)
  expect(refused(histories)).toEqual([...new Set(bad)].toSorted())
})
