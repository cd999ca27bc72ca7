import { randomUUID } from 'node:crypto'
import { Cluster } from 'ioredis'
import pg from 'pg'
import { afterEach, expect, test, vi } from 'vitest'
import { connect as connectToRedis } from '../../src/entry-points/redis.ts'
import { connect, type Locks } from '../../src/index.ts'
import { memoryBackend } from '../../src/testing/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { collectWarnings } from '../harness/helpers/world.ts'

afterEach(() => void vi.unstubAllGlobals())

function open(count: number, create: (index: number) => Locks): Locks[] {
  return Array.from({ length: count }, (_, index) => closeAfterTest(create(index)))
}

test.each([connect, connectToRedis])(
  'the tenth open client for a server causes one warning, with the calling line and no password',
  async (entry) => {
    const warnings = collectWarnings()
    const host = randomUUID()
    // As with IAM authentication, the password changes.
    const handleRequest = (index: number) => entry(`redis://app:SECRET${index}@${host}/3`)
    const clients = open(9, handleRequest)
    expect(warnings).toEqual([])
    clients.push(...open(5, handleRequest))
    await Promise.all(clients.map((locks) => locks.close()))
    open(10, handleRequest)
    expect(warnings).toEqual([
      expect.stringContaining(
        `HOLDFAST_TOO_MANY_CLIENTS: 10 clients for redis://…@${host}/3 are open`,
      ),
    ])
    expect(warnings[0]).toMatch(/at handleRequest \(.*open-clients\.test\.ts:\d+/)
    expect(warnings[0]).not.toContain('SECRET')
  },
)

test('the clients for one driver client or one directory count too', () => {
  const warnings = collectWarnings()
  const [cluster, url] = [new Cluster([], { lazyConnect: true }), `file:/${randomUUID()}`]
  open(10, () => connect({ $client: cluster }))
  open(10, () => connect(url))
  expect(warnings).toEqual([
    expect.stringContaining('10 clients for redis are open'),
    expect.stringContaining(`10 clients for ${url}`),
  ])
})

test('a new driver client for each request counts too', () => {
  const warnings = collectWarnings()
  open(10, () => connect(new pg.Pool({ connectionString: 'postgres://a:SECRET@host/b' })))
  expect(warnings).toEqual([expect.stringContaining('10 clients for postgres are open')])
})

test('a client stops counting when it is closed, however often', async () => {
  const warnings = collectWarnings()
  const url = `etcd://${randomUUID()}`
  open(8, () => connect(url))
  for (let request = 0; request < 10; request += 1) {
    expect(() => connect(url, { ttl: 0 })).toThrow('ttl')
    await using locks = connect(url)
    await locks.close()
  }
  open(1, () => connect(url))
  expect(warnings).toEqual([])
  open(1, () => connect(url))
  expect(warnings).toHaveLength(1)
})

test('different servers, and clients that share a connection or have none, cause no warning', () => {
  const warnings = collectWarnings()
  const backend = memoryBackend()
  const pglite = { query: async () => ({ rows: [] }), exec() {}, listen() {} } as never
  open(10, () => connect(`redis://${randomUUID()}`))
  for (const target of ['memory:', backend, pglite]) open(10, () => connect(target))
  expect(warnings).toEqual([])
})

test('ten databases or ten prefixes on one server cause no warning', () => {
  const warnings = collectWarnings()
  const url = `redis://${randomUUID()}`
  open(10, (index) => connect(`${url}/${index}`))
  open(10, (index) => connect(url, { prefix: `tenant-${index}:` }))
  expect(warnings).toEqual([])
})

test('in Cloudflare Workers, a client for each request causes no warning', async () => {
  vi.stubGlobal('navigator', { userAgent: 'Cloudflare-Workers' })
  vi.stubGlobal(
    'WebSocketPair',
    class {
      0 = { readyState: 1 }
    },
  )
  const logger = { warn: vi.fn<(message: string) => void>(), debug() {} }
  const url = `redis://${randomUUID()}`
  await Promise.all(open(10, () => connect(url, { logger })).map((locks) => locks.close()))
  expect(logger.warn).not.toHaveBeenCalled()
})
