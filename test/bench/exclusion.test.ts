import { expect, test } from 'vitest'
import { runLoop } from '../../bench/contention/workload.ts'
import { checkExclusion } from '../../bench/lib/exclusion.ts'
import { hostNow } from '../harness/clocks/host-clock.ts'

test('holders may overlap only if their names differ', () => {
  const sections = [
    { name: 'a', grantedAt: 5, endedAt: 9 },
    { name: 'b', grantedAt: 2, endedAt: 7 },
    { name: 'a', grantedAt: 1, endedAt: 5 },
  ]
  checkExclusion('lock', sections)
  const overlapping = [...sections, { name: 'a', grantedAt: 8, endedAt: 10 }]
  expect(() => checkExclusion('lock', overlapping)).toThrow("lock granted 'a' 1.000 ms before")
})

test('a loop on a lock that excludes no caller fails the check', async () => {
  const broken = { acquire() {}, release() {} }
  const loop = { name: 'a', count: 2, holdMs: 1, startAt: hostNow(), ms: 500 }
  const { sections } = await runLoop(broken, loop)
  expect(() => checkExclusion('broken', sections)).toThrow("broken granted 'a'")
})
