import { expect, test } from 'vitest'
import { isConnectionDead } from '../../../src/core/dispatch/reset-policy.ts'

const at = (elapsedMs: number) => ({ elapsedMs, expectedMs: 2000 })

test.for([
  ['a set-up that is on time', { setup: at(1500) }, false],
  ['a set-up that is overdue', { setup: at(2500) }, true],
  ['requests that are on time', { requests: [at(1500), { ...at(500), expectedMs: 0 }] }, false],
  ['one request that is overdue', { requests: [at(100), at(2500)] }, true],
] as const)('whether a silent connection is dead: %s', ([, activity, isDead]) => {
  expect(isConnectionDead({ silentMs: 3000, ...activity }, 1000)).toBe(isDead)
})
