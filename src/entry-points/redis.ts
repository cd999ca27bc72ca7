/**
 * The API of `holdfast` with only the Redis and Valkey backend, and `memory:` for tests. A bundle
 * then contains no other backend, and needs no other driver.
 *
 * @module holdfast/redis
 */

import { REDIS } from '../backends/redis/definition.ts'
import type { RedisLike } from '../backends/redis/index.ts'
import type { ConnectOptions } from '../connect/config.ts'
import { type ConnectArguments, connectWith } from '../connect/select-backend.ts'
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
 * import { connect } from 'holdfast/redis'
 *
 * const locks = connect({ prefix: 'shop:' })
 * ```
 */
export function connect(options?: ConnectOptions): Locks
/**
 * Creates a lock client for the Redis and Valkey backend. It shares its locks with clients that
 * `holdfast` creates for the same target. Nothing is opened until the first use.
 *
 * @param target - A URL such as `'redis://localhost'` or `'memory:'`, a client of ioredis or node-
 *   redis, or a backend.
 *   With `undefined` or `''`, as from an unset variable, every operation fails.
 * @param options - The name prefix, and defaults for all locks.
 * @throws `INVALID_CONFIG` if the URL is invalid, or is for another
 *   backend.
 * @throws `TypeError` or `RangeError` if the target or an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/redis'
 *
 * const locks = connect('redis://localhost', { wait: '10s' })
 * ```
 */
export function connect(
  target: string | Backend | RedisLike | undefined,
  options?: ConnectOptions,
): Locks
export function connect(...args: ConnectArguments): Locks {
  return connectWith([REDIS], args)
}
