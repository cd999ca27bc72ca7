/**
 * Locks in any store that can read one document with its version, and write it only if the version is unchanged. MySQL, MariaDB and MongoDB
 * are such stores, and so is one that you write yourself.
 */
import type { Backend } from '../../contract.ts'
import { ArgumentTypeError } from '../../errors.ts'
import { describe } from '../../util/format.ts'
import { CasBackend } from './backend.ts'
import type { Store } from './store.ts'

export type { WriteRequest, ReadResult, Store } from './store.ts'

/**
 * Locks in your own store.
 *
 * @example
 * ```ts
 * import { connect } from 'holdfast'
 * import type { Store } from 'holdfast/store'
 * import { register } from 'holdfast/store'
 *
 * const documents = new Map<string, { version: string; text: string }>()
 * const store: Store = {
 *   kind: 'map',
 *   read: async (name) => ({ version: '', text: '', ...documents.get(name), nowMs: Date.now() }),
 *   async write({ name, replaces, version, text }) {
 *     const isUnchanged = (documents.get(name)?.version ?? '') === replaces
 *     if (isUnchanged) documents.set(name, { version, text })
 *     return isUnchanged
 *   },
 *   list: async (prefix, after) => [...documents.keys()].sort().filter((name) => name.startsWith(prefix) && name > after),
 *   close: async () => {},
 * }
 * const locks = connect(register(store))
 * await locks.run('demo', () => {})
 * await locks.close()
 * ```
 * @throws ArgumentTypeError unless `store` has the methods of a `Store`
 */
export function createBackend(store: Store): Backend {
  const missing = ['read', 'compareAndSet', 'list', 'close'].filter(
    (name) => typeof Object(store)[name] !== 'function',
  )
  if (missing.length > 0)
    throw new ArgumentTypeError(
      `createBackend needs a Store; ${describe(store)} has no ${missing.join(', ')}`,
    )
  return new CasBackend(store)
}
