/** The command `npm run verify`. `faults.proc.test.ts` has the faults. */
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, onTestFinished, test, vi } from 'vitest'
import { STRIP_TYPES } from '../helpers/strip-types.ts'

vi.setConfig({ testTimeout: 900_000 })

interface Ended {
  readonly code?: number
  readonly stdout: string
  readonly stderr: string
}

function verify(...words: string[]): Promise<Ended> {
  return verifyWith(process.env, ...words)
}

async function verifyWith(env: NodeJS.ProcessEnv, ...words: string[]): Promise<Ended> {
  const line = ['--no-warnings', ...STRIP_TYPES, 'verify/main.ts', ...words]
  const running = promisify(execFile)(process.execPath, line, { env })
  return running.catch((error: unknown) => error as Ended)
}

function directory(): string {
  const out = mkdtempSync(join(tmpdir(), 'holdfast-proof-'))
  onTestFinished(({ task }) => {
    if (task.result?.state === 'fail') console.error(`what it has written is in ${out}`)
    else rmSync(out, { recursive: true, force: true })
  })
  return out
}

test('what was done before is not done again, and what does not exist is not asked for', async () => {
  const out = directory()
  const words = [
    '--long',
    '--backend',
    'redis',
    '--fault',
    'scripts-flushed',
    '--strikes',
    '1',
    '--out',
    out,
  ]
  const first = await verify(...words)
  expect(first.stdout).toMatch(/^held {12}redis, scripts-flushed: \d/)
  const path = join(out, 'redis.scripts-flushed.json')
  const kept = readFileSync(path, 'utf8')
  const second = await verify(...words)
  expect(second.stdout).toBe(first.stdout)
  expect(readFileSync(path, 'utf8')).toBe(kept)
  // A trial that was ended early must be repeated.
  const early = JSON.parse(kept) as { readonly figures: object }
  writeFileSync(path, JSON.stringify({ ...early, figures: { ...early.figures, strikes: 0 } }))
  const third = await verify(...words)
  expect(third.stdout).toMatch(/^held {12}redis, scripts-flushed: [1-9]/)
  expect(await verify('--backend', 'redis', '--fault', 'nope')).toMatchObject({ code: 64 })
  expect(await verify('--backend', 'nowhere')).toMatchObject({
    code: 64,
    stderr: expect.stringContaining('etcd'),
  })
})

test('a machine that cannot do something says so, and what that takes', async () => {
  const { stdout, stderr } = await verifyWith(
    { ...process.env, PATH: '' },
    '--list',
    '--backend',
    'file,redis',
  )
  expect(stderr).toMatch(/^skipped: clock-leaps, .*clock-slow, .*\(requires a C compiler\)$/m)
  expect(stderr).toMatch(/^skipped: disk-full \(requires root, with permission to mount\)$/m)
  expect(stderr).toMatch(/^skipped: other-clock \(requires root/m)
  expect(stdout).toMatch(/^ {2}cut-off /m)
  expect(stdout).not.toMatch(/clock-leaps|disk-full|other-clock/)
})
