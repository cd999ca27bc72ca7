/** A timeout names a DNS lookup that the client is waiting for, and no other. */

import dns from 'node:dns'
import { afterAll, expect, test, vi } from 'vitest'
import { createKubernetesStore } from '../../../src/backends/kubernetes/store.ts'
import { createBackend } from '../../../src/entry-points/store.ts'
import type { Target } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { expectLock, readError } from './helpers.ts'

/** The names below `.test` whose lookups finish. They lead to the loopback address. */
const answeredHosts = new Set(['answered.test'])
const { lookup } = dns
const fakeLookup = vi
  .spyOn(dns, 'lookup')
  .mockImplementation((host: string, ...rest: unknown[]) => {
    if (!host.endsWith('.test')) Reflect.apply(lookup, dns, [host, ...rest])
    else if (answeredHosts.has(host)) Reflect.apply(lookup, dns, ['127.0.0.1', ...rest])
  })
afterAll(() => fakeLookup.mockRestore())

// ioredis keeps the `dns.lookup` that it finds when it is loaded.
const { Cluster } = await import('ioredis')
const { createClient, createCluster } = await import('redis')
const { MongoClient } = await import('mongodb')

const PENDING = 'the DNS lookup of slow.test has not finished'
const server = closeAfterFile(await RedisServer.start())

test.concurrent.for<[string, Target]>([
  ['Redis', 'redis://slow.test'],
  ['Redis Cluster', 'redis+cluster://slow.test'],
  ['Redis Cluster with TLS', 'rediss+cluster://slow.test'],
  ['node-redis', createClient({ url: 'redis://slow.test' })],
  ['a cluster of ioredis', new Cluster(['redis://slow.test'], { lazyConnect: true })],
  ['a cluster of node-redis', createCluster({ rootNodes: [{ url: 'redis://slow.test' }] })],
  ['Sentinel', 'redis+sentinel://slow.test/main'],
  ['etcd', 'etcd://slow.test'],
  ['PostgreSQL', 'postgres://test@slow.test/test'],
  ['MySQL', 'mysql://test@slow.test/test'],
  ['MongoDB', 'mongodb://slow.test/test'],
  ['a client of MongoDB', new MongoClient('mongodb://slow.test/test')],
])('%s names its pending lookup', async ([, target]) => {
  await readError(target, PENDING, 'a', 2000)
})

test.concurrent('Kubernetes names its pending lookup', async ({ onTestFinished }) => {
  const config = {
    getCurrentContext: () => 'test',
    getContextObject: () => ({}),
    getCurrentCluster: () => ({ server: 'https://slow.test' }),
    applyToHTTPSOptions: async () => {},
  }
  // By default, the command and the store's read both time out after 5 s. If a stall lets the read
  // time out first, its error names no lookup.
  const backend = createBackend(createKubernetesStore({ config }))
  const locks = connect(backend, { requestTimeoutMs: 3000 })
  onTestFinished(() => locks.close())
  await expect(locks.tryAcquire('a')).rejects.toThrow(PENDING)
})

test.concurrent('a repaired name server', async () => {
  const url = `redis://repaired.test:${server.port}`
  await readError(url, 'check the name server')
  answeredHosts.add('repaired.test')
  await expectLock(url)
})

test.concurrent("a silent server is not blamed on another client's lookup", async (context) => {
  const silent = await TcpProxy.start(server.port)
  context.onTestFinished(() => silent.end())
  silent.blackhole()
  // This client's lookup stays pending.
  await readError('redis://slow.test', PENDING)
  await readError(`redis://answered.test:${silent.port}`, 'the server did not reply')
})
