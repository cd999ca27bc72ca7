import { expect, test } from 'vitest'
import { runLoop, summarizeWaits } from '../../bench/lib/loop.ts'

test('a caller that never gets the lock has an open wait', async () => {
  const starving = { acquire: () => new Promise(() => {}), release() {} }
  const { grantedMs, openMs } = await runLoop(starving, { name: 'a', count: 2, holdMs: 0, ms: 500 })
  expect(grantedMs).toEqual([])
  expect(openMs).toHaveLength(2)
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
