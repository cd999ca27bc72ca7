/** Creates the `connect` of an entry point for a custom store. */

import type { BackendDefinition } from '../backend-kit/backend-definition.ts'
import type { Backend } from '../contract.ts'
import { ArgumentTypeError } from '../errors/errors.ts'
import type { Locks } from '../locks.ts'
import { createStoreBackend, type Store } from '../store/index.ts'
import type { ConnectOptions } from './config.ts'
import { type ConnectArguments, connectWith } from './select-backend.ts'

/**
 * Tells {@link createConnect} how to create a store. Neither method may open a connection.
 *
 * @example
 * ```ts
 * import type { Store, StoreDefinition } from 'holdfast/store'
 *
 * export function define(fromUrl: (url: string) => Store): StoreDefinition {
 *   return { scheme: 'kv', importName: 'holdfast-kv', fromUrl }
 * }
 * ```
 */
export interface StoreDefinition {
  /** The scheme of the store's URLs, without the colon. */
  readonly scheme: string
  /** The module that exports `connect`, for error messages. */
  readonly importName: string
  /**
   * The packages whose clients {@link fromClient} accepts, for error messages.
   *
   * @defaultValue none
   */
  readonly drivers?: readonly string[]
  /** Creates the store for a URL with the scheme. Throws `INVALID_CONFIG` if the rest is invalid. */
  fromUrl(url: string): Store
  /** Creates the store for a driver's client, or returns `undefined` for any other object. */
  fromClient?(client: object): Store | undefined
}

/**
 * A `connect` function for one kind of store, whose driver has clients of the type `Client`.
 *
 * @example
 * ```ts
 * import type { Connect } from 'holdfast/store'
 *
 * export async function sendInvoice(connect: Connect): Promise<void> {
 *   await using locks = connect({ prefix: 'shop:' })
 *   await locks.run('invoice:42', () => {})
 * }
 * ```
 */
export interface Connect<Client = never> {
  /**
   * Creates a lock client for the URL in `HOLDFAST_URL`. If that variable is not set, every
   * operation fails with `INVALID_CONFIG`.
   *
   * @param options - A plain object with at least one option.
   * @throws `INVALID_CONFIG` if the URL is invalid, or is for another backend.
   * @throws `TypeError` or `RangeError` if an option is invalid.
   */
  (options?: Omit<ConnectOptions, 'replicas' | 'plainKeys' | 'allowEviction'>): Locks
  /**
   * Creates a lock client. Nothing is opened until the first use.
   *
   * @param target - A URL of the store, a driver's client, `'memory:'`, or a backend. With
   *   `undefined` or `''`, as from an unset variable, every operation fails.
   * @param options - The name prefix, and defaults for all locks.
   * @throws `INVALID_CONFIG` if the URL is invalid, or is for another backend.
   * @throws `TypeError` or `RangeError` if the target or an option is invalid.
   */
  (
    target: string | Client | Backend | undefined,
    options?: Omit<ConnectOptions, 'replicas' | 'plainKeys' | 'allowEviction'>,
  ): Locks
}

/**
 * Creates the `connect` of a package that publishes a store. Like that of `holdfast`, it reads
 * `HOLDFAST_URL`, takes `'memory:'` for tests, and has the same errors and warnings.
 *
 * @param definition - The store's URL scheme, and how to create the store.
 * @returns The function for the package to export as `connect`.
 * @throws `TypeError` if `definition` lacks `scheme`, `importName` or `fromUrl`.
 *
 * @example
 * ```ts
 * import type { Connect, Store } from 'holdfast/store'
 * import { createConnect } from 'holdfast/store'
 *
 * export function publish(fromUrl: (url: string) => Store): Connect {
 *   return createConnect({ scheme: 'kv', importName: 'holdfast-kv', fromUrl })
 * }
 * ```
 */
export function createConnect<Client = never>(definition: StoreDefinition): Connect<Client> {
  const { scheme, importName, fromUrl } = Object(definition) as Partial<StoreDefinition>
  if (typeof scheme !== 'string' || typeof importName !== 'string' || typeof fromUrl !== 'function')
    throw new ArgumentTypeError(
      'createConnect got an incomplete definition; pass { scheme, importName, fromUrl }',
    )
  const backend: BackendDefinition = {
    kind: scheme,
    importName,
    drivers: definition.drivers ?? [],
    fromUrl: (url) => createStoreBackend(definition.fromUrl(url)),
    fromClient(client) {
      const store = definition.fromClient?.(client)
      return store && createStoreBackend(store)
    },
  }
  return (...args: unknown[]) => connectWith([backend], args as ConnectArguments)
}
