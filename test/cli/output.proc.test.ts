/** A command whose only effect is its output fails if that output is lost. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { open } from 'node:fs/promises'
import { expect, onTestFinished, test } from 'vitest'
import { BIN, CliSandbox } from '../harness/helpers/cli.ts'

test.for(['ls', 'ls -q', 'show x --json', 'schema postgres --url postgres://localhost'])(
  '%s exits with 74 if stdout cannot be written',
  async (line) => {
    const sandbox = new CliSandbox()
    await sandbox.startHolder('x')
    const readOnlyFile = await open(sandbox.path('up'), 'r')
    onTestFinished(() => readOnlyFile.close())
    const child = spawn(process.execPath, [BIN, ...line.split(' ')], {
      env: { ...process.env, HOLDFAST_URL: sandbox.url },
      stdio: ['ignore', readOnlyFile.fd, 'ignore'],
    })
    expect(await once(child, 'exit')).toEqual([74, null])
  },
)

test('a reader that stops early, as head does, is no failure', async () => {
  const child = spawn(process.execPath, [BIN, 'ls', '--url', new CliSandbox().url])
  child.stdout.destroy()
  expect(await once(child, 'exit')).toEqual([0, null])
})
