/** The command `npm run soak`. */

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import type { SoakResult } from '../soak/result.ts'

interface Exit {
  readonly code?: number
  readonly stdout: string
  readonly stderr: string
}

/** @param nodeFlags - The client processes inherit them. */
function runSoak(args: readonly string[], nodeFlags: readonly string[] = []): Promise<Exit> {
  const line = ['--no-warnings', ...nodeFlags, 'test/robustness/soak/main.ts', ...args]
  return promisify(execFile)(process.execPath, line).catch((error: unknown) => error as Exit)
}

test('an injected leak fails the run, which names the metrics that grew and no others', async () => {
  const { code, stdout, stderr } = await runSoak(
    ['--backend', 'redis', '--duration', '12s', '--rate', '30', '--json'],
    ['--require', './test/robustness/tests/soak-leak.cjs'],
  )
  expect(code, stderr).toBe(1)
  const { results } = JSON.parse(stdout) as { results: [SoakResult] }
  expect(
    results[0].failures.map((failure) => failure.split(' from ')[0]),
    stderr,
  ).toEqual([
    'stable client: heap grew',
    'stable client: timers grew',
    'reconnecting client: heap grew',
    'reconnecting client: timers grew',
  ])
  expect(results[0].afterClose).toMatchObject({ connections: 0, keys: 0, channels: 0 })
})

test.for([
  ['--backend', 'mysql'],
  ['--duration', '30'],
  ['--rate', 'fast'],
] as const)('%s %s is a usage error', async ([option, value]) => {
  const { code, stderr } = await runSoak([option, value])
  expect(code).toBe(64)
  expect(stderr).toContain(`${option} is '${value}'; use `)
})
