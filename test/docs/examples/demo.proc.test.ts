/** `npm run demo`. Its runs mostly wait, so they are concurrent. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { type TestContext, expect, test } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { Program } from '../../harness/helpers/host.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

/** Starts the demo in its own process group, as a shell does. */
function startDemo(
  { onTestFinished }: TestContext,
  url: string | undefined,
  flags: string[] = [],
  env: NodeJS.ProcessEnv = {},
) {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-demo-test-'))
  const child = spawn(process.execPath, [...flags, 'examples/demo/main.ts'], {
    env: { TMPDIR: directory, HOLDFAST_URL: url, ...env },
    stdio: ['ignore', 'pipe', 'pipe'],
    detached: true,
  })
  const program = new Program(child)
  const pid = child.pid!
  onTestFinished(async () => {
    if (program.isRunning) process.kill(-pid, 'SIGKILL')
    await program.ended
    rmSync(directory, { recursive: true })
  })
  /** Every process of the demo holds the output open, so this also waits for all of them. */
  const waitForCleanExit = async () => {
    const result = await program.ended
    expect(readdirSync(directory)).toEqual([])
    return result
  }
  return { program, pid, waitForCleanExit }
}

/** Each function provides a backend for one test, and returns its URL. */
const BACKENDS = {
  async file({ onTestFinished }: TestContext) {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-demo-locks-'))
    onTestFinished(() => rmSync(directory, { recursive: true }))
    return `file:${directory}`
  },
  async redis({ onTestFinished }: TestContext) {
    const redis = await RedisServer.start()
    onTestFinished(() => redis.end())
    return redis.url
  },
  async etcd({ onTestFinished }: TestContext) {
    const etcd = await Etcd.start()
    onTestFinished(() => etcd.end())
    return `etcd://127.0.0.1:${etcd.members[0]!.port}`
  },
}

test.concurrent.for(['file', 'redis', 'etcd'] as const)(
  'shows four scenes on %s, as plain text of 80 columns',
  async (kind, context) => {
    const demo = startDemo(context, await BACKENDS[kind](context))
    const { code, stdout, stderr } = await demo.waitForCleanExit()
    expect(code, stdout + stderr).toBe(0)
    expect(stdout).toContain(`the ${kind} backend`)
    expect(stdout).toMatch(/✗ The balance is 130.*✓ The balance is 160.*✓ Bob took over/s)
    expect(stdout).toMatch(/STALLS.*writes 100 \+ 20.*wakes.*REJECTED.*still 120.*to try next/s)
    expect(stdout).not.toContain('\u001B')
    expect(stdout.split('\n').filter((line) => line.length > 80)).toEqual([])
  },
)

test.concurrent('needs no URL in a production pod, and prints no warning', async (context) => {
  const home = mkdtempSync(join(tmpdir(), 'holdfast-demo-home-'))
  context.onTestFinished(() => rmSync(home, { recursive: true }))
  const flags = ['--require=./test/docs/recipes/helpers/simulate-host.cjs']
  const env = {
    HOME: home,
    HOSTNAME: 'pod',
    NODE_ENV: 'production',
    KUBERNETES_SERVICE_HOST: '10.0.0.1',
  }
  const demo = startDemo(context, undefined, flags, env)
  expect(await demo.waitForCleanExit()).toMatchObject({ code: 0, stderr: '' })
})

test.concurrent('leaves no process, file or lock behind after Ctrl-C', async (context) => {
  const url = await BACKENDS.redis(context)
  const demo = startDemo(context, url)
  await demo.program.waitForStdout('waits')
  process.kill(-demo.pid, 'SIGINT')
  const { code, stderr } = await demo.waitForCleanExit()
  expect(code).toBe(130)
  expect(stderr).not.toContain('failed')
  const locks = connect(url, { requestTimeoutMs: 20_000 })
  context.onTestFinished(() => locks.close())
  const remaining = []
  for await (const lock of locks.admin.list()) remaining.push(lock)
  expect(remaining).toEqual([])
})

test.concurrent('exits with 1 if the lock does not exclude other processes', async (context) => {
  const { code, stderr } = await startDemo(context, 'memory:').waitForCleanExit()
  expect(stderr).toContain('broke its promise that no update is lost')
  expect(code).toBe(1)
})

test.concurrent('exits with 1 if the guard accepts a late write', async (context) => {
  const sabotage = `import { sqlGuard } from '${pathToFileURL('dist/fencing/index.js').href}'
    Object.getPrototypeOf(sqlGuard('sqlite')).check = () => {}`
  const flags = [`--import=data:text/javascript,${encodeURIComponent(sabotage)}`]
  const demo = startDemo(context, await BACKENDS.file(context), flags)
  const { code, stderr } = await demo.waitForCleanExit()
  expect(stderr).toContain('broke its promise that a late write is rejected')
  expect(code).toBe(1)
})

test.concurrent.for(['localhost', 'redis://127.0.0.1:1'])(
  'names the next step, without a stack trace, if HOLDFAST_URL is %s',
  async (url, context) => {
    const { code, stderr } = await startDemo(context, url).waitForCleanExit()
    expect(stderr).toMatch(/^The demo cannot start: .+\nCheck HOLDFAST_URL.*\n$/)
    expect(code).toBe(1)
  },
)

test.concurrent('Ctrl-C ends the wait for a server that does not respond', async (context) => {
  const server = createServer((socket) => socket.on('error', () => {}).resume())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  context.onTestFinished(() => void server.close())
  const demo = startDemo(context, `redis://127.0.0.1:${(server.address() as AddressInfo).port}`)
  await once(server, 'connection')
  process.kill(-demo.pid, 'SIGINT')
  expect((await demo.waitForCleanExit()).code, 'the signal itself must end the demo').toBeNull()
})
