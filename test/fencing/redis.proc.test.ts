/** The guard on real servers, through each client. */
import { Cluster, Redis } from 'ioredis'
import { Redis as Redis5 } from 'ioredis5'
import { createClient, createCluster } from 'redis'
import { createClient as createClient5 } from 'redis5'
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest'
import type { RedisLike } from '../../src/backends/redis/index.ts'
import type { Holder, RedisGuard } from '../../src/fencing/index.ts'
import { redisGuard } from '../../src/fencing/index.ts'
import { connect } from '../../src/index.ts'
import { closeAfterFile, closeAfterTest } from '../harness/helpers/cleanup.ts'
import { ClusterGroup } from '../harness/servers/redis-groups.ts'
import { readPage } from '../../tools/docs/pages.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import type { Register, AccessResult } from './helpers/guard-suite.ts'
import { testGuard, testSeveralNames } from './helpers/guard-suite.ts'

const server = closeAfterFile(await RedisServer.start())
const cluster = closeAfterFile(await ClusterGroup.start())
const admin = closeAfterFile(new Redis(server.port))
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
  // Some clients share a server, so each has names of its own.
  const suffix = title.replaceAll(/\W+/g, '-')
  let guard: RedisGuard
  beforeAll(async () => {
    guard = redisGuard(await open())
  })

  testGuard(async (name) => createRedisRegister(guard, `{${name}}:${suffix}`), { runs: 15 })

  testSeveralNames(async (lease) => {
    const echo = guard.script(`return #KEYS .. ':' .. table.concat(ARGV, ',')`)
    const args = lease.names.slice(1)
    const keys = args.map((name) => lease.prefix + name)
    expect(await echo(lease, { keys, args })).toBe(`${keys.length}:${args.join()}`)
  })

  test.each(['a', 'b'])(
    'a lease on several names writes no token and no data if %s is stale',
    async (taken) => {
      const prefix = `{${suffix}-${taken}}`
      const other = taken === 'a' ? 'b' : 'a'
      const locks = closeAfterTest(connect('memory:', { prefix }))
      const write = guard.script(`return redis.call('MSET', KEYS[1], ARGV[1], KEYS[2], ARGV[2])`)
      const keys = [prefix + taken, prefix + other]
      const earlier = await locks.run(other, (lease) => lease)
      const stale = await locks.run(['a', 'b'], (lease) => lease)
      const later = await locks.run(taken, (lease) => lease)
      await guard.check(later)
      await expect(write(stale, { keys, args: [1, 2] })).rejects.toMatchObject({
        code: 'STALE_FENCING_TOKEN',
        lockName: taken,
      })
      expect(await guard.get(earlier, prefix + other)).toBe(null)

      const current = await locks.acquire(['a', 'b'])
      await write(current, { keys, args: [1, 2] })
      for (const holder of [earlier, later])
        await expect(guard.check(holder)).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
      expect(await Promise.all(keys.map((key) => guard.get(current, key)))).toEqual(['1', '2'])
    },
  )

  test('GET, SET and DEL, and any other command', async () => {
    const name = `plain:${suffix}`
    const key = `{${name}}`
    const [stale, current] = [1n, 2n].map((fencingToken) => ({
      prefix: '',
      name,
      fencingToken,
    })) as [Holder, Holder]
    expect(await guard.get(stale, key)).toBe(null)
    expect(await guard.set(stale, key, 5, 'PX', 60_000)).toBe('OK')
    expect(await guard.get(current, key)).toBe('5')
    expect(Number(await guard.call(current, 'INCRBY', key, 2n))).toBe(7)
    for (const staleAccess of [
      guard.get(stale, key),
      guard.set(stale, key, 1),
      guard.call(stale, 'INCRBY', key, 1),
      guard.check(stale),
    ])
      await expect(staleAccess).rejects.toMatchObject({
        code: 'STALE_FENCING_TOKEN',
        lockName: name,
        fencingToken: 1n,
        latestToken: 2n,
      })
    expect(await guard.get(current, key)).toBe('7')
    await guard.check(current)
  })

  test("a key with a hash tag shares the slot of its name's token, and names may have braces", async () => {
    expect(
      await guard.set({ prefix: '', name: 'acct:7', fencingToken: 1n }, '{acct:7}:balance', 'a'),
    ).toBe('OK')
    expect(
      await guard.set({ prefix: '', name: 'u:{7}', fencingToken: 1n }, 'profile:{7}', 'b'),
    ).toBe('OK')
    expect(await guard.get({ prefix: '', name: '{acct:7}', fencingToken: 1n }, 'acct:7')).toBe(null)
    await expect(
      guard.get({ prefix: '', name: 'u:{7}', fencingToken: 1n }, 'profile:{7}'),
    ).resolves.toBe('b')
  })

  test('one name under two prefixes has two records, each in the slot of its full name', async () => {
    const name = `import:${suffix}`
    await guard.set({ prefix: 'blog:', name, fencingToken: 2n }, `blog:${name}`, 'a')
    await guard.set({ prefix: 'shop:', name, fencingToken: 1n }, `{shop:${name}}:state`, 'b')
    await expect(guard.check({ prefix: 'blog:', name, fencingToken: 1n })).rejects.toMatchObject({
      code: 'STALE_FENCING_TOKEN',
      lockName: name,
    })
  })

  test("the server's error for the command passes through, and the token is still recorded", async () => {
    const name = `w:${suffix}`
    await guard.set({ prefix: '', name, fencingToken: 1n }, name, 'text')
    await expect(guard.call({ prefix: '', name, fencingToken: 4n }, 'INCR', name)).rejects.toThrow(
      'not an integer',
    )
    await expect(guard.get({ prefix: '', name, fencingToken: 3n }, name)).rejects.toMatchObject({
      code: 'STALE_FENCING_TOKEN',
      latestToken: 4n,
    })
  })
})

const TOUCH_LUA = `tonumber(redis.call('HGET', KEYS[1], 'version') or 0), redis.call('HINCRBY', KEYS[1], 'accesses', 1)`

function createRedisRegister(guard: RedisGuard, key: string): Register {
  const touch = guard.script(`return { ${TOUCH_LUA} }`)
  const put = guard.script(
    `local found = { ${TOUCH_LUA} } redis.call('HSET', KEYS[1], 'version', ARGV[1]) return found`,
  )
  const toResult = async (reply: Promise<unknown>): Promise<AccessResult> => {
    const [version, order] = ((await reply) as (number | string)[]).map(Number)
    return { version: version!, order: order! }
  }
  return {
    read: (holder) => toResult(touch(holder, { keys: [key] })),
    write: (holder, version) => toResult(put(holder, { keys: [key], args: [version] })),
  }
}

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
  await redisGuard(admin, { tokenTtl: 1 }).check({ prefix: '', name: 'gone', fencingToken: 3n })
  await expect.poll(() => admin.exists('holdfast:fencing:{gone}')).toBe(0)
  await expect(guard.check({ prefix: '', name: 'gone', fencingToken: 1n })).resolves.toBeUndefined()
})

test('a guard without tokenTtl removes the expiry that an earlier guard has set', async () => {
  await redisGuard(admin, { tokenTtl: '10m' }).check({ prefix: '', name: 'both', fencingToken: 1n })
  await redisGuard(admin).check({ prefix: '', name: 'both', fencingToken: 2n })
  expect(await admin.ttl('holdfast:fencing:{both}')).toBe(-1)
})

test('the documented permissions suffice', async () => {
  const permissions = /`(\+evalsha [+\w ]+)`/
    .exec(readPage('docs/fencing-other-stores.md'))![1]!
    .split(' ')
  await admin.call(
    'ACL',
    'SETUSER',
    'app',
    'on',
    '>secret',
    '~holdfast:fencing:*',
    '~own',
    '-@all',
    ...permissions,
    '+get',
    '+set',
  )
  const client = await ioRedis(
    new Redis(server.port, { username: 'app', password: 'secret', enableReadyCheck: false }),
  )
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
  afterEach(() => configure('noeviction', '0'))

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

test('with a lock on the same server, a force-released holder can neither read nor write after its successor', async () => {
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
    const lease = await closeAfterTest(connect(client)).acquire('mine')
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
