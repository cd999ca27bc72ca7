/**
 * Runs the simulation as `npm run simulate` does: a thousand schedules must pass, and every mutant
 * must be detected.
 */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, test, vi } from 'vitest'
import { IS_LONG } from '../helpers/settings.ts'
import { STRIP_TYPES } from '../helpers/strip-types.ts'

// Needs a minute of CPU time, or somewhat more for all mutants, on a possibly busy machine.
vi.setConfig({ testTimeout: 1_800_000 })

// The exit code is 1 if a guarantee was violated or a mutant survived. The error includes the
// output. `signal` ends the process if the test times out.
const simulate = (signal: AbortSignal, ...args: string[]) =>
  promisify(execFile)(process.execPath, [...STRIP_TYPES, 'test/simulation/main.ts', ...args], {
    signal,
  })

test('a thousand schedules violate no guarantee, although their faults cause lost updates without fencing', async ({
  signal,
}) => {
  expect((await simulate(signal, '--seeds', '1..1000')).stdout).toContain('1000 schedules')
})

test('every mutant is caught within its number of seeds; slow ones only with HOLDFAST_LONG', async ({
  signal,
}) => {
  await simulate(signal, '--mutants', ...(IS_LONG ? [] : ['--within', '600']))
})
