import { spawnSync } from 'node:child_process'
import { expect, test } from 'vitest'

const promtool = spawnSync('promtool', ['test', 'rules', 'examples/monitoring/alerts.test.yml'], {
  encoding: 'utf8',
})

test.skipIf(promtool.error)('the alerts fire when they should, and at no other time', () => {
  expect(promtool.stdout + promtool.stderr).toContain('SUCCESS')
})
