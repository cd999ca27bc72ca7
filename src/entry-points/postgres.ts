/**
 * The API of `holdfast` with only the PostgreSQL backend, and `memory:` for tests. A bundle then
 * contains no other backend, and needs no other driver.
 *
 * @module holdfast/postgres
 */

import { POSTGRES } from '../backends/postgres/definition.ts'
import type { PostgresLike } from '../backends/postgres/index.ts'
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
 * import { connect } from 'holdfast/postgres'
 *
 * const locks = connect({ prefix: 'shop:' })
 * ```
 */
export function connect(
  options?: Omit<ConnectOptions, 'replicas' | 'plainKeys' | 'allowEviction'>,
): Locks
/**
 * Creates a lock client for the PostgreSQL backend. It shares its locks with clients that
 * `holdfast` creates for the same target. Nothing is opened until the first use.
 *
 * @param target - A URL such as `'postgres://localhost/shop'` or `'memory:'`, a pool of pg, a
 *   client of postgres.js, PGlite or Drizzle, or a backend.
 *   With `undefined` or `''`, as from an unset variable, every operation fails.
 * @param options - The name prefix, and defaults for all locks.
 * @throws `INVALID_CONFIG` if the URL is invalid, or is for another
 *   backend.
 * @throws `TypeError` or `RangeError` if the target or an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/postgres'
 *
 * const locks = connect('postgres://localhost/shop', { wait: '10s' })
 * ```
 */
export function connect(
  target: string | Backend | PostgresLike | DrizzleLike | undefined,
  options?: Omit<ConnectOptions, 'replicas' | 'plainKeys' | 'allowEviction'>,
): Locks
export function connect(...args: ConnectArguments): Locks {
  return connectWith([POSTGRES], args)
}
