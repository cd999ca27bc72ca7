/** Chooses how connections are opened: directly, or to the primary that sentinels name. */

import type { RedisLike } from '../drivers/clients.ts'
import type { ClientSettings, RedisConnectionFactory } from '../drivers/connection.ts'
import { adaptClient, createDirectClient } from '../drivers/index.ts'
import { loadRedisDriver, type RedisDriverModule } from '../drivers/load-driver.ts'
import { type DirectLocation, getTlsOptions } from '../drivers/options.ts'
import type { ParsedRedisUrl } from '../url.ts'
import { SentinelClient } from './sentinel.ts'

/** Opens connections for a URL, with ioredis or node-redis, whichever is installed. */
export function createClientForLocation(
  location: ParsedRedisUrl,
  load: () => Promise<RedisDriverModule> = loadRedisDriver,
): RedisConnectionFactory {
  const tlsOptions = getTlsOptions(location)
  const directClient = (target: DirectLocation): RedisConnectionFactory =>
    createDirectClient(target, tlsOptions, load)
  const { kind, tls, master = '', addresses, sentinelLogin } = location
  if (kind !== 'sentinel') return directClient({ ...location, kind })
  return new SentinelClient({
    name: master,
    sentinels: addresses,
    hasSentinelPassword: sentinelLogin !== undefined,
    // The URL's user, password and database are for the primary.
    createSentinelClient: (address) =>
      directClient({ kind: 'single', tls, addresses: [address], database: 0, ...sentinelLogin }),
    createPrimaryClient: (address) =>
      directClient({ ...location, kind: 'single', addresses: [address] }),
  })
}

/**
 * Opens connections with the options of an application's client.
 *
 * @throws BackendError `INVALID_CONFIG` if `client` is not a supported client, or if it is unclear
 *   where its locks belong.
 */
export function createClientFromTemplate(client: RedisLike): {
  readonly factory: RedisConnectionFactory
  readonly settings: ClientSettings
} {
  const adapter = adaptClient(client)
  const settings = adapter.readSettings()
  const error = settings.checkDatabase?.()
  if (error) throw error
  return { factory: settings.sentinel ? new SentinelClient(settings.sentinel) : adapter, settings }
}
