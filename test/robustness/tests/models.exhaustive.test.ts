/** The protocols in TLA+, for `npm run test:matrix exhaustive`. They need Java, and pip for TLC. */

import { execFile, spawnSync } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import { IS_MATRIX } from '../../harness/helpers/settings.ts'

const check = (...args: string[]) =>
  promisify(execFile)(process.execPath, ['test/robustness/model/check.mjs', ...args])

// A row of the matrix must not pass without them.
const isSkipped = !IS_MATRIX && spawnSync('java', ['-version']).error !== undefined
if (isSkipped) console.warn('Java is not installed, so the TLA+ models are skipped')
else await check('--install')

test.skipIf(isSkipped).each(['queue', 'handover', 'rollcall', 'recovery', 'register', 'segments'])(
  '%s: nothing breaks with all rules, and something breaks without any one of them',
  async (model) => {
    const { stdout } = await check(model, '--brief')
    expect(stdout).toContain(`| ${model} |  | nothing |`)
  },
)
