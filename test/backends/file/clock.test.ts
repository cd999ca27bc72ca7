/**
 * The wall clock from which fencing tokens are derived. It needs microseconds: with milliseconds, a
 * removed store that is still in use and its replacement could issue the same token.
 */

import { expect, test } from 'vitest'
import { PreciseWallClock } from '../../../src/backends/file/clock.ts'

/** How far a wall clock is ahead of the monotonic one in these tests. */
const AHEAD_MS = 1_767_225_600_000.4321
/** The error of a reading: a number of this size has fractions of about 0.0002. */
const TOLERANCE_MS = 0.002

/** Reads the clock many times, mostly between two whole milliseconds. Returns the last difference to the monotonic clock. */
function readAll(
  wallClock: PreciseWallClock,
  fromMs: number,
  count: number,
  aheadMs: number,
): number {
  let offsetMs = 0
  for (let n = 0; n < count; n += 1) {
    const monotonicMs = fromMs + n * 0.0107
    offsetMs =
      wallClock.calibrateAndReadMs(monotonicMs, Math.floor(monotonicMs + aheadMs)) - monotonicMs
  }
  return offsetMs
}

test('the initial offset is kept while no reading contradicts it', () => {
  expect(
    Math.abs(readAll(new PreciseWallClock(AHEAD_MS), 5000, 1, AHEAD_MS) - AHEAD_MS),
  ).toBeLessThan(TOLERANCE_MS)
  expect(
    Math.abs(readAll(new PreciseWallClock(AHEAD_MS), 5000, 1000, AHEAD_MS) - AHEAD_MS),
  ).toBeLessThan(TOLERANCE_MS)
})

test.each([
  ['ahead', 0.8],
  ['behind', -0.8],
  ['an hour off', 3.6e6],
])(
  'an initial offset that is %s is corrected to within a millisecond at once, and then converges',
  (_, errorMs) => {
    const wallClock = new PreciseWallClock(AHEAD_MS + errorMs)
    expect(Math.abs(readAll(wallClock, 5000, 1, AHEAD_MS) - AHEAD_MS)).toBeLessThan(1)
    expect(Math.abs(readAll(wallClock, 5000, 500, AHEAD_MS) - AHEAD_MS)).toBeLessThan(0.02)
  },
)

test.each([
  ['forward', 7_200_000.25],
  ['back', -7_200_000.25],
])('a clock that is set %s is followed', (_, jumpMs) => {
  const wallClock = new PreciseWallClock(AHEAD_MS)
  readAll(wallClock, 5000, 10, AHEAD_MS)
  expect(
    Math.abs(readAll(wallClock, 6000, 500, AHEAD_MS + jumpMs) - AHEAD_MS - jumpMs),
  ).toBeLessThan(0.02)
})
