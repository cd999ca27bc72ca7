import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, onTestFinished, test } from 'vitest'

/** Starts servers while it loads, both at the top level and inside a `describe`. */
const FILE = 'test/docs/advice/redis.proc.test.ts'

test('a run that skips every test of a file leaves no process and no directory', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-skipped-'))
  const args = ['node_modules/vitest/vitest.mjs', 'run', FILE, '-t', 'no test has this name']
  const vitest = spawn(process.execPath, args, {
    env: { ...process.env, TMPDIR: directory },
    stdio: ['ignore', 'pipe', 'inherit'],
    // The servers join this new process group.
    detached: true,
  })
  const signalGroup = (signal: 'SIGKILL' | 0): boolean => {
    try {
      return process.kill(-Number(vitest.pid), signal)
    } catch {
      // The group is empty.
      return false
    }
  }
  onTestFinished(() => {
    signalGroup('SIGKILL')
    rmSync(directory, { recursive: true, maxRetries: 10 })
  })

  const [output] = await Promise.all([text(vitest.stdout), once(vitest, 'exit')])
  expect(output).toContain('\n0 passed, 0 failed')
  expect(readdirSync(directory).filter((name) => name.startsWith('holdfast-'))).toEqual([])
  await expect.poll(() => signalGroup(0)).toBe(false)
})
