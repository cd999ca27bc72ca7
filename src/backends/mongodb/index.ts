/** Creates the MongoDB backend, from a client or a URL. */

import type { MongoClient } from 'mongodb'
import { type Backend, REQUEST_TIMEOUT_MS } from '../../contract.ts'
import { BackendError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { CasBackend } from '../../store/backend.ts'
import {
  assertDriverVersion,
  createClientForUrl,
  type MongoClientFactory,
  REQUIRED_OPTIONS,
} from './connection.ts'
import { copyClient, getTopology } from './driver-internals.ts'
import { MongoStore } from './store.ts'
import { DEFAULT_COLLECTION } from './url.ts'

/** A `MongoClient`, a Mongoose instance, or a Mongoose connection. */
export interface MongoLike {
  startSession(...args: never[]): unknown
}

/** A Mongoose connection, which wraps a `MongoClient`. */
interface MongooseConnection {
  /** Resolves once the connection is open. Missing in old versions. */
  asPromise?(): Promise<unknown>
  getClient(): MongoClient | undefined
  /** The database name, which may differ from the one in the URL. Set once connected. */
  readonly name: string | undefined
}

/**
 * Creates a backend with the options of the application's client. It uses a separate client, so
 * that a busy pool cannot delay renewals.
 */
export async function createMongoBackendFromClient(mongo: MongoLike, log?: Log): Promise<Backend> {
  // For a Mongoose instance, use its default connection.
  const source = ('connection' in mongo ? mongo.connection : mongo) as
    | MongooseConnection
    | MongoClient
  const isMongoose = 'getClient' in source
  try {
    if (isMongoose) await source.asPromise?.()
  } catch {
    // The application gets this error from `mongoose.connect()`.
  }
  const appClient = isMongoose ? source.getClient() : source
  if (!appClient)
    throw new BackendError(
      'UNAVAILABLE',
      'mongodb: this Mongoose connection is not open yet; call mongoose.connect(), or pass the connection that your application opens',
    )
  assertDriverVersion(appClient)
  // Mongoose keeps its option `dbName` from the client, whose own database may be another one.
  const database = isMongoose ? source.name : appClient.options.dbName
  if (!database)
    throw new BackendError(
      'UNAVAILABLE',
      'mongodb: Mongoose has failed to connect, so its database is unknown; call mongoose.connect() again, or pass the URL',
    )
  const store = new MongoStore(
    async (closing, lookups) => {
      const socketOptions = appClient.options.lookup ? {} : lookups.getSocketOptions()
      const client = copyClient(appClient, { ...socketOptions, ...REQUIRED_OPTIONS })
      // Let the process exit once the application closes its client, even if it never closes the
      // locks.
      const stop = (): void => {
        store.shouldCloseWhenIdle = () => getTopology(appClient) === undefined
        store.disconnect()
      }
      appClient.on('topologyClosed', stop)
      closing.addEventListener('abort', () => appClient.off('topologyClosed', stop))
      return client
    },
    REQUEST_TIMEOUT_MS,
    log,
    { database, collectionName: DEFAULT_COLLECTION },
  )
  return new CasBackend(store, { timeoutMs: Infinity })
}

/**
 * Creates a backend for a URL.
 *
 * @param timeoutMs - The client's request timeout, from which the server-side limits are derived.
 */
export function createMongoBackend(
  url: string,
  timeoutMs: number,
  log?: Log,
  collectionName: string = DEFAULT_COLLECTION,
): Backend {
  const createClient: MongoClientFactory = (_closing, lookups) => createClientForUrl(url, lookups)
  const store = new MongoStore(createClient, timeoutMs, log, { collectionName })
  return new CasBackend(store, { timeoutMs: Infinity })
}
