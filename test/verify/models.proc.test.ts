/** The protocols in TLA+. This needs Java, and TLC, which `npm run model -- --install` gets. */
import { execFile, spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'

const isMissing =
  spawnSync('java', ['-version']).error !== undefined || !existsSync('verify/model/tlc')

// The model of several Redis servers takes minutes, so only `npm run model` runs it.
test.skipIf(isMissing).each(['queue', 'handover', 'rollcall', 'recovery', 'register', 'segments'])(
  '%s: nothing breaks with all rules, and something breaks without any one of them',
  async (model) => {
    const { stdout } = await promisify(execFile)(process.execPath, [
      'verify/model/check.mjs',
      model,
      '--brief',
    ])
    expect(stdout).toContain(`| ${model} |  | nothing |`)
  },
)
