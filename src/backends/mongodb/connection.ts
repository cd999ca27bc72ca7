/** Connects the backend's own `MongoClient`, and refuses a server or a collection that is unsafe. */

import type {
  Collection,
  Db,
  FindOptions,
  MongoClient,
  MongoClientOptions,
  ServerDescription,
  TopologyDescriptionChangedEvent,
} from 'mongodb'
import { SETUP_TIMEOUT_MS } from '../../backend-kit/connection/connection-manager.ts'
import type { LookupTracker } from '../../backend-kit/connection/lookup-tracker.ts'
import { BackendError } from '../../errors/errors.ts'
import { nextLoopIteration } from '../../runtime/next-tick.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { toWriteConcernTimeoutMs } from './batch.ts'
import { getTopology } from './driver-internals.ts'
import { createNoPrimaryError, createUnreachableError, toMongoError } from './errors.ts'
import { loadMongoDriver } from './load-driver.ts'
import { readTlsFiles } from './read-tls-files.ts'
import { DEFAULT_COLLECTION, getVerificationOptions } from './url.ts'

export interface StoredDocument {
  readonly _id: string
  readonly version: string
  readonly value: string
  readonly summary: string
  /** When all requests have expired. A TTL index deletes the document one day later. */
  readonly expiresAt: Date
}

export type MongoClientFactory = (
  closing: AbortSignal,
  lookups: LookupTracker,
) => Promise<MongoClient>

/** Where the locks are stored. */
export interface MongoNamespace {
  /** Defaults to the database in the URL. */
  readonly database?: string | undefined
  readonly collectionName: string
}

/** The database and the collection of a connected client. */
export interface MongoConnection {
  readonly db: Db
  readonly collection: Collection<StoredDocument>
}

interface ConnectorOptions {
  readonly createClient: MongoClientFactory
  readonly namespace: MongoNamespace
  /** The client's request timeout, which limits the wait for a majority. */
  readonly timeoutMs: number
  /** The server-side time limit of each operation. */
  readonly timeLimit: { readonly maxTimeMS: number }
  /** Called when the driver closes its connections to a server that has failed. */
  readonly onDisconnect: () => void
}

export const CLOSE_TIMEOUT_MS = 1000

/** The driver's topology types that have no writable server. */
const NO_PRIMARY_TOPOLOGY_TYPES: ReadonlySet<string> = new Set(['Unknown', 'ReplicaSetNoPrimary'])

/**
 * The `connectTimeoutMS` of a URL that sets none, as in MongoDB's driver specification. Closing a
 * client does not end its handshakes, which would keep the process alive for the driver's 30 s.
 */
const CONNECT_TIMEOUT_MS = 10_000

/** The client options that override the application's. */
export const REQUIRED_OPTIONS: MongoClientOptions = {
  // Finding a server includes the DNS lookup and the handshakes.
  serverSelectionTimeoutMS: SETUP_TIMEOUT_MS,
  waitQueueTimeoutMS: 0,
  minPoolSize: 0,
  maxPoolSize: 10,
  readPreference: 'primary',
  // Disable the socket timeout, because an idle change stream takes a second to reply.
  socketTimeoutMS: 0,
}

/** Creates a client for a URL, without connecting it. */
export async function createClientForUrl(
  url: string,
  lookups: LookupTracker,
): Promise<MongoClient> {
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

/**
 * Rejects drivers before version 4. Many of them do not wait for a majority, so a failover could
 * lose a lock.
 */
export function assertDriverVersion(client: Partial<MongoClient>): void {
  if (client.options) return
  const message =
    'mongodb: this client is too old; install version 4 or later of the package mongodb, or Mongoose 6 or later'
  throw new BackendError('INVALID_CONFIG', message)
}

/** Opens the store's connections, and keeps what their driver knows of the servers. */
export class MongoConnector {
  readonly #options: ConnectorOptions
  #topologyError: unknown
  #servers: ReadonlyMap<string, ServerDescription> = new Map()

  constructor(options: ConnectorOptions) {
    this.#options = options
  }

  /**
   * The reason why no server is currently usable. The driver only reports it when server selection
   * times out, which can take 30 s.
   */
  get topologyError(): unknown {
    return this.#topologyError
  }

  /** The driver's current view of the servers, by address. */
  get servers(): ReadonlyMap<string, ServerDescription> {
    return this.#servers
  }

  /** Connects a new client, which stays open until `closing` aborts. */
  async connect(
    lost: (error: BackendError) => void,
    closing: AbortSignal,
    lookups: LookupTracker,
  ): Promise<MongoConnection> {
    const { createClient, namespace, timeoutMs, timeLimit, onDisconnect } = this.#options
    const client = await createClient(closing, lookups)
    closing.throwIfAborted()
    const onPoolCleared = (): void => onDisconnect()
    const onTopologyChange = ({ newDescription }: TopologyDescriptionChangedEvent): void => {
      const { servers, setName, type } = newDescription
      this.#servers = servers
      const errors = [...servers.values()].map(({ error }) => error)
      const isUnreachable = errors.every(Boolean)
      const isHostFromUrl = client.options.hosts.some((host) => servers.has(String(host)))
      if (!isUnreachable) {
        this.#topologyError = NO_PRIMARY_TOPOLOGY_TYPES.has(type)
          ? createNoPrimaryError([...servers.values()], isHostFromUrl)
          : undefined
        return
      }
      this.#topologyError = createUnreachableError(errors[0], setName, isHostFromUrl)
      lost(toMongoError(this.#topologyError, namespace.collectionName))
      // Close the topology directly. `client.close()` waits for the server, and if that recovers,
      // the driver resumes the change stream, which then leaks on the server for ten minutes.
      nextLoopIteration(() => getTopology(client)?.close())
    }
    // `connectionPoolCleared` signals a disconnect: the driver emits it when it closes its
    // connections to a server that has failed.
    client
      .on('connectionPoolCleared', onPoolCleared)
      .on('topologyDescriptionChanged', onTopologyChange)
    closing.addEventListener('abort', () => {
      client
        .off('connectionPoolCleared', onPoolCleared)
        .off('topologyDescriptionChanged', onTopologyChange)
      closeClient(client)
    })
    await client.connect()
    // The connection may have been closed while connecting, as during the lookup of an SRV
    // record. The driver then connects anyway, and would reopen the client for the next command.
    if (closing.aborted) closeClient(client)
    closing.throwIfAborted()
    const connection = openCollection(client, timeoutMs, namespace)
    await assertSafeServer(connection.db)
    await assertOwnCollection(connection.collection, timeLimit)
    return connection
  }
}

function closeClient(client: MongoClient): void {
  // A failure to close gracefully leaves nothing to clean up.
  client.close(true).catch(() => {})
  // On a silent server, the driver would delay the exit by a minute to end its sessions.
  realRuntime.after(CLOSE_TIMEOUT_MS, () => getTopology(client)?.close())
}

function openCollection(
  client: MongoClient,
  timeoutMs: number,
  { database, collectionName }: MongoNamespace,
): MongoConnection {
  const writeConcern = { w: 'majority', wtimeoutMS: toWriteConcernTimeoutMs(timeoutMs) } as const
  // Override the application's BSON deserialization options.
  const bsonOptions = { raw: false, promoteValues: true, promoteLongs: true, useBigInt64: false }
  // The application's read concern or timeout could make change streams fail repeatedly.
  const unset: object = { readConcern: undefined, timeoutMS: undefined }
  const db = client.db(database, {
    ...bsonOptions,
    ...unset,
    writeConcern,
    readPreference: 'primary',
  })
  return { db, collection: db.collection(collectionName) }
}

/**
 * Checks that `lockCollection` does not name a collection of the application, whose documents the
 * TTL index could delete. One document is enough, because no lock is ever added to such a collection.
 *
 * @throws BackendError `INVALID_CONFIG` if it does, and otherwise the driver's error.
 */
async function assertOwnCollection(
  documents: Collection<StoredDocument>,
  options: FindOptions,
): Promise<void> {
  const { collectionName } = documents
  if (collectionName === DEFAULT_COLLECTION) return
  const sample = await documents.findOne({}, options)
  if (!sample) return
  const { _id, version, value, summary } = sample
  if ([_id, version, value, summary].every((field) => typeof field === 'string')) return
  throw new BackendError(
    'INVALID_CONFIG',
    `mongodb: the collection "${collectionName}" has documents that are not locks; set lockCollection to an unused name`,
  )
}

/** @throws BackendError `INVALID_CONFIG` for FerretDB 1, whose updates are not atomic. */
async function assertSafeServer(db: Db): Promise<void> {
  // Ignore a failure of `buildInfo`, because servers reject it under the strict Stable API. Any
  // other cause also fails the first lock command, which reports it.
  const buildInfo = await db.command({ buildInfo: 1 }).catch(() => undefined)
  const version: unknown = buildInfo?.['ferretdbVersion']
  // An embedded FerretDB 1 reports its version as 'unknown'.
  if (typeof version !== 'string' || /^v?[2-9]/.test(version)) return
  const message =
    'mongodb: this server is FerretDB 1, whose updates are not atomic and can grant a lock twice; use MongoDB, or lock in its PostgreSQL database'
  throw new BackendError('INVALID_CONFIG', message)
}
