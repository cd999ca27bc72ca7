/** Creates the MongoDB backend, from a client or a URL. */

import type { MongoClient, MongoClientOptions } from 'mongodb'
import { SETUP_TIMEOUT_MS } from '../../backend-kit/connection/connection-manager.ts'
import { type Backend, REQUEST_TIMEOUT_MS } from '../../contract.ts'
import { BackendError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { CasBackend } from '../../store/backend.ts'
import { copyClient, getTopology } from './driver-internals.ts'
import { loadMongoDriver } from './load-driver.ts'
import { readTlsFiles } from './read-tls-files.ts'
import { type MongoClientFactory, MongoStore } from './store.ts'
import { DEFAULT_COLLECTION, getVerificationOptions } from './url.ts'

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
 * The `connectTimeoutMS` of a URL that sets none, as in MongoDB's driver specification. Closing a
 * client does not end its handshakes, which would keep the process alive for the driver's 30 s.
 */
const CONNECT_TIMEOUT_MS = 10_000

/** The client options that override the application's. */
const REQUIRED_OPTIONS: MongoClientOptions = {
  // Finding a server includes the DNS lookup and the handshakes.
  serverSelectionTimeoutMS: SETUP_TIMEOUT_MS,
  waitQueueTimeoutMS: 0,
  minPoolSize: 0,
  maxPoolSize: 10,
  readPreference: 'primary',
  // Disable the socket timeout, because an idle change stream takes a second to reply.
  socketTimeoutMS: 0,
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
 * Rejects drivers before version 4. Many of them do not wait for a majority, so a failover could
 * lose a lock.
 */
function assertDriverVersion(client: Partial<MongoClient>): void {
  if (client.options) return
  const message =
    'mongodb: this client is too old; install version 4 or later of the package mongodb, or Mongoose 6 or later'
  throw new BackendError('INVALID_CONFIG', message)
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
  const createClient: MongoClientFactory = async (_closing, lookups) => {
    const { MongoClient: Client } = await loadMongoDriver()
    const defaults = /[?&]connectTimeoutMS=/i.test(url)
      ? {}
      : { connectTimeoutMS: CONNECT_TIMEOUT_MS }
    const client = new Client(url, {
      ...defaults,
      ...lookups.getSocketOptions(),
      ...REQUIRED_OPTIONS,
      ...getVerificationOptions(url),
      ...readTlsFiles(url),
    })
    assertDriverVersion(client)
    return client
  }
  const store = new MongoStore(createClient, timeoutMs, log, { collectionName })
  return new CasBackend(store, { timeoutMs: Infinity })
}
