/** Following the CLI's advice keeps all work under the lock, and a mistake never exits with 0. */

import { execSync } from 'node:child_process'
import { expect, test } from 'vitest'
import { BIN, CliSandbox } from '../harness/helpers/cli.ts'

test('the advice for a quoted command line runs its second step under the lock', async () => {
  const sandbox = new CliSandbox()
  const steps = 'true && "$NODE" "$BIN" ls -q'
  const { code, stderr } = await sandbox.run('deploy', '--', steps).ended
  expect(code).toBe(127)
  const advice = /-- .*/.exec(stderr)?.[0].replace('COMMAND', steps)
  const env = { ...process.env, NODE: process.execPath, BIN, HOLDFAST_URL: sandbox.url }
  expect(String(execSync(`"$NODE" "$BIN" run deploy ${advice}`, { env }))).toBe('deploy\n')
})

test.for([
  ['ssh', 'host', 'migrate && restart'],
  ['rsync', '-n', 'from', 'to'],
])('without --, no copy of %s is suggested that lacks its quotes or options', async (command) => {
  const { code, stderr } = await new CliSandbox().run('deploy', ...command).ended
  expect(code).toBe(64)
  expect(stderr).toContain('write -- before the command')
  expect(stderr).not.toContain(command[0])
})

test.for([
  'run backup pg_dump -h db',
  'run backup -h db -- true',
  'job pause report -h db',
  'job -h db pause report',
  'doctor -h db',
  '-h db run backup -- true',
  '-- ./backup.sh',
  ' backup -- true',
])('"holdfast %s" is a usage error, and not a request for help', async (line) => {
  const ended = await new CliSandbox().start(line.split(' ')).ended
  expect(ended).toMatchObject({ code: 64, stdout: '' })
  expect(ended.stderr).not.toContain('holdfast holdfast')
})

test.for(['run backup -h', '--help run', '--help job pause', 'job -h', 'job --help pause'])(
  '"holdfast %s" prints help',
  async (line) => {
    const ended = await new CliSandbox().start(line.split(' ')).ended
    expect(ended).toMatchObject({ code: 0, stdout: expect.stringContaining('usage:') })
  },
)
