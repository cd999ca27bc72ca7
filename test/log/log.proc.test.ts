import { spawnSync } from 'node:child_process'
import { expect, test } from 'vitest'

const PROGRAM = `
  const { connect } = require('holdfast')
  connect('memory:', { logger: { warn() {}, debug() {} } }).tryRun('a', { wait: 5 }, () => {})
  const locks = connect('redis://:secret@127.0.0.1:1')
  locks.ping({ timeout: '1m' }).catch(() => locks.close())`

function getStderr(nodeDebug: string, program = PROGRAM): string {
  const env = { ...process.env, NODE_DEBUG: nodeDebug }
  return spawnSync(process.execPath, ['-e', program], { env, encoding: 'utf8' }).stderr
}

test('NODE_DEBUG=holdfast prints warnings and debug messages', () => {
  const stderr = getStderr('holdfast')
  expect(stderr).toMatch(/^HOLDFAST \d+: \[HOLDFAST_DURATION_WITHOUT_UNIT] /m)
  expect(stderr).toMatch(/^HOLDFAST \d+: could not connect: redis: .*ECONNREFUSED/m)
  expect(stderr).not.toContain('secret')
  expect(getStderr('')).not.toContain('HOLDFAST')
})

test("NODE_DEBUG=holdfast escapes the control characters in a server's reply", () => {
  const program = String.raw`
    const server = require('node:net').createServer((socket) =>
      socket.on('data', () => socket.write('-ERR \x1b[2J\nforged\r\n')))
    server.listen(0, '127.0.0.1', () =>
      require('holdfast').connect('redis://127.0.0.1:' + server.address().port)
        .tryAcquire('a').catch(() => process.exit()))`
  expect(getStderr('holdfast', program)).toContain('ERR ⟨1b⟩[2J⟨a⟩  forged')
})
