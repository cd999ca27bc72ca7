/** The guard on a single Redis server. redis.proc.test.ts has the other clients, and a cluster. */

import { Redis } from 'ioredis'
import { afterEach, describe, expect, onTestFinished, test } from 'vitest'
import { redisGuard } from '../../src/fencing/index.ts'
import { readAclRules } from '../harness/helpers/acl-rules.ts'
import { closeAfterFile } from '../harness/helpers/cleanup.ts'
import { startOrSkipFile } from '../harness/helpers/installed-server.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import { testSeveralNames } from './helpers/guard-suite.ts'
import { testRedisClient } from './helpers/redis-suite.ts'

const server = await startOrSkipFile('Redis', () => RedisServer.start())
let admin: Redis
if (server) admin = closeAfterFile(new Redis(server.port))

function openClient(port: number, options: object): Redis {
  const client = new Redis(port, options).on('error', () => {})
  onTestFinished(() => client.disconnect())
  return client
}

describe.runIf(server)('ioredis', () => {
  testRedisClient('ioredis', async () => admin)
})

test('an outage is UNAVAILABLE only for a command that was never sent', async () => {
  const proxy = await TcpProxy.start(server!.port)
  const client = openClient(proxy.port, { retryStrategy: () => 0, maxRetriesPerRequest: 1 })
  const increment = () =>
    redisGuard(client)
      .call({ prefix: '', name: 'seat', fencingToken: 1n }, 'INCR', 'count')
      .catch((error: unknown) => error)
  const executed = proxy.stall(/^:1\r/, 'down')
  // The first call is made while the client connects, and is sent when that outage ends.
  const sent = [increment(), await executed.then(() => [increment()])].flat()
  await Promise.all([new Promise((resolve) => client.once('reconnecting', resolve)), proxy.end()])
  const listenerCount = client.listenerCount('ready')
  const unsent = [increment(), increment()]
  expect(client.listenerCount('ready')).toBe(listenerCount + 1)
  for (const call of sent) expect(await call).toMatchObject({ name: 'MaxRetriesPerRequestError' })
  for (const call of unsent)
    expect(await call).toMatchObject({
      code: 'UNAVAILABLE',
      lockName: 'seat',
      cause: expect.any(Error),
    })
})

test('a wrong password is no outage', async () => {
  const client = openClient(server!.port, { username: 'stranger', password: 'wrong' })
  await expect(
    redisGuard(client).check({ prefix: '', name: 'seat', fencingToken: 1n }),
  ).rejects.toThrow(/^WRONGPASS/)
})

test('a stored token does not expire without tokenTtl', async () => {
  const guard = redisGuard(admin)
  await guard.set({ prefix: '', name: 'kept', fencingToken: 3n }, 'kept', 'x', 'PX', 1)
  expect(await admin.ttl('holdfast:fencing:{kept}')).toBe(-1)
  expect(await admin.hgetall('holdfast:fencing:{kept}')).toEqual({ x: '3', s: '3' })
  await redisGuard(admin, { tokenTtl: '10m' }).check({
    prefix: '',
    name: 'passing',
    fencingToken: 3n,
  })
  expect(await admin.pttl('holdfast:fencing:{passing}')).toBeGreaterThan(0)
  await redisGuard(admin, { tokenTtl: '1ms' }).check({ prefix: '', name: 'gone', fencingToken: 3n })
  await expect.poll(() => admin.exists('holdfast:fencing:{gone}')).toBe(0)
  await expect(guard.check({ prefix: '', name: 'gone', fencingToken: 1n })).resolves.toBeUndefined()
})

test('a guard without tokenTtl removes the expiry that an earlier guard has set', async () => {
  await redisGuard(admin, { tokenTtl: '10m' }).check({ prefix: '', name: 'both', fencingToken: 1n })
  await redisGuard(admin).check({ prefix: '', name: 'both', fencingToken: 2n })
  expect(await admin.ttl('holdfast:fencing:{both}')).toBe(-1)
})

test('the documented permissions suffice', async () => {
  await admin.call(
    'ACL',
    'SETUSER',
    'app',
    'on',
    '>secret',
    '~holdfast:fencing:*',
    '~own',
    '-@all',
    ...readAclRules('redis-guard-acl'),
    '+get',
    '+set',
  )
  const client = openClient(server!.port, {
    username: 'app',
    password: 'secret',
    enableReadyCheck: false,
  })
  const guard = redisGuard(client, { tokenTtl: '1m' })
  await guard.set({ prefix: '', name: 'own', fencingToken: 1n }, 'own', 'x')
  expect(await redisGuard(client).get({ prefix: '', name: 'own', fencingToken: 1n }, 'own')).toBe(
    'x',
  )
})

describe('a server that can evict keys', () => {
  async function configure(policy: string, maxmemory: string): Promise<void> {
    await admin.config('SET', 'maxmemory-policy', policy)
    await admin.config('SET', 'maxmemory', maxmemory)
  }
  afterEach(() => server && configure('noeviction', '0'))

  test('a stale holder is rejected after the eviction of the tokens', async () => {
    const guard = redisGuard(admin)
    await guard.check({ prefix: '', name: 'evicted', fencingToken: 2n })
    await configure('allkeys-lru', '1')
    await expect.poll(() => admin.exists('holdfast:fencing:{evicted}')).toBe(0)
    await configure('allkeys-lru', '1gb')
    await expect(
      guard.set({ prefix: '', name: 'evicted', fencingToken: 1n }, 'evicted', 'stale'),
    ).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringMatching(/allkeys-lru.*set it to noeviction/) as string,
    })
    expect(await admin.exists('evicted', 'holdfast:fencing:{evicted}')).toBe(0)
    await configure('noeviction', '1gb')
    await guard.set({ prefix: '', name: 'evicted', fencingToken: 3n }, 'evicted', 'new')
  })

  test.for([
    ['volatile-lru', '1gb', '1h', 'INVALID_CONFIG'],
    ['volatile-lru', '1gb', undefined, 'OK'],
    ['allkeys-lru', '0', '1h', 'OK'],
    ['noeviction', '1gb', '1h', 'OK'],
  ] as const)('%s, maxmemory %s, tokenTtl %s: %s', async (row) => {
    const [policy, maxmemory, tokenTtl, expected] = row
    await configure(policy, maxmemory)
    const holder = { prefix: '', name: row.join(), fencingToken: 1n }
    const outcome = await redisGuard(admin, { tokenTtl })
      .set(holder, 'policy', 'x')
      .catch((error: { code: string }) => error.code)
    expect(outcome).toBe(expected)
  })
})

test('the scripts are loaded again after SCRIPT FLUSH', async () => {
  const guard = redisGuard(admin)
  await guard.check({ prefix: '', name: 'flushed', fencingToken: 1n })
  await admin.script('FLUSH')
  await guard.check({ prefix: '', name: 'flushed', fencingToken: 2n })
})

test('a stored token that another program has overwritten rejects every access', async () => {
  await admin.set('holdfast:fencing:{spoilt}', 'x')
  await expect(
    redisGuard(admin).get({ prefix: '', name: 'spoilt', fencingToken: 1n }, 'spoilt'),
  ).rejects.toThrow('WRONGTYPE')
  await admin.hset('holdfast:fencing:{odd}', 'x', 'y', 's', 'z')
  await expect(
    redisGuard(admin).get({ prefix: '', name: 'odd', fencingToken: 1n }, 'odd'),
  ).rejects.toThrow('compare')
})

test('invalid arguments are rejected with advice, and nothing is sent', async () => {
  expect(() => redisGuard({} as never)).toThrow(expect.objectContaining({ code: 'INVALID_CONFIG' }))
  expect(() => redisGuard(admin, { keyprefix: 'a' } as never)).toThrow("unknown option 'keyprefix'")
  expect(() => redisGuard(admin, { tokenTtl: 0 })).toThrow('tokenTtl is 0')
  expect(() => redisGuard(admin, { tokenTtl: Infinity })).toThrow('tokenTtl is Infinity')
  const guard = redisGuard(admin)
  expect(() => guard.script('#!lua flags=no-writes\nreturn 1')).toThrow('leave that line out')
  expect(() => guard.script('')).toThrow('a script is')
  const holder = { prefix: '', name: 'args', fencingToken: 1n }
  const invalidCalls: readonly (readonly [promise: Promise<unknown>, message: string])[] = [
    [guard.get(undefined as never, 'a'), 'the holder is undefined'],
    [guard.get(holder, undefined as never), 'a key is undefined'],
    [guard.get(holder, ''), 'a key is'],
    [guard.set(holder, 'a', undefined as never), 'an argument is undefined'],
    [guard.call(holder, '', 'a'), 'a command is'],
    [guard.script('return 1')(holder, { keys: 'a' } as never), 'keys and args must be arrays'],
    [guard.script('return 1')(holder, { key: ['a'] } as never), "unknown option 'key'"],
    [guard.get({ ...holder, mode: 'semaphore' }, 'a'), 'a semaphore has several holders'],
  ]
  for (const [promise, message] of invalidCalls) await expect(promise).rejects.toThrow(message)
  expect(await admin.exists('holdfast:fencing:{args}')).toBe(0)
})

describe('with a different tokenTtl for each access', () => {
  let accessCount = 0
  testSeveralNames(async (lease) => {
    const hours = (accessCount += 1) % 4
    await redisGuard(admin, { tokenTtl: hours * 3_600_000 || undefined }).check(lease)
    for (const name of lease.names) {
      const ttlSeconds = await admin.ttl(`holdfast:fencing::${lease.prefix}${name}`)
      expect(ttlSeconds === -1 ? 0 : Math.ceil(ttlSeconds / 3600)).toBe(hours)
    }
  })
})
