import { expect, test } from 'vitest'
import { handover } from '../../harness/history/checkers/handover.ts'
import { check } from '../../harness/history/checkers/index.ts'
import { createHistory, type HistoryBuilder } from './history-builder.ts'

const [PROMPT, POLLED] = [10, 250]

/** Adds handovers at equal intervals. */
function addHandovers(
  to: HistoryBuilder,
  latencies: readonly number[],
  { process = 'a', faultCount = 1, roundTripMs = 5, intervalMs = 1000 } = {},
): HistoryBuilder {
  for (const [index, latencyMs] of latencies.entries())
    to.at(index * intervalMs, process, { kind: 'handover', faultCount, latencyMs, roundTripMs })
  return to
}

function repeat(count: number, ...latencies: number[]): number[] {
  return Array.from({ length: count }, () => latencies).flat()
}

test('a client that only polls after a fault is a violation', () => {
  const history = addHandovers(createHistory(), repeat(16, POLLED)).history()
  const limits = { tickMs: 1, afterSuspendMs: 1, acquireMs: 1, grantNoticeMs: 1, releaseMs: 1 }
  expect(check(history, { ...limits, fencedRegisters: new Set() })).toMatchObject([
    { checker: 'handover', text: expect.stringContaining('a stayed slow after fault 1') as string },
  ])
})

test('a poll that happens to follow a release does not count as a recovery', () => {
  const history = addHandovers(createHistory(), repeat(6, POLLED, POLLED, PROMPT)).history()
  expect(handover(history)).toHaveLength(1)
})

test('prompt handovers to another client, or after another fault, excuse nothing', () => {
  const builder = addHandovers(createHistory(), repeat(16, POLLED))
  addHandovers(builder, repeat(30, PROMPT), { process: 'b' })
  addHandovers(builder, repeat(30, PROMPT), { faultCount: 2 })
  expect(handover(builder.history())).toHaveLength(1)
})

test.for([
  ['the first handover is prompt', [PROMPT], {}],
  ['the client subscribes again late', [...repeat(13, POLLED), ...repeat(3, PROMPT)], {}],
  ['the client still has time', repeat(15, POLLED), {}],
  ['round trips are slow too', repeat(16, 900), { roundTripMs: 200 }],
  ['there are too few samples', repeat(4, 9000), { intervalMs: 10_000 }],
] as const)('there is no violation if %s', ([, latencies, options]) => {
  expect(handover(addHandovers(createHistory(), latencies, options).history())).toEqual([])
})
