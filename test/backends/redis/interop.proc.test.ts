/**
 * holdfast with `plainKeys` beside Go's redsync and Python's redis-py. These tests download both
 * libraries, so they run only in the matrix: `npm run test:matrix interop`.
 */

import { execFile, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { IS_MATRIX } from '../../harness/helpers/settings.ts'
import { killOnExit } from '../../harness/processes/kill-on-exit.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const [LOCK, COUNTER] = ['orders', 'counter']
const INCREMENTS = 200

function hasToolchains(): boolean {
  const isInstalled =
    spawnSync('go', ['version']).status === 0 &&
    spawnSync('python3', ['-m', 'pip', '--version']).status === 0
  if (!isInstalled)
    console.warn('Go or pip is not installed, so the tests with redsync and redis-py are skipped')
  return isInstalled
}

describe.runIf(IS_MATRIX && hasToolchains())('redsync and redis-py (only in the matrix)', () => {
  let directory: string

  beforeAll(async () => {
    directory = mkdtempSync(join(tmpdir(), 'holdfast-interop-'))
    const run = promisify(execFile)
    const build = ['build', '-trimpath', '-buildvcs=false', '-o', join(directory, 'redsync')]
    await run('go', build, { cwd: join(import.meta.dirname, 'go') })
    const install = ['install', '--no-deps', '--target', directory, '-r', 'requirements.txt']
    await run('python3', ['-m', 'pip', ...install], { cwd: join(import.meta.dirname, 'python') })
  }, 900_000)

  afterAll(() => rmSync(directory, { recursive: true, force: true }))

  /** Starts a program, and returns a function that lets it increment and waits for its exit. */
  async function start(program: string, ...args: string[]): Promise<() => Promise<void>> {
    const child = spawn(program, [...args, LOCK, COUNTER, String(INCREMENTS)], {
      stdio: ['pipe', 'pipe', 'inherit'],
      env: { ...process.env, PYTHONPATH: directory },
    })
    killOnExit(child)
    onTestFinished(() => void child.kill('SIGKILL'))
    const exited = once(child, 'exit')
    await Promise.race([once(child.stdout, 'data'), exited])
    return async () => {
      child.stdin.end('start\n')
      expect(await exited, `the exit of ${program}`).toEqual([0, null])
    }
  }

  async function setUp(plainKeys: string | undefined) {
    const server = closeAfterTest(await RedisServer.start())
    const redis = new Redis(server.url)
    onTestFinished(() => redis.disconnect())
    await redis.set(COUNTER, 0)
    const programs = await Promise.all([
      start(join(directory, 'redsync'), server.url),
      start('python3', join(import.meta.dirname, 'python/main.py'), server.url),
    ])
    const options = { plainKeys, ttl: '10m', requestTimeoutMs: 60_000 } as const
    const locks = closeAfterTest(connect(server.url, options))
    const read = async (): Promise<number> => Number(await redis.get(COUNTER))
    return {
      read,
      runPrograms: () => Promise.all(programs.map((run) => run())),
      increment: (meanwhile: () => Promise<unknown>) =>
        locks.run(LOCK, async () => {
          const value = await read()
          await meanwhile()
          await redis.set(COUNTER, value + 1)
        }),
    }
  }

  test('with plainKeys, no increment of an unprotected counter is lost', async () => {
    const { read, runPrograms, increment } = await setUp('*')
    let isRunning = true
    let count = 0
    // holdfast contends for as long as the programs run, however fast each side is.
    const runInNode = async (): Promise<void> => {
      for (; isRunning || count < INCREMENTS; count += 1) await increment(() => sleep(2))
    }
    await Promise.all([runInNode(), runPrograms().finally(() => (isRunning = false))])
    expect(await read()).toBe(2 * INCREMENTS + count)
  })

  test('without plainKeys, a holder overwrites the increments of both programs', async () => {
    const { read, runPrograms, increment } = await setUp(undefined)
    await increment(runPrograms)
    expect(await read()).toBe(1)
  })
})
