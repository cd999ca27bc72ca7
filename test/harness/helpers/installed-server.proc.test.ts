import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, expect, test } from 'vitest'

const directory = mkdtempSync(join(tmpdir(), 'holdfast-programs-'))
afterAll(() => rmSync(directory, { recursive: true }))

/** Creates a program that prints a version and exits. */
function createProgram(name: string, output: string): string {
  writeFileSync(join(directory, name), `#!/bin/sh\necho '${output}'`, { mode: 0o755 })
  return join(directory, name)
}

const UNUSABLE = {
  REDIS_SERVER: createProgram('redis-server', 'Redis server v=10.0.0'),
  ETCD: join(directory, 'etcd'),
  POSTGRES: createProgram('postgres', 'postgres (PostgreSQL) 9.6.24'),
}

const runNode = (args: string[], env: object) =>
  spawnSync(process.execPath, args, { env: { ...process.env, ...env }, encoding: 'utf8' })

test('npm test passes without a usable server, and ends with the reason for each', () => {
  const files = ['redis/script', 'etcd-untimed', 'postgres/function', 'validation/duration']
  const { status, stdout } = runNode(['tools/test/main.mjs', ...files], UNUSABLE)
  const lastLines = stdout.trim().split('\n').slice(-5).join('\n')
  expect(lastLines).toContain('Not tested on Redis: it cannot start: redis-server ended')
  expect(lastLines).toContain('Not tested on etcd: it is not installed')
  expect(lastLines).toContain('Not tested on PostgreSQL: version 9.6.24 is too old')
  expect(status).toBe(0)
})

test('any other run fails if an installed server cannot start', () => {
  const args = ['node_modules/vitest/vitest.mjs', 'run', 'redis/script']
  const { status, stdout } = runNode(args, UNUSABLE)
  expect(stdout).toMatch(/^FAILED .*redis-server ended/m)
  expect(status).toBe(1)
})

test("the temporary server ignores the settings of a developer's own server", () => {
  const env = { ETCD_CONFIG_FILE: join(directory, 'etcd.yaml') }
  const { status, stdout } = runNode(['tools/test/main.mjs', 'etcd-untimed', '-t', 'release'], env)
  expect(stdout).not.toContain('Not tested on')
  expect(status).toBe(0)
})
