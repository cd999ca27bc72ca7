/** Sentinel and Cluster: a server crashes, or a slot migrates, during the test. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { Cluster, Redis } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { createCluster } from 'redis'
import { createCluster as createCluster5 } from 'redis5'
import { describe, expect, onTestFinished, test } from 'vitest'
import { withoutRetries } from '../../../src/admin/admin.ts'
import { FIRST_HEDGE_DELAY_MS } from '../../../src/backend-kit/connection/connection-manager.ts'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import type { RedisConnectionFactory } from '../../../src/backends/redis/drivers/connection.ts'
import { redis } from '../../../src/backends/redis/index.ts'
import { createClientFromTemplate } from '../../../src/backends/redis/topology/connection-factory.ts'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import type { Backend } from '../../../src/contract.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import type { Locks } from '../../../src/index.ts'
import { SimulatedTime } from '../../../src/testing/simulated.ts'
import { connect } from '../../harness/connect.ts'
import { readAclRules } from '../../harness/helpers/acl-rules.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createServerClock } from '../../harness/helpers/conformance/skip-time.ts'
import {
  describeConformance,
  createRealTimeFixture,
} from '../../harness/helpers/conformance/suite.ts'
import { expectMutualExclusion } from '../../harness/helpers/mutual-exclusion.ts'
import { IS_MATRIX } from '../../harness/helpers/settings.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { filterAclRules } from '../../harness/servers/redis-compat.ts'
import {
  ClusterGroup,
  SentinelGroup,
  sendCommand,
  startSingleNodeCluster,
} from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const sentinels = closeAfterFile(await SentinelGroup.start())
const cluster = closeAfterFile(await ClusterGroup.start())

/**
 * Holds commands back until a reset has finished, which a cluster does in the background. The case
 * about resets inspects only once, and an `inspect` on the old connection would not resubscribe.
 * The reset also waits for earlier commands, because a reply would keep the old connection in use.
 */
function withBlockingReset(backend: Backend): Backend {
  let reset: Promise<void> | undefined
  const earlierResults: Promise<unknown>[] = []
  const overrides: Pick<Backend, 'execute' | 'resetConnections'> = {
    resetConnections(isPartial) {
      reset = Promise.allSettled(earlierResults).then(() => {
        const { promise, resolve } = Promise.withResolvers<void>()
        backend.subscribe(({ type }) => type === 'resync' && resolve())
        backend.resetConnections!(isPartial)
        return promise
      })
    },
    execute(commands) {
      if (!reset) {
        const results = backend.execute(commands)
        earlierResults.push(...results)
        return results
      }
      const sent = reset.then(() => backend.execute(commands))
      return commands.map((_, index) => sent.then((results) => results[index]!))
    },
  }
  return new Proxy(backend, {
    get(target, key): unknown {
      const value: unknown = Reflect.get(Object.hasOwn(overrides, key) ? overrides : target, key)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })
}

if (IS_MATRIX) {
  const clock = createServerClock()
  // Neither lag nor skipped time may cause a failover in these groups.
  const options = { clock, downMs: 86_400_000 }
  const stableSentinels = closeAfterFile(await SentinelGroup.start(options))
  const stableCluster = closeAfterFile(await ClusterGroup.start(options))
  describeConformance(
    'a primary under sentinels',
    () => createRealTimeFixture(() => createBackendForUrl(stableSentinels.url)),
    { clock },
  )
  describeConformance(
    'a cluster',
    () => createRealTimeFixture(() => withBlockingReset(createBackendForUrl(stableCluster.url))),
    { clock },
  )
  describeConformance(
    'a cluster through node-redis',
    async () => {
      const client = createCluster({ rootNodes: stableCluster.servers.map(({ url }) => ({ url })) })
      client.on('error', () => {})
      await client.connect()
      return createRealTimeFixture(
        () => withBlockingReset(redis(client)),
        () => client.destroy(),
      )
    },
    // These clients take so much CPU time to connect that concurrent cases would stall each other.
    { clock, concurrent: false },
  )
}

test('doctor warns about a failover, and does not advise the option that a cluster refuses', async () => {
  const diagnostics = await closeAfterTest(connect(cluster.url)).admin.diagnose()
  const { severity, message } = diagnostics.find(({ check }) => check === 'replication')!
  expect(severity).toBe('warning')
  expect(message).toContain('fencing tokens')
  expect(message).not.toContain('replicas')
})

test('a health check covers every shard', async () => {
  const locks = closeAfterTest(connect(cluster.url))
  const check = (): Promise<unknown> => locks.ping({ timeout: '20s' })
  await expect.poll(check).toHaveProperty('latencyMs')
  for (const port of await cluster.primaryPorts()) {
    await sendCommand(port, 'CONFIG', 'SET', 'maxmemory', '1')
    const health = await check().catch((error: unknown) => error)
    await sendCommand(port, 'CONFIG', 'SET', 'maxmemory', '0')
    expect(health).toMatchObject({ code: 'STORE_FULL' })
  }
})

test('a client that only inspects a cluster sees its locks', async () => {
  const [locks, observer] = [connect(cluster.url), connect(cluster.url)]
  onTestFinished(() => Promise.all([locks.close(), observer.close()]).then(() => {}))
  await locks.acquire('seen')
  expect((await observer.admin.inspect('seen'))?.holders).toHaveLength(1)
  const diagnosed = closeAfterTest(connect(cluster.url))
  expect(
    (await diagnosed.admin.diagnose()).filter(({ check }) => check === 'version'),
  ).toHaveLength(3)
  for await (const { name } of observer.admin.list()) expect(name).toBe('seen')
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
])('%s: a process that has waited for a lock exits without close()', async (_, open) => {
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

test('redis:// to a cluster fails at once, and the error names the right scheme', async () => {
  const locks = closeAfterTest(connect(`redis://127.0.0.1:${cluster.servers[0]!.port}`))
  const names = Array.from({ length: 10 }, (_, index) => `name-${index}`)
  const error = {
    code: 'INVALID_CONFIG',
    message: expect.stringContaining('write redis+cluster://') as string,
  }
  await expect(
    Promise.all(names.map((name) => locks.acquire(name, { wait: '10m' }))),
  ).rejects.toMatchObject(error)
  const clusterLocks = closeAfterTest(
    connect(`redis+cluster://127.0.0.1:${cluster.servers[0]!.port}`),
  )
  for (const name of names) await clusterLocks.run(`other-${name}`, { wait: '1m' }, () => {})
})

test('if a cluster announces an unreachable address, as in Docker, the error names it', async () => {
  const cluster = closeAfterTest(
    await startSingleNodeCluster({}, '--cluster-announce-ip', '127.0.0.77'),
  )
  const locks = closeAfterTest(connect(cluster.url))
  await expect(locks.tryAcquire('a')).rejects.toThrow('127.0.0.77')
})

test('a new cluster client that loses its first connection gives the second one time to open', async () => {
  const time = new SimulatedTime()
  const template = new Cluster([...cluster.addresses], { lazyConnect: true })
  const { factory } = createClientFromTemplate(template)
  let openCount = 0
  const open: RedisConnectionFactory['open'] = async (events, closing) => {
    const connection = await factory.open(events, closing)
    openCount += 1
    if (openCount > 1) return time.advance(2 * FIRST_HEDGE_DELAY_MS).then(() => connection)
    const run = (): Promise<never> =>
      new Promise(() => events.lost(new BackendError('UNAVAILABLE', 'first connection lost')))
    return { ...connection, run }
  }
  const backend = new RedisBackend({ isCluster: true, open }, {}, { runtime: time.runtime() })
  closeAfterTest(backend)
  const inspect = { op: 'inspect', name: 'unused' } as const
  await expect(backend.execute([inspect])[0]).rejects.toThrow('first connection lost')
  expect(await backend.execute([inspect])[0]).toBeNull()
})

describe.each([
  ['node-redis 6', createCluster],
  ['node-redis 5', createCluster5 as unknown as typeof createCluster],
])('a cluster through %s', (version, create) => {
  /** Connects as if the nodes on `ports` announced an address on which nothing listens. */
  function connectWithUnreachable(ports: readonly number[]): Locks {
    const client = create({
      rootNodes: cluster.servers.map(({ url }) => ({ url })),
      nodeAddressMap: Object.fromEntries(
        ports.map((port) => [`127.0.0.1:${port}`, { host: '127.0.0.77', port }]),
      ),
    })
    return closeAfterTest(connect(client))
  }

  test('if no primary is reachable, the error names an address', async () => {
    const locks = connectWithUnreachable(await cluster.primaryPorts())
    await expect(locks.tryAcquire('a')).rejects.toThrow('127.0.0.77')
  })

  test('a primary that is unreachable from the start does not disturb the others', async () => {
    const locks = connectWithUnreachable((await cluster.primaryPorts()).slice(0, 1))
    const names = Array.from({ length: 12 }, (_, index) => `${version} ${index}`)
    await Promise.any(names.map((name) => locks.admin.inspect(name)))
  })
})

test('a slot migrates while its lock is in use: no critical section is lost', () =>
  expectMutualExclusion(
    () => cluster.url,
    () => cluster.migrate('holdfast:{lock:counter}'),
  ))

test.each(['ioredis', 'node-redis'])(
  'a free lock works while its slot is migrating, through %s',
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
  const permissions = ['redis-acl', 'redis-cluster-acl'].flatMap(readAclRules)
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

test.for([
  ['ioredis 5', Cluster5],
  ['ioredis 6', Cluster],
] as const)(
  'each node of %s logs in with the current password of the application',
  async ([, Client]) => {
    const username = `rotating-${Client === Cluster5 ? 5 : 6}`
    const sendToAll = (command: string, ...args: string[]): Promise<unknown> =>
      Promise.all(cluster.servers.map(({ port }) => sendCommand(port, command, ...args)))
    const acceptOnly = (password: string): Promise<unknown> =>
      sendToAll('ACL', 'SETUSER', username, 'on', 'resetpass', `>${password}`, '~*', '&*', '+@all')
    await acceptOnly('first')
    const redisOptions = { username, password: 'first' }
    const client = new Client([...cluster.addresses], { lazyConnect: true, redisOptions })
    const locks = closeAfterTest(connect(client, { wait: '30s' }))
    const lease = await locks.acquire(username)

    await acceptOnly('second')
    client.options.redisOptions!.password = 'second'
    // These reach the shards to which the client has not connected yet.
    const names = Array.from({ length: 12 }, (_, index) => `${username}:${index}`)
    await Promise.all(names.map((name) => locks.run(name, () => {})))
    await sendToAll('CLIENT', 'KILL', 'USER', username)
    await Promise.all(names.map((name) => locks.run(name, () => {})))
    expect(await lease.release()).toBe('released')
  },
)

test('an unresponsive target of a slot migration causes no unhandled rejection', async () => {
  const rejections: unknown[] = []
  const record = (reason: unknown): void => void rejections.push(reason)
  process.on('unhandledRejection', record)
  onTestFinished(() => void process.off('unhandledRejection', record))
  const ownCluster = closeAfterTest(await ClusterGroup.start({ downMs: 60_000 }))
  const rootNodes = ownCluster.servers.map(({ url }) => ({ url }))
  const clients = [
    ownCluster.url,
    new Cluster5([...ownCluster.addresses], { lazyConnect: true }),
    createCluster({ rootNodes }),
    createCluster5({ rootNodes }),
  ].map((target) => closeAfterTest(connect(target)))
  await ownCluster.migrate('holdfast:{lock:x}', async (target) => {
    for (const locks of clients) await locks.run('x', () => {})
    target.freeze()
    await Promise.all(
      clients.map((locks) =>
        expect(locks.admin.inspect('x')).rejects.toMatchObject({ code: 'UNAVAILABLE' }),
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
    closeAfterTest(connect(cluster.url, { requestTimeoutMs: 60_000 })),
  ]
  const lease = await locks.acquire('migrating')
  const waiting = locks.acquire('migrating').catch(() => undefined)
  await expect.poll(async () => (await locks.admin.inspect('migrating'))?.waiters.length).toBe(1)
  const { fencingToken } = (await locks.admin.inspect('migrating'))!.waiters[0]!
  // The last of several attempts has little time, and on a busy machine would report a silence.
  const admin = withoutRetries(other.admin)
  // The tombstone needs a key that neither node has.
  await cluster.migrate('holdfast:{lock:migrating}', () =>
    expect(admin.forceRelease('migrating', fencingToken)).rejects.toThrow('moving'),
  )
  expect(await other.tryAcquire('migrating')).toBeUndefined()
  expect(await lease.release()).toBe('released')
  await (await waiting)?.release()
})

test('a cluster node crashes: its replica takes over, with larger fencing tokens', () =>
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

test('a node crashes, and the client has no offline queue: the lease continues on the new node', async () => {
  const ownCluster = closeAfterTest(await ClusterGroup.start())
  const rootNodes = ownCluster.servers.map(({ url }) => ({ url }))
  const client = createCluster5({ rootNodes, defaults: { disableOfflineQueue: true } })
  client.on('error', () => {})
  await client.connect()
  onTestFinished(() => client.destroy())
  const lease = await closeAfterTest(connect(client)).acquire('x')
  await ownCluster.failOver('holdfast:{lock:x}')
  const tryRenew = (): Promise<boolean> =>
    lease.renew().then(
      () => true,
      () => false,
    )
  await expect.poll(tryRenew).toBe(true)
})

test('the primary under sentinels crashes: a replica takes over, with larger fencing tokens', () =>
  expectMutualExclusion(
    () => sentinels.url,
    () => sentinels.failOver(),
  ))

test('a failover under sentinels with replicas=1 continues with the remaining replica', async () => {
  const group = closeAfterTest(await SentinelGroup.start())
  await expectMutualExclusion(
    () => `${group.url}?replicas=1`,
    () => group.failOver(),
  )
})

/**
 * Sets up an endpoint whose primary can be replaced while connections stay open. The old primary
 * becomes a replica of the new one.
 */
async function setUpSwitchover(): Promise<{
  locks: Locks
  replace: () => Promise<void>
  proxy: TcpProxy
}> {
  const [oldPrimary, newPrimary] = [await RedisServer.start(), await RedisServer.start()]
  const proxy = await TcpProxy.start(oldPrimary.port)
  // A waiter that misses its notification would renew only after 20 minutes.
  const locks = connect(`redis://127.0.0.1:${proxy.port}`, { ttl: '1h', waiterTtlMs: 3_600_000 })
  const replace = async (): Promise<void> => {
    const admin = new Redis(oldPrimary.port)
    await admin.replicaof('127.0.0.1', newPrimary.port)
    admin.disconnect()
    proxy.redirectNew(newPrimary.port)
  }
  onTestFinished(async () => {
    await locks.close()
    await Promise.all([proxy.end(), oldPrimary.end(), newPrimary.end()])
  })
  return { locks, replace, proxy }
}

/** Retries after each error, as an application would. */
async function expectRecovery(locks: Locks): Promise<void> {
  await expect
    .poll(() => locks.run('job', async () => 'ran').catch(String), { timeout: 60_000 })
    .toBe('ran')
}

/** Expects a release to reach the waiter as a notification. */
async function expectHandover(locks: Locks): Promise<void> {
  const first = await locks.acquire('next')
  const second = locks.acquire('next')
  await expect.poll(async () => (await locks.admin.inspect('next'))?.waiters.length).toBe(1)
  await first.release()
  await (await second).release()
}

test('when the server behind an endpoint becomes a replica, the client reconnects', async () => {
  const { locks, replace } = await setUpSwitchover()
  const lease = await locks.acquire('before')
  const waiting = locks.acquire('before').catch(String)
  await expect.poll(async () => (await locks.admin.inspect('before'))?.waiters.length).toBe(1)
  await replace()
  await expectRecovery(locks)
  await expectHandover(locks)
  await lease.release()
  await locks.close()
  await waiting
})

test('when the server behind an endpoint hangs and is replaced, the client reconnects', async () => {
  const { locks, replace, proxy } = await setUpSwitchover()
  await expectHandover(locks)
  proxy.blackholeOpen()
  await replace()
  await expectRecovery(locks)
  await expectHandover(locks)
})
