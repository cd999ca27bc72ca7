/** What `redisGuard` reports while its server is down. */

import type { EventEmitter } from 'node:events'
import { Redis } from 'ioredis'
import { Redis as Redis5 } from 'ioredis5'
import { createClient } from 'redis'
import { createClient as createClient5 } from 'redis5'
import { describe, expect, onTestFinished, test } from 'vitest'
import type { RedisLike } from '../../src/backends/redis/index.ts'
import { redisGuard } from '../../src/fencing/index.ts'
import { isHoldfastError } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { freePort } from '../harness/servers/free-port.ts'
import { RedisServer } from '../harness/servers/redis.ts'

type Client = RedisLike & EventEmitter

const holder = { prefix: '', name: 'seat', fencingToken: 1n }

/** Unlike `events.once`, it ignores the errors of attempts to connect. */
const waitFor = (client: Client, event: string): Promise<unknown> =>
  new Promise((resolve) => client.once(event, resolve))

const increment = (client: Client): Promise<unknown> =>
  redisGuard(client)
    .call(holder, 'INCR', 'count')
    .catch((error: unknown) => error)

function openIoRedis(Class: unknown, port: number, options: object = {}): Redis {
  const client = new (Class as typeof Redis)({ port, retryStrategy: () => 10, ...options })
  onTestFinished(() => client.disconnect())
  return client.on('error', () => {})
}

function openNodeRedis(create: unknown, port: number, options: object): Client {
  const socket = { host: '127.0.0.1', port, reconnectStrategy: () => 10 }
  const client = (create as typeof createClient)({ socket, ...options }).on('error', () => {})
  // It rejects when the client is destroyed.
  client.connect().catch(() => {})
  onTestFinished(() => client.destroy())
  return client
}

const IOREDIS = Object.entries({ 'ioredis 6': Redis, 'ioredis 5': Redis5 })
const NODE_REDIS = Object.entries({ 'node-redis 6': createClient, 'node-redis 5': createClient5 })
const CLIENTS: (readonly [name: string, open: (port: number) => Client])[] = [
  ...IOREDIS.map(([name, Class]) => [name, (port: number) => openIoRedis(Class, port)] as const),
  ...NODE_REDIS.map(([name, create]) => {
    const options = { commandOptions: { timeout: 1000 } }
    return [name, (port: number) => openNodeRedis(create, port, options)] as const
  }),
]

const UNAVAILABLE = { code: 'UNAVAILABLE', lockName: 'seat', cause: expect.any(Error) }

function expectDriverError(error: unknown): void {
  expect(error).toBeInstanceOf(Error)
  expect(error).not.toSatisfy(isHoldfastError)
}

describe.each(CLIENTS)('%s', (_name, open) => {
  test('a closed port is UNAVAILABLE, and all calls share one listener', async () => {
    const client = open(await freePort())
    const listenerCount = client.listenerCount('ready')
    const calls = Array.from({ length: 20 }, () => increment(client))
    expect(client.listenerCount('ready')).toBe(listenerCount + 1)
    for (const error of await Promise.all(calls)) expect(error).toMatchObject(UNAVAILABLE)
  })

  test('a stopped server is UNAVAILABLE, and the command does not run after the restart', async () => {
    const server = closeAfterTest(await RedisServer.start())
    const client = open(server.port)
    await waitFor(client, 'ready')
    await Promise.all([waitFor(client, 'reconnecting'), server.kill()])
    expect(await increment(client)).toMatchObject(UNAVAILABLE)
    await Promise.all([waitFor(client, 'ready'), server.start()])
    expect(await increment(client)).toBe(1)
  })

  test("a command whose reply is lost keeps the client's error", async () => {
    const server = closeAfterTest(await RedisServer.start())
    const proxy = await TcpProxy.start(server.port)
    const client = open(proxy.port)
    await waitFor(client, 'ready')
    const executed = proxy.stall(/^:1\r/, 'down')
    const call = increment(client)
    await executed
    await proxy.end()
    expectDriverError(await call)
  })
})

describe.each(IOREDIS)('%s', (_name, Class) => {
  test('a command that is sent between two outages keeps its error', async () => {
    const server = closeAfterTest(await RedisServer.start())
    const proxy = await TcpProxy.start(server.port)
    const executed = proxy.stall(/^:1\r/, 'down')
    const client = openIoRedis(Class, proxy.port)
    expect(client.status).toBe('connecting')
    const call = increment(client)
    await executed
    await Promise.all([waitFor(client, 'reconnecting'), proxy.end()])
    const unsent = increment(client)
    expect(await call).toMatchObject({ name: 'MaxRetriesPerRequestError' })
    expect(await unsent).toMatchObject(UNAVAILABLE)
  })

  test('a command that times out in the offline queue keeps its error', async () => {
    const options = { commandTimeout: 10, maxRetriesPerRequest: null }
    const client = openIoRedis(Class, await freePort(), options)
    expect(await increment(client)).toMatchObject({ message: 'Command timed out' })
  })

  test('a wrong password passes through', async () => {
    const server = closeAfterTest(await RedisServer.start('--requirepass', 'right'))
    const error = await increment(openIoRedis(Class, server.port, { password: 'wrong' }))
    expectDriverError(error)
    expect(String(error)).toMatch(/WRONGPASS|NOAUTH/)
  })
})

test('node-redis 6: a command that times out unsent during maintenance is UNAVAILABLE', async () => {
  const client = openNodeRedis(createClient, await freePort(), {})
  // Only Redis Enterprise announces maintenance, to which the client responds with this call.
  const internals = client as unknown as {
    _getQueue(): { setMaintenanceCommandTimeout(ms: number): void }
  }
  internals._getQueue().setMaintenanceCommandTimeout(10)
  expect(await increment(client)).toMatchObject({
    ...UNAVAILABLE,
    cause: { message: expect.stringContaining('during maintenance') },
  })
})

test.for(NODE_REDIS)('%s: a wrong password passes through', async ([, create]) => {
  const server = closeAfterTest(await RedisServer.start('--requirepass', 'right'))
  const error = await increment(openNodeRedis(create, server.port, { password: 'wrong' }))
  expectDriverError(error)
  expect(String(error)).toMatch(/WRONGPASS|NOAUTH|unauthenticated/)
})

test('a client without an offline queue keeps its error, which may mean a wrong password', async () => {
  const { port } = closeAfterTest(await RedisServer.start('--requirepass', 'right'))
  const options = { password: 'wrong', enableOfflineQueue: false, disableOfflineQueue: true }
  for (const client of [
    openIoRedis(Redis, port, options),
    openNodeRedis(createClient, port, options),
  ]) {
    await waitFor(client, 'error')
    expectDriverError(await increment(client))
  }
})
