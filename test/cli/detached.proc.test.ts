/** `holdfast acquire`, `renew` and `release --token`. Each call is a separate process. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { resolve } from 'node:path'
import { Redis } from 'ioredis'
import { afterAll, describe, expect, onTestFinished, test } from 'vitest'
import { type Holder, redisGuard } from '../../src/fencing/index.ts'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { BIN, CliSandbox, type ExitResult, until } from '../harness/helpers/cli.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const server = await RedisServer.start()
const locks = connect(server.url)
afterAll(async () => {
  await locks.close()
  await server.end()
})

/** Returns a function that starts `holdfast` with a command line that is split at spaces. */
function createCli(url?: string) {
  const sandbox = new CliSandbox(url)
  return (line: string, env: NodeJS.ProcessEnv = {}, node: readonly string[] = []) =>
    sandbox.start(line.split(' '), { env: { HOLDFAST_URL: sandbox.url, ...env }, node })
}

const reserve = (name: string, ttl: '1h' | '100ms' = '1h') =>
  locks.acquire(name, { detached: true, ttl })
const getHolder = async (name: string) =>
  (await locks.admin.inspect(name))?.holders[0]?.fencingToken

function expectNoToken({ stdout, stderr }: ExitResult, token: string): void {
  expect(stdout + stderr).not.toContain(token.split('.')[1])
}

test.each([
  ['redis', server.url],
  ['file', undefined],
])('on %s, the lock is held from acquire until release', async (_, url) => {
  const cli = createCli(url)
  const acquired = await cli('acquire deploy --ttl 30m -v --label run-7').ended
  expect(acquired).toMatchObject({ code: 0, stdout: expect.stringMatching(/^\S+\n$/) })
  const token = acquired.stdout.trim()
  expectNoToken({ ...acquired, stdout: '' }, token)
  expect(await cli('acquire deploy --ttl 30m -n').ended).toMatchObject({
    code: 75,
    stdout: '',
    stderr: expect.stringMatching(/\(run-7\)[^]*detached, expires in [^]*--force --fencing-token/),
  })

  const renewed = await cli(`renew deploy --token ${token} --ttl 3h --json`).ended
  const { fencingToken } = JSON.parse(renewed.stdout) as { fencingToken: string }
  expect(acquired.stderr).toContain(`fencing token ${fencingToken}\n`)
  const listed = await cli('ls deploy').ended
  expect(listed.stdout).toMatch(/detached, expires in (2h 5\dm|3h 0m)\n$/)
  // The variable may end in a line break.
  const released = await cli('release deploy', { HOLDFAST_TOKEN: acquired.stdout }).ended
  expect(released).toMatchObject({ code: 0, stdout: 'deploy is released\n' })
  for (const result of [renewed, listed, released]) expectNoToken(result, token)
  expect((await cli('show deploy').ended).stdout).toBe('deploy is free\n')
})

describe('acquire', () => {
  test('waits in the queue, and prints the lease with --json', async () => {
    const first = await reserve('queue')
    const waiter = createCli(server.url)('acquire queue --ttl 1h --json')
    await waiter.waitForStderr(/1st of 1.*detached, expires in .*--force --fencing-token/)
    await locks.release('queue', first.token)
    const ended = await waiter.ended
    const lease = JSON.parse(ended.stdout) as { token: string }
    expect(lease).toEqual({
      name: 'queue',
      prefix: '',
      token: expect.any(String),
      fencingToken: String(await getHolder('queue')),
      expiresAt: expect.stringMatching(/Z$/),
    })
    expectNoToken({ ...ended, stdout: '' }, lease.token)
    expect(await locks.release('queue', lease.token)).toBe(true)
  })

  test('exits with the code of -E when --wait elapses', async () => {
    await reserve('busy')
    expect(await createCli(server.url)('acquire busy --ttl 1h -w 3 -E 9').ended).toMatchObject({
      code: 9,
      stdout: '',
      stderr: expect.stringContaining('"busy" is held; timed out after'),
    })
  })

  test('cancels its request on a signal', async () => {
    await reserve('cancel')
    const waiter = createCli(server.url)('acquire cancel --ttl 1h')
    await waiter.waitForStderr(/1st of 1/)
    waiter.kill('SIGINT')
    expect(await waiter.ended).toMatchObject({ signal: 'SIGINT', stdout: '' })
    expect((await locks.admin.inspect('cancel'))?.waiterCount).toBe(0)
  })

  test('releases the lock if a signal arrives between the grant and the output', async () => {
    const preload = ['--import', resolve('test/cli/interrupt-grant.mjs')]
    const ended = await createCli(server.url)('acquire interrupted --ttl 1h', {}, preload).ended
    expect(ended).toMatchObject({ signal: 'SIGTERM', stdout: '' })
    expect(await getHolder('interrupted')).toBeUndefined()
  })

  test('releases the lock if the reader of stdout is gone', async () => {
    const first = await reserve('pipe')
    const args = [BIN, 'acquire', 'pipe', '--ttl', '1h', '--url', server.url]
    const child = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'ignore'] })
    onTestFinished(() => void child.kill('SIGKILL'))
    await once(child.stdout.destroy(), 'close')
    await locks.release('pipe', first.token)
    expect(await once(child, 'exit')).toEqual([74, null])
    expect(await getHolder('pipe')).toBeUndefined()
  })
})

test('an expired or foreign token exits with 79, and does not affect the holder', async () => {
  const cli = createCli(server.url)
  const expired = await reserve('seat', '100ms')
  const [holder, foreign] = [await reserve('seat'), await reserve('other')]
  for (const { token } of [expired, foreign])
    for (const line of ['renew seat --ttl 1h', 'release seat']) {
      const ended = await cli(`${line} --token ${token}`).ended
      expect(ended).toMatchObject({ code: 79, stdout: '' })
      expect(ended.stderr).toContain('the token does not hold "seat": its lease has expired')
      expectNoToken(ended, token)
    }
  expect(await getHolder('seat')).toBe(holder.fencingToken)
  expect(await getHolder('other')).toBe(foreign.fencingToken)
})

test('--request and --force ignore HOLDFAST_TOKEN', async () => {
  const cli = createCli(server.url)
  const { token, fencingToken } = await reserve('stuck')
  const env = { HOLDFAST_TOKEN: token }
  expect(await cli('release stuck --request', env).ended).toMatchObject({
    code: 75,
    stderr: expect.stringMatching(/no process listens[^]*--force --fencing-token \d+/),
  })
  expect(await getHolder('stuck')).toBe(fencingToken)
  const forced = await cli(`release stuck --force --fencing-token ${fencingToken}`, env).ended
  expect(forced.stdout).toContain('The owner of its token is not notified')
  expect(await cli('renew stuck --ttl 1h', env).ended).toMatchObject({
    code: 79,
    stderr: expect.stringContaining('force-released'),
  })
})

test('run says that it waits for the lease in HOLDFAST_TOKEN', async () => {
  const { token } = await reserve('nested')
  const waiter = createCli(server.url)('run nested -- true', { HOLDFAST_TOKEN: token })
  await until(() => waiter.stderr.includes('1st of 1'), 'the progress message')
  await locks.release('nested', token)
  const ended = await waiter.ended
  expect(ended).toMatchObject({ code: 0, stderr: expect.stringContaining('not reentrant') })
  expectNoToken(ended, token)
})

test.each([
  'TOKEN',
  'show TOKEN',
  'ls TOKEN',
  'release TOKEN --request --json',
  'release secret --request --url TOKEN',
])('holdfast %s fails without printing the token', async (line) => {
  const { token } = await reserve(line)
  const ended = await createCli(server.url)(line.replace('TOKEN', token)).ended
  expect([64, 78]).toContain(ended.code)
  expectNoToken(ended, token)
})

test("the CLI's output and environment reach the guard's record of a client with a prefix", async () => {
  const cli = createCli(server.url)
  const guard = redisGuard(closeAfterTest(new Redis(server.port)))
  const environment = await new CliSandbox(server.url).sh(
    'shop:import',
    'printf "%s %s" "$HOLDFAST_NAME" "$HOLDFAST_FENCING_TOKEN"',
  ).ended
  const [name, fencingToken] = environment.stdout.split(' ') as [string, string]
  const readJson = async (line: string) =>
    JSON.parse((await cli(`${line} --ttl 1h --json`).ended).stdout) as Holder & { token: string }
  const acquired = await readJson('acquire shop:import')
  const renewed = await readJson(`renew shop:import --token ${acquired.token}`)
  const holders = [{ prefix: '', name, fencingToken }, acquired, renewed]
  for (const holder of holders) await guard.check(holder)

  const shop = closeAfterTest(connect(server.url, { prefix: 'shop:' }))
  await shop.release('import', acquired.token)
  await shop.run('import', (lease) => guard.check(lease))
  for (const holder of holders)
    await expect(guard.check(holder)).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
})
