import { expect, test } from 'vitest'
import { CaseCounter } from '../../harness/history/exemptions.ts'
import { loadLibrary, SOURCE_DIR } from '../library.ts'
import { MODELS } from '../models.ts'
import { runPlan } from '../run.ts'
import { SEED_COUNT } from './mutants.ts'

const library = await loadLibrary(SOURCE_DIR)
const { generatePlan } = MODELS['job-restarts']

test('a shutdown costs no attempt, and a data loss undoes nothing that a replica has seen', async () => {
  const cases = new CaseCounter()
  for (let seed = 1; seed <= SEED_COUNT; seed += 1) {
    const outcome = await runPlan(generatePlan(seed), library)
    expect(outcome.violations, `seed ${seed}`).toEqual([])
    for (const [key, count] of Object.entries(outcome.cases)) cases.count(key, count)
  }
  const checks = ['job-takeover', 'job-retry', 'job-attempt', 'job-lost-pause', 'job-lost-success']
  for (const check of checks) {
    const skippedCount = Object.entries(cases.counts)
      .filter(([key]) => key.startsWith(`${check} skipped`))
      .reduce((sum, [, count]) => sum + count, 0)
    expect(cases.counts[check]! - skippedCount, check).toBeGreaterThan(10)
  }
})

test.for([
  ['a rollback to an earlier removal does not end a pause', 147],
  ['a rollback to an earlier removal does not repeat a success', 248],
  ['a rollback to a removal that a replica never saw does not end a pause', 1005],
  ['a data loss during a second `pauseJob` does not end the pause', 796],
  ['a replica whose read fails after it has seen a removal restores nothing', 1434],
] as const)('%s', async ([, seed]) => {
  expect((await runPlan(generatePlan(seed), library)).violations).toEqual([])
})
