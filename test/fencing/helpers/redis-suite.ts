/** The tests of `redisGuard` that every Redis client must pass. */

import { beforeAll, expect, test } from 'vitest'
import type { RedisLike } from '../../../src/backends/redis/index.ts'
import { type Holder, type RedisGuard, redisGuard } from '../../../src/fencing/index.ts'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { type AccessResult, type Register, testGuard, testSeveralNames } from './guard-suite.ts'

export function testRedisClient(title: string, open: () => Promise<RedisLike>): void {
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
}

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
