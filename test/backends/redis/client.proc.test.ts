/** Clients that the user has already. holdfast uses them, and leaves them as they were. */
import type { ChildProcessByStdio } from 'node:child_process'
import { spawn } from 'node:child_process'
import type { EventEmitter } from 'node:events'
import { once } from 'node:events'
import type { Readable, Writable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster, Redis } from 'ioredis'
import { Cluster as Cluster5, Redis as Redis5 } from 'ioredis5'
import { RESP_TYPES, createClient, createClientPool, createCluster } from 'redis'
import { expect, onTestFinished, test } from 'vitest'
import type { RedisLike } from '../../../src/backends/redis/index.ts'
import { redis } from '../../../src/backends/redis/index.ts'
import type { Backend, WaitingResult } from '../../../src/contract.ts'
import { MAX_CAPACITY } from '../../../src/contract.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../helpers/cleanup.ts'
import { ReplicaGroup, startSingleNodeCluster } from '../../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'
import { executeSingle, recordBackendEvents } from '../../helpers/commands.ts'

const server = closeAfterFile(await RedisServer.start())

function ending<C extends { disconnect(): void }>(client: C): C {
  onTestFinished(() => client.disconnect())
  return client
}

const io = (options: object = {}): Redis => ending(new Redis(server.port, options))

async function node(options: object = {}) {
  const client = createClient({ url: server.url, ...options })
  client.on('error', () => {})
  onTestFinished(() => (client.isOpen ? client.destroy() : undefined))
  return client.connect()
}

async function subscribed<C extends { subscribe(channel: string, hear: () => void): unknown }>(
  client: C,
): Promise<C> {
  await client.subscribe('news', () => {})
  return client
}

/** Somebody waits for a lock that is held. */
async function waits(backend: Backend, name: string): Promise<WaitingResult> {
  const times = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  const entry = {
    name: `lock:${name}`,
    ownerToken: realRuntime.token(),
    weight: MAX_CAPACITY,
    capacity: MAX_CAPACITY,
    ...times,
  }
  return (await executeSingle(backend, { op: 'acquire', request: entry })) as WaitingResult
}

const buffers = { [RESP_TYPES.BLOB_STRING]: Buffer, [RESP_TYPES.SIMPLE_STRING]: Buffer }

/** Clients with the settings of programs that use Redis for other things, too. */
const CLIENTS: Readonly<Record<string, () => RedisLike | Promise<RedisLike>>> = {
  'ioredis with a prefix, and numbers as text': () =>
    io({ keyPrefix: 'app:', stringNumbers: true }),
  'ioredis that speaks RESP2': () => io({ protocol: 2 }),
  'ioredis that connects late and never gives up': () =>
    io({ lazyConnect: true, maxRetriesPerRequest: null }),
  'ioredis without an offline queue': () => io({ enableOfflineQueue: false }),
  'ioredis that collects commands': () => io({ enableAutoPipelining: true }),
  'ioredis that connects again after each error, on a server without our script': async () => {
    const client = io({ reconnectOnError: () => true })
    await client.script('FLUSH')
    return client
  },
  'ioredis that has subscribed': () => subscribed(io({ protocol: 2 })),
  'ioredis that waits in a blocking command': () => {
    const client = io()
    client.blpop('nothing', 0).catch(() => {})
    return client
  },
  'node-redis': () => node(),
  'node-redis that answers with Buffers': () =>
    node({ RESP: 2, commandOptions: { typeMapping: buffers } }),
  'node-redis that answers with Buffers, and with numbers as text': () => {
    const typeMapping = {
      ...buffers,
      [RESP_TYPES.VERBATIM_STRING]: Buffer,
      [RESP_TYPES.NUMBER]: String,
    }
    return node({ RESP: 3, commandOptions: { typeMapping } })
  },
  'node-redis that has subscribed': async () => subscribed(await node({ RESP: 2 })),
  'node-redis that was never connected': () => createClient({ url: server.url }),
}

test.each(Object.keys(CLIENTS))(
  '%s: a waiter and a try get their answers, and the client stays as it was',
  async (name) => {
    const client = (await CLIENTS[name]!()) as RedisLike & EventEmitter
    const listens = (): unknown[] =>
      client.eventNames().map((name) => [name, client.listenerCount(name)])
    const before = listens()
    const locks = connect(client)
    const first = await locks.acquire('x')
    expect(await locks.tryAcquire('x')).toBeUndefined()
    const second = locks.acquire('x')
    await expect.poll(async () => (await locks.inspect('x'))?.waiters.length).toBe(1)
    for await (const { name: listed } of locks.list()) expect(listed).toBe('x')
    expect(await first.release()).toBe('released')
    expect((await second).fencingToken).toBeGreaterThan(first.fencingToken)
    await (await second).release()
    expect((await locks.diagnose()).find(({ check }) => check === 'version')).toBeDefined()
    await locks.close()
    expect(listens()).toEqual(before)
  },
)

/** Clients that put a prefix before each key. */
const PREFIXED: Readonly<Record<string, () => Promise<readonly [RedisLike, url: string]>>> = {
  'ioredis 6': async () => [io({ keyPrefix: 'shop:' }), server.url],
  'ioredis 5': async () => [ending(new Redis5(server.port, { keyPrefix: 'shop:' })), server.url],
  'node-redis': async () => [await node({ keyPrefix: 'shop:' }), server.url],
  'ioredis 6, a cluster': () =>
    inCluster((nodes) => ending(new Cluster(nodes, { redisOptions: { keyPrefix: '{shop}:' } }))),
  'ioredis 5, a cluster': () =>
    inCluster((nodes) => ending(new Cluster5(nodes, { redisOptions: { keyPrefix: '{shop}:' } }))),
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

test.each(Object.keys(PREFIXED))(
  '%s with a keyPrefix: the locks are those that everybody sees',
  async (name) => {
    const [client, url] = await PREFIXED[name]!()
    const [locks, others] = [closeAfterTest(connect(client)), closeAfterTest(connect(url))]
    const first = await locks.acquire('x')
    const second = others.acquire('x')
    await expect.poll(async () => (await locks.inspect('x'))?.waiters.length).toBe(1)
    const third = locks.acquire('x')
    await expect.poll(async () => (await others.inspect('x'))?.waiters.length).toBe(2)
    expect((await Array.fromAsync(locks.list())).map((each) => each.name)).toEqual(['x'])
    await first.release()
    await (await second).release()
    await (await third).release()
  },
)

test.each([
  ['ioredis 6', Cluster],
  ['ioredis 5', Cluster5],
])('%s, a cluster with a password: our own connection has it, too', async (_, Client) => {
  const { server } = closeAfterTest(await startSingleNodeCluster())
  await ending(new Redis(server.port)).config('SET', 'requirepass', 'secret')
  const client = ending(
    new Client([{ port: server.port }], { redisOptions: { password: 'secret' } }),
  )
  await closeAfterTest(connect(client)).run('x', async () => {})
})

test('a text that somebody else publishes to a process does no harm', async () => {
  const client = io()
  const locks = connect(client)
  const first = await locks.acquire('noise')
  const second = locks.acquire('noise')
  const inboxes = (): Promise<string[]> =>
    client.pubsub('CHANNELS', 'holdfast:inbox:*') as Promise<string[]>
  await expect.poll(inboxes).not.toEqual([])
  for (const inbox of await inboxes()) await client.publish(inbox, '1 hello')
  await first.release()
  await (await second).release()
  await locks.close()
})

test('many backends on one client that is connecting do not make Node warn', async () => {
  const warnings: Error[] = []
  const hear = (warning: Error): void => void warnings.push(warning)
  process.on('warning', hear)
  onTestFinished(() => void process.off('warning', hear))
  const client = createClient({ url: server.url })
  onTestFinished(() => client.destroy())
  const connected = client.connect()
  const leases = Array.from({ length: 20 }, (_, index) => connect(client).acquire(`many:${index}`))
  await connected
  for (const lease of await Promise.all(leases)) await lease.release()
  expect(warnings).toEqual([])
})

test('a client that ends idle connections does not end ours', async () => {
  const client = await node({ socket: { socketTimeout: 300 } })
  const backend = redis(client)
  const hints = recordBackendEvents(backend)
  const locks = connect(server.url)
  const lease = await locks.acquire('idle')
  const { fencingToken } = await waits(backend, 'idle')
  // By then our own connection has been idle for as long.
  await expect.poll(() => client.isOpen).toBe(false)
  await lease.release()
  // The first hint says that others will come from now on. A lost connection would cause one more.
  await expect
    .poll(() => hints)
    .toEqual([{ type: 'resync' }, { type: 'request-changed', name: 'lock:idle', fencingToken }])
  for (const each of [locks, backend]) await each.close()
})

test('a pool, which cannot listen, and what is no client, are refused', () => {
  expect(() => redis(createClientPool({ url: server.url }) as never)).toThrow('createClient()')
  expect(() => redis({} as never)).toThrow(expect.objectContaining({ code: 'INVALID_CONFIG' }))
})

test('close() does not wait for a server that is away', async () => {
  const away = closeAfterTest(await RedisServer.start())
  const client = await node({ url: away.url })
  await away.kill()
  const backend = redis(client)
  const outcome = executeSingle(backend, { op: 'inspect', name: 'x' }).catch(
    (error: unknown) => error,
  )
  await backend.close()
  expect(await outcome).toMatchObject({ code: 'CLOSED' })
})

/** Runs a program until it prints something. */
async function running(program: string): Promise<ChildProcessByStdio<Writable, Readable, null>> {
  const words = ['--input-type=module', '-e', `import { connect } from 'holdfast'\n${program}`]
  const child = spawn(process.execPath, words, { stdio: ['pipe', 'pipe', 'inherit'] })
  onTestFinished(() => void child.kill('SIGKILL'))
  await once(child.stdout, 'data')
  return child
}

test('a program ends after close(), also when its server is away and replicas were asked for', async () => {
  const away = closeAfterTest(await RedisServer.start())
  const child = await running(`
    import { createClient } from 'redis'
    const client = createClient({ url: '${away.url}' })
    client.on('error', () => {})
    await client.connect()
    console.log('connected')
    await new Promise((resolve) => process.stdin.once('data', resolve))
    const locks = connect(client, { replicas: 1 })
    await locks.tryAcquire('y').catch(() => {})
    await locks.close()
    client.destroy()
    process.stdin.destroy()`)
  await away.kill()
  child.stdin.write('on')
  expect(await once(child, 'exit')).toEqual([0, null])
})

test.each(['', '?replicas=1'])(
  'a program ends that closes nothing, also when its server is gone for good (address with "%s")',
  async (query) => {
    const group = closeAfterTest(await ReplicaGroup.start())
    const child = await running(`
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
