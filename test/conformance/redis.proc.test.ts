/** A real server, through each client. */

import { Redis } from 'ioredis'
import { Redis as Redis5 } from 'ioredis5'
import * as nodeRedisPackage from 'redis'
import { createClient as createClient5 } from 'redis5'
import { RedisBackend } from '../../src/backends/redis/backend.ts'
import { redis, type RedisLike } from '../../src/backends/redis/index.ts'
import { createClientForLocation } from '../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../src/backends/redis/url.ts'
import { createBackendForUrl } from '../../src/connect/connect.ts'
import { closeAfterFile } from '../harness/helpers/cleanup.ts'
import { createServerClock } from '../harness/helpers/conformance/skip-time.ts'
import {
  describeConformance,
  describeOneClaimTimeout,
  createRealTimeFixture,
} from '../harness/helpers/conformance/suite.ts'
import { IS_MATRIX } from '../harness/helpers/settings.ts'
import { ReplicaGroup } from '../harness/servers/redis-groups.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const clock = createServerClock()
const server = closeAfterFile(await RedisServer.startWith({ env: clock?.env }))
const group = closeAfterFile(await ReplicaGroup.start(1, clock))

/** Returns a connected client, and a function that ends it. */
type Connect = (server: RedisServer) => Promise<readonly [client: RedisLike, end: () => void]>

const clients: Readonly<Record<string, Connect>> = {
  'ioredis 6': async ({ port }) => ioRedis(new Redis(port)),
  'ioredis 5': async ({ port }) => ioRedis(new Redis5(port)),
  'node-redis 6': async ({ url }) => nodeRedis(nodeRedisPackage.createClient({ url })),
  'node-redis 5': async ({ url }) => nodeRedis(createClient5({ url })),
}

function ioRedis(client: Redis | Redis5): readonly [RedisLike, () => void] {
  return [client, () => client.disconnect()]
}

async function nodeRedis<T extends RedisLike & { connect(): Promise<unknown>; destroy(): void }>(
  client: T,
) {
  await client.connect()
  return [client, () => client.destroy()] as const
}

describeConformance(
  'redis with a URL',
  () => createRealTimeFixture(() => createBackendForUrl(server.url)),
  { clock },
)
describeOneClaimTimeout(
  'redis with a URL',
  () => createRealTimeFixture(() => createBackendForUrl(server.url)),
  { clock },
)
describeConformance(
  'redis with a URL, through node-redis',
  () =>
    createRealTimeFixture(
      () =>
        new RedisBackend(
          createClientForLocation(parseRedisUrl(server.url), async () => ({
            redis: nodeRedisPackage,
          })),
        ),
    ),
  { clock },
)

// The matrix tests every client and version. Here it is the newest version of each client, and one of them with a replica.
for (const [name, connect] of Object.entries(clients)) {
  if (IS_MATRIX || name.endsWith('6'))
    describeConformance(
      `redis through ${name}`,
      async () => {
        const [client, end] = await connect(server)
        return createRealTimeFixture(() => redis(client), end)
      },
      { clock },
    )
  if (IS_MATRIX || name === 'ioredis 6')
    describeConformance(
      `redis with a replica, through ${name}`,
      async () => {
        const [client, end] = await connect(group.primary)
        return createRealTimeFixture(() => redis(client, { replicas: 1 }), end)
      },
      { clock },
    )
}
