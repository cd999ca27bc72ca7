import { spawnSync } from 'node:child_process'
import { expect, test } from 'vitest'

const PROGRAM = `
  const { connect } = require('holdfast')
  connect('', { logger: { warn() {}, debug() {} } })
  const locks = connect('redis://:secret@127.0.0.1:1')
  locks.checkHealth({ timeout: '1m' }).then(() => locks.close())`

function getStderr(nodeDebug: string): string {
  const env = { ...process.env, NODE_DEBUG: nodeDebug }
  return spawnSync(process.execPath, ['-e', PROGRAM], { env, encoding: 'utf8' }).stderr
}

test('NODE_DEBUG=holdfast prints warnings and debug messages', () => {
  const stderr = getStderr('holdfast')
  expect(stderr).toMatch(/^HOLDFAST \d+: \[HOLDFAST_NO_URL] /m)
  expect(stderr).toMatch(/^HOLDFAST \d+: could not connect: redis: .*ECONNREFUSED/m)
  expect(stderr).not.toContain('secret')
  expect(getStderr('')).not.toContain('HOLDFAST')
})
