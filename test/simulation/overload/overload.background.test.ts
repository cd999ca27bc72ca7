import { expect, test } from 'vitest'
import { CaseCounter } from '../../harness/history/exemptions.ts'
import { getServerName } from '../fault-effects.ts'
import { loadLibrary, SOURCE_DIR } from '../library.ts'
import { MODELS } from '../models.ts'
import { runPlan } from '../run.ts'
import { FIXED_SEEDS } from './mutants.ts'

const library = await loadLibrary(SOURCE_DIR)
const PARTITION_SEED = 36
const seeds = Array.from(
  { length: FIXED_SEEDS.maxSeeds },
  (_, index) => FIXED_SEEDS.firstSeed + index,
)
const plans = [...seeds, PARTITION_SEED].map((seed) => MODELS.overload.generatePlan(seed))

test('the fixed seeds overload each kind of lock, with and without faults', () => {
  const features = plans.flatMap((plan) => plan.features ?? [])
  for (const lock of ['mutex', 'semaphore', 'read-write', 'multi-lock'])
    expect(features).toContain(lock)
  for (const faults of ['calm', 'pause', 'partition', 'close', 'forget'])
    expect(features).toContain(faults)
})

test.for(['memory', 'cas', 'etcd'])(
  '%s: an overloaded lock skips callers, keeps the order of the others, and ends every call',
  async (server) => {
    const cases = new CaseCounter()
    for (const plan of plans.filter((each) => getServerName(each) === server)) {
      const outcome = await runPlan(plan, library)
      expect(outcome.violations, `seed ${plan.seed}`).toEqual([])
      for (const [key, count] of Object.entries(outcome.cases)) cases.count(key, count)
    }
    expect(cases.counts['admission'], 'skipped calls').toBeGreaterThan(50)
    expect(cases.counts['call-order skipped skipped-call'], 'calls that came back').toBeGreaterThan(
      0,
    )
  },
)
