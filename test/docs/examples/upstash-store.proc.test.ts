/** examples/upstash-store.ts, with the built package, Upstash's client and a real Redis. */

import { randomUUID } from 'node:crypto'
import { inspect } from 'node:util'
import { Redis, type RedisConfigNodejs } from '@upstash/redis'
import * as main from 'holdfast'
import { connect, type Store, type WriteRequest } from 'holdfast/store'
import { afterAll, beforeAll, expect, test } from 'vitest'
import { createUpstashStore } from '../../../examples/upstash-store.ts'
import { createStoreBackend } from '../../../src/store/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createServerClock } from '../../harness/helpers/conformance/skip-time.ts'
import {
  createRealTimeFixture,
  describeConformance,
} from '../../harness/helpers/conformance/suite.ts'
import { expectToSurviveSlowServer } from '../../harness/helpers/slow-server.ts'
import { startUpstashProxy, type UpstashProxy } from '../../harness/proxies/upstash-proxy.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

type Config = Partial<RedisConfigNodejs>

const clock = createServerClock()
let server: RedisServer
let proxy: UpstashProxy

beforeAll(async () => {
  server = await RedisServer.startWith({ env: clock?.env })
  proxy = await startUpstashProxy(server.port)
})
afterAll(async () => {
  proxy.end()
  await server.end()
})

describeConformance(
  'conformance',
  // The backend comes from the sources, because the clocks of the built package cannot skip.
  () => createRealTimeFixture(() => createStoreBackend(createStore())),
  { clock, canList: false },
)

test('three clients lose no update', async () => {
  let count = 0
  async function increment(): Promise<void> {
    const before = count
    await createClient().ping()
    count = before + 1
  }
  const clients = [1, 2, 3].map(() => closeAfterTest(connect(createStore())))
  await Promise.all([...clients, ...clients].map((locks) => locks.run('count', increment)))
  expect(count).toBe(6)
})

test.for<Config>([
  {},
  { enableAutoPipelining: false },
  { automaticDeserialization: false },
  { responseEncoding: 'base64' },
])('a client with %j reads back strings that look like JSON', async (config) => {
  const store = createStore(config)
  const write = { ...createWrite(), version: '12', value: '{"label": "锁"}' }
  expect(await store.compareAndSet(write)).toBe(true)
  expect(await store.compareAndSet({ ...write, version: '13' })).toBe(false)
  expect(await store.read(write.name)).toMatchObject({ version: '12', value: write.value })
})

test('a call, a try and a held lease survive replies of 2 s', () =>
  expectToSurviveSlowServer(Number(new URL(proxy.url).port), (port) =>
    connect(createStore({ url: `http://127.0.0.1:${port}` })),
  ))

test('Redis deletes a key after its deleteAt', async () => {
  const write = { ...createWrite(), deleteAt: Date.now() - 1000 }
  expect(await createStore().compareAndSet(write)).toBe(true)
  expect(await createStore().read(write.name)).toMatchObject({ version: '', value: '' })
})

test('an aborted write is an error, not a conflict', async () => {
  const store = createStore({ signal: AbortSignal.abort(), enableAutoPipelining: false })
  await expect(store.compareAndSet(createWrite())).rejects.toThrow('no reply')
})

test('a wrong token is PERMISSION_DENIED, and the error does not quote the queue', async () => {
  const error = await createStore({ token: 'wrong' })
    .compareAndSet({ ...createWrite(), value: 'SECRET' })
    .catch((caught: unknown) => caught)
  expect(error).toMatchObject({ code: 'PERMISSION_DENIED' })
  expect(inspect(error)).toContain('use a REST token')
  expect(inspect(error)).not.toContain('SECRET')
})

test('the store shares no locks with a redis: URL', async () => {
  await closeAfterTest(connect(createStore())).acquire('invoice')
  expect(await closeAfterTest(main.connect(server.url)).tryAcquire('invoice')).toBeDefined()
})

test('the errors lead from the client to the store, and from the store to its import', () => {
  for (const connectTo of [main.connect, connect])
    expect(() => connectTo(createClient() as never)).toThrow(/Upstash.*docs\/[\w/-]+\.md/i)
  expect(() => main.connect(createStore() as never)).toThrow("connect from 'holdfast/store'")
})

function createClient(config: Config = {}): Redis {
  return new Redis({ url: proxy.url, token: proxy.token, retry: false, ...config })
}

function createStore(config?: Config): Store {
  return createUpstashStore(createClient(config))
}

function createWrite(): WriteRequest {
  const row = { version: randomUUID(), value: '', summary: '' }
  const expiry = { ttlMs: 0, deleteAt: Date.now() + 86_400_000 }
  return { name: randomUUID(), expectedVersion: '', ...row, ...expiry }
}
