import { expect, test } from 'vitest'
import { loadLibrary, SOURCE_DIR } from './library.ts'
import { MODELS } from './models.ts'
import { runPlan } from './run.ts'
import { type Dimension, LARGE_SIZES } from './sizes.ts'

const plans = Array.from({ length: 1000 }, (_, index) =>
  MODELS['swarm-cas'].generatePlan(index + 1),
)

test('leases, holds and idle gaps last longer than 2^31 ms, and documents expire', async () => {
  const library = await loadLibrary(SOURCE_DIR)
  let missing: Dimension[] = [
    'lease, in days',
    'hold, in days',
    'idle gap, in days',
    'keys that expired',
  ]
  for (const plan of plans.filter(({ hibernationMs = 0 }) => hibernationMs > 2 ** 29)) {
    if (missing.length === 0) break
    const { sizes, violations } = await runPlan(plan, library)
    expect(violations, `seed ${plan.seed}`).toEqual([])
    missing = missing.filter((dimension) => (sizes[dimension] ?? 0) < LARGE_SIZES[dimension])
  }
  expect(missing).toEqual([])
})

test("clocks also drift in a schedule in which the server's clock jumps", () => {
  const drifts = plans
    .filter(({ faults }) => faults.some(({ kind }) => kind === 'clock'))
    .flatMap(({ processes }) => processes.map(({ drift }) => Math.sign(drift)))
  expect(new Set(drifts)).toEqual(new Set([-1, 1]))
})
