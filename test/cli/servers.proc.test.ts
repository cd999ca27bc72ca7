/**
 * `holdfast run` with a server on the network. These tests cover what differs from a local store.
 */

import { beforeEach, expect, onTestFinished, test } from 'vitest'
import { CliSandbox } from '../harness/helpers/cli.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../harness/servers/redis.ts'

let server: RedisServer
let proxy: TcpProxy
beforeEach(async () => {
  server = await RedisServer.start()
  proxy = await TcpProxy.start(server.port)
  return async () => {
    await proxy.end()
    await server.end()
  }
})
const createProxiedSandbox = (): CliSandbox => new CliSandbox(`redis://127.0.0.1:${proxy.port}`)

test('79: after a partition, the command has ended before another client acquires the lock', async () => {
  const sandbox = createProxiedSandbox()
  const holder = await sandbox.startHolder('cut', '--ttl', '6')
  const next = await new CliSandbox(server.url).startWaiter(
    'cut',
    `! kill -0 ${sandbox.read('pid')}`,
  )
  proxy.blackhole()
  expect(await next.ended).toMatchObject({ code: 0 })
  expect(await holder.ended).toMatchObject({ code: 79 })
})

test('a free lock on a distant server causes no message', async () => {
  const sandbox = createProxiedSandbox()
  // From now on the server knows the script.
  await sandbox.run('x', '--', 'true').ended
  // Messages begin after 400 ms. By then the server has granted the lock, and its reply is in
  // flight.
  proxy.delay(300, 'down')
  expect(await sandbox.run('x', '--', 'true').ended).toMatchObject({ code: 0, stderr: '' })
})

test('callers with --wait and candidates wait for a server that starts late, and print why', async () => {
  await server.kill()
  const sandbox = new CliSandbox(server.url)
  const waiter = sandbox.run('later', '--wait', '10m', '--', 'true')
  const candidate = sandbox.start([
    'lead',
    'later',
    '--url',
    server.url,
    '--',
    'sh',
    '-c',
    'touch $DIR/led; sleep 600',
  ])
  for (const command of [waiter, candidate])
    await command.waitForStderr(/waiting for later, .*ECONNREFUSED/)
  const unavailable = { code: 69, stderr: expect.stringMatching(/ECONNREFUSED/) as string }
  for (const options of [['--wait', '0.5'], ['-n', '-E', '0'], []])
    expect(await sandbox.run('later', ...options, '--', 'true').ended).toMatchObject(unavailable)
  await server.start()
  onTestFinished(() => candidate.kill('SIGTERM'))
  expect(await waiter.ended).toMatchObject({ code: 0 })
  await sandbox.waitForFile('led')
})

test("a command's lease lasts 30 s by default, although the library's is shorter", async () => {
  const sandbox = new CliSandbox(server.url)
  await sandbox.startHolder('default')
  const { stdout } = await sandbox.start(['show', 'default', '--json', '--url', server.url]).ended
  expect(JSON.parse(stdout)).toMatchObject([{ holders: [{ owner: { ttlMs: 30_000 } }] }])
})
