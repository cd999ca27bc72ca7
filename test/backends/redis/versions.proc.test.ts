/** Old and new servers: a server that can grant a lock can also renew and release it. */

import { once } from 'node:events'
import { type AddressInfo, connect as connectTo, createServer } from 'node:net'
import { Redis } from 'ioredis'
import { createClient } from 'redis'
import { expect, onTestFinished, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import { redis } from '../../../src/backends/redis/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands } from '../../harness/helpers/commands.ts'
import { startSingleNodeCluster, type Topology } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { withScriptListener } from './instrumented-script.ts'

const admin = closeAfterFile(new Redis(closeAfterFile(await RedisServer.start()).port))

test('no script begins with flags: servers before Redis 7.0 would grant a lock, and then not renew or release it', async () => {
  const sources: string[] = []
  const backend = new RedisBackend(
    withScriptListener(adaptClient(admin), ({ source }) => sources.push(source)),
  )
  const request = {
    name: 'x',
    ownerToken: 'a',
    weight: 1,
    capacity: 1,
    ttlMs: 60_000,
    waiterTtlMs: 60_000,
    blocking: true,
  }
  const { acquire, renew, release } = bindCommands(backend)
  await acquire(request)
  await renew(request, 60_000)
  await release(request)
  await backend.close()
  // The first script checks the server.
  expect(sources).toHaveLength(4)
  for (const source of sources) expect(source).not.toMatch(/^#!/)
})

/** Returns the outcome of a tryAcquire through a node-redis client, which reconnects forever. */
async function tryThrough(
  client: ReturnType<typeof createClient>,
  name: string,
  replicas = 0,
): Promise<unknown> {
  client.on('error', () => {})
  const connected = client.connect().catch(() => {})
  const locks = connect(redis(client, { replicas }), { requestTimeoutMs: 30_000 })
  onTestFinished(async () => {
    await locks.close()
    client.destroy()
    await connected
  })
  return locks.tryAcquire(name).catch((error: unknown) => error)
}

test('without HELLO, as before Redis 6.0, the error advises RESP 2 for node-redis 6, which works', async () => {
  const oldServer = closeAfterTest(await RedisServer.start('--rename-command', 'HELLO', ''))
  const { url } = oldServer
  const rejection = { code: 'INVALID_CONFIG', message: expect.stringContaining('set RESP: 2') }
  expect(await tryThrough(createClient({ url }), 'a')).toMatchObject(rejection)
  expect(await tryThrough(createClient({ url }), 'b', 1)).toMatchObject(rejection)
  expect(await tryThrough(createClient({ url, RESP: 2 }), 'c')).toMatchObject({ state: 'held' })
})

/** Starts a relay to the real server that replaces one field of INFO, and returns its URL. */
async function startRelay(
  field: string,
  replacement: string,
  getPort = () => admin.options.port!,
): Promise<string> {
  const relay = createServer((client) => {
    const upstream = connectTo(getPort(), '127.0.0.1').setEncoding('latin1')
    upstream.on('data', (text: string) => client.write(text.replace(field, replacement), 'latin1'))
    upstream.on('error', () => client.destroy())
    client.on('error', () => {}).on('close', () => upstream.destroy())
    client.pipe(upstream)
  })
  await once(relay.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void relay.close())
  return `redis://127.0.0.1:${(relay.address() as AddressInfo).port}`
}

// Each replacement has the length of the text that it replaces, so that the reply stays well-formed.
test.for([
  { setup: 'Garnet', field: 'redis_git_sha1:', replacement: 'garnet_version:' },
  {
    setup: 'KeyDB active replica',
    field: 'role:master\r\nconnected',
    replacement: 'role:active-replica\r\nc',
  },
])(
  'a server that identifies as $setup is refused at the first lock, and by diagnose',
  async (server) => {
    const url = await startRelay(server.field, server.replacement)
    const reason = expect.stringContaining(server.setup) as string
    const locks = closeAfterTest(connect(url, { requestTimeoutMs: 60_000 }))
    await expect(locks.acquire('unsafe', { wait: '10m' })).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: reason,
    })
    expect(await locks.admin.diagnose()).toContainEqual({
      severity: 'error',
      check: 'setup',
      message: reason,
    })
    expect(await admin.exists('holdfast:{lock:unsafe}')).toBe(0)
  },
)

test('a cluster that identifies as Garnet is refused at the first lock', async () => {
  // The relay starts first, because Redis 6 only reads its announced port at startup.
  const relay = new URL(await startRelay('redis_git_sha1:', 'garnet_version:', () => server.port))
  const { server }: Topology = closeAfterTest(
    await startSingleNodeCluster({}, '--cluster-announce-port', relay.port),
  )
  const locks = closeAfterTest(
    connect(`redis+cluster://${relay.host}`, { requestTimeoutMs: 60_000 }),
  )
  const results = await Promise.allSettled(
    ['a', 'b'].map((name) => locks.acquire(name, { wait: '10m' })),
  )
  const refusal = {
    reason: { code: 'INVALID_CONFIG', message: expect.stringContaining('Garnet') as string },
  }
  expect(results).toMatchObject([refusal, refusal])
})

test('a cluster that identifies as Garnet is refused even if its first request failed', async () => {
  const relay = new URL(await startRelay('redis_git_sha1:', 'garnet_version:', () => server.port))
  const { server }: Topology = closeAfterTest(
    await startSingleNodeCluster({}, '--cluster-announce-port', relay.port),
  )
  const node = new Redis(server.port)
  onTestFinished(() => node.disconnect())
  const locks = closeAfterTest(
    connect(`redis+cluster://${relay.host}`, { requestTimeoutMs: 60_000 }),
  )
  await node.acl('SETUSER', 'default', '-eval', '-evalsha')
  await expect(locks.tryAcquire('a')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
  await node.acl('SETUSER', 'default', '+eval', '+evalsha')
  await expect(locks.tryAcquire('a')).rejects.toMatchObject({
    code: 'INVALID_CONFIG',
    message: expect.stringContaining('Garnet') as string,
  })
})

test('doctor does not assume that there are no replicas if INFO omits them', async () => {
  const proxy = createServer((client) => {
    const server = connectTo(admin.options.port!, '127.0.0.1')
    for (const socket of [client, server]) socket.on('error', () => {})
    client.pipe(server)
    server.on('data', (bytes: Buffer) =>
      client.write(
        bytes.toString('latin1').replace('connected_slaves', 'an_unknown_field'),
        'latin1',
      ),
    )
  }).listen(0, '127.0.0.1')
  onTestFinished(() => void proxy.close())
  await once(proxy, 'listening')
  const locks = closeAfterTest(
    connect(`redis://127.0.0.1:${(proxy.address() as AddressInfo).port}`),
  )
  const messages = (await locks.admin.diagnose()).map(({ message }) => message).join('\n')
  expect(messages).toContain('INFO omits connected_slaves')
  expect(messages).not.toContain('there are no replicas')
})
