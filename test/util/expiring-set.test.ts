import { expect, test } from 'vitest'
import { ExpiringSet } from '../../src/util/expiring-set.ts'

test('a member expires after the ttl, counted from when it was last added', () => {
  let now = 0
  const set = new ExpiringSet({ monotonicMs: () => now }, 100)
  for (const member of ['renewed', 'expired', 'deleted']) set.add(member)
  set.toggle('deleted', false)
  now = 99
  set.toggle('renewed', true)
  expect(set.size).toBe(2)
  now = 100
  expect([set.has('renewed'), set.has('expired')]).toEqual([true, false])
  now = 199
  expect(set.size).toBe(0)
})
