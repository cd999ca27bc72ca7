/**
 * The API of `holdfast` with only the `file:` backend, and `memory:` for tests. A bundle then
 * contains no other backend, and needs no other driver.
 *
 * @module holdfast/file
 */

import { FILE } from '../backends/file/definition.ts'
import type { ConnectOptions } from '../connect/config.ts'
import { type ConnectArguments, connectWith } from '../connect/select-backend.ts'
import type { Backend } from '../contract.ts'
import type { Locks } from '../locks.ts'

export * from './api.ts'

/**
 * Creates a lock client for the URL in `HOLDFAST_URL`. If that variable is not set, the locks are
 * stored in files that only cover the current user's processes on this machine.
 *
 * @param options - A plain object with at least one option.
 * @throws `INVALID_CONFIG` if the URL is invalid, or is for another
 *   backend.
 * @throws `TypeError` or `RangeError` if an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/file'
 *
 * const locks = connect({ prefix: 'shop:' })
 * ```
 */
export function connect(
  options?: Omit<ConnectOptions, 'replicas' | 'plainKeys' | 'allowEviction'>,
): Locks
/**
 * Creates a lock client for the `file:` backend. It shares its locks with clients that `holdfast`
 * creates for the same target. Nothing is opened until the first use.
 *
 * @param target - A URL such as `'file:~/.my-tool/locks'` or `'memory:'`, or a backend.
 *   With `undefined` or `''`, as from an unset variable, every operation fails.
 * @param options - The name prefix, and defaults for all locks.
 * @throws `INVALID_CONFIG` if the URL is invalid, or is for another
 *   backend.
 * @throws `TypeError` or `RangeError` if the target or an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast/file'
 *
 * const locks = connect('file:~/.my-tool/locks', { wait: '10s' })
 * ```
 */
export function connect(
  target: string | Backend | undefined,
  options?: Omit<ConnectOptions, 'replicas' | 'plainKeys' | 'allowEviction'>,
): Locks
export function connect(...args: ConnectArguments): Locks {
  return connectWith([FILE], args)
}
