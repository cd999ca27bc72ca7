import { expect, test } from 'vitest'
import { runLoop, summarizeWaits } from '../../bench/contention/workload.ts'
import { hostNow } from '../harness/clocks/host-clock.ts'

test('a caller that never gets the lock has an open wait', async () => {
  const starving = { acquire: () => new Promise(() => {}), release() {} }
  const { grantedMs, openMs } = await runLoop(starving, {
    name: 'a',
    count: 2,
    holdMs: 0,
    startAt: hostNow(),
    ms: 500,
  })
  expect(grantedMs).toEqual([])
  expect(openMs).toHaveLength(2)
})

test('a process that gets its job after the shared window has closed makes no call', async () => {
  const free = { acquire: async () => {}, release() {} }
  const loop = { name: 'a', count: 2, holdMs: 0, startAt: hostNow() - 200, ms: 100 }
  expect(await runLoop(free, loop)).toEqual({ grantedMs: [], openMs: [], sections: [] })
})

test('no caller starts before the shared window opens', async () => {
  const free = { acquire: async () => {}, release() {} }
  const startAt = hostNow() + 200
  const { sections } = await runLoop(free, { name: 'a', count: 2, holdMs: 5, startAt, ms: 100 })
  expect(sections.filter(({ grantedAt }) => grantedAt < startAt)).toEqual([])
})

test('open waits count towards the percentiles, but not towards the rate', () => {
  const winner = { grantedMs: Array.from({ length: 98 }, (_, index) => 98 - index), openMs: [] }
  const starved = { grantedMs: [], openMs: [2000, 1500] }
  expect(summarizeWaits([winner, starved], 2000)).toEqual({
    rate: 49,
    p50Ms: 50,
    p99Ms: 1500,
    longestMs: 2000,
  })
})
