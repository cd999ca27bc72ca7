/** Sentinel and Cluster: one of several servers dies or gives a slot away during the test. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { Cluster, Redis } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { createCluster } from 'redis'
import { createCluster as createCluster5 } from 'redis5'
import { expect, onTestFinished, test } from 'vitest'
import { redis } from '../../../src/backends/redis/index.ts'
import { createBackendForUrl } from '../../../src/connect.ts'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../../harness/connect.ts'
import { conforms, inRealTime } from '../../conformance/helpers/suite.ts'
import { readPage } from '../../../tools/docs/pages.ts'
import { filterAclRules } from '../../../harness/servers/redis-compat.ts'
import { IS_MATRIX } from '../../helpers/settings.ts'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { closeAfterFile, closeAfterTest } from '../../helpers/cleanup.ts'
import {
  ClusterGroup,
  SentinelGroup,
  startSingleNodeCluster,
} from '../../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'
import { expectMutualExclusion } from '../../helpers/mutual-exclusion.ts'

const sentinels = closeAfterFile(await SentinelGroup.start())
const cluster = closeAfterFile(await ClusterGroup.start())

if (IS_MATRIX) {
  conforms('a primary under sentinels', () => inRealTime(() => createBackendForUrl(sentinels.url)))
  conforms('a cluster', () => inRealTime(() => createBackendForUrl(cluster.url)))
  conforms('a cluster through node-redis', async () => {
    const client = createCluster({ rootNodes: cluster.servers.map(({ url }) => ({ url })) })
    client.on('error', () => {})
    await client.connect()
    return inRealTime(
      () => redis(client),
      () => client.destroy(),
    )
  })
}

test('whoever only looks at a cluster sees what is there', async () => {
  const [locks, looking] = [connect(cluster.url), connect(cluster.url)]
  onTestFinished(() => Promise.all([locks.close(), looking.close()]).then(() => {}))
  await locks.acquire('seen')
  expect((await looking.inspect('seen'))?.holders).toHaveLength(1)
  const diagnosed = closeAfterTest(connect(cluster.url))
  expect((await diagnosed.diagnose()).filter(({ check }) => check === 'version')).toHaveLength(3)
  for await (const { name } of looking.list()) expect(name).toBe('seen')
  for (const { port } of cluster.servers) {
    const admin = closeAfterTest(new Redis(port))
    expect(await admin.info('errorstats')).not.toContain('CROSSSLOT')
  }
})

test.each([
  [
    'a cluster',
    async () => {
      const { server, url } = closeAfterTest(await startSingleNodeCluster())
      return [server, JSON.stringify(url)] as const
    },
  ],
  [
    'a client of ioredis that listens to its sentinels',
    async () => {
      const options = {
        sentinels: sentinels.addresses,
        name: 'main',
        failoverDetector: true,
        lazyConnect: true,
      }
      return [await sentinels.primary(), `new Redis(${JSON.stringify(options)})`] as const
    },
  ],
])('%s: a program that has waited ends, though it closes nothing', async (_, open) => {
  const [{ port }, target] = await open()
  const program = `
    import { connect } from 'holdfast'
    import { Redis } from 'ioredis'
    const locks = connect(${target})
    const first = await locks.acquire('ends')
    const second = locks.acquire('ends')
    const admin = new Redis(${port})
    while ((await admin.pubsub('CHANNELS', 'holdfast:*')).length === 0);
    admin.disconnect()
    await first.release()
    await (await second).release()`
  const child = spawn(process.execPath, ['--input-type=module', '-e', program], {
    stdio: 'inherit',
  })
  onTestFinished(() => void child.kill('SIGKILL'))
  expect(await once(child, 'exit')).toEqual([0, null])
})

test('redis:// to a cluster ends the longest wait at once, and names the right scheme', async () => {
  const locks = closeAfterTest(connect(`redis://127.0.0.1:${cluster.servers[0]!.port}`))
  const names = Array.from({ length: 10 }, (_, index) => `name-${index}`)
  const error = {
    code: 'INVALID_CONFIG',
    message: expect.stringContaining('write redis+cluster://') as string,
  }
  await expect(
    Promise.all(names.map((name) => locks.acquire(name, { wait: '10m' }))),
  ).rejects.toMatchObject(error)
})

test('a cluster announces an address that nobody reaches, as in Docker: the error names it', async () => {
  const cluster = closeAfterTest(
    await startSingleNodeCluster({}, '--cluster-announce-ip', '127.0.0.77'),
  )
  const locks = closeAfterTest(connect(cluster.url))
  await expect(locks.tryAcquire('a')).rejects.toThrow('127.0.0.77')
})

test('a slot moves to another node while its name is in use: no section is lost', () =>
  expectMutualExclusion(
    () => cluster.url,
    () => cluster.migrate('holdfast:{lock:counter}'),
  ))

test.each(['ioredis', 'node-redis'])(
  'while a slot is on its way, a free lock works, through %s',
  async (name) => {
    const rootNodes = cluster.servers.map(({ url }) => ({ url }))
    const client = createCluster5({ rootNodes })
    if (name !== 'ioredis') {
      await client.connect()
      onTestFinished(() => client.destroy())
    }
    const locks = closeAfterTest(connect(name === 'ioredis' ? cluster.url : client))
    await locks.run(`${name} before`, () => {})
    await cluster.migrate(`holdfast:{lock:${name}}`, async () => {
      const lease = await locks.acquire(name)
      await lease.renew()
      expect(await locks.tryAcquire(name)).toBeUndefined()
      expect(await lease.release()).toBe('released')
    })
    await locks.run(name, () => {})
  },
)

test('the documented permissions suffice on a cluster, also during a migration', async () => {
  const page = readPage('docs/backends/redis.md')
  const permissions = [/^ACL SETUSER holdfast (.*)$/m, /`([^`]+)` for Redis Cluster/].flatMap(
    (pattern) => pattern.exec(page)![1]!.split(' '),
  )
  for (const { port } of cluster.servers)
    await closeAfterTest(new Redis(port)).call(
      'ACL',
      'SETUSER',
      'holdfast',
      ...filterAclRules(permissions),
    )
  const locks = closeAfterTest(connect(cluster.url.replace('//', '//holdfast:secret@')))
  expect(await locks.run('permitted before', () => 'ran')).toBe('ran')
  await cluster.migrate('holdfast:{lock:permitted}', async () => {
    expect(await locks.run('permitted', () => 'ran')).toBe('ran')
  })
})

test('an unresponsive target of a slot migration causes no unhandled rejection', async () => {
  const rejections: unknown[] = []
  const record = (reason: unknown): void => void rejections.push(reason)
  process.on('unhandledRejection', record)
  onTestFinished(() => void process.off('unhandledRejection', record))
  const own = closeAfterTest(await ClusterGroup.start({ downMs: 60_000 }))
  const rootNodes = own.servers.map(({ url }) => ({ url }))
  const clients = [
    own.url,
    new Cluster5([...own.addresses], { lazyConnect: true }),
    createCluster({ rootNodes }),
    createCluster5({ rootNodes }),
  ].map((target) => closeAfterTest(connect(target)))
  await own.migrate('holdfast:{lock:x}', async (target) => {
    for (const locks of clients) await locks.run('x', () => {})
    target.freeze()
    await Promise.all(
      clients.map((locks) =>
        expect(locks.inspect('x')).rejects.toMatchObject({ code: 'UNAVAILABLE' }),
      ),
    )
    target.thaw()
  })
  for (const locks of clients) expect(await locks.run('x', () => 'ran')).toBe('ran')
  expect(rejections).toEqual([])
})

test('a command that fails while a slot is migrating leaves the queue intact', async () => {
  const [locks, other] = [
    closeAfterTest(connect(cluster.url)),
    closeAfterTest(connect(cluster.url)),
  ]
  const lease = await locks.acquire('migrating')
  const waiting = locks.acquire('migrating').catch(() => undefined)
  await expect.poll(async () => (await locks.inspect('migrating'))?.waiters.length).toBe(1)
  const { fencingToken } = (await locks.inspect('migrating'))!.waiters[0]!
  // The tombstone needs a key that neither node has.
  await cluster.migrate('holdfast:{lock:migrating}', () =>
    expect(other.forceRelease('migrating', fencingToken)).rejects.toThrow('moving'),
  )
  expect(await other.tryAcquire('migrating')).toBeUndefined()
  expect(await lease.release()).toBe('released')
  await (await waiting)?.release()
})

test('a node of a cluster dies: its replica goes on, with larger fences', () =>
  expectMutualExclusion(
    () => cluster.url,
    () => cluster.failOver('holdfast:{lock:counter}'),
  ))

test('a node dies before it has replicated releases: idle clients send them again', async () => {
  const client = createCluster({ rootNodes: cluster.servers.map(({ url }) => ({ url })) })
  const clients = [connect(cluster.url), connect(client)].map(closeAfterTest)
  const key = 'holdfast:{lock:replayed}'
  const leases = await Promise.all(
    clients.map((locks) => locks.readWriteLock('replayed').readLock().acquire({ ttl: '1h' })),
  )
  await cluster.failOver(key, async () => {
    for (const lease of leases) expect(await lease.release()).toBe('released')
  })
  await closeAfterTest(connect(cluster.url)).run('replayed', { wait: '20s' }, () => {})
})

test('a node dies, and the cluster client has no offline queue: the lease goes on at the new node', async () => {
  const own = closeAfterTest(await ClusterGroup.start())
  const rootNodes = own.servers.map(({ url }) => ({ url }))
  const client = createCluster5({ rootNodes, defaults: { disableOfflineQueue: true } })
  client.on('error', () => {})
  await client.connect()
  onTestFinished(() => client.destroy())
  const lease = await closeAfterTest(connect(client)).acquire('x')
  await own.failOver('holdfast:{lock:x}')
  const renewed = (): Promise<boolean> =>
    lease.renew().then(
      () => true,
      () => false,
    )
  await expect.poll(renewed).toBe(true)
})

test('a primary of a cluster stands still: only the names that lie on it wait', async () => {
  // With this limit, no replica takes over during the test.
  const group = await ClusterGroup.start({ downMs: 600_000 })
  const locks = connect(group.url)
  onTestFinished(() => locks.close().then(() => group.end()))
  const names = ['a', 'b', 'c', 'd', 'e', 'f', 'g', 'h']
  const run = (): Promise<string>[] =>
    names.map((name) =>
      locks.run(name, async () => 'ran').catch((error: { code: string }) => error.code),
    )
  expect(await Promise.all(run())).toEqual(names.map(() => 'ran'))
  const keyOf = (name: string): string => `holdfast:{lock:${name}}`
  const elsewhere = await group.freeze(keyOf('a'), names.map(keyOf))
  expect(elsewhere.length).toBeGreaterThan(0)
  const ended: string[] = []
  const asked = run().map((each, index) =>
    each.then((said) => ended.push(`${keyOf(names[index]!)} ${said}`)),
  )
  await Promise.all(asked)
  expect(ended.slice(0, elsewhere.length).toSorted()).toEqual(
    elsewhere.map((key) => `${key} ran`).toSorted(),
  )
  expect(ended.slice(elsewhere.length).every((each) => each.endsWith(' UNAVAILABLE'))).toBe(true)
})

test('commands for a hung shard fail fast, and a reset does not disturb the other shards', async () => {
  const group = closeAfterTest(await ClusterGroup.start({ downMs: 600_000 }))
  const rootNodes = group.servers.map(({ url }) => ({ url }))
  const names = ['a', 'b', 'c', 'd', 'e', 'f', 'g', 'h']
  const [healthyKey] = await group.freeze(
    '{a}',
    names.map((name) => `{${name}}`),
  )
  const backends = [
    new Cluster([...group.addresses], { lazyConnect: true }),
    createCluster({ rootNodes }),
  ].map((client) => closeAfterTest(redis(client)))
  const check = async (backend: (typeof backends)[number]): Promise<void> => {
    const inspect = (name: string): Promise<unknown> =>
      backend.execute([{ op: 'inspect', name }])[0]!
    const healthyName = healthyKey!.slice(1, -1)
    const events: unknown[] = []
    backend.subscribe((event) => events.push(event))
    await inspect(healthyName)
    const stalled = inspect('a').catch((error: unknown) => error)
    let rejection = ''
    const tryBothShards = async (): Promise<string> => {
      inspect('a').catch((error: Error) => (rejection = error.message))
      await inspect(healthyName)
      return rejection
    }
    await expect.poll(tryBothShards, { timeout: 30_000 }).toMatch(/node \S+ is unresponsive/)
    const inFlight = inspect(healthyName)
    expect(backend.resetConnections(60_000)).toBe(true)
    expect(await inFlight).toBeNull()
    expect(await stalled).toMatchObject({ code: 'UNAVAILABLE' })
    expect(await inspect(healthyName)).toBeNull()
    // No `resync` renews the locks. The hung shard may fail over, so its releases are replayed.
    for (const event of events) expect(event).toEqual({ type: 'failover', isPartial: true })
  }
  await Promise.all(backends.map(check))
})

test('the primary under sentinels dies: a replica goes on, with larger fences', () =>
  expectMutualExclusion(
    () => sentinels.url,
    () => sentinels.failOver(),
  ))

test('the same with replicas: 1, which the other replica is then', async () => {
  const group = closeAfterTest(await SentinelGroup.start())
  await expectMutualExclusion(
    () => `${group.url}?replicas=1`,
    () => group.failOver(),
  )
})

/** An address whose primary is replaced while our connections stay open. The old server becomes a replica of the new one. */
async function replaced(): Promise<{ locks: Locks; replace: () => Promise<void>; wire: TcpProxy }> {
  const [old, next] = [await RedisServer.start(), await RedisServer.start()]
  const wire = await TcpProxy.start(old.port)
  // A waiter that misses its message would ask again only after 20 minutes.
  const locks = connect(`redis://127.0.0.1:${wire.port}`, { ttl: '1h', waiterTtlMs: 3_600_000 })
  const replace = async (): Promise<void> => {
    const admin = new Redis(old.port)
    await admin.replicaof('127.0.0.1', next.port)
    admin.disconnect()
    wire.redirectNew(next.port)
  }
  onTestFinished(async () => {
    await locks.close()
    await Promise.all([wire.end(), old.end(), next.end()])
  })
  return { locks, replace, wire }
}

/** Tries again after each error, as a program would. */
async function worksAgain(locks: Locks): Promise<void> {
  await expect
    .poll(() => locks.run('job', async () => 'ran').catch(String), { timeout: 60_000 })
    .toBe('ran')
}

/** The release must reach the waiter as a message. */
async function handsOver(locks: Locks): Promise<void> {
  const first = await locks.acquire('next')
  const second = locks.acquire('next')
  await expect.poll(async () => (await locks.inspect('next'))?.waiters.length).toBe(1)
  await first.release()
  await (await second).release()
}

test('the server of an address becomes a replica: the address is asked anew', async () => {
  const { locks, replace } = await replaced()
  const before = await locks.acquire('before')
  const waiting = locks.acquire('before').catch(String)
  await expect.poll(async () => (await locks.inspect('before'))?.waiters.length).toBe(1)
  await replace()
  await worksAgain(locks)
  await handsOver(locks)
  await before.release()
  await locks.close()
  await waiting
})

test('the server of an address falls silent and is replaced: the address is asked anew', async () => {
  const { locks, replace, wire } = await replaced()
  await handsOver(locks)
  wire.blackholeOpen()
  await replace()
  await worksAgain(locks)
  await handsOver(locks)
})
