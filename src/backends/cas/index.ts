/**
 * Builds a lock backend on any store that offers versioned reads and compare-and-swap writes. The
 * MySQL, MariaDB and MongoDB backends use the same mechanism.
 *
 * @module holdfast/store
 */
import type { Backend } from '../../contract.ts'
import { ArgumentTypeError } from '../../errors.ts'
import { describeValue } from '../../util/format.ts'
import { CasBackend } from './backend.ts'
import type { Store } from './store.ts'

export type { Backend } from '../../contract.ts'
export type { WriteRequest, ReadResult, Store } from './store.ts'

/**
 * Creates a backend that keeps its locks in a custom compare-and-swap store. The backend provides
 * FIFO queueing, lease expiry, fencing tokens and retries after write conflicts.
 *
 * @param store - The store. It is closed when the backend is closed.
 * @returns A backend to pass to `connect()`.
 * @throws `TypeError` if `store` lacks `read`, `compareAndSet`, `list` or `close`.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import { createBackend } from 'holdfast/store'
 *
 * const documents = new Map<string, { version: string; value: string }>()
 * const backend = createBackend({
 *   kind: 'map',
 *   async read(name) {
 *     return { version: '', value: '', ...documents.get(name), nowMs: Date.now() }
 *   },
 *   async compareAndSet({ name, expectedVersion, version, value }) {
 *     if ((documents.get(name)?.version ?? '') !== expectedVersion) return false
 *     documents.set(name, { version, value })
 *     return true
 *   },
 *   async list(prefix, after) {
 *     return [...documents.keys()].filter((name) => name.startsWith(prefix) && name > after).sort()
 *   },
 *   async close() {},
 * })
 *
 * const locks = connect(backend)
 * await locks.run('demo', () => {})
 * await locks.close()
 * ```
 */
export function createBackend(store: Store): Backend {
  const missing = ['read', 'compareAndSet', 'list', 'close'].filter(
    (name) => typeof Object(store)[name] !== 'function',
  )
  if (missing.length > 0)
    throw new ArgumentTypeError(
      `createBackend needs a Store; ${describeValue(store)} has no ${missing.join(', ')}`,
    )
  return new CasBackend(store)
}
