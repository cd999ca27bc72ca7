/** A user's own Redis client: holdfast uses it, and leaves it unchanged. */

import { type ChildProcessByStdio, spawn } from 'node:child_process'
import { type EventEmitter, once } from 'node:events'
import { createRequire } from 'node:module'
import type { Readable, Writable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster, Redis } from 'ioredis'
import { Cluster as Cluster5, Redis as Redis5 } from 'ioredis5'
import { RESP_TYPES, createClient, createClientPool, createCluster } from 'redis'
import { expect, onTestFinished, test, vi } from 'vitest'
import { redis, type RedisLike } from '../../../src/backends/redis/index.ts'
import { type Backend, MAX_CAPACITY, type WaitingResult } from '../../../src/contract.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { executeSingle, recordBackendEvents } from '../../harness/helpers/commands.ts'
import { ReplicaGroup, startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const server = closeAfterFile(await RedisServer.start())

function disconnectAfterTest<C extends { disconnect(): void }>(client: C): C {
  onTestFinished(() => client.disconnect())
  return client
}

const createIoRedis = (options: object = {}): Redis =>
  disconnectAfterTest(new Redis(server.port, options))

async function createNodeRedis(options: object = {}) {
  const client = createClient({ url: server.url, ...options })
  client.on('error', () => {})
  onTestFinished(() => (client.isOpen ? client.destroy() : undefined))
  return client.connect()
}

async function withSubscription<
  C extends { subscribe(channel: string, listener: () => void): unknown },
>(client: C): Promise<C> {
  await client.subscribe('news', () => {})
  return client
}

/** Queues a waiter for a lock that is held. */
async function enqueueWaiter(backend: Backend, name: string): Promise<WaitingResult> {
  const timing = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  const request = {
    name: `lock:${name}`,
    ownerToken: realRuntime.token(),
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ...timing,
  }
  return (await executeSingle(backend, { op: 'acquire', request })) as WaitingResult
}

const BUFFER_MAPPING = { [RESP_TYPES.BLOB_STRING]: Buffer, [RESP_TYPES.SIMPLE_STRING]: Buffer }

/** Clients with the settings of applications that also use Redis for other purposes. */
const CLIENTS: Readonly<Record<string, () => RedisLike | Promise<RedisLike>>> = {
  'ioredis with a prefix, and numbers as text': () =>
    createIoRedis({ keyPrefix: 'app:', stringNumbers: true }),
  'ioredis with RESP2': () => createIoRedis({ protocol: 2 }),
  'ioredis with lazyConnect and unlimited retries': () =>
    createIoRedis({ lazyConnect: true, maxRetriesPerRequest: null }),
  'ioredis without an offline queue': () => createIoRedis({ enableOfflineQueue: false }),
  'ioredis with auto-pipelining': () => createIoRedis({ enableAutoPipelining: true }),
  'ioredis that connects again after each error, on a server without our script': async () => {
    const client = createIoRedis({ reconnectOnError: () => true })
    await client.script('FLUSH')
    return client
  },
  'ioredis that has subscribed': () => withSubscription(createIoRedis({ protocol: 2 })),
  'ioredis that waits in a blocking command': () => {
    const client = createIoRedis()
    client.blpop('nothing', 0).catch(() => {})
    return client
  },
  'node-redis': () => createNodeRedis(),
  'node-redis that returns Buffers': () =>
    createNodeRedis({ RESP: 2, commandOptions: { typeMapping: BUFFER_MAPPING } }),
  'node-redis that returns Buffers, and with numbers as text': () => {
    const typeMapping = {
      ...BUFFER_MAPPING,
      [RESP_TYPES.VERBATIM_STRING]: Buffer,
      [RESP_TYPES.NUMBER]: String,
    }
    return createNodeRedis({ RESP: 3, commandOptions: { typeMapping } })
  },
  'node-redis that has subscribed': async () =>
    withSubscription(await createNodeRedis({ RESP: 2 })),
  'node-redis that was never connected': () => createClient({ url: server.url }),
}

test.each(Object.keys(CLIENTS))(
  '%s: acquire and tryAcquire work, and the client keeps its listeners',
  async (name) => {
    const client = (await CLIENTS[name]!()) as RedisLike & EventEmitter
    const getListenerCounts = (): unknown[] =>
      client.eventNames().map((name) => [name, client.listenerCount(name)])
    const listenersBefore = getListenerCounts()
    const locks = connect(client, { prefix: '' })
    const first = await locks.acquire('x')
    expect(await locks.tryAcquire('x')).toBeUndefined()
    const second = locks.acquire('x')
    await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(1)
    for await (const { name: listed } of locks.admin.list()) expect(listed).toBe('x')
    expect(await first.release()).toBe('released')
    expect((await second).fencingToken).toBeGreaterThan(first.fencingToken)
    await (await second).release()
    expect((await locks.admin.diagnose()).find(({ check }) => check === 'version')).toBeDefined()
    await locks.close()
    expect(getListenerCounts()).toEqual(listenersBefore)
  },
)

/** Clients that put a prefix before each key. */
const PREFIXED_CLIENTS: Readonly<Record<string, () => Promise<readonly [RedisLike, url: string]>>> =
  {
    'ioredis 6': async () => [createIoRedis({ keyPrefix: 'shop:' }), server.url],
    'ioredis 5': async () => [
      disconnectAfterTest(new Redis5(server.port, { keyPrefix: 'shop:' })),
      server.url,
    ],
    'node-redis': async () => [await createNodeRedis({ keyPrefix: 'shop:' }), server.url],
    'ioredis 6, a cluster': () =>
      inCluster((nodes) =>
        disconnectAfterTest(new Cluster(nodes, { redisOptions: { keyPrefix: '{shop}:' } })),
      ),
    'ioredis 5, a cluster': () =>
      inCluster((nodes) =>
        disconnectAfterTest(new Cluster5(nodes, { redisOptions: { keyPrefix: '{shop}:' } })),
      ),
    'node-redis, a cluster': () =>
      inCluster(([{ port }]) =>
        createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }], keyPrefix: '{shop}:' }),
      ),
  }

async function inCluster(
  open: (nodes: [{ port: number }]) => RedisLike,
): Promise<readonly [RedisLike, url: string]> {
  const cluster = closeAfterTest(await startSingleNodeCluster())
  return [open([{ port: cluster.server.port }]), cluster.url]
}

test.each(Object.keys(PREFIXED_CLIENTS))(
  "%s with a keyPrefix and prefix: '' shares its locks with clients that have none",
  async (name) => {
    const [client, url] = await PREFIXED_CLIENTS[name]!()
    const locks = closeAfterTest(connect(client, { prefix: '' }))
    const otherLocks = closeAfterTest(connect(url))
    const first = await locks.acquire('x')
    const second = otherLocks.acquire('x')
    await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(1)
    const third = locks.acquire('x')
    await expect.poll(async () => (await otherLocks.admin.inspect('x'))?.waiters.length).toBe(2)
    expect((await Array.fromAsync(locks.admin.list())).map((info) => info.name)).toEqual(['x'])
    await first.release()
    await (await second).release()
    await (await third).release()
  },
)

test.each([
  ['ioredis 6', Cluster],
  ['ioredis 5', Cluster5],
])(
  "%s, a cluster with a password: holdfast's own connection uses the password too",
  async (_, Client) => {
    const { server } = closeAfterTest(await startSingleNodeCluster())
    await disconnectAfterTest(new Redis(server.port)).config('SET', 'requirepass', 'secret')
    const client = disconnectAfterTest(
      new Client([{ port: server.port }], { redisOptions: { password: 'secret' } }),
    )
    await closeAfterTest(connect(client)).run('x', async () => {})
  },
)

test("a foreign message on a client's inbox channel is ignored", async () => {
  const client = createIoRedis()
  const locks = connect(client)
  const first = await locks.acquire('noise')
  const second = locks.acquire('noise')
  const listInboxes = (): Promise<string[]> =>
    client.pubsub('CHANNELS', 'holdfast:inbox:*') as Promise<string[]>
  await expect.poll(listInboxes).not.toEqual([])
  for (const inbox of await listInboxes()) await client.publish(inbox, '1 hello')
  await first.release()
  await (await second).release()
  await locks.close()
})

test('many backends on one connecting client cause no listener warning', async () => {
  const warnings: Error[] = []
  const onWarning = (warning: Error): void => void warnings.push(warning)
  process.on('warning', onWarning)
  onTestFinished(() => void process.off('warning', onWarning))
  const client = createClient({ url: server.url })
  onTestFinished(() => client.destroy())
  const connected = client.connect()
  const leases = Array.from({ length: 20 }, (_, index) => connect(client).acquire(`many:${index}`))
  await connected
  for (const lease of await Promise.all(leases)) await lease.release()
  expect(warnings).toMatchObject([{ code: 'HOLDFAST_TOO_MANY_CLIENTS' }])
})

test("a client's idle timeout does not close holdfast's connection", async () => {
  const client = await createNodeRedis({ socket: { socketTimeout: 300 } })
  const backend = redis(client)
  const events = recordBackendEvents(backend)
  const locks = connect(server.url)
  const lease = await locks.acquire('idle')
  const { fencingToken } = await enqueueWaiter(backend, 'idle')
  await expect.poll(() => events).toEqual([{ type: 'resync' }])
  // By then, holdfast's own connection has been idle for as long.
  await expect.poll(() => client.isOpen).toBe(false)
  await lease.release()
  // The first event marks the start of the subscription. A lost connection would cause another
  // `resync`.
  await expect
    .poll(() => events)
    .toEqual([{ type: 'resync' }, { type: 'request-changed', name: 'lock:idle', fencingToken }])
  for (const closable of [locks, backend]) await closable.close()
})

test.each(['one server', 'a cluster'])(
  "node-redis starts no timer for a lock on %s, and still does for the application's commands",
  async (kind) => {
    const createClusterClient = async () => {
      const url = closeAfterTest(await startSingleNodeCluster()).url.replace('+cluster', '')
      const cluster = createCluster({ rootNodes: [{ url }] }).on('error', () => {})
      onTestFinished(() => cluster.destroy())
      return cluster.connect()
    }
    const client = await (kind === 'a cluster' ? createClusterClient() : createNodeRedis())
    const locks = closeAfterTest(connect(client))
    await locks.run('warm-up', () => {})
    const { CommandDeadlines } = createRequire(import.meta.url)(
      '@redis/client/dist/lib/client/command-deadlines',
    ) as { CommandDeadlines: new () => { add(): void } }
    const startTimer = vi.spyOn(CommandDeadlines.prototype, 'add')
    onTestFinished(() => startTimer.mockRestore())
    await locks.run('x', () => {})
    expect(startTimer).not.toHaveBeenCalled()
    await client.get('x')
    expect(startTimer).toHaveBeenCalledOnce()
  },
)

test('a pool, which cannot subscribe, and an object that is not a client are rejected', () => {
  expect(() => redis(createClientPool({ url: server.url }) as never)).toThrow('createClient()')
  expect(() => redis({} as never)).toThrow(expect.objectContaining({ code: 'INVALID_CONFIG' }))
})

test('close() does not wait for an unavailable server', async () => {
  const crashedServer = closeAfterTest(await RedisServer.start())
  const client = await createNodeRedis({ url: crashedServer.url })
  await crashedServer.kill()
  const backend = redis(client)
  const outcome = executeSingle(backend, { op: 'inspect', name: 'x' }).catch(
    (error: unknown) => error,
  )
  await backend.close()
  expect(await outcome).toMatchObject({ code: 'CLOSED' })
})

/** Runs a program until it prints something. */
async function startProgram(
  program: string,
): Promise<ChildProcessByStdio<Writable, Readable, null>> {
  const args = ['--input-type=module', '-e', `import { connect } from 'holdfast'\n${program}`]
  const child = spawn(process.execPath, args, { stdio: ['pipe', 'pipe', 'inherit'] })
  onTestFinished(() => void child.kill('SIGKILL'))
  await once(child.stdout, 'data')
  return child
}

test('a process exits after close(), even if its server is down and replicas are required', async () => {
  const crashedServer = closeAfterTest(await RedisServer.start())
  const child = await startProgram(`
    import { createClient } from 'redis'
    const client = createClient({ url: '${crashedServer.url}' })
    client.on('error', () => {})
    await client.connect()
    console.log('connected')
    await new Promise((resolve) => process.stdin.once('data', resolve))
    const locks = connect(client, { replicas: 1 })
    await locks.tryAcquire('y').catch(() => {})
    await locks.close()
    client.destroy()
    process.stdin.destroy()`)
  await crashedServer.kill()
  child.stdin.write('on')
  expect(await once(child, 'exit')).toEqual([0, null])
})

test.each(['', '?replicas=1'])(
  'a process exits without close(), even if its server never returns (query "%s")',
  async (query) => {
    const group = closeAfterTest(await ReplicaGroup.start())
    const child = await startProgram(`
      const locks = connect('${group.primary.url}${query}')
      const first = await locks.acquire('y')
      setTimeout(() => void first.release(), 100)
      await (await locks.acquire('y')).release()
      process.stdin.resume()
      console.log('done')`)
    await group.primary.kill()
    // Wait until the client has noticed the loss, and tries to connect again.
    await sleep(1000)
    child.stdin.end()
    expect(await once(child, 'exit')).toEqual([0, null])
  },
)
