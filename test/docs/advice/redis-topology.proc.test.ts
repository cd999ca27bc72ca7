/** Follows the advice of timeouts whose cause is not the server in the URL. */

import { Cluster, Redis } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { createCluster } from 'redis'
import { describe, test } from 'vitest'
import type { Address } from '../../../src/backend-kit/url/parse-url.ts'
import type { RedisLike } from '../../../src/backends/redis/index.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { expectLock, readError } from './helpers.ts'

type AddressMap = Record<string, Address>

const toAddress = ({ port }: { port: number }): Address => ({ host: '127.0.0.1', port })

const primary = closeAfterFile(await RedisServer.start())
const silent = closeAfterFile(await TcpProxy.start(primary.port))
silent.blackhole()
const silentAddress = `127.0.0.1:${silent.port}`
const message = `the primary at ${silentAddress} did not reply`

const { server: node } = closeAfterFile(
  await startSingleNodeCluster({}, '--cluster-announce-port', String(silent.port)),
)

test.for<[string, (url: string, map: AddressMap) => RedisLike]>([
  ['ioredis', (url, natMap) => new Cluster([url], { lazyConnect: true, natMap })],
  ['ioredis 5', (url, natMap) => new Cluster5([url], { lazyConnect: true, natMap })],
  ['node-redis', (url, nodeAddressMap) => createCluster({ rootNodes: [{ url }], nodeAddressMap })],
])('%s names the silent address that a cluster announces, and can map it', async ([, create]) => {
  await readError(create(node.url, {}), message, 'a', 2000)
  await expectLock(create(node.url, { [silentAddress]: toAddress(node) }))
})

describe('with Sentinel', () => {
  const startSentinel = async (port: number): Promise<RedisServer> =>
    closeAfterTest(await RedisServer.sentinel('main', port, undefined, 600_000))
  const createClient = (sentinel: RedisServer, natMap: AddressMap): Redis =>
    new Redis({ name: 'main', sentinels: [toAddress(sentinel)], lazyConnect: true, natMap })

  test('a silent announced address is named, and natMap replaces it', async () => {
    const sentinel = await startSentinel(silent.port)
    await readError(`redis+sentinel://127.0.0.1:${sentinel.port}/main`, message)
    await expectLock(createClient(sentinel, { [silentAddress]: toAddress(primary) }))
  })

  test('a silent address in natMap is named instead of the announced one', async () => {
    const natMap = { [`127.0.0.1:${primary.port}`]: toAddress(silent) }
    await readError(createClient(await startSentinel(primary.port), natMap), message)
  })
})
