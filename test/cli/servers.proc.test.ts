/** `holdfast run` with a server on the network. These tests cover what differs from a local store. */
import { beforeEach, expect, onTestFinished, test } from 'vitest'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { CliSandbox } from './helpers/holdfast.ts'

let server: RedisServer
let wire: TcpProxy
beforeEach(async () => {
  server = await RedisServer.start()
  wire = await TcpProxy.start(server.port)
  return async () => {
    await wire.end()
    await server.end()
  }
})
const through = (): CliSandbox => new CliSandbox(`redis://127.0.0.1:${wire.port}`)

test('79: cut off from the server, and the command is gone before another holds', async () => {
  const place = through()
  const holder = await place.startHolder('cut', '--ttl', '6')
  const next = await new CliSandbox(server.url).startWaiter('cut', `! kill -0 ${place.read('pid')}`)
  wire.blackhole()
  expect(await next.ended).toMatchObject({ code: 0 })
  expect(await holder.ended).toMatchObject({ code: 79 })
})

test('at a server far away, a lock that is free is no reason for a message', async () => {
  const place = through()
  // From now on the server knows the script.
  await place.run('x', '--', 'true').ended
  // Messages begin after 400 ms. By then the server has granted the lock, and its answer is on the way.
  wire.delay(300, 'down')
  expect(await place.run('x', '--', 'true').ended).toMatchObject({ code: 0, stderr: '' })
})

test('a server that comes later is waited for, by those who said how long, and a line says why', async () => {
  await server.kill()
  const place = new CliSandbox(server.url)
  const patient = place.run('later', '--wait', '10m', '--', 'true')
  const candidate = place.start([
    'lead',
    'later',
    '--url',
    server.url,
    '--',
    'sh',
    '-c',
    'touch $DIR/led; sleep 600',
  ])
  for (const command of [patient, candidate])
    await command.waitForStderr(/waiting for later, .*ECONNREFUSED/)
  const gone = { code: 69, stderr: expect.stringMatching(/ECONNREFUSED/) as string }
  for (const options of [['--wait', '0.5'], ['-n', '-E', '0'], []])
    expect(await place.run('later', ...options, '--', 'true').ended).toMatchObject(gone)
  await server.start()
  onTestFinished(() => candidate.kill('SIGTERM'))
  expect(await patient.ended).toMatchObject({ code: 0 })
  await place.waitForFile('led')
})
