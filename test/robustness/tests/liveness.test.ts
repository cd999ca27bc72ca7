/** Which calls the liveness checker times. */

import { expect, test } from 'vitest'
import { liveness, type LivenessOptions } from '../../harness/history/checkers/liveness.ts'
import { CaseCounter } from '../../harness/history/exemptions.ts'
import { createHistory, type HistoryBuilder } from './history-builder.ts'

const HEALED_AT = 500
const LIMITS = { acquireMs: 1000, grantNoticeMs: 10, releaseMs: 20, elapsedMs: 5 }
const request = { name: 'n', fencingToken: 1, hold: 'a', weight: 1, capacity: 1 }

function check(builder: HistoryBuilder, options: Partial<LivenessOptions> = {}): string[] {
  builder.at(HEALED_AT, 'w', { kind: 'healed' }).at(5000, 'w', { kind: 'end' })
  const violations = liveness(builder.history(), { ...LIMITS, ...options }, new CaseCounter())
  return violations.map(({ text }) => text)
}

/** A release that never removes its request. */
function createLostRelease(invokedAt: number): HistoryBuilder {
  return createHistory()
    .hold('a', 1, [invokedAt, invokedAt + 1, 700])
    .at(invokedAt + 1, 'c', { kind: 'enqueued', ...request })
}

test('a release is only timed if its call began after the faults', () => {
  expect(check(createLostRelease(600))).toEqual(['the request of a stayed in the queue beyond 720'])
  expect(check(createLostRelease(400))).toEqual([])
  expect(check(createLostRelease(600), { timedFrom: 650 })).toEqual([])
})

test('a confirmed release has removed its request, whatever the faults', () => {
  const confirmation = { kind: 'release-result', hold: 'a', outcome: 'released' } as const
  expect(check(createLostRelease(0).at(710, 'a', confirmation))).toHaveLength(1)
})

test('a grant is only timed if its call began after the faults', () => {
  const createGrant = (invokedAt: number, grantedAt: number): HistoryBuilder =>
    createHistory()
      .hold('a', 1, [invokedAt, grantedAt])
      .at(600, 'c', { kind: 'server-granted', ...request })
  expect(check(createGrant(590, 610))).toEqual([])
  expect(check(createGrant(590, 611))).toEqual(['a received its grant 11 ms late'])
  expect(check(createGrant(490, 611))).toEqual([])
})

test('a deduction excuses a short lease only in its own process', () => {
  const createGrant = (): HistoryBuilder =>
    createHistory()
      .at(600, 'a', { kind: 'invoked', hold: 'a', name: 'n', waits: true })
      .at(600, 'a', { kind: 'granted', ...request, mode: 'exclusive', lifetimeMs: 100, until: 690 })
  const deductIn = (name: string): Partial<LivenessOptions> => ({
    getDeductedMs: (process) => (process === name ? 3 : 0),
  })
  expect(check(createGrant(), deductIn('a'))).toEqual([])
  expect(check(createGrant(), deductIn('b'))).toEqual(['a began with 90 ms of its lease, not 93'])
})

test('only its own lease excuses a slow try', () => {
  const createTry = (tryWithinMs: number): HistoryBuilder =>
    createHistory()
      .at(600, 'a', { kind: 'invoked', hold: 'a', name: 'n', waits: false, tryWithinMs })
      .at(700, 'a', { kind: 'acquire-failed', hold: 'a', code: 'UNAVAILABLE' })
  expect(check(createTry(100))).toEqual([])
  expect(check(createTry(101))).toEqual(['a failed with UNAVAILABLE without a fault'])
})

test("a call's time counts from the cancellation of an earlier call of its client for that lock", () => {
  const createCalls = ({ process = 'a', name = 'n', code = 'Error', failedAt = 680 }) =>
    createHistory()
      .at(590, process, { kind: 'invoked', hold: 'earlier', name, waits: true })
      .at(600, 'a', { kind: 'invoked', hold: 'a', name: 'n', waits: true })
      .at(failedAt, process, { kind: 'acquire-failed', hold: 'earlier', code })
      .at(730, 'a', { kind: 'acquire-failed', hold: 'a', code: 'UNAVAILABLE' })
  expect(check(createCalls({}), { requestMs: 40 })).toEqual([])
  for (const change of [{ process: 'b' }, { name: 'm' }, { code: 'LOCK_BUSY' }, { failedAt: 670 }])
    expect(check(createCalls(change), { requestMs: 40 })).toEqual([
      'a failed with UNAVAILABLE without a fault',
    ])
})
