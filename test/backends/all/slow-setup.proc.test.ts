/** A connection set-up or a login that takes longer than the client's timeouts still finishes. */

import dns from 'node:dns'
import { createClient } from 'redis'
import { afterAll, expect, test, vi } from 'vitest'
import { EtcdBackend } from '../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import { openConnection } from '../../../src/backends/etcd/grpc/connection.ts'
import type { Target } from '../../../src/index.ts'
import { realRuntime, sleepFor } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, POSTGRES } from '../../harness/servers/database.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

/** The host name `after-N.test` resolves to the loopback address after N milliseconds. */
const { lookup } = dns
const slowLookup = vi
  .spyOn(dns, 'lookup')
  .mockImplementation((host: string, ...rest: unknown[]) => {
    const delayMs = /^after-(\d+)\.test$/.exec(host)?.[1]
    if (delayMs === undefined) Reflect.apply(lookup, dns, [host, ...rest])
    else setTimeout(() => Reflect.apply(lookup, dns, ['127.0.0.1', ...rest]), Number(delayMs))
  })
afterAll(() => slowLookup.mockRestore())

const redis = closeAfterFile(await RedisServer.start())
const etcd = closeAfterFile(await Etcd.start())
const etcdPort = etcd.members[0]!.port

async function expectLock(target: Target, name: string): Promise<void> {
  const locks = connect(target, { requestTimeoutMs: 1000 })
  try {
    await locks.acquire(name, { wait: '25s' })
  } finally {
    await locks.close()
  }
}

test.concurrent.each([
  ['Redis', `redis://after-1500.test:${redis.port}`],
  ['etcd', `etcd://after-1500.test:${etcdPort}`],
  ['etcd with two endpoints', `etcd://after-1500.test:${etcdPort},after-1600.test:${etcdPort}`],
])('%s connects although DNS is slow', (name, url) => expectLock(url, name))

test.concurrent('node-redis connects although DNS is slower than its default timeout', () =>
  expectLock(createClient({ url: `redis://after-5200.test:${redis.port}`, RESP: 2 }), 'node-redis'))

test.concurrent('Sentinel connects although DNS is slower than a query may be', async ({
  onTestFinished,
}) => {
  const sentinel = await RedisServer.sentinel('main', redis.port)
  onTestFinished(() => sentinel.end())
  await expectLock(`redis+sentinel://after-3200.test:${sentinel.port}/main`, 'sentinel')
})

test.concurrent('Redis Cluster connects although the seed node is slow', async ({
  onTestFinished,
}) => {
  const cluster = await startSingleNodeCluster()
  onTestFinished(() => cluster.end())
  const proxy = await TcpProxy.start(cluster.server.port)
  onTestFinished(() => proxy.end())
  proxy.delay(600)
  await expectLock(`redis+cluster://127.0.0.1:${proxy.port}`, 'cluster')
})

test
  .skipIf(DatabaseServer.isMissing(POSTGRES))
  .concurrent('PostgreSQL connects although DNS is slow', async ({ onTestFinished }) => {
    const server = await DatabaseServer.start(POSTGRES)
    onTestFinished(() => server.end())
    await expectLock(`postgres://test@after-1500.test:${server.port}/postgres`, 'one host')
    await expectLock(
      `postgres://test@after-1500.test:1,after-1500.test:${server.port}/postgres`,
      'two hosts',
    )
  })

test.concurrent('a slow etcd login is not repeated', async ({ onTestFinished }) => {
  let loginCount = 0
  const client = new EtcdClient(
    { endpoints: etcd.endpoints, user: 'app', password: 'secret' },
    {
      async connectionFactory(...args) {
        const connection = await openConnection(...args)
        return {
          endpoint: connection.endpoint,
          watch: (...rest) => connection.watch(...rest),
          async call(method, ...rest) {
            if (method === 'Authenticate') {
              loginCount += 1
              // Longer than a member may be silent, so that only the probes protect the login.
              await sleepFor(realRuntime, 5000)
            }
            return connection.call(method, ...rest)
          },
        }
      },
    },
  )
  const backend = new EtcdBackend(client)
  onTestFinished(() => backend.close())
  await expectLock(backend, 'login')
  expect(loginCount).toBe(1)
})

test.concurrent('an etcd login on a dead connection is repeated', async ({ onTestFinished }) => {
  const proxy = await TcpProxy.start(etcdPort)
  onTestFinished(() => proxy.end())
  const stalled = proxy.stall(/secret/, 'up')
  await Promise.all([
    stalled,
    expectLock(`etcd://app:secret@127.0.0.1:${proxy.port}`, 'dead login'),
  ])
})
