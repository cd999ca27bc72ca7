/** The guard on real servers, through each client. */

import { Cluster, Redis } from 'ioredis'
import { Redis as Redis5 } from 'ioredis5'
import { createClient, createCluster } from 'redis'
import { createClient as createClient5 } from 'redis5'
import { afterAll, describe, expect, test } from 'vitest'
import type { RedisLike } from '../../src/backends/redis/index.ts'
import { redisGuard } from '../../src/fencing/index.ts'
import { connect } from '../../src/index.ts'
import { closeAfterFile, closeAfterTest } from '../harness/helpers/cleanup.ts'
import { ClusterGroup } from '../harness/servers/redis-groups.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import { testRedisClient } from './helpers/redis-suite.ts'

const server = closeAfterFile(await RedisServer.start())
const cluster = closeAfterFile(await ClusterGroup.start())
const cleanups: (() => void)[] = []
afterAll(() => cleanups.forEach((cleanup) => cleanup()))

async function ioRedis<T extends Redis | Redis5 | Cluster>(client: T): Promise<T> {
  cleanups.push(() => client.disconnect())
  return client
}

async function nodeRedis<T extends { connect(): Promise<unknown>; destroy(): void }>(
  client: T,
): Promise<T> {
  await client.connect()
  cleanups.push(() => client.destroy())
  return client
}

const nodes = () => cluster.addresses.map(({ host, port }) => ({ url: `redis://${host}:${port}` }))
const clients: readonly (readonly [name: string, open: () => Promise<RedisLike>])[] = [
  ['ioredis 6', () => ioRedis(new Redis(server.port))],
  [
    'ioredis 5, with a prefix and numbers as text',
    () => ioRedis(new Redis5(server.port, { keyPrefix: 'io5:', stringNumbers: true })),
  ],
  ['node-redis 6', () => nodeRedis(createClient({ url: server.url, database: 1 }))],
  ['node-redis 5', () => nodeRedis(createClient5({ url: server.url, database: 2 }))],
  ['ioredis 6, a cluster', () => ioRedis(new Cluster([...cluster.addresses]))],
  ['node-redis 6, a cluster', () => nodeRedis(createCluster({ rootNodes: nodes() }))],
]

describe.each(clients)('%s', (title, open) => {
  testRedisClient(title, open)
})

test('with a lock on the same server, a force-released holder can neither read nor write after its successor', async () => {
  const admin = await ioRedis(new Redis(server.port))
  const locks = connect(admin)
  const guard = redisGuard(admin)
  const first = await locks.acquire('real')
  expect(await guard.get(first, 'real')).toBe(null)
  await locks.admin.forceRelease('real', first.fencingToken)
  await locks.run('real', async (lease) => void (await guard.set(lease, 'real', 'second')))
  await expect(guard.set(first, 'real', 'first')).rejects.toMatchObject({
    code: 'STALE_FENCING_TOKEN',
    fencingToken: first.fencingToken,
  })
  await expect(guard.get(first, 'real')).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
  expect(await admin.get('real')).toBe('second')
  await locks.close()
})

test.each([
  ['a server', 'shop:', (options: object) => new Redis(server.port, options)],
  ['a cluster', '{shop}:', (options: object) => new Cluster([...cluster.addresses], options)],
])(
  "%s: the client's keyPrefix applies to the data and to its stored tokens",
  async (_, keyPrefix, open) => {
    const client = await ioRedis(open({ keyPrefix }))
    const lease = await closeAfterTest(connect(client, { prefix: '' })).acquire('mine')
    await redisGuard(client).set(lease, 'mine', 'x')
    const unprefixedClient = await ioRedis(open({}))
    expect(await unprefixedClient.get(`${keyPrefix}mine`)).toBe('x')
    expect(await unprefixedClient.hget(`${keyPrefix}holdfast:fencing:{mine}`, 'x')).toBe(
      String(lease.fencingToken),
    )
  },
)

test.each(clients.filter(([name]) => name.includes('cluster')))(
  '%s: names in different slots get an error whose hash tag works',
  async (_, open) => {
    const guard = redisGuard(await open(), { tokenTtl: '1m' })
    const locks = closeAfterTest(connect(server.url))
    const write = (names: string[]) => locks.run(names, (lease) => guard.set(lease, names[0]!, 1))
    const error = (await write(['account:1', 'account:2']).catch(
      (thrown: unknown) => thrown,
    )) as Error
    expect(error).toMatchObject({ code: 'INVALID_ARGUMENT' })
    expect(await write([...error.message.match(/\{\S+/g)!])).toBe('OK')
  },
)
