/** How the liveness checker treats the steps that a fault may have delayed. */
import { expect, test } from 'vitest'
import type { LivenessOptions } from '../../harness/history/checkers/liveness.ts'
import { liveness } from '../../harness/history/checkers/liveness.ts'
import { CaseCounter } from '../../harness/history/exemptions.ts'
import type { HistoryBuilder } from './history-builder.ts'
import { createHistory } from './history-builder.ts'

const HEALED_AT = 500
const LIMITS = { acquireMs: 1000, grantNoticeMs: 10, releaseMs: 20, elapsedMs: 5 }
const FAULTS = { disruptions: [{ from: 100, until: 200 }], resets: [], drainedAt: HEALED_AT }
const request = { name: 'n', fencingToken: 1, hold: 'a', weight: 1, capacity: 1 }

function check(builder: HistoryBuilder, options: Partial<LivenessOptions> = {}): string[] {
  builder.at(HEALED_AT, 'w', { kind: 'healed' }).at(5000, 'w', { kind: 'end' })
  const violations = liveness(builder.history(), { ...LIMITS, ...options }, new CaseCounter())
  return violations.map(({ text }) => text)
}

/** A release that never removes its request. */
function createLostRelease(releasedAt: number, until: number): HistoryBuilder {
  return createHistory()
    .hold('a', 1, [0, 1, releasedAt], { until })
    .at(1, 'c', { kind: 'enqueued', ...request })
}

test.each([
  ['before a fault is due at once', 50, 70],
  ['during a fault is due after that fault', 150, 220],
  ['after the faults is due at once, although its hold began earlier', 600, 620],
])('a release %s', (_, releasedAt, dueAt) => {
  expect(check(createLostRelease(releasedAt, 1000), { getFaults: () => FAULTS })).toEqual([
    `the request of a stayed in the queue beyond ${dueAt}`,
  ])
})

test('a release may be lost if its lease ends during the fault, unless it was confirmed', () => {
  expect(check(createLostRelease(150, 300))).toEqual([])
  const confirmation = { kind: 'release-result', hold: 'a', outcome: 'released' } as const
  expect(check(createLostRelease(150, 300).at(160, 'a', confirmation))).toHaveLength(1)
})

test('a grant during the faults is due once they have ended', () => {
  const createGrant = (at: number): HistoryBuilder =>
    createHistory()
      .hold('a', 1, [0, at], { until: 1000 })
      .at(1, 'c', { kind: 'server-granted', ...request })
  expect(check(createGrant(510))).toEqual([])
  expect(check(createGrant(511))).toEqual(['a received its grant 510 ms late'])
})

test('a reset that interrupts an acquire shortens its lease by at most one more request', () => {
  const checkLease = (until: number, resetAt: number): string[] =>
    check(
      createHistory()
        .at(590, 'a', { kind: 'invoked', hold: 'a', name: 'n', waits: true })
        .at(600, 'a', { kind: 'granted', ...request, mode: 'exclusive', lifetimeMs: 100, until }),
      { getFaults: () => ({ ...FAULTS, resets: [{ from: resetAt, until: resetAt }] }) },
    )
  expect(checkLease(689, 597)).toEqual([])
  expect(checkLease(687, 597)).toHaveLength(1)
  expect(checkLease(689, 580)).toHaveLength(1)
})

test('a reused lease may be shorter by its share, unless it is detached', () => {
  const lease = { ...request, mode: 'exclusive', lifetimeMs: 100, initialTtlMs: 100 } as const
  const checkLease = (until: number, isDetached: boolean): string[] =>
    check(
      createHistory()
        .at(590, 'a', { kind: 'invoked', hold: 'a', name: 'n', waits: true })
        .at(600, 'a', { kind: 'granted', ...lease, until, isDetached }),
      { reusedShare: 0.1 },
    )
  expect(checkLease(689, false)).toEqual([])
  expect(checkLease(687, false)).toHaveLength(1)
  expect(checkLease(689, true)).toHaveLength(1)
})
