/** The command `npm run verify`. `faults.proc.test.ts` has the faults. */

import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, onTestFinished, test, vi } from 'vitest'

vi.setConfig({ testTimeout: 900_000 })

interface Outcome {
  readonly code?: number
  readonly stdout: string
  readonly stderr: string
}

function verify(...args: string[]): Promise<Outcome> {
  return verifyWith(process.env, ...args)
}

async function verifyWith(env: NodeJS.ProcessEnv, ...args: string[]): Promise<Outcome> {
  const nodeArgs = ['--no-warnings', 'test/robustness/main.ts', ...args]
  const running = promisify(execFile)(process.execPath, nodeArgs, { env })
  return running.catch((error: unknown) => error as Outcome)
}

function directory(): string {
  const out = mkdtempSync(join(tmpdir(), 'holdfast-proof-'))
  onTestFinished(({ task }) => {
    if (task.result?.state === 'fail') console.error(`what it has written is in ${out}`)
    else rmSync(out, { recursive: true, force: true })
  })
  return out
}

test('a resumed run skips completed tests, and an unknown fault or backend is a usage error', async () => {
  const out = directory()
  const args = [
    '--long',
    '--backend',
    'redis',
    '--fault',
    'scripts-flushed',
    '--injections',
    '1',
    '--out',
    out,
  ]
  const first = await verify(...args)
  expect(first.stdout).toMatch(/^valid {4}redis, scripts-flushed: \d/)
  const path = join(out, 'redis.scripts-flushed.json')
  const stored = readFileSync(path, 'utf8')
  const second = await verify(...args)
  expect(second.stdout).toBe(first.stdout)
  expect(readFileSync(path, 'utf8')).toBe(stored)
  // A test that was ended early must be repeated.
  const early = JSON.parse(stored) as { readonly stats: object }
  writeFileSync(path, JSON.stringify({ ...early, stats: { ...early.stats, injections: 0 } }))
  const third = await verify(...args)
  expect(third.stdout).toMatch(/^valid {4}redis, scripts-flushed: [1-9]/)
  expect(await verify('--backend', 'redis', '--fault', 'nope')).toMatchObject({ code: 64 })
  expect(await verify('--backend', 'nowhere')).toMatchObject({
    code: 64,
    stderr: expect.stringContaining('etcd'),
  })
})

test('faults whose prerequisites are not met are listed as skipped', async () => {
  const { stdout, stderr } = await verifyWith(
    { ...process.env, PATH: '' },
    '--list',
    '--backend',
    'file,redis',
  )
  expect(stderr).toMatch(/^skipped: clock-jumps, .*clock-slow, .*\(requires a C compiler\)$/m)
  expect(stderr).toMatch(/^skipped: disk-full \(requires root, with permission to mount\)$/m)
  expect(stderr).toMatch(/^skipped: other-clock \(requires root/m)
  expect(stdout).toMatch(/^ {2}partitioned /m)
  expect(stdout).not.toMatch(/clock-jumps|disk-full|other-clock/)
})
