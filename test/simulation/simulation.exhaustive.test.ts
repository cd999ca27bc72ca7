/** The long runs of the simulation, for `npm run test:matrix exhaustive`. */

import { expect, test, vi } from 'vitest'
import { RUN_MULTIPLIER, SEED } from '../harness/helpers/settings.ts'
import { SOURCE_DIR } from './library.ts'
import { recoveryMutants } from './liveness-mutants.ts'
import { MODELS } from './models.ts'
import { withMutant } from './mutant.ts'
import { checkRecovery } from './recovery.ts'
import { simulate } from './simulate.ts'

// Each test needs one core.
vi.setConfig({ maxConcurrency: 2 })

const SCHEDULES = 50 * RUN_MULTIPLIER
const models = Object.entries(MODELS).map(([name, { mutants }]) => ({ name, mutants }))

test.concurrent.for(models.filter(({ mutants }) => mutants.length > 0))(
  '$name: every mutant is caught within its number of seeds',
  async ({ name, mutants: { length } }, { signal }) => {
    const output = await simulate(signal, '--model', name, '--mutants', '--workers', '1')
    expect(output).toContain(`${length} of ${length} mutants caught`)
  },
)

test.concurrent.for(models)(
  '$name: new schedules violate no guarantee',
  async ({ name }, { signal }) => {
    const seeds = `${SEED}..${SEED + SCHEDULES - 1}`
    expect(await simulate(signal, '--model', name, '--seeds', seeds)).toContain('no violation')
  },
)

test.for(recoveryMutants)('$name exceeds the budget of a recovery', async (mutant) => {
  const problems = await withMutant(mutant, SOURCE_DIR, (library) =>
    checkRecovery(mutant.scenario, library),
  )
  expect(problems).toContainEqual(expect.stringContaining('the lock was unused'))
})
