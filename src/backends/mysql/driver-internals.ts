/** The only code that uses undocumented members of mysql2. */

import type { Socket } from 'node:net'
import type { PoolOptions } from 'mysql2'
import { BackendError } from '../../errors/errors.ts'
import type { MysqlPool } from './url.ts'

/** The undocumented members of mysql2 that the backend uses. */
export interface Mysql2Internals {
  /** The callback pool that a promise pool wraps. If it is missing, the promise pool is refused. */
  readonly pool?: Pick<Mysql2Internals, 'config'>
  /**
   * Has the options that each new connection of a callback pool reads. If it is missing, or lacks
   * one of `LOCATION_OPTIONS`, the pool is refused.
   */
  readonly config?: { readonly connectionConfig?: PoolOptions }
  /**
   * The socket from which a connection reads. If it is missing, errors of the driver's parser are
   * not caught on a connection with TLS.
   */
  readonly stream?: Socket
}

/** The options that select the database. A pool has these keys even if they are not set. */
const LOCATION_OPTIONS = ['host', 'port', 'socketPath', 'stream', 'database']

/**
 * Returns a pool's own options object, so that a rotated password is visible.
 *
 * @throws BackendError `INVALID_CONFIG` if the options are incomplete. With the defaults, the
 *   backend would lock on localhost.
 */
export function getPoolOptions(appPool: MysqlPool): PoolOptions {
  const internals = appPool as Mysql2Internals
  const options = (internals.pool ?? internals).config?.connectionConfig ?? {}
  if (LOCATION_OPTIONS.every((name) => name in options)) return options
  throw new BackendError(
    'INVALID_CONFIG',
    'mysql: holdfast cannot read the settings of this client; pass a pool from createPool of mysql2, or the URL of the primary',
  )
}

/** Returns a connection's socket. With TLS, it is not the one that the driver was given. */
export function getCurrentSocket(connection: object): Socket | undefined {
  return (connection as Mysql2Internals).stream
}
