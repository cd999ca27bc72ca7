/** The command `npm run bench -- recovery`. */

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import type { Row } from '../../bench/recovery/results.ts'

interface Exit {
  readonly code?: number
  readonly stdout: string
  readonly stderr: string
}

function runRecovery(args: string, env: NodeJS.ProcessEnv = {}): Promise<Exit> {
  const line = ['--no-warnings', 'bench/main.ts', 'recovery', ...args.split(' ')]
  const running = promisify(execFile)(process.execPath, line, { env: { ...process.env, ...env } })
  return running.catch((error: unknown) => error as Exit)
}

test('a server that does not start is reported, and the next event is measured', async () => {
  // Node.js answers `--version`, but rejects the arguments of MongoDB.
  const { code, stdout, stderr } = await runRecovery(
    'mongodb redis --event crash --rounds 1 --no-peers --json',
    { MONGOD: process.execPath },
  )
  expect(stderr).toMatch(/mongodb crash .*: will be tried again/)
  expect(stderr).toMatch(/^not measured: mongodb crash$/m)
  expect(code).toBe(1)
  const rows = JSON.parse(stdout) as Row[]
  expect(rows).toMatchObject([
    { backend: 'redis', event: 'crash', outcomes: [{ library: 'holdfast', hasRecovered: true }] },
  ])
  // The server stays down for a second, and the lock delay follows. A busy machine only adds time.
  expect(rows[0]!.unavailableMs).toBeGreaterThan(500)
  expect(rows[0]!.outcomes[0]!.stallMs).toBeGreaterThan(2500)
})

test('an unknown event is rejected with the names of the known ones', async () => {
  expect(await runRecovery('cluster --event drop')).toMatchObject({
    code: 64,
    stderr: expect.stringContaining('failover, kill, machine-lost, isolated, reshard') as string,
  })
})
