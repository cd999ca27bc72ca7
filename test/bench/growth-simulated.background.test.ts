/** With default options, an overloaded lock stays busy, and its replicas share it. */

import { describe, expect, test } from 'vitest'
import { LOADS, SCENARIOS } from '../../bench/growth/scenarios.ts'
import { simulateGoodput } from '../../bench/growth/simulated.ts'
import { WAIT_MS } from '../harness/overload.ts'

describe.each(SCENARIOS)('$layout, whose callers give up by $givesUpBy', (scenario) => {
  test.each(LOADS)('share the lock at %i times its capacity, in call order', async (load) => {
    const result = await simulateGoodput(scenario, load)
    expect(result.goodputShare).toBeGreaterThanOrEqual(0.9)
    expect(result.smallestShare).toBeGreaterThanOrEqual(0.5)
    expect(result.overtakenCount).toBe(0)
    expect(Math.min(...result.failedAfterMs)).toBeGreaterThan(WAIT_MS - 1e-3)
  })
})
