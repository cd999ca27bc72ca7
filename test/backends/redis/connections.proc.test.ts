/** Connections that a firewall forgets, errors that pass by themselves, and errors that never do. */
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { connect as connectTo, createServer } from 'node:net'
import { networkInterfaces } from 'node:os'
import { pipeline } from 'node:stream'
import { Redis } from 'ioredis'
import { createClient } from 'redis'
import { createClient as createClient5 } from 'redis5'
import { expect, onTestFinished, test } from 'vitest'
import type { RedisLike } from '../../../src/backends/redis/index.ts'
import { connect } from '../../../harness/connect.ts'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { closeAfterFile, closeAfterTest } from '../../helpers/cleanup.ts'
import { expectSurvivesDroppedConnections } from '../../helpers/idle-connections.ts'
import { IS_BEFORE_REDIS_7 } from '../../../harness/servers/redis-compat.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'

const server = closeAfterFile(await RedisServer.start())
const wire = closeAfterFile(await TcpProxy.start(server.port))

const url = (port: number): string => `redis://127.0.0.1:${port}`

function io(port: number): RedisLike {
  const client = new Redis(port, { enableOfflineQueue: false })
  client.on('error', () => {})
  onTestFinished(() => client.disconnect())
  return client
}

const node =
  (create: typeof createClient) =>
  (port: number): RedisLike => {
    const client = create({ url: url(port) })
    client.on('error', () => {})
    onTestFinished(() => (client.isOpen ? client.destroy() : undefined))
    return client
  }

test.each<[string, (port: number) => string | RedisLike]>([
  ['a URL', url],
  ['ioredis', io],
  ['node-redis', node(createClient)],
  ['node-redis 5', node(createClient5 as unknown as typeof createClient)],
])(
  '%s: a forgotten connection costs a try and a waiter some time, and not the lock',
  async (name, target) => {
    const locks = closeAfterTest(connect(target(wire.port), { requestTimeoutMs: 20_000 }))
    await expectSurvivesDroppedConnections(locks, wire, name)
  },
)

test('a connection of node-redis 4, which is closed by another method, ends with the locks', async () => {
  const client = createClient5({ url: url(server.port) })
  const duplicate = client.duplicate.bind(client)
  let closed = 0
  const renamed = (...options: Parameters<typeof duplicate>): unknown => {
    const connection = duplicate(...options)
    const destroy = connection.destroy.bind(connection)
    const disconnect = async (): Promise<void> => {
      closed += 1
      destroy()
    }
    return Object.assign(connection, { destroy: undefined, disconnect })
  }
  const locks = connect(Object.assign(client, { duplicate: renamed }))
  await locks.run('a', () => {})
  await locks.close()
  expect(closed).toBe(1)
})

test('a password is being changed: a waiter asks for it again until it is right', async () => {
  const strict = closeAfterTest(await RedisServer.start('--requirepass', 'old'))
  let password = 'old'
  let asked = 0
  const credentials = async (): Promise<{ password: string }> => {
    asked += 1
    return { password }
  }
  const client = createClient({
    socket: { port: strict.port },
    credentialsProvider: { type: 'async-credentials-provider', credentials },
  })
  const locks = closeAfterTest(connect(client))
  await locks.run('a', () => {})
  const admin = new Redis(strict.port, { password: 'old' })
  onTestFinished(() => admin.disconnect())
  await admin.config('SET', 'requirepass', 'new')
  await admin.call('CLIENT', 'KILL', 'TYPE', 'normal')
  const before = asked
  const waiting = locks.run('a', { wait: '1m' }, () => 'ran')
  await expect.poll(() => asked).toBeGreaterThan(before + 1)
  password = 'new'
  expect(await waiting).toBe('ran')
})

test.each([
  [
    'redis+cluster://',
    (port: number) => url(port).replace('redis:', 'redis+cluster:'),
    'write redis://',
  ],
  [
    'redis+sentinel://',
    (port: number) => `redis+sentinel://127.0.0.1:${port}/main`,
    'write redis://',
  ],
  ['rediss://', (port: number) => url(port).replace('redis:', 'rediss:'), 'write redis://'],
])('%s to a single server ends the longest wait at once', async (_, target, advice) => {
  const locks = closeAfterTest(connect(target(server.port)))
  const error = { code: 'INVALID_CONFIG', message: expect.stringContaining(advice) as string }
  await expect(locks.acquire('a', { wait: '10m' })).rejects.toMatchObject(error)
})

test('a server that accepts no more clients, or none like us, is named as the reason', async () => {
  const full = closeAfterTest(await RedisServer.start('--maxclients', '1'))
  const only = new Redis(full.port)
  onTestFinished(() => only.disconnect())
  await only.ping()
  const deaf = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1')
  await once(deaf, 'listening')
  onTestFinished(() => void deaf.close())
  const { port } = deaf.address() as AddressInfo
  const reasons = {
    [url(full.port)]: 'max number of clients',
    [url(port)]: 'check the port, whether it needs TLS',
  }
  for (const [target, reason] of Object.entries(reasons)) {
    const locks = closeAfterTest(connect(target))
    await expect(locks.acquire('a')).rejects.toThrow(reason)
  }
})

test('a server in protected mode says so', async ({ skip }) => {
  if (IS_BEFORE_REDIS_7) return skip('before Redis 7, `bind` turns protected mode off')
  // Current servers trust all of 127.0.0.0/8, so the relay needs another source address.
  const localAddress = Object.values(networkInterfaces())
    .flat()
    .find((each) => each?.family === 'IPv4' && !each.internal)?.address
  if (localAddress === undefined) return skip('this machine has only loopback addresses')
  const shy = closeAfterTest(await RedisServer.start('--protected-mode', 'yes'))
  const relay = createServer((socket) => {
    pipeline(
      socket,
      connectTo({ port: shy.port, host: '127.0.0.1', localAddress }),
      socket,
      () => {},
    )
  })
  await once(relay.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void relay.close())
  const locks = closeAfterTest(connect(url((relay.address() as AddressInfo).port)))
  const error = {
    code: 'PERMISSION_DENIED',
    message: expect.stringContaining('protected mode') as string,
  }
  await expect(locks.acquire('a')).rejects.toMatchObject(error)
})

test('a name with two addresses, at which nobody listens: the error has a reason', async () => {
  const locks = closeAfterTest(connect('redis://localhost:1'))
  const error = { code: 'UNAVAILABLE', message: expect.stringContaining('ECONNREFUSED') as string }
  await expect(locks.tryAcquire('a')).rejects.toMatchObject(error)
})
