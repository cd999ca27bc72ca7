/**
 * Locks on any store that offers versioned reads and compare-and-swap writes. The MySQL, MariaDB
 * and MongoDB backends use the same mechanism. This entry point also has the API of `holdfast`, but
 * no backend for a server or for files, so a bundle contains none.
 *
 * @module holdfast/store
 */

import { rejectUnsupportedClient } from '../backend-kit/unsupported-clients.ts'
import { checkConnectOptions, type ConnectOptions } from '../connect/config.ts'
import { connectWith, isBackend } from '../connect/select-backend.ts'
import type { Backend } from '../contract.ts'
import type { Locks } from '../locks.ts'
import { createStoreBackend, type Store } from '../store/index.ts'
import { checkArguments } from '../validation/check-arguments.ts'

export * from './api.ts'
export { classifyError, createBackend, createWatch } from '../store/index.ts'
export type { ReadResult, Store, WriteRequest } from '../store/index.ts'
export type { ErrorRule } from '../backend-kit/error-mapping.ts'
export { createConnect } from '../connect/create-connect.ts'
export type { Connect, StoreDefinition } from '../connect/create-connect.ts'
export type { Backend } from '../contract.ts'
export { BackendError } from '../errors/errors.ts'
export type { BackendErrorCode } from '../errors/errors.ts'

/**
 * Creates a lock client for a custom store. Nothing is read or written until the first use.
 *
 * @param target - A store, which `locks.close()` closes, or a backend, which it leaves open. Tests
 *   may pass `'memory:'`.
 * @param options - The name prefix, and defaults for all locks.
 * @throws `INVALID_CONFIG` if `target` is a URL. The message names the import that takes it.
 * @throws `TypeError` or `RangeError` if the store or an option is invalid.
 *
 * @example
 * ```ts
 * import type { Store } from 'holdfast/store'
 * import { connect } from 'holdfast/store'
 *
 * export async function sendInvoice(store: Store): Promise<void> {
 *   await using locks = connect(store, { prefix: 'shop:' })
 *   await locks.run('invoice:42', (lease) => console.log(lease.fencingToken))
 * }
 * ```
 */
export function connect(target: Store | Backend | 'memory:', options?: ConnectOptions): Locks
export function connect(...args: [Store | Backend | string, ConnectOptions?]): Locks {
  checkArguments(args, ['any', 'options'], "connect(store, { prefix: 'shop:' })")
  const [target, options = {}] = args
  checkConnectOptions(options)
  rejectUnsupportedClient(target)
  if (typeof target === 'string' || isBackend(target)) return connectWith([], [target, options])
  const backend = createStoreBackend(target, options.runtime)
  return connectWith([], [backend, options], { isBackendBorrowed: false })
}
