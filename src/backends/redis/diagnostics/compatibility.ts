/** Detects servers and proxies that speak the Redis protocol but lack something that locks need. */

import { BackendError } from '../../../errors/errors.ts'

/** Returns why locks are unsafe on the server that produced this `INFO` output, if they are. */
export function getUnsafeServerReason(info: string): string | undefined {
  if (/^garnet_version:/m.test(info))
    return 'this server is Garnet, whose scripts can grant a lock twice; use Redis or Valkey'
  if (/^role:active-replica\b/m.test(info))
    return (
      'this server is a KeyDB active replica, so its peer can grant the same lock; ' +
      'use a server with a single primary'
    )
  // Only a writable replica is unsafe. A read-only one is accepted: it rejects writes by itself,
  // and may be promoted to primary while a caller waits for a lock.
  if (/^slave_read_only:0/m.test(info))
    return (
      'this server is a writable replica, so its primary can grant the same lock; ' +
      'connect to the primary'
    )
  return undefined
}

/**
 * Rejects a server that could grant a lock twice, such as a writable replica.
 *
 * @throws BackendError `INVALID_CONFIG` if the server is known to be unsafe for locks
 */
export function assertSafeServer(info: string): void {
  const reason = getUnsafeServerReason(info)
  if (reason !== undefined) throw new BackendError('INVALID_CONFIG', `redis: ${reason}`)
}
