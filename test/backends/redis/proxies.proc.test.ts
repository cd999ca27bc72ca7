/** Redis behind a sharding proxy, and a Redis Cluster behind a single endpoint. */

import { Redis } from 'ioredis'
import * as nodeRedis from 'redis'
import * as nodeRedis5 from 'redis5'
import { describe, expect, onTestFinished, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { createClientForLocation } from '../../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import { redisGuard } from '../../../src/fencing/index.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { isTwemproxyMissing, startTwemproxy } from '../../harness/servers/twemproxy.ts'
import { expectReleasedBeforeExit } from './exit.ts'

const LONG_TIMEOUT = { requestTimeoutMs: 60_000 } as const

const twemproxy = isTwemproxyMissing() ? undefined : closeAfterFile(await startTwemproxy())

function createNames(prefix: string): string[] {
  return Array.from({ length: 20 }, (_, index) => `${prefix}:${index}`)
}

/** Acquires, renews and releases 20 locks in one tick each, while `other` tries to take them. */
async function expectExclusiveBurst(locks: Locks, other: Locks, prefix: string): Promise<void> {
  const names = createNames(prefix)
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  const stolen: (Lease | undefined)[] = []
  for (const name of names) stolen.push(await other.tryAcquire(name))
  expect(stolen.filter(Boolean)).toHaveLength(0)
  await Promise.all(leases.map((lease) => lease.renew()))
  expect(await Promise.all(leases.map((lease) => lease.release()))).toEqual(
    names.map(() => 'released'),
  )
  for (const name of names) expect(await other.tryAcquire(name)).toBeDefined()
}

test('a burst of names works on a one-node cluster that is addressed as redis://', async () => {
  const { url } = closeAfterTest(await startSingleNodeCluster()).server
  await expectExclusiveBurst(
    closeAfterTest(connect(url, LONG_TIMEOUT)),
    closeAfterTest(connect(url, LONG_TIMEOUT)),
    'order',
  )
})

describe.skipIf(!twemproxy)('behind twemproxy', () => {
  const { url = '', port = 0, shards = [] } = twemproxy ?? {}
  const connectLocks = (query = ''): Locks => closeAfterTest(connect(url + query, LONG_TIMEOUT))

  test('locks that are acquired in the same tick exclude another client', async () => {
    await expectExclusiveBurst(connectLocks(), connectLocks(), 'order')
    for (const shard of shards)
      expect(await closeAfterTest(new Redis(shard.port)).dbsize()).toBeGreaterThan(0)
  })

  test('a waiter does not try to subscribe again after each poll', async () => {
    await connectLocks().acquire('polled', { ttl: '5m' })
    const proxy = closeAfterTest(await TcpProxy.start(port))
    const requests: string[] = []
    proxy.resetWhen = (text) => {
      requests.push(text)
      return false
    }
    const count = (pattern: RegExp): number => requests.filter((text) => pattern.test(text)).length
    const locks = closeAfterTest(connect(`redis://127.0.0.1:${proxy.port}`, LONG_TIMEOUT))
    locks.acquire('polled').catch(() => {})
    await expect.poll(() => count(/renew/)).toBeGreaterThan(30)
    expect(count(/subscribe/i)).toBeLessThan(10)
  })

  test('the same holds through node-redis', async () => {
    const client = nodeRedis.createClient({ url, RESP: 2, disableClientInfo: true })
    await client.connect()
    onTestFinished(() => client.destroy())
    await expectExclusiveBurst(
      closeAfterTest(connect(client, LONG_TIMEOUT)),
      connectLocks(),
      'invoice',
    )
  })

  test('a URL works through node-redis 5', async () => {
    const client = createClientForLocation(parseRedisUrl(url), async () => ({
      redis: nodeRedis5 as never,
    }))
    expect(
      await closeAfterTest(connect(new RedisBackend(client), LONG_TIMEOUT)).tryAcquire('version 5'),
    ).toBeDefined()
  })

  test('waiters poll, and are served in order', async () => {
    const holder = connectLocks()
    const lease = await holder.acquire('queue')
    const served: number[] = []
    const waiters: Promise<unknown>[] = []
    for (const index of [1, 2, 3]) {
      // Without polling, a waiter with these options would renew only after 20 minutes.
      const waiter = closeAfterTest(
        connect(url, {
          ...LONG_TIMEOUT,
          ttl: '1h',
          waiterTtlMs: 3_600_000,
          claimTimeoutMs: 3_600_000,
        }),
      )
      waiters.push(waiter.run('queue', () => served.push(index)))
      await expect
        .poll(async () => (await holder.admin.inspect('queue'))?.waiters.length)
        .toBe(index)
    }
    await lease.release()
    await Promise.all(waiters)
    expect(served).toEqual([1, 2, 3])
  })

  test('replicas is refused at the first lock, and diagnose gives the same reason', async () => {
    const reason = expect.stringContaining('does not support WAIT') as string
    await expect(
      connectLocks('?replicas=1').acquire('replicated', { wait: 0 }),
    ).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: reason,
    })
    expect(await connectLocks('?replicas=1').admin.diagnose()).toContainEqual({
      severity: 'error',
      check: 'availability',
      message: reason,
    })
  })

  test('list names the missing command, and held locks stay held', async () => {
    const locks = connectLocks()
    const lease = await locks.acquire('listed')
    await expect(Array.fromAsync(locks.admin.list())).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('does not support SCAN') as string,
    })
    await lease.renew()
    expect(await lease.release()).toBe('released')
  })

  test.for([
    { driver: 'ioredis', load: async () => ({ ioredis: Redis }) },
    { driver: 'node-redis', load: async () => ({ redis: nodeRedis }) },
  ])('a database number is refused at the first lock, through $driver', async ({ load }) => {
    const locks = closeAfterTest(
      connect(
        new RedisBackend(createClientForLocation(parseRedisUrl(`${url}/9`), load)),
        LONG_TIMEOUT,
      ),
    )
    await expect(locks.acquire('numbered', { wait: 0 })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('does not support SELECT') as string,
    })
  })

  test('a new client acquires locks on one shard while the other is paused', async () => {
    const names = createNames('partial')
    const locks = connectLocks()
    for (const name of names) await locks.run(name, () => {})
    for (const healthy of shards) {
      const [key = ''] = await closeAfterTest(new Redis(healthy.port)).keys(
        'holdfast:{lock:partial:*}',
      )
      const paused = shards.filter((shard) => shard !== healthy)
      for (const shard of paused) shard.freeze()
      try {
        expect(await connectLocks().run(key.slice('holdfast:{lock:'.length, -1), () => 'ran')).toBe(
          'ran',
        )
      } finally {
        for (const shard of paused) shard.thaw()
      }
    }
  })

  test('a process that exits releases its locks on all shards', async () => {
    await expectReleasedBeforeExit(url, [
      ...createNames('exit'),
      ...Array.from({ length: 100 }, (_, n) => `more-${n}`),
    ])
  })

  test('a guard writes to the shard of its data key', async () => {
    const client = closeAfterTest(
      new Redis(port, { protocol: 2, enableReadyCheck: false, disableClientInfo: true }),
    )
    const guard = redisGuard(client)
    const keys = createNames('balance')
    for (const key of keys)
      await guard.set({ prefix: '', name: 'accounts', fencingToken: 2n }, key, 'new')
    for (const key of keys) {
      const staleWrite = guard.set({ prefix: '', name: 'accounts', fencingToken: 1n }, key, 'stale')
      await expect(staleWrite).rejects.toMatchObject({ code: 'STALE_FENCING_TOKEN' })
      expect(await client.get(key)).toBe('new')
    }
  })
})
