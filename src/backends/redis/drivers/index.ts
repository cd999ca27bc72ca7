/** Chooses the adapter for an application's client, or for the driver that is installed. */

import { rejectUnsupportedClient } from '../../../backend-kit/unsupported-clients.ts'
import { BackendError } from '../../../errors/errors.ts'
import type { RedisLike } from './clients.ts'
import type { ClientAdapter, RedisConnectionFactory, RunScript } from './connection.ts'
import { withInfoCommand } from './info-command.ts'
import { adaptIoRedis, createIoRedisClient, createIoRedisRunner, isIoRedis } from './ioredis.ts'
import type { RedisDriverModule } from './load-driver.ts'
import {
  adaptNodeRedis,
  createNodeRedisClient,
  createNodeRedisRunner,
  isNodeRedis,
} from './node-redis.ts'
import type { DirectLocation, TlsOptions } from './options.ts'

/**
 * Adapts an ioredis or node-redis client for use as a connection template.
 *
 * @throws BackendError `INVALID_CONFIG` for any other value, including a pool, a pipeline or a
 *   callback-based client.
 */
export function adaptClient(client: RedisLike): ClientAdapter {
  const adapter = selectAdapter(client)
  return { ...adapter, ...withInfoCommand(adapter) }
}

function selectAdapter(client: RedisLike): ClientAdapter {
  assertSupported(client)
  return isIoRedis(client) ? adaptIoRedis(client) : adaptNodeRedis(client)
}

/**
 * Returns a function that runs scripts on the user's own connection.
 *
 * @throws BackendError `INVALID_CONFIG` if `client` is not a supported client.
 */
export function createScriptRunner(client: RedisLike): RunScript {
  assertSupported(client)
  return isIoRedis(client) ? createIoRedisRunner(client) : createNodeRedisRunner(client)
}

/** Opens connections to the server or cluster of a URL. The first one loads the driver. */
export function createDirectClient(
  location: DirectLocation,
  tlsOptions: TlsOptions,
  load: () => Promise<RedisDriverModule>,
): RedisConnectionFactory {
  return withInfoCommand({
    isCluster: location.kind === 'cluster',
    async open(events, closing) {
      const { ioredis, redis } = await load()
      closing.throwIfAborted()
      const client = redis
        ? createNodeRedisClient(location, tlsOptions, redis)
        : createIoRedisClient(location, tlsOptions, ioredis)
      return selectAdapter(client).open(events, closing)
    },
  })
}

function assertSupported(client: RedisLike | undefined): void {
  rejectUnsupportedClient(client)
  if (typeof client?.duplicate === 'function' && (isIoRedis(client) || isNodeRedis(client))) return
  throw new BackendError(
    'INVALID_CONFIG',
    'this is not a supported Redis client; pass new Redis() from ioredis, or createClient() from node-redis',
  )
}
