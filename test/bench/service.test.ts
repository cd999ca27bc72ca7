import { expect, test } from 'vitest'
import { checkExclusion } from '../../bench/lib/exclusion.ts'
import {
  findSustained,
  isSaturated,
  type Point,
  summarizeCalls,
} from '../../bench/service/results.ts'
import {
  type Arrival,
  planArrivals,
  serveArrivals,
  simulatePerfectLock,
} from '../../bench/service/workload.ts'
import { hostNow } from '../harness/clocks/host-clock.ts'

const noLock = { locker: () => ({ acquire() {}, release() {} }) }

function arrive(offsetMs: number, name = 'a'): Arrival {
  return { offsetMs, name, holdMs: 5, processIndex: 0 }
}

function createPoint(fields: Partial<Point>): Point {
  return { load: 20, calls: 80, unfinished: 0, p50Ms: 10, p99Ms: 50, ...fields }
}

test('arrivals have exponential gaps, and names have Zipf frequencies', () => {
  const plan = planArrivals({ load: 1000, names: 1000, windowMs: 20_000, seed: 0 })
  expect(plan).toHaveLength(20_000)
  const longGaps = plan
    .slice(1)
    .filter(({ offsetMs }, index) => offsetMs - plan[index]!.offsetMs > 1)
  expect(longGaps.length / plan.length).toBeCloseTo(1 / Math.E, 1)
  const count = (name: string): number => plan.filter((each) => each.name === name).length
  expect(count('0') / plan.length).toBeCloseTo(0.134, 1)
  expect(count('1') / count('0')).toBeCloseTo(0.5, 1)
})

test('a perfect lock takes two round trips if it is free, and one for a handover', () => {
  const plan = [arrive(0), arrive(0), arrive(0, 'b'), arrive(100)]
  expect(simulatePerfectLock(plan).latenciesMs).toEqual([7, 13, 7, 7])
})

test('latency counts from the planned arrival, even if the process is late', async () => {
  const job = { arrivals: [arrive(0)], startAt: hostNow() - 1e6, cutOffAt: hostNow() + 1e6 }
  const { latenciesMs, unfinished } = await serveArrivals(noLock, job)
  expect(unfinished).toBe(0)
  expect(Math.floor(latenciesMs[0]! / 1e6)).toBe(1)
})

test('a call does not wait for an earlier one, so a broken lock fails the check', async () => {
  const job = { arrivals: [arrive(0), arrive(0)], startAt: 0, cutOffAt: hostNow() + 1e6 }
  const { sections } = await serveArrivals(noLock, job)
  expect(() => checkExclusion('broken', sections)).toThrow("broken granted 'a'")
})

test('calls that starve or fail stay in the sample, with their time until the cut-off', async () => {
  const locker = (name: string) => ({
    acquire: () => (name === 'a' ? new Promise(() => {}) : Promise.reject(new Error('refused'))),
    release() {},
  })
  const job = { arrivals: [arrive(0), arrive(30, 'b')], startAt: 0, cutOffAt: 100 }
  const reply = await serveArrivals({ locker }, job)
  expect(reply.firstError).toBe('Error: refused')
  expect(summarizeCalls(20, [reply])).toEqual({
    load: 20,
    calls: 2,
    unfinished: 2,
    p50Ms: 70,
    p99Ms: 100,
  })
})

test('a slow median or an unfinished call means saturation, but a slow tail does not', () => {
  const points = [{ p50Ms: 501 }, { unfinished: 1 }, { p99Ms: 3000 }].map(createPoint)
  expect(points.map(isSaturated)).toEqual([true, true, false])
})

test('the sustained load is the highest one with a short tail and no unfinished call', () => {
  const points = [
    { load: 20 },
    { load: 40, p99Ms: 250 },
    { load: 60, p99Ms: 251 },
    { load: 80, unfinished: 1 },
  ].map(createPoint)
  expect(findSustained(points)?.load).toBe(40)
  expect(findSustained(points.slice(2))).toBeUndefined()
})
