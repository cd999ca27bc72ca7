/** The findings of `diagnose` for each version of etcd. */

import { expect, test } from 'vitest'
import { checkVersion } from '../../../src/backends/etcd/diagnose.ts'

test.each([
  ['3.3.27', 'error', 'upgrade to 3.4.42'],
  ['3.4.23', 'warning', 'upgrade to 3.4.42'],
  ['3.4.45', 'ok', ''],
  ['3.5.16', 'warning', 'upgrade to 3.5.28'],
  ['3.6.8', 'warning', 'upgrade to 3.6.9'],
  ['3.6.9', 'ok', ''],
  ['3.7.0-rc.0', 'ok', ''],
  ['4.4.0', 'ok', ''],
] as const)('%s: %s', (version, severity, advice) => {
  const finding = checkVersion(version)
  expect(finding.severity).toBe(severity)
  expect(finding.message).toContain(`version ${version}`)
  expect(finding.message).toContain(advice)
})
