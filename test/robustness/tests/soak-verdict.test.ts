/** The verdict of `npm run soak`. */

import { describe, expect, test } from 'vitest'
import { createSchedule } from '../soak/schedule.ts'
import {
  compareWithBaseline,
  findLeaks,
  findOverlaps,
  type Hold,
  type Metric,
} from '../soak/verdict.ts'

/** Fewer than one client acquires in a cycle of the default run. */
const LOCKS_PER_CYCLE = 1000
const HEAP_BYTES = 9_000_000

/** Returns the status of a metric that has the given reading after each cycle. */
function getStatus(
  metric: Metric,
  read: (cycle: number) => number,
  minutes = 30,
): string | undefined {
  const { cycleCount, cycleMs } = createSchedule(minutes * 60_000, 10)
  const samples = Array.from({ length: cycleCount }, (_, index) => ({
    lockCount: (index + 1) * LOCKS_PER_CYCLE,
    readings: { [metric]: read(index + 1) },
  }))
  return compareWithBaseline(samples, cycleMs)[0]?.status
}

describe('the comparison with the baseline', () => {
  test('detects a leak of 50 bytes per lock', () => {
    expect(getStatus('heapBytes', (cycle) => HEAP_BYTES + 50 * cycle * LOCKS_PER_CYCLE)).toBe(
      'grew',
    )
  })

  test('ignores growth during the warm-up', () => {
    expect(getStatus('heapBytes', (cycle) => HEAP_BYTES * Math.min(cycle, 7))).toBe('flat')
  })

  test('ignores an outlier in the baseline or at the end', () => {
    expect(getStatus('timers', (cycle) => ({ 9: 0, 30: 50 })[cycle] ?? 6)).toBe('flat')
  })

  test.for([
    'fileDescriptors',
    'timerQueueEntries',
    'connections',
    'keys',
    'channels',
    'watchers',
  ] as const)('detects that %s grows by one in every fifth cycle', (metric) => {
    expect(getStatus(metric, (cycle) => 20 + Math.floor(cycle / 5))).toBe('grew')
  })

  test('detects a leak of one timer per cycle', () => {
    expect(getStatus('timers', (cycle) => 6 + cycle)).toBe('grew')
  })

  test('accepts keys that expire after six minutes, but not keys that accumulate', () => {
    expect(getStatus('expiringKeys', (cycle) => 1000 * Math.min(cycle, 6))).toBe('flat')
    expect(getStatus('expiringKeys', (cycle) => 1000 * cycle)).toBe('grew')
  })

  test('skips expiring keys if the warm-up is shorter than their TTL', () => {
    expect(getStatus('expiringKeys', (cycle) => 1000 * cycle, 5)).toBe('skipped')
  })

  test('does not accept a reading that is not a number', () => {
    expect(getStatus('watchers', () => Number.NaN)).toBe('grew')
  })
})

test('after close(), only expiring keys and leases may remain, and only until they expire', () => {
  const readings = { connections: 0, watchers: 1, expiringKeys: 2, leases: 3 }
  expect(Object.fromEntries(findLeaks(readings, false))).toEqual({ watchers: 1 })
  expect(findLeaks(readings, true)).toHaveLength(3)
})

test('holders overlap if their weights exceed the capacity at the same time', () => {
  const hold = (name: string, startedAt: number, endedAt: number, capacity = 1): Hold => ({
    name,
    weight: 1,
    capacity,
    startedAt,
    endedAt,
  })
  const holds = [
    ...[hold('sequential', 2, 3), hold('sequential', 0, 2)],
    ...[hold('nested', 1, 2), hold('nested', 0, 9)],
    ...[hold('full', 0, 9, 2), hold('full', 1, 2, 2), hold('full', 3, 4, 2)],
    ...[hold('overfull', 0, 9, 2), hold('overfull', 1, 5, 2), hold('overfull', 3, 4, 2)],
  ]
  expect(findOverlaps(holds)).toEqual(['nested', 'overfull'])
})
