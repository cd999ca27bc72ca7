/** A listing takes few pages, and each page has a bounded size. */

import { Redis } from 'ioredis'
import { expect, test } from 'vitest'
import { createEtcdBackend } from '../../../src/backends/etcd/index.ts'
import { parseEtcdUrl } from '../../../src/backends/etcd/url.ts'
import { createPostgresBackendForLocation } from '../../../src/backends/postgres/index.ts'
import { parsePostgresUrl } from '../../../src/backends/postgres/url.ts'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import type { Backend } from '../../../src/contract.ts'
import { BACKEND_SERVERS } from '../../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../harness/helpers/commands.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const PREFIXES = ['lock:', 'semaphore:', 'election:', 'failure:']

const BACKENDS: Record<string, { open(url: string): Backend; readonly pageSize: number }> = {
  redis: { open: (url) => openRedis(closeAfterTest(new Redis(url))), pageSize: 1000 },
  postgres: {
    open: (url) => createPostgresBackendForLocation(parsePostgresUrl(url)),
    pageSize: 1000,
  },
  etcd: { open: (url) => createEtcdBackend(parseEtcdUrl(url)), pageSize: 100 },
}

const openRedis = (client: Redis): Backend => new RedisBackend(adaptClient(client))

async function hold(backend: Backend, prefix: string, count: number): Promise<string[]> {
  const { acquire } = bindCommands(backend)
  const names = Array.from({ length: count }, (_, index) => `${prefix}order:${index}`)
  await Promise.all(names.map((name) => acquire(createRequest(name, { ttlMs: 3_600_000 }))))
  return names
}

const listPages = (backend: Backend): Promise<string[][]> =>
  Array.fromAsync(backend.list(PREFIXES), (page) => page.map(({ name }) => name))

test.for(BACKEND_SERVERS.filter(([kind]) => kind in BACKENDS))(
  '%s: a few locks of several kinds take one page, and many take pages of a bounded size',
  async ([kind, startServer]) => {
    const { open, pageSize } = BACKENDS[kind]!
    const backend = closeAfterTest(open(closeAfterTest(await startServer()).url))
    const names = [...(await hold(backend, 'lock:', 3)), ...(await hold(backend, 'failure:', 2))]
    expect((await listPages(backend)).map((page) => page.toSorted())).toEqual([names.toSorted()])

    names.push(...(await hold(backend, 'lock:many:', 1.2 * pageSize)))
    names.push(...(await hold(backend, 'semaphore:', 2.1 * pageSize)))
    const pages = await listPages(backend)
    expect(pages.flat().sort()).toEqual(names.sort())
    expect(Math.max(...pages.map(({ length }) => length))).toBe(pageSize)
  },
)

test('redis: a listing takes at most one SCAN for 4,000 foreign keys', async () => {
  const client = closeAfterTest(new Redis(closeAfterTest(await RedisServer.start()).port))
  const backend = closeAfterTest(openRedis(client))
  await client.eval("for i = 1, 80000 do redis.call('set', 'session:' .. i, 'x') end", 0)
  const names = await hold(backend, 'lock:', 10)
  expect((await listPages(backend)).flat().sort()).toEqual(names)
  const [, scanCount] = /cmdstat_scan:calls=(\d+)/.exec(await client.info('commandstats'))!
  expect(Number(scanCount)).toBeLessThanOrEqual(20)
})
