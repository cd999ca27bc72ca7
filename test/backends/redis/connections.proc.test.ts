/** Connections that a firewall drops, and transient and permanent connection errors. */

import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { type AddressInfo, connect as connectTo, createServer, type Socket } from 'node:net'
import { networkInterfaces } from 'node:os'
import { pipeline } from 'node:stream'
import { Redis } from 'ioredis'
import { createClient, createCluster } from 'redis'
import { createClient as createClient5 } from 'redis5'
import { expect, onTestFinished, test, vi } from 'vitest'
import { LookupTracker } from '../../../src/backend-kit/connection/lookup-tracker.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import type { RedisLike } from '../../../src/backends/redis/index.ts'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { expectSurvivesDroppedConnections } from '../../harness/helpers/idle-connections.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { IS_BEFORE_REDIS_7 } from '../../harness/servers/redis-compat.ts'
import { startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const server = closeAfterFile(await RedisServer.start())
const proxy = closeAfterFile(await TcpProxy.start(server.port))

const urlForPort = (port: number): string => `redis://127.0.0.1:${port}`

function createIoRedis(port: number): RedisLike {
  const client = new Redis(port, { enableOfflineQueue: false })
  client.on('error', () => {})
  onTestFinished(() => client.disconnect())
  return client
}

const nodeRedisFactory =
  (create: typeof createClient) =>
  (port: number): RedisLike => {
    const client = create({ url: urlForPort(port) })
    client.on('error', () => {})
    onTestFinished(() => (client.isOpen ? client.destroy() : undefined))
    return client
  }

test.each<[string, (port: number) => string | RedisLike]>([
  ['a URL', urlForPort],
  ['ioredis', createIoRedis],
  ['node-redis', nodeRedisFactory(createClient)],
  ['node-redis 5', nodeRedisFactory(createClient5 as unknown as typeof createClient)],
])(
  '%s: a silently dropped connection delays a tryAcquire and a waiter, but loses no lease',
  async (name, target) => {
    const locks = closeAfterTest(connect(target(proxy.port), { requestTimeoutMs: 20_000 }))
    await expectSurvivesDroppedConnections(locks, proxy, name)
  },
)

test('a node-redis 4 connection, which has disconnect() in place of destroy(), closes with the locks', async () => {
  const client = createClient5({ url: urlForPort(server.port) })
  const duplicate = client.duplicate.bind(client)
  let closeCount = 0
  const duplicateAsVersion4 = (...options: Parameters<typeof duplicate>): unknown => {
    const connection = duplicate(...options)
    const destroy = connection.destroy.bind(connection)
    const disconnect = async (): Promise<void> => {
      closeCount += 1
      destroy()
    }
    return Object.assign(connection, { destroy: undefined, disconnect })
  }
  const locks = connect(Object.assign(client, { duplicate: duplicateAsVersion4 }))
  await locks.run('a', () => {})
  await locks.close()
  expect(closeCount).toBe(1)
})

test('during a password rotation, a waiter fetches the credentials again until they are valid', async () => {
  const securedServer = closeAfterTest(await RedisServer.start('--requirepass', 'old'))
  let password = 'old'
  let fetchCount = 0
  const credentials = async (): Promise<{ password: string }> => {
    fetchCount += 1
    return { password }
  }
  const client = createClient({
    socket: { port: securedServer.port },
    credentialsProvider: { type: 'async-credentials-provider', credentials },
  })
  const locks = closeAfterTest(connect(client))
  await locks.run('a', () => {})
  const admin = new Redis(securedServer.port, { password: 'old' })
  onTestFinished(() => admin.disconnect())
  await admin.config('SET', 'requirepass', 'new')
  await admin.call('CLIENT', 'KILL', 'TYPE', 'normal')
  const fetchesBefore = fetchCount
  const waiting = locks.run('a', { wait: '1m' }, () => 'ran')
  await expect.poll(() => fetchCount).toBeGreaterThan(fetchesBefore + 1)
  password = 'new'
  expect(await waiting).toBe('ran')
})

test.each([
  [
    'redis+cluster://',
    (port: number) => urlForPort(port).replace('redis:', 'redis+cluster:'),
    'remove +cluster',
  ],
  [
    'redis+sentinel://',
    (port: number) => `redis+sentinel://127.0.0.1:${port}/main`,
    'remove +sentinel',
  ],
  ['rediss://', (port: number) => urlForPort(port).replace('redis:', 'rediss:'), 'write redis://'],
])('%s to a standalone server fails at once, despite a long wait', async (_, target, advice) => {
  const locks = closeAfterTest(connect(target(server.port)))
  const error = { code: 'INVALID_CONFIG', message: expect.stringContaining(advice) as string }
  await expect(locks.acquire('a', { wait: '10m' })).rejects.toMatchObject(error)
})

test('the error names the cause if a server is at its client limit, or closes each connection', async () => {
  const fullServer = closeAfterTest(await RedisServer.start('--maxclients', '1'))
  const onlyClient = new Redis(fullServer.port)
  onTestFinished(() => onlyClient.disconnect())
  await onlyClient.ping()
  const closingServer = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1')
  await once(closingServer, 'listening')
  onTestFinished(() => void closingServer.close())
  const { port } = closingServer.address() as AddressInfo
  const reasons = {
    [urlForPort(fullServer.port)]: 'max number of clients',
    [urlForPort(port)]: 'check the port, whether it needs TLS',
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
    .find((address) => address?.family === 'IPv4' && !address.internal)?.address
  if (localAddress === undefined) return skip('this machine has only loopback addresses')
  const protectedServer = closeAfterTest(await RedisServer.start('--protected-mode', 'yes'))
  const relay = createServer((socket) => {
    pipeline(
      socket,
      connectTo({ port: protectedServer.port, host: '127.0.0.1', localAddress }),
      socket,
      () => {},
    )
  })
  await once(relay.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void relay.close())
  const locks = closeAfterTest(connect(urlForPort((relay.address() as AddressInfo).port)))
  const error = {
    code: 'PERMISSION_DENIED',
    message: expect.stringContaining('protected mode') as string,
  }
  await expect(locks.acquire('a')).rejects.toMatchObject(error)
})

test('if a host with two addresses refuses both connections, the error has a cause', async () => {
  const locks = closeAfterTest(connect('redis://localhost:1'))
  const error = { code: 'UNAVAILABLE', message: expect.stringContaining('ECONNREFUSED') as string }
  await expect(locks.tryAcquire('a')).rejects.toMatchObject(error)
})

test('a watcher subscribes with its next inspect after a reset has interrupted its subscription', async () => {
  const backend = closeAfterTest(createBackendForUrl(server.url))
  const inspect = (): unknown => backend.execute([{ op: 'inspect', name: 'lock:a' }])[0]
  const listener = vi.fn<() => void>()
  backend.watch!('lock:a', listener)
  await inspect()
  backend.resetConnections!(false)
  expect(listener).not.toHaveBeenCalled()
  await inspect()
  await expect.poll(() => listener).toHaveBeenCalled()
})

async function createClusterClient(): Promise<RedisLike> {
  const { url } = closeAfterTest(await startSingleNodeCluster())
  return createCluster({ rootNodes: [{ url: url.replace('+cluster', '') }] })
}

test.each<[string, () => RedisLike | Promise<RedisLike>, socketNumber: number]>([
  ['ioredis', () => new Redis(server.url, { lazyConnect: true }), 1],
  ['node-redis', () => createClient({ url: server.url }), 1],
  ['node-redis 5', () => createClient5({ url: server.url }), 1],
  ['the root node of a node-redis cluster', createClusterClient, 1],
  ['a node of a node-redis cluster', createClusterClient, 2],
])(
  '%s: a connection that is closed during its TCP handshake leaves no socket open',
  async (_, create, socketNumber) => {
    const factory = adaptClient(await create())
    const closing = new AbortController()
    const sockets: Socket[] = []
    const onSocket = (message: unknown): void => {
      if (sockets.push((message as { socket: Socket }).socket) === socketNumber)
        queueMicrotask(() => closing.abort())
    }
    subscribe('net.client.socket', onSocket)
    onTestFinished(() => void unsubscribe('net.client.socket', onSocket))
    const opening = factory.open(
      { lookups: new LookupTracker(), message() {}, lost() {} },
      closing.signal,
    )
    opening.then((connection) => connection.sendToPrimaries('PING')).catch(() => {})
    await once(closing.signal, 'abort')
    await expect.poll(() => sockets.every(({ destroyed }) => destroyed)).toBe(true)
  },
)
