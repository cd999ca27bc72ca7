/**
 * Tests this version against the last release (or the commit in the first argument) and against the
 * next version. Expects a built dist/.
 */
import { spawnSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'

const vitest = fileURLToPath(new URL('../node_modules/vitest/vitest.mjs', import.meta.url))
const env = { ...process.env, HOLDFAST_LONG: '1', HOLDFAST_BEFORE: process.argv[2] ?? '' }
const { status } = spawnSync(process.execPath, [vitest, 'run', 'test/compatibility/upgrade'], {
  env,
  stdio: 'inherit',
})
process.exitCode = status ?? 1
