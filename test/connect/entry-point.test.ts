import { Redis } from 'ioredis'
import pg from 'pg'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { SCHEMES_BY_KIND } from '../../src/backend-kit/backend-definition.ts'
import { SCHEMES } from '../../src/backends/redis/url.ts'
import * as etcd from '../../src/entry-points/etcd.ts'
import * as file from '../../src/entry-points/file.ts'
import * as mongodb from '../../src/entry-points/mongodb.ts'
import * as mysql from '../../src/entry-points/mysql.ts'
import * as postgres from '../../src/entry-points/postgres.ts'
import * as redis from '../../src/entry-points/redis.ts'
import { redisGuard } from '../../src/fencing/index.ts'
import * as main from '../../src/index.ts'
import { memoryBackend } from '../../src/testing/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'

const ENTRY_POINTS = Object.entries<Pick<typeof etcd, 'connect'>>({
  redis,
  etcd,
  postgres,
  mysql,
  mongodb,
  file,
})

const getUrl = (kind: string): string =>
  kind === 'file'
    ? 'file:'
    : `${kind}://me:SECRET@host${['mysql', 'mongodb'].includes(kind) ? '/locks' : ''}`

afterEach(() => void vi.unstubAllEnvs())

test.each([['main', main] as const, ...ENTRY_POINTS])(
  'the %s entry point has nine values',
  (_, entry) => {
    expect(Object.keys(entry).sort()).toEqual([
      'HoldfastError',
      'LeaseLostError',
      'LockBusyError',
      'Locks',
      'StaleFencingTokenError',
      'connect',
      'httpStatus',
      'isHoldfastError',
      'subscribe',
    ])
  },
)

describe.each(ENTRY_POINTS)('holdfast/%s', (kind, { connect }) => {
  test('takes memory: and a backend, for tests', async () => {
    for (const target of ['memory:', memoryBackend()])
      expect(await closeAfterTest(connect(target)).run('a', () => 'ran')).toBe('ran')
  })

  test('takes an environment variable, without a cast', async () => {
    vi.stubEnv('LOCKS_URL', 'memory:')
    const locks = closeAfterTest(connect(process.env['LOCKS_URL'], { prefix: 'shop:' }))
    expect(await locks.run('a', () => 'ran')).toBe('ran')
  })

  test('follows HOLDFAST_URL', () => {
    vi.stubEnv('HOLDFAST_URL', getUrl(kind))
    expect(closeAfterTest(connect()).admin.backendKind).toBe(kind)
  })

  test("names the import for another backend's URL, and does not quote the URL", () => {
    for (const [other] of ENTRY_POINTS.filter(([name]) => name !== kind))
      expect(() => connect(getUrl(other))).toThrow(
        expect.objectContaining({
          code: 'INVALID_CONFIG',
          message: `holdfast/${kind} got a URL that starts with ${other}:; import connect from 'holdfast/${other}' or from 'holdfast'`,
        }),
      )
  })
})

test.each([['main', main] as const, ...ENTRY_POINTS])(
  'the %s entry point names the import for a kubernetes: URL',
  (_, { connect }) => {
    expect(() => connect('kubernetes://shop')).toThrow(
      expect.objectContaining({
        code: 'INVALID_CONFIG',
        message: expect.stringMatching(/; import connect from 'holdfast\/kubernetes'$/),
      }),
    )
  },
)

test('an error suggests only URLs that its entry point takes', async () => {
  expect(() => redis.connect('http://localhost')).toThrow(/expected one of: memory:, redis:/)
  expect(() => redis.connect('http://localhost')).not.toThrow(/etcd/)
  const locks = closeAfterTest(redis.connect(''))
  await expect(locks.acquire('a')).rejects.toThrow(/such as HOLDFAST_URL$/)
})

test("without HOLDFAST_URL, a server's entry point does not fall back to local locks", async () => {
  vi.stubEnv('HOLDFAST_URL', undefined)
  const locks = closeAfterTest(redis.connect())
  await expect(locks.acquire('a')).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
  await expect(locks.acquire('a')).rejects.not.toThrow('file:')
  expect(closeAfterTest(file.connect()).admin.backendKind).toBe('file')
})

test('an entry point takes only the clients and options of its backend', () => {
  const client = new Redis({ lazyConnect: true })
  const pool = new pg.Pool()
  expect(closeAfterTest(redis.connect(client, { replicas: 1 })).admin.backendKind).toBe('redis')
  expect(closeAfterTest(postgres.connect(pool)).admin.backendKind).toBe('postgres')
  // @ts-expect-error -- The types reject it, too.
  expect(() => redis.connect(pool)).toThrow(/ioredis, node-redis\..*import connect from 'holdfast'/)
  // @ts-expect-error -- The types reject it, too.
  expect(() => etcd.connect(client)).toThrow('pass a URL or a backend')
  // @ts-expect-error -- The types reject it, too.
  expect(() => postgres.connect(pool, { replicas: 1 })).toThrow('only for redis:')
})

// The methods are those of Bun 1.5, ioredis-mock 8 and @upstash/redis 1 that matter here.
test.each([
  ['evalsha duplicate connect send hmget bufferedAmount', /Bun\.RedisClient; .*the URL/],
  ['unsafe options listen connect commitDistributed', /Bun\.SQL; .*the URL/],
  ['evalsha duplicate defineCommand once shaScripts', /^ioredis-mock .*'memory:'/],
  ['evalsha exec createScript addTelemetry', /Upstash.* rediss:\/\//],
])('a client with %s is told what to use instead', (methods, message) => {
  const client = Object.fromEntries(methods.split(' ').map((name) => [name, () => {}])) as never
  const error = expect.objectContaining({
    code: 'INVALID_CONFIG',
    message: expect.stringMatching(message),
  })
  expect(() => main.connect(client)).toThrow(error)
  expect(() => redisGuard(client)).toThrow(error)
})

test('only node-redis 3 and older are called too old', () => {
  const client = { evalsha() {}, duplicate() {} }
  expect(() => redisGuard(client as never)).toThrow('not a supported Redis client')
  expect(() => redisGuard({ ...client, send_command() {} } as never)).toThrow('too old')
})

test("Upstash's https: URL is told to use rediss:", () => {
  expect(() => redis.connect('https://eu1-shop-1234.upstash.io')).toThrow(/REST API; .* rediss:/)
})

test('connect rejects an old Node, but not another runtime that reports its version', () => {
  using node = vi.spyOn(process, 'versions', 'get')
  using userAgent = vi.spyOn(navigator, 'userAgent', 'get')
  const connectOn = (version: string) => {
    node.mockReturnValue({ node: version } as never)
    return closeAfterTest(main.connect('memory:'))
  }
  for (const version of ['20.20.2', '22.12.0'])
    expect(() => connectOn(version)).toThrow(`needs Node 26 or later; this is Node ${version}.`)
  expect(() => connectOn('22.13.0')).not.toThrow()
  userAgent.mockReturnValue('Bun/1.2.0')
  expect(() => connectOn('22.6.0')).not.toThrow()
})

test('connect knows every scheme that the Redis backend parses', () => {
  expect(SCHEMES_BY_KIND.redis).toEqual(Object.keys(SCHEMES))
})
