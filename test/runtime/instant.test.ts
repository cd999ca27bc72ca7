/** The compiler checks most of this file: each `@ts-expect-error` fails if its line is accepted. */

import { expect, expectTypeOf, test } from 'vitest'
import {
  addMs,
  DISTANT_PAST,
  earliest,
  latest,
  type LeaseInstant,
  msBetween,
  NEVER,
  nextMultiple,
  type TimeoutInstant,
  toInstant,
} from '../../src/runtime/instant.ts'
import { Timing } from '../../src/runtime/timing.ts'
import { simulatedTime } from '../../src/testing/index.ts'

const { clock, leaseTimers, timeouts } = new Timing(simulatedTime().runtime(), false)
const leaseAt = clock.now()
const timeoutAt = timeouts.now()
const durationMs: number = 100
const noop = (): void => {}

test('an instant is a plain number of milliseconds at run time', () => {
  const start: LeaseInstant = toInstant(250)
  const end = addMs(start, 100)
  expect(end).toBe(350)
  expect([msBetween(start, end), msBetween(end, start)]).toEqual([100, -100])
  expect([earliest(end, start, NEVER), latest(DISTANT_PAST, start, end)]).toEqual([250, 350])
  expect([nextMultiple(start, 100), nextMultiple(start, 250)]).toEqual([300, 500])
})

test('the constants bound the readings of both clocks', () => {
  expect(DISTANT_PAST < leaseAt && leaseAt < NEVER).toBe(true)
  expect(DISTANT_PAST < timeoutAt && timeoutAt < NEVER).toBe(true)
})

test('a computed instant keeps its clock', () => {
  expectTypeOf(addMs(leaseAt, durationMs)).toEqualTypeOf<LeaseInstant>()
  expectTypeOf(earliest(NEVER, leaseAt)).toEqualTypeOf<LeaseInstant>()
  expectTypeOf(latest(timeoutAt, DISTANT_PAST)).toEqualTypeOf<TimeoutInstant>()
})

test('the compiler rejects a mix of the two clocks', () => {
  // @ts-expect-error: a comparison
  void (leaseAt < timeoutAt)
  // @ts-expect-error: a comparison
  void (timeoutAt >= leaseAt)
  // @ts-expect-error: an equality
  void (leaseAt === timeoutAt)
  // @ts-expect-error: a difference
  void (leaseAt - timeoutAt)
  // @ts-expect-error: a difference
  msBetween(leaseAt, timeoutAt)
  // @ts-expect-error: a maximum
  Math.max(leaseAt, timeoutAt)
  // @ts-expect-error: a maximum
  latest(leaseAt, timeoutAt)
  // @ts-expect-error: a minimum, even after a constant that fits both clocks
  earliest(NEVER, timeoutAt, leaseAt)
  // @ts-expect-error: an assignment
  void (timeoutAt satisfies LeaseInstant)
  // @ts-expect-error: an assignment
  void (leaseAt satisfies TimeoutInstant)
  // @ts-expect-error: a deadline on the other clock
  leaseTimers.scheduleAt(timeoutAt, noop)
  // @ts-expect-error: a deadline on the other clock
  timeouts.scheduleAt(leaseAt, noop)
})

test('the compiler rejects a mix of an instant and a duration', () => {
  // @ts-expect-error: a comparison
  void (leaseAt < durationMs)
  // @ts-expect-error: a comparison
  void (durationMs >= timeoutAt)
  // @ts-expect-error: an equality
  void (leaseAt === durationMs)
  // @ts-expect-error: a difference
  msBetween(durationMs, leaseAt)
  // @ts-expect-error: a sum of two instants
  addMs(leaseAt, leaseAt)
  // @ts-expect-error: a maximum
  latest(timeoutAt, durationMs)
  // @ts-expect-error: an assignment
  void (durationMs satisfies LeaseInstant)
  // @ts-expect-error: an assignment
  void (timeoutAt satisfies number)
  // @ts-expect-error: a duration as a deadline
  timeouts.scheduleAt(durationMs, noop)
  // @ts-expect-error: a deadline as a duration
  timeouts.scheduleAfter(timeoutAt, noop)
})
