/** With `plainKeys`, locks exclude clients that use `SET key value NX PX`. */

import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster, Redis } from 'ioredis'
import { createClient } from 'redis'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { createRedisBackendFromUrl } from '../../../src/backends/redis/index.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import type { Locks } from '../../../src/index.ts'
import { connect, type TestOptions } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { CliSandbox } from '../../harness/helpers/cli.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { ClusterGroup, ReplicaGroup, SentinelGroup } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { isTwemproxyMissing, startTwemproxy } from '../../harness/servers/twemproxy.ts'

const server = closeAfterFile(await RedisServer.start())
const other = closeAfterFile(new Redis(server.port))

function connectLocks(options: TestOptions = {}, url = server.url): Locks {
  return closeAfterTest(connect(`${url}?plainKeys=*`, { requestTimeoutMs: 60_000, ...options }))
}

/** Locks as redlock, redsync and redis-py do. */
async function tryTake(key: string, client: Redis | Cluster = other): Promise<boolean> {
  return (await client.set(key, 'theirs', 'PX', 600_000, 'NX')) === 'OK'
}

async function waitForWaiters(locks: Locks, name: string, count: number): Promise<void> {
  await expect.poll(async () => (await locks.admin.inspect(name))?.waiters.length).toBe(count)
}

async function expectNothingLeft(name: string): Promise<void> {
  const observer = connectLocks()
  await expect.poll(() => observer.admin.inspect(name)).toBeUndefined()
  expect(await other.exists(name)).toBe(0)
}

const topologies: Record<string, () => Promise<[url: string, client: Redis | Cluster]>> = {
  'one server': async () => [server.url, new Redis(server.port)],
  Sentinel: async () => {
    const group = closeAfterTest(await SentinelGroup.start())
    return [group.url, new Redis((await group.primary()).port)]
  },
  Cluster: async () => {
    const group = closeAfterTest(await ClusterGroup.start())
    return [group.url, new Cluster([...group.addresses])]
  },
  twemproxy: async () => {
    const { url, port } = closeAfterTest(await startTwemproxy())
    const options = { protocol: 2, enableReadyCheck: false, disableClientInfo: true } as const
    return [url, new Redis(port, options)]
  },
}

test.for(Object.keys(topologies))('each kind of lock is shared: %s', async (topology, { skip }) => {
  if (topology === 'twemproxy' && isTwemproxyMissing()) skip()
  const [url, client] = await topologies[topology]!()
  onTestFinished(() => client.disconnect())
  const locks = connectLocks({}, url)
  // These are on different shards, and two have a hash tag.
  const names = ['order:1', 'order:2', 'order:3', 'order:4', '{user:7}:cart', 'a{}{b}']
  const tryTakeAll = (): Promise<boolean[]> => Promise.all(names.map((n) => tryTake(n, client)))
  const deleteAll = (): Promise<number[]> => Promise.all(names.map((name) => client.del(name)))
  const none = names.map(() => false)

  expect(await locks.run(names, tryTakeAll)).toEqual(none)
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  await Promise.all(leases.map((lease) => lease.renew()))
  expect(await tryTakeAll()).toEqual(none)
  for (const lease of leases) expect(await lease.release()).toBe('released')

  expect(await tryTakeAll()).not.toContain(false)
  for (const name of names) expect(await locks.tryRun(name, () => {})).toBeUndefined()
  expect(await locks.tryAcquire(names)).toBeUndefined()
  expect(await locks.tryAcquire('order:1', { detached: true, ttl: '1m' })).toBeUndefined()
  const work = vi.fn<() => Promise<boolean[]>>(tryTakeAll)
  const running = locks.run(names, work)
  await sleep(100)
  expect(work).not.toHaveBeenCalled()
  expect(await deleteAll()).not.toContain(0)
  expect(await running).toEqual(none)

  const { token } = await locks.acquire('seat', { detached: true, ttl: '1m' })
  const elsewhere = connectLocks({}, url)
  await elsewhere.renew('seat', token, '10m')
  expect(await client.pttl('seat')).toBeGreaterThan(500_000)
  expect(await elsewhere.release('seat', token)).toBe(true)
  expect(await tryTake('seat', client)).toBe(true)

  const job = locks.job('report', DAILY, () => tryTake('report', client))
  await tryTake('report', client)
  expect(await job.run()).toMatchObject({ status: 'running' })
  await client.del('report')
  expect(await job.run()).toMatchObject({ status: 'ran', value: false })

  const sandbox = new CliSandbox(`${url}?plainKeys=*`)
  const holder = await sandbox.startHolder('deploy')
  expect(await tryTake('deploy', client)).toBe(false)
  sandbox.finishHolder()
  expect((await holder.ended).code).toBe(0)
  expect(await tryTake('deploy', client)).toBe(true)
  const refused = await sandbox.sh('deploy', 'true', '--wait', '0').ended
  expect(refused).toMatchObject({ code: 75, stderr: expect.stringContaining('Redis key deploy') })
})

test('in a cluster, the health of a lock is tracked by both of its shards', async () => {
  const { url } = closeAfterTest(await ClusterGroup.start())
  const backend = closeAfterTest(
    createRedisBackendFromUrl({ ...parseRedisUrl(url), plainKeys: '*' }),
  )
  await backend.execute([{ op: 'inspect', name: 'lock:a' }])[0]
  const shards = Array.from({ length: 200 }, (_, index) => backend.getShard(`lock:${index}`))
  expect(new Set(shards).size).toBeGreaterThan(3)
})

test('waiters keep their order and fencing tokens behind another client', async () => {
  await tryTake('fifo')
  const tokens: bigint[] = []
  const served: number[] = []
  const runs: Promise<unknown>[] = []
  for (const index of [1, 2, 3]) {
    const locks = connectLocks()
    runs.push(locks.run('fifo', (lease) => [served.push(index), tokens.push(lease.fencingToken)]))
    await waitForWaiters(locks, 'fifo', index)
  }
  await other.del('fifo')
  await Promise.all(runs)
  expect(served).toEqual([1, 2, 3])
  expect(tokens[0]! < tokens[1]! && tokens[1]! < tokens[2]!).toBe(true)
})

test('clients with and without the option exclude each other', async () => {
  const clients = [connectLocks(), closeAfterTest(connect(server.url))]
  for (const [first, second] of [clients, clients.toReversed()]) {
    const lease = await first!.acquire('switch')
    expect(await second!.tryAcquire('switch')).toBeUndefined()
    const running = second!.run('switch', () => 'ran')
    await waitForWaiters(first!, 'switch', 1)
    await lease.release()
    expect(await running).toBe('ran')
  }
})

test('a busy queue leaves gaps for a client that polls', async () => {
  let isBusy = true
  const loops = [1, 2, 3, 4].map(async () => {
    const locks = connectLocks()
    while (isBusy) await locks.run('busy', () => sleep(50))
  })
  await expect.poll(() => other.exists('busy')).toBe(1)
  // A handover also frees the key, but only for a moment.
  let freeCount = 0
  while (freeCount < 8) {
    freeCount = (await other.exists('busy')) ? 0 : freeCount + 1
    await sleep(20)
  }
  isBusy = false
  await Promise.all(loops)
})

test('a read lock is rejected, and semaphores and elections are not shared', async () => {
  const locks = connectLocks()
  const lock = locks.readWriteLock('kinds')
  await expect(lock.readLock().acquire()).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
  expect(await lock.writeLock().run(() => tryTake('kinds'))).toBe(false)
  await tryTake('kinds')
  expect(await locks.semaphore('kinds', 1).tryAcquire()).toBeDefined()
  await new Promise((onStartedLeading) => locks.election('kinds').campaign({ onStartedLeading }))
})

describe('the lease', () => {
  test.for(['2s', '10m'] as const)('ends before the key, with a ttl of %s', async (ttl) => {
    await tryTake(ttl)
    const locks = connectLocks({ ttl })
    const acquiring = locks.acquire(ttl)
    await waitForWaiters(locks, ttl, 1)
    await other.del(ttl)
    const lease = await acquiring
    for (const _ of [1, 2]) {
      expect(await other.pttl(ttl)).toBeGreaterThanOrEqual(lease.remainingMs)
      await sleep(200)
      await lease.renew()
    }
  })

  test.for([
    ['deleted', (key: string) => other.del(key), 'none'],
    ['replaced', (key: string) => other.set(key, 'theirs'), 'string'],
    ['of another type', (key: string) => other.multi().del(key).sadd(key, 'x').exec(), 'set'],
  ] as const)('is lost if the key is %s, which stays so', async ([name, change, type]) => {
    const locks = connectLocks()
    const lease = await locks.acquire(name)
    await change(name)
    await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST' })
    await lease.release()
    expect(await other.type(name)).toBe(type)

    await other.del(name)
    const running = locks.run(name, async () => void (await change(name)))
    await expect(running).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(await other.type(name)).toBe(type)

    await other.del(name)
    const { token } = await locks.acquire(name, { detached: true, ttl: '1m' })
    await change(name)
    await expect(locks.renew(name, token, '1m')).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect(await locks.release(name, token)).toBe(false)
    expect(await other.type(name)).toBe(type)
  })

  test('keeps the next waiter back for a moment after its key is lost', async () => {
    const locks = connectLocks()
    const lease = await locks.acquire('grace')
    await other.del('grace')
    await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST' })
    expect((await locks.admin.inspect('grace'))?.holders).toMatchObject([{ retained: true }])
  })

  test('shows its key as its own after a forced release without the option', async () => {
    const locks = connectLocks()
    const { fencingToken } = await locks.acquire('orphan', { detached: true, ttl: '1h' })
    await closeAfterTest(connect(server.url)).admin.forceRelease('orphan', fencingToken)
    const [holder] = (await locks.admin.inspect('orphan'))!.holders
    expect([holder!.fencingToken, holder!.owner.foreignKey]).toEqual([fencingToken, undefined])
    await locks.admin.forceRelease('orphan', fencingToken)
    await expectNothingLeft('orphan')
  })

  test("a forced release deletes the holder's key, and no other", async () => {
    const locks = connectLocks()
    for (const isReplaced of [false, true]) {
      const { fencingToken } = await connectLocks().acquire('forced')
      if (isReplaced) await other.set('forced', 'theirs')
      await locks.admin.forceRelease('forced', fencingToken)
      expect(await other.get('forced')).toBe(isReplaced ? 'theirs' : null)
    }
  })

  test('stays until its release if the holder learns of a forced release first', async () => {
    const lease = await connectLocks().acquire('stopping')
    const queueOnly = closeAfterTest(createRedisBackendFromUrl(parseRedisUrl(server.url)))
    const target = { name: 'lock:stopping', fencingToken: Number(lease.fencingToken) }
    await queueOnly.execute([{ op: 'forceRelease', ...target, retainMs: 600_000 }])[0]
    await expect(lease.renew()).rejects.toMatchObject({ reason: 'force-released' })
    expect(await tryTake('stopping')).toBe(false)
    await lease.release()
    expect(await tryTake('stopping')).toBe(true)
  })

  test('names a forced release that comes between the two steps of a renewal', async () => {
    const proxy = closeAfterTest(await TcpProxy.start(server.port))
    const lease = await connectLocks({}, `redis://127.0.0.1:${proxy.port}`).acquire('between')
    const stalled = proxy.stall(/\r\nextend\r\n/, 'up')
    const renewing = lease.renew()
    await stalled
    await connectLocks().admin.forceRelease('between', lease.fencingToken)
    proxy.heal()
    await expect(renewing).rejects.toMatchObject({ reason: 'force-released' })
  })

  test('with replicas, is granted only once the replica has the key', async () => {
    const group = closeAfterTest(await ReplicaGroup.start())
    const [primary, replica] = [group.primary, group.replicas[0]!].map(({ port }) =>
      closeAfterTest(new Redis(port)),
    )
    const locks = connectLocks({ replicas: 1 }, group.primary.url)
    const stalled = group.proxies[0]!.stall(/\r\nreplicated\r\n/, 'down')
    const onGrant = vi.fn<() => Promise<number>>(() => replica!.exists('replicated'))
    const running = locks.run('replicated', onGrant)
    await stalled
    expect(await primary!.exists('replicated')).toBe(1)
    await sleep(100)
    expect(onGrant).not.toHaveBeenCalled()
    await group.heal()
    expect(await running).toBe(1)
  })
})

describe('nothing is left after', () => {
  test('a cancellation, a timeout or close() behind another client', async () => {
    await tryTake('behind')
    const locks = connectLocks()
    const controller = new AbortController()
    const attempts = [{ signal: controller.signal }, { wait: 200 }, {}].map((options) =>
      locks.acquire('behind', options),
    )
    const results = Promise.allSettled(attempts)
    controller.abort()
    await sleep(300)
    await locks.close()
    expect((await results).map(({ status }) => status)).not.toContain('fulfilled')
    expect(await other.getdel('behind')).toBe('theirs')
    await expectNothingLeft('behind')
  })

  test('close() of a holder', async () => {
    const locks = connectLocks({ ttl: '10m' })
    await locks.acquire('closed')
    await locks.close()
    expect(await other.exists('closed')).toBe(0)
  })

  test.for(['up', 'down'] as const)('a cancellation while the take is going %s', async (way) => {
    const proxy = closeAfterTest(await TcpProxy.start(server.port))
    const locks = connectLocks({ ttl: '10m' }, `redis://127.0.0.1:${proxy.port}`)
    await locks.run(way, () => {})
    const controller = new AbortController()
    const stalled = proxy.stall(/\r\ntake\r\n/, 'up')
    const acquiring = locks.acquire(way, { signal: controller.signal })
    await stalled
    if (way === 'down') {
      proxy.heal()
      proxy.blackhole('down')
      await expect.poll(() => other.exists(way)).toBe(1)
    }
    controller.abort()
    await expect(acquiring).rejects.toThrow(/abort/i)
    proxy.heal()
    await locks.close()
    await expectNothingLeft(way)
  })

  test('a lost reply to the take', async () => {
    const proxy = closeAfterTest(await TcpProxy.start(server.port))
    const locks = connectLocks({ ttl: '10m' }, `redis://127.0.0.1:${proxy.port}`)
    await locks.run('lost', () => {})
    const stalled = proxy.stall(/\r\ntake\r\n/, 'up')
    const running = locks.run('lost', () => tryTake('lost'))
    await stalled
    proxy.heal()
    proxy.blackhole('down')
    await expect.poll(() => other.exists('lost')).toBe(1)
    proxy.reset()
    proxy.heal()
    expect(await running).toBe(false)
    await expectNothingLeft('lost')
  })
})

test('a take that reaches the server after the release lasts at most 15 s', async () => {
  const proxy = closeAfterTest(await TcpProxy.start(server.port))
  const locks = connectLocks({ ttl: '10m' }, `redis://127.0.0.1:${proxy.port}`)
  await locks.run('late', () => {})
  proxy.resetWhen = (text) => {
    if (!text.includes('\r\ntake\r\n')) return false
    proxy.resetWhen = undefined
    return true
  }
  await locks.run('late', () => {})
  proxy.heal()
  await expect.poll(() => other.exists('late')).toBe(1)
  expect(await other.pttl('late')).toBeLessThanOrEqual(15_000)
})

test('the release of a detached lease succeeds although a renewal races with it', async () => {
  const proxy = closeAfterTest(await TcpProxy.start(server.port))
  const [renewer, releaser] = [connectLocks(), connectLocks({}, `redis://127.0.0.1:${proxy.port}`)]
  const { token } = await renewer.acquire('raced', { detached: true, ttl: '10m' })
  // Only the queue's script is cached, so the key's script is sent later, and stalls alone.
  await other.script('FLUSH')
  await releaser.admin.inspect('raced', { kind: 'semaphore' })
  const stalled = proxy.stall(/sha1hex/, 'up')
  const releasing = releaser.release('raced', token)
  await stalled
  await Promise.allSettled([renewer.renew('raced', token, '10m')])
  proxy.heal()
  expect(await releasing).toBe(true)
  await expectNothingLeft('raced')
})

test('a release request is not fulfilled when another client races for the key', async () => {
  // Like a promoted waiter, this client holds the queue but not the key.
  const holder = closeAfterTest(connect(server.url, { requestTimeoutMs: 60_000 }))
  await holder.acquire('requested', { ttl: '10m' })
  const requesting = connectLocks().admin.requestRelease('requested', { wait: '2s' })
  await expect.poll(() => other.exists('holdfast:{release-request:lock:requested}')).toBe(1)
  await tryTake('requested')
  expect(await requesting).toBe(false)
})

describe('the key', () => {
  test.for([
    { key: 'example' },
    { key: 'mutex:shop:example', plainKeys: 'mutex:*', prefix: 'shop:' },
    { key: 'example.lock', plainKeys: '*.lock' },
    { key: 'app:mutex:example', plainKeys: 'mutex:*', keyPrefix: 'app:' },
    { key: 'app:example', plainKeys: 'app:*', keyPrefix: 'app:' },
  ])('is $key, as doctor says', async ({ key, plainKeys = '*', prefix = '', keyPrefix = '' }) => {
    const client = closeAfterTest(new Redis(server.port, { keyPrefix }))
    const locks = closeAfterTest(connect(client, { plainKeys, prefix }))
    expect(await locks.run('example', () => other.exists(key))).toBe(1)
    expect((await locks.admin.diagnose()).at(-1)).toMatchObject({
      severity: 'ok',
      message: expect.stringContaining(`the key "${key}"`),
    })
  })

  test('can be set in the URL of a driver client', async () => {
    const url = `${server.url}?plainKeys=mutex:*`
    const nodeRedis = await createClient({ url }).connect()
    onTestFinished(() => nodeRedis.destroy())
    for (const client of [closeAfterTest(new Redis(url)), nodeRedis])
      expect(await closeAfterTest(connect(client)).run('a', () => other.exists('mutex:a'))).toBe(1)
  })

  test('names another holder, who has no fencing token', async () => {
    await tryTake('foreign')
    const locks = connectLocks()
    for (const wait of [0, 100]) {
      const message = await locks.acquire('foreign', { wait }).catch(String)
      expect(message).toContain('Redis key foreign')
      expect(message).not.toContain('fencing token')
    }
    expect((await locks.admin.inspect('foreign'))?.holders).toMatchObject([
      { fencingToken: 0n, owner: { foreignKey: 'foreign' } },
    ])
    const show = ['show', 'foreign', '--url', `${server.url}?plainKeys=*`]
    const { stdout } = await new CliSandbox().start(show).ended
    expect(stdout).toContain('Redis key foreign')
    expect(stdout).not.toContain('fencing token')
  })

  test('is listed only while a client waits for it, which ls says', async () => {
    const { url, port } = closeAfterTest(await RedisServer.start())
    await closeAfterTest(new Redis(port)).set('theirs', 'token', 'PX', 600_000)
    const ls = (...args: string[]) =>
      new CliSandbox().start(['ls', ...args, '--url', `${url}?plainKeys=*`]).ended
    expect(await ls()).toMatchObject({
      stdout: "holdfast's clients hold nothing\n",
      stderr: expect.stringContaining('holdfast show NAME') as string,
    })
    expect((await ls('the')).stdout).toBe(`holdfast's clients hold no lock with the prefix "the"\n`)
    const locks = connectLocks({}, url)
    void Promise.allSettled([locks.acquire('theirs')])
    await vi.waitUntil(async () => (await locks.admin.inspect('theirs'))?.waiters.length, 60_000)
    expect((await ls()).stdout).toContain('Redis key theirs')
  })

  test('is not touched if it is data, which the error suggests', async () => {
    await other.hset('user:1', 'name', 'Ada')
    await expect(connectLocks().acquire('user:1', { wait: 0 })).rejects.toThrow('never expires')
    expect(await other.hget('user:1', 'name')).toBe('Ada')
  })

  test('needs a permission, which the error names', async () => {
    await other.acl('SETUSER', 'app', 'on', '>secret', '~holdfast:*', '+@all', 'allchannels')
    const url = `redis://app:secret@127.0.0.1:${server.port}`
    const locks = connectLocks({ plainKeys: 'mutex:*' }, url)
    const message = expect.stringContaining('grant ~mutex:*') as string
    await expect(locks.acquire('acl')).rejects.toMatchObject({ code: 'PERMISSION_DENIED', message })
    const diagnostics = await locks.admin.diagnose()
    expect(diagnostics.filter(({ check }) => check === 'permissions')).toMatchObject([
      { severity: 'error', message },
    ])
    await other.acl('SETUSER', 'app', '~mutex:*')
    expect(await locks.run('acl', { wait: '5s' }, () => other.exists('mutex:acl'))).toBe(1)
  })

  test.for(['', 'mutex:', '*:*'])('cannot have the pattern "%s"', (pattern) => {
    expect(() => connect(`${server.url}?plainKeys=${pattern}`)).toThrow(/plainKeys/)
    expect(() => connect(server.url, { plainKeys: pattern })).toThrow('one * for the lock name')
  })

  test('exists only on Redis', () => {
    expect(() => connect('memory:', { plainKeys: '*' })).toThrow('plainKeys is only for redis:')
  })
})
