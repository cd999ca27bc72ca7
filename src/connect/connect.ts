/** The `connect` of the main entry point, which includes every backend but Kubernetes. */

import { ETCD } from '../backends/etcd/definition.ts'
import { FILE } from '../backends/file/definition.ts'
import { MONGODB } from '../backends/mongodb/definition.ts'
import { MYSQL } from '../backends/mysql/definition.ts'
import { POSTGRES } from '../backends/postgres/definition.ts'
import { REDIS } from '../backends/redis/definition.ts'
import type { Backend } from '../contract.ts'
import type { Locks } from '../locks.ts'
import type { ConnectOptions, InternalLimits } from './config.ts'
import {
  type ConnectArguments,
  connectWith,
  createBackendForTarget,
  type EntryPoint,
  type Target,
} from './select-backend.ts'

const ALL_BACKENDS: EntryPoint = [REDIS, ETCD, MYSQL, MONGODB, POSTGRES, FILE]

/**
 * Creates a lock client for the URL in `HOLDFAST_URL`. Set that variable to a server's URL, or to
 * `file:` for locks that cover only this machine.
 *
 * If it is not set, every operation fails with `INVALID_CONFIG`. `connect` itself still returns, so
 * a build without secrets can load your modules.
 *
 * No connection or file is opened until the first use.
 *
 * @throws `INVALID_CONFIG` if the URL is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 *
 * const locks = connect()
 * await locks.run('invoice:42', (lease) => console.log(lease.fencingToken))
 * await locks.close()
 * ```
 */
export function connect(): Locks
/**
 * Creates a lock client with options, for the URL in `HOLDFAST_URL`. If that variable is not set,
 * every operation fails with `INVALID_CONFIG`.
 *
 * @param options - A plain object with at least one option. An empty object is rejected, because it
 *   may come from a missing setting that was meant to select the server.
 * @throws `INVALID_CONFIG` if the URL is invalid.
 * @throws `TypeError` or `RangeError` if an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 *
 * const locks = connect({ prefix: 'shop:', ttl: '10s' })
 * ```
 */
export function connect(options: ConnectOptions): Locks
/**
 * Creates a lock client. No connection or file is opened until the first use.
 *
 * @param target - A URL such as `'redis://host'`, `'postgres://host/database'` or
 *   `'file:/var/lib/app/locks'`, a driver client, or a backend. With `undefined` or `''`, as from
 *   an unset variable, every operation fails with `INVALID_CONFIG`.
 * @param options - The name prefix, and defaults for all locks.
 * @throws `INVALID_CONFIG` if the URL is invalid.
 * @throws `TypeError` or `RangeError` if the target or an option is invalid.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 *
 * const locks = connect('redis://localhost', { prefix: 'shop:', wait: '10s' })
 * const fromEnvironment = connect(process.env.DATABASE_URL)
 * ```
 */
export function connect(target: Target | undefined, options?: ConnectOptions): Locks
export function connect(...args: ConnectArguments): Locks {
  return connectWith(ALL_BACKENDS, args)
}

/**
 * Like `connect`, but overrides the client's internal timeouts, and closes a given backend with the
 * client. Used by the CLI, by simulations and by tests that run under load.
 */
export function connectWithTimeouts(overrides: InternalLimits, ...args: ConnectArguments): Locks {
  const limits = { isBackendBorrowed: false, ...overrides }
  return connectWith(ALL_BACKENDS, args, limits)
}

export function createBackendForUrl(url: string): Backend {
  // The CLI takes full names, so the application's own schema needs no prefix here.
  return createBackendForTarget(ALL_BACKENDS, url, { prefix: '' })
}
