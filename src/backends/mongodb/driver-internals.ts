/** The only code that uses undocumented members of the MongoDB driver. */

import type { MongoClient, MongoClientOptions } from 'mongodb'
import { BackendError } from '../../errors/errors.ts'

/** The undocumented members of `MongoClient` that the backend uses. */
export interface MongodbInternals {
  /**
   * Has the parsed options that a client reads when it connects. The constructor does not accept
   * parsed options, so a copy of the application's client gets them here. If it is missing, or
   * writing to it has no effect, the application's client is refused.
   *
   * Also has the client's URL. If that is missing, a client for the database `test` counts as one
   * without a database, and needs the option `prefix`.
   */
  readonly s?: { readonly options?: object; readonly url?: string }
  /**
   * Owns the connections of an open client. If it is missing, a change stream can stay on the
   * server after an outage, and a silent server delays the exit by a minute. Also, once the
   * application has closed its client, the backend disconnects whenever it is idle, even if that
   * client is opened again.
   */
  readonly topology?: { close(): void }
}

/** This name never resolves (RFC 6761), so a copy that kept it cannot lock on another server. */
const PLACEHOLDER_URL = 'mongodb://holdfast.invalid'

/**
 * Creates an unconnected client with the options of the application's, except for `overrides`.
 *
 * @throws BackendError `INVALID_CONFIG` if this version of the driver does not allow that.
 */
export function copyClient(appClient: MongoClient, overrides: MongoClientOptions): MongoClient {
  const Client = appClient.constructor as typeof MongoClient
  const client = new Client(PLACEHOLDER_URL, { ...overrides })
  const parsedOverrides = Object.entries(client.options).filter(([name]) => name in overrides)
  const options = (client as MongodbInternals).s?.options ?? {}
  Object.assign(options, appClient.options, Object.fromEntries(parsedOverrides))
  if (formatLocation(client) === formatLocation(appClient)) return client
  throw new BackendError(
    'INVALID_CONFIG',
    'mongodb: holdfast cannot copy the settings of a client of this driver version; pass the URL instead',
  )
}

/** Returns `undefined` if the client is closed, or has never connected. */
export function getTopology(client: MongoClient): MongodbInternals['topology'] {
  return (client as MongodbInternals).topology
}

/** Whether the client has the driver's default database, because its URL names none. */
export function hasDefaultDatabase(client: MongoClient): boolean {
  const url = (client as MongodbInternals).s?.url ?? ''
  return client.options.dbName === 'test' && !/^[^?]*\/\/[^/?]*\/[^?]/.test(url)
}

function formatLocation({ options }: MongoClient): string {
  return [options.srvHost, ...options.hosts, options.dbName].join(' ')
}
