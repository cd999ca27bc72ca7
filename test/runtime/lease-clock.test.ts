import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { addMs, type LeaseInstant, msBetween, toInstant } from '../../src/runtime/instant.ts'
import { LeaseClock } from '../../src/runtime/lease-clock.ts'
import { TimerQueue } from '../../src/runtime/timer-queue.ts'
import { simulatedTime } from '../../src/testing/simulated.ts'

function setUp(drift = 0) {
  const time = simulatedTime()
  const runtime = time.runtime({ drift })
  const clock = new LeaseClock(runtime)
  return { time, runtime, clock, timers: new TimerQueue(runtime, clock), startedAt: clock.now() }
}

test('elapsed time never decreases, and is never less than that of the monotonic clock', async () => {
  const clockEvent = fc.oneof(
    fc.record({ kind: fc.constant('block' as const), ms: fc.nat(5000) }),
    fc.record({ kind: fc.constant('sleep' as const), ms: fc.nat(5000) }),
    fc.record({ kind: fc.constant('jump' as const), ms: fc.integer({ min: -1e7, max: 1e7 }) }),
  )
  await fc.assert(
    fc.property(fc.array(clockEvent), (clockEvents) => {
      const { time, runtime, clock } = setUp()
      const monotonicFrom = runtime.monotonicMs()
      const from = clock.now()
      let previous = from
      for (const { kind, ms } of clockEvents) {
        if (kind === 'block') time.block(ms)
        if (kind === 'sleep') {
          runtime.suspend(ms)
          time.block(ms)
        }
        if (kind === 'jump') runtime.shiftWallClock(ms)
        const now = clock.now()
        const lowerBound = kind === 'sleep' && ms > 20 ? addMs(previous, ms - 20) : previous
        expect(msBetween(lowerBound, now)).toBeGreaterThanOrEqual(0)
        expect(msBetween(from, now)).toBeGreaterThanOrEqual(runtime.monotonicMs() - monotonicFrom)
        previous = now
      }
    }),
  )
})

test('a pause between reading the monotonic clock and the wall clock is counted once', () => {
  let elapsedMs = 0
  let pauseMs = 0
  const clock = new LeaseClock({
    monotonicMs: () => elapsedMs,
    wallMs() {
      elapsedMs += pauseMs
      pauseMs = 0
      return 1e12 + elapsedMs
    },
  })
  pauseMs = 14_000
  expect([clock.now(), clock.now()]).toEqual([14_000, 14_000])
})

test('the wall clock counts when it jumps ahead by more than it is ever slewed, from the first reading on', () => {
  const { time, runtime } = setUp()
  time.block(5000)
  const clock = new LeaseClock(runtime)
  let jumpCount = 0
  clock.onJump(() => (jumpCount += 1))
  const from: LeaseInstant = toInstant(runtime.monotonicMs())
  const readAfterJump = (jumpMs: number): number => {
    runtime.shiftWallClock(jumpMs)
    return msBetween(from, clock.now())
  }
  expect(readAfterJump(100)).toBe(100)
  expect(readAfterJump(10)).toBe(100)
  expect(readAfterJump(1)).toBe(111)
  expect(readAfterJump(-5000)).toBe(111)
  expect(readAfterJump(0)).toBe(111)
  expect(readAfterJump(20)).toBe(131)
  expect(jumpCount).toBe(3)
})

test('timers fire in order, after any sequence of scheduling and cancellation', async () => {
  const { time, timers, startedAt } = setUp()
  const fired: number[] = []
  const delaysMs = Array.from({ length: 2000 }, (_, index) => (index * 7919) % 2000)
  const scheduled = delaysMs.map((ms) =>
    timers.scheduleAt(addMs(startedAt, ms), () => fired.push(ms)),
  )
  for (const [index, timer] of scheduled.entries()) if (index % 10 > 0) timer.cancel()
  await time.advance(3000)
  const expected = delaysMs.filter((_, index) => index % 10 === 0).sort((a, b) => a - b)
  expect(fired).toEqual(expected)
})

test('a timer fires on time after a system suspend that no timer has detected', async () => {
  const { time, runtime, clock, timers, startedAt } = setUp()
  let firedAt = 0
  timers.scheduleAt(addMs(startedAt, 30_000), () => (firedAt = msBetween(startedAt, clock.now())))
  await time.advance(100)
  runtime.suspend(60_000)
  await time.advance(61_100)
  expect(firedAt).toBeGreaterThan(0)
})

// Seed 26284 of the simulation: a renewal detected a clock jump, but the expiry timer of the lease
// fired late.
test('a timer fires on time after a wall clock jump that any reading has detected', async () => {
  const { time, runtime, clock, timers, startedAt } = setUp()
  let firedAt = Infinity
  timers.scheduleAt(addMs(startedAt, 100), () => (firedAt = time.now))
  await time.advance(20)
  runtime.shiftWallClock(50)
  clock.now()
  await time.advance(200)
  expect(firedAt).toBeCloseTo(50, 0)
})

test('a callback can schedule and cancel other timers', async () => {
  const { time, timers, startedAt } = setUp()
  const fired: string[] = []
  const cancelled = timers.scheduleAt(addMs(startedAt, 20), () => fired.push('cancelled'))
  timers.scheduleAt(addMs(startedAt, 10), () => {
    fired.push('first')
    cancelled.cancel()
    cancelled.cancel()
    timers.scheduleAt(addMs(startedAt, 15), () => fired.push('second'))
  })
  await time.advance(100)
  expect(fired).toEqual(['first', 'second'])
})

test('a converted monotonic reading excludes earlier suspends, and includes later ones', () => {
  const { time, runtime, clock } = setUp()
  const sleep = (ms: number): void => {
    runtime.suspend(ms)
    time.block(ms)
  }
  sleep(3_600_000)
  const untilMs = runtime.monotonicMs() + 1000
  const until = clock.fromMonotonic(untilMs)
  expect(msBetween(clock.now(), until)).toBeCloseTo(1000, 0)
  time.block(400)
  expect(msBetween(clock.now(), until)).toBeCloseTo(600, 0)
  sleep(10_000)
  expect(msBetween(clock.now(), until)).toBeLessThan(0)
})
