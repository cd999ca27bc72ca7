/** Runs the simulation as `npm run simulate` does: a thousand healthy schedules, and every planted mistake must be caught. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, test, vi } from 'vitest'
import { LONG } from '../helpers/effort.ts'

// A minute of computing, or some more for every mistake, on a machine that may have other things to do.
vi.setConfig({ testTimeout: 1_800_000 })

/** An older Node runs TypeScript only with this flag. */
const types = process.features.typescript ? [] : ['--experimental-strip-types']

// The exit code is 1 if a promise was broken, or a mistake survived. The error shows the output.
const simulate = (...args: string[]) =>
  promisify(execFile)(process.execPath, [...types, 'test/simulation/main.ts', ...args])

test('a thousand schedules break nothing, and the faults in them do harm', async () => {
  expect((await simulate('--seeds', '1..1000')).stdout).toContain('1000 schedules')
})

test('every planted mistake is caught within its number of seeds; in npm test, if that is not too large', async () => {
  await simulate('--mutants', ...(LONG ? [] : ['--within', '600']))
})
