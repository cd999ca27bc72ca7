/** How often an externally triggered job runs under realistic schedules, clocks and failures, in simulated time. */

import { expect, test } from 'vitest'
import { memoryBackend } from '../../src/backends/memory/index.ts'
import type { Job, JobOptions, JobRunOptions } from '../../src/index.ts'
import { type SimulatedRuntime, simulatedTime } from '../../src/testing/simulated.ts'
import { connect } from '../harness/connect.ts'
import { collectWarnings } from '../harness/helpers/world.ts'
import { DAY, EPOCH, HOUR, MINUTE, sleep } from './helpers.ts'

interface Call {
  /** When the replica calls, in Unix milliseconds of true time. */
  readonly at: number
  readonly replica: number
  readonly options: JobOptions & JobRunOptions
}

interface Conditions {
  /** How far the clock of each replica is ahead, from a given true time on. */
  readonly getSkewMs?: (call: Call) => number
  /** How long the nth run takes, counted from 0. */
  readonly getDurationMs?: (runIndex: number) => number
  readonly fails?: (runIndex: number) => boolean
}

/**
 * Makes the calls on three replicas, and asserts that no run is early or overlaps another, and that
 * no occurrence succeeds twice.
 *
 * @returns The occurrence of each success.
 */
async function simulate(calls: readonly Call[], conditions: Conditions = {}): Promise<string[]> {
  collectWarnings()
  const { getSkewMs = () => 0, getDurationMs = () => 1000, fails = () => false } = conditions
  const time = simulatedTime()
  const backend = memoryBackend({ clocks: time.runtime() })
  const replicas = [0, 1, 2].map(() => {
    const runtime = time.runtime()
    return { runtime, locks: connect(backend, { runtime }), skewMs: 0 }
  })
  const successes: string[] = []
  const errors: unknown[] = []
  let [runCount, activeCount, peakCount] = [0, 0, 0]
  const work = async (runtime: SimulatedRuntime, scheduledAt: Date): Promise<void> => {
    expect(EPOCH + time.now).toBeGreaterThanOrEqual(scheduledAt.getTime())
    const runIndex = runCount++
    peakCount = Math.max(peakCount, (activeCount += 1))
    await sleep(runtime, getDurationMs(runIndex))
    activeCount -= 1
    if (fails(runIndex)) throw new Error('planned failure')
    successes.push(scheduledAt.toISOString())
  }
  // Defining a job takes longer than a call.
  const jobs = new Map<string, Job<void>>()
  for (const call of calls.toSorted((a, b) => a.at - b.at)) {
    await time.advance(call.at - EPOCH - time.now)
    const replica = replicas[call.replica]!
    const { locks, runtime } = replica
    runtime.shiftWallClock(getSkewMs(call) - replica.skewMs)
    replica.skewMs = getSkewMs(call)
    const { wait, ...options } = call.options
    const key = `${call.replica} ${options.cron}`
    const job =
      jobs.get(key) ?? locks.job('report', options, ({ scheduledAt }) => work(runtime, scheduledAt))
    jobs.set(key, job)
    job
      .run({ wait })
      .catch((error: Error) => error.message === 'planned failure' || errors.push(error))
  }
  await time.advance(3 * HOUR)
  expect(errors).toEqual([])
  expect(peakCount).toBe(1)
  expect(successes).toEqual([...new Set(successes)].sort())
  return successes
}

function range(count: number): number[] {
  return Array.from({ length: count }, (_, index) => index)
}

/** Returns `count` calls of each replica, at the times that `getAt` gives. */
function schedule(
  count: number,
  getAt: (index: number, replica: number) => number,
  options: Call['options'] = { cron: '@hourly' },
): Call[] {
  return range(count).flatMap((index) =>
    range(3).map((replica) => ({ at: getAt(index, replica), replica, options })),
  )
}

/** Returns the instants at which the clocks of a time zone show `hour:minute`, one per day. */
function findLocalTimes(timeZone: string, time: string, from: string, dayCount: number): number[] {
  const format = new Intl.DateTimeFormat('en-GB', { timeZone, timeStyle: 'short' })
  return range(48 * dayCount)
    .map((index) => Date.parse(from) + index * 30 * MINUTE)
    .filter((at) => format.format(at) === time)
}

const getHourStart = (index: number): number => EPOCH + (index + 1) * HOUR
const skewedByAMinute = { getSkewMs: ({ replica }: Call) => (replica - 1) * MINUTE }

test('calls at the boundary, up to 15 ms early, run every period', async () => {
  const calls = schedule(
    48,
    (index, replica) => getHourStart(index) - ((index * 7 + replica * 5) % 16),
  )
  expect(await simulate(calls)).toEqual(
    range(48).map((index) => new Date(getHourStart(index)).toJSON()),
  )
})

test('calls every minute, with clocks that are a minute apart, run every period once', async () => {
  const calls = schedule(48 * 60 - 4, (index) => EPOCH + (index + 2) * MINUTE)
  expect(await simulate(calls, skewedByAMinute)).toHaveLength(48)
})

test('staggered replicas run every period once', async () => {
  const calls = schedule(48, (index, replica) => getHourStart(index) + (3 + 19 * replica) * MINUTE)
  expect(await simulate(calls)).toHaveLength(48)
})

test('replicas that call at 03:00 in three time zones run every day once', async () => {
  const hoursInUtc = [2, 8, 18]
  const getAt = (day: number, replica: number): number =>
    EPOCH + day * DAY + hoursInUtc[replica]! * HOUR
  expect(await simulate(schedule(30, getAt, { cron: '@daily' }))).toHaveLength(30)
})

test('a shorter period applies at once', async () => {
  const daily = schedule(3, (day) => EPOCH + day * DAY + MINUTE, { cron: '@daily' })
  const hourly = schedule(12, (index) => getHourStart(index) + 2 * DAY + MINUTE)
  expect(await simulate([...daily, ...hourly])).toHaveLength(15)
})

test('a longer period counts the success of a shorter one within it', async () => {
  const hourly = schedule(3, getHourStart)
  const daily = schedule(3, (day) => EPOCH + day * DAY + 12 * HOUR, { cron: '@daily' })
  expect(await simulate([...hourly, ...daily])).toHaveLength(5)
})

test.for([
  [0, 11],
  ['30m', 12],
] as const)('a run outlasts its period: with wait %s, %i of 12 run', async ([wait, count]) => {
  const getDurationMs = (runIndex: number): number => (runIndex === 4 ? 70 * MINUTE : 1000)
  const calls = schedule(12, getHourStart, { cron: '@hourly', wait })
  expect(await simulate(calls, { getDurationMs })).toHaveLength(count)
})

test.for([
  [0, 8],
  ['30m', 12],
] as const)('every third run fails: with wait %s, %i of 12 succeed', async ([wait, count]) => {
  const calls = schedule(12, getHourStart, { cron: '@hourly', wait })
  expect(await simulate(calls, { fails: (runIndex) => runIndex % 3 === 2 })).toHaveLength(count)
})

test.for([
  ['UTC', 364],
  ['America/New_York', 365],
] as const)('daily at 19:30 in New York, with days in %s, runs %i times', async ([zone, count]) => {
  const times = findLocalTimes('America/New_York', '19:30', '2026-01-01T05:00Z', 365)
  const calls = schedule(365, (day) => times[day]!, { cron: '@daily', timeZone: zone })
  expect(await simulate(calls)).toHaveLength(count)
})

test('an external trigger runs every occurrence, although its clock is up to a minute off', async () => {
  // Each trigger reaches one replica, whose clock is between 60 s behind and 60 s ahead.
  const getSkewMs = ({ at }: Call): number => ((Math.floor(at / HOUR) * 7919) % 121) * 1000 - MINUTE
  const calls = range(200).map((index) => ({
    at: getHourStart(index),
    replica: index % 3,
    options: { cron: '@hourly' },
  }))
  expect(await simulate(calls, { getSkewMs })).toHaveLength(200)
  // A crontab on a machine whose clock is ahead fires early.
  const early = calls.map((call) => ({ ...call, at: call.at - MINUTE }))
  expect(await simulate(early, { getSkewMs: () => MINUTE })).toHaveLength(200)
})

test('a crontab with six-hourly calls in London skips none when summer time starts', async () => {
  const times = ['00:00', '06:00', '12:00', '18:00'].flatMap((time) =>
    findLocalTimes('Europe/London', time, '2026-03-28T00:00Z', 3),
  )
  const options = { cron: '0 */6 * * *', timeZone: 'Europe/London' }
  expect(await simulate(schedule(times.length, (index) => times[index]!, options))).toHaveLength(
    times.length,
  )
})

test.for<[what: string, timeZone: string, from: string, starts: string[]]>([
  [
    'the start of summer time',
    'Europe/Berlin',
    '2026-03-28T12:00Z',
    ['2026-03-27T23:00Z', '2026-03-28T23:00Z', '2026-03-29T22:00Z', '2026-03-30T22:00Z'],
  ],
  [
    'the end of summer time',
    'Europe/Berlin',
    '2026-10-24T12:00Z',
    ['2026-10-23T22:00Z', '2026-10-24T22:00Z', '2026-10-25T23:00Z', '2026-10-26T23:00Z'],
  ],
  [
    'a leap day',
    'UTC',
    '2028-02-27T12:00Z',
    ['2028-02-27T00:00Z', '2028-02-28T00:00Z', '2028-02-29T00:00Z', '2028-03-01T00:00Z'],
  ],
])('a daily job runs once on each day around %s', async ([, timeZone, from, starts]) => {
  const getAt = (index: number): number => Date.parse(from) + index * 10 * MINUTE
  const calls = schedule(3 * 144, getAt, { cron: '@daily', timeZone })
  expect(await simulate(calls)).toEqual(starts.map((start) => new Date(start).toJSON()))
})

test.for<[what: string, minutes: number[], skewMs: number]>([
  ['once a night', [0], 0],
  ['every ten minutes between three and six', range(18).map((index) => 10 * index), 0],
  ['the same, and one clock is an hour behind', range(18).map((index) => 10 * index), -HOUR],
])('a nightly job succeeds once each night, called %s', async ([, minutes, skewMs]) => {
  const nights = ['2026-03-15T12:00Z', '2026-10-10T12:00Z'].flatMap((from) =>
    findLocalTimes('Europe/Berlin', '03:00', from, 30),
  )
  const getSkewMs = ({ replica }: Pick<Call, 'replica'>): number => (replica === 2 ? skewMs : 0)
  const options = { cron: '@daily', timeZone: 'Europe/Berlin' } as const
  const calls = minutes.flatMap((minute) =>
    schedule(
      nights.length,
      (night, replica) => nights[night]! + minute * MINUTE - getSkewMs({ replica }),
      options,
    ),
  )
  // With frequent calls, most runs fail, so the success comes at a different time each night.
  const fails = (runIndex: number): boolean =>
    minutes.length > 1 && runIndex % 13 !== 0 && runIndex % 17 !== 0
  expect(await simulate(calls, { getSkewMs, fails })).toHaveLength(60)
})
