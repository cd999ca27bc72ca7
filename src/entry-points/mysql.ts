/**
 * The API of `holdfast` with only the MySQL and MariaDB backend, and `memory:` for tests. A bundle
 * then contains no other backend, and needs no other driver.
 *
 * @module holdfast/mysql
 */

import { MYSQL } from '../backends/mysql/definition.ts'
import type { MysqlPool } from '../backends/mysql/url.ts'
import type { ConnectOptions } from '../connect/config.ts'
import { type ConnectArguments, connectWith, type DrizzleLike } from '../connect/select-backend.ts'
import type { Backend } from '../contract.ts'
import type { Locks } from '../locks.ts'

export * from './api.ts'

/**
 * Creates a lock client for the URL in `HOLDFAST_URL`. If that variable is not set, every operation
 * fails with `INVALID_CONFIG`.
 *
 * @param options - A plain object with at least one option.
 * @throws `INVALID_CONFIG` if the URL is invalid, or is for another
 *   backend.
 * @throws `TypeError` or `RangeError` if an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/mysql'
 *
 * const locks = connect({ prefix: 'shop:' })
 * ```
 */
export function connect(
  options?: Omit<ConnectOptions, 'replicas' | 'plainKeys' | 'allowEviction'>,
): Locks
/**
 * Creates a lock client for the MySQL and MariaDB backend. It shares its locks with clients that
 * `holdfast` creates for the same target. Nothing is opened until the first use.
 *
 * @param target - A URL such as `'mysql://localhost/locks'` or `'memory:'`, a pool of mysql2, a
 *   Drizzle database, or a backend.
 *   With `undefined` or `''`, as from an unset variable, every operation fails.
 * @param options - The name prefix, and defaults for all locks.
 * @throws `INVALID_CONFIG` if the URL is invalid, or is for another
 *   backend.
 * @throws `TypeError` or `RangeError` if the target or an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/mysql'
 *
 * const locks = connect('mysql://localhost/locks', { wait: '10s' })
 * ```
 */
export function connect(
  target: string | Backend | MysqlPool | DrizzleLike | undefined,
  options?: Omit<ConnectOptions, 'replicas' | 'plainKeys' | 'allowEviction'>,
): Locks
export function connect(...args: ConnectArguments): Locks {
  return connectWith([MYSQL], args)
}
