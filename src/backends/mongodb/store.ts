/**
 * The MongoDB backend, implemented as a compare-and-swap store.
 *
 * Each lock name has one document in one collection, whose field `value` is the serialized
 * queue. A client reads the document and updates it if its version is unchanged (see
 * `store/queue-document.ts`). Writes use the majority write concern, so locks survive a failover. A
 * former primary can serve stale reads until it steps down. A write that follows one fails, and a
 * final result without a write is confirmed with the read concern `linearizable`.
 */

import type {
  Collection,
  Db,
  FindOptions,
  MongoClient,
  ServerDescription,
  TopologyDescriptionChangedEvent,
} from 'mongodb'
import {
  type ConnectionFactory,
  ConnectionManager,
} from '../../backend-kit/connection/connection-manager.ts'
import type { LookupTracker } from '../../backend-kit/connection/lookup-tracker.ts'
import { closedError } from '../../backend-kit/errors.ts'
import type { Diagnostic } from '../../contract.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { nextLoopIteration } from '../../runtime/next-tick.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { StallAwareTimerQueue } from '../../runtime/timeout-clock.ts'
import { RequestBatcher } from '../../store/batch.ts'
import { InterruptedBatchError } from '../../store/interrupted-batch-error.ts'
import { listUnexpired, type ScannedName } from '../../store/list-unexpired.ts'
import {
  type ChangeListener,
  MAX_ATTACHED_VALUE_LENGTH,
  type PooledStore,
  type SummaryUpdate,
} from '../../store/pooled-store.ts'
import { withReplyTimeout } from '../../store/request-tracker.ts'
import {
  MAX_CLOCK_SKEW_MS,
  type ReadResult,
  type Store,
  type WriteRequest,
} from '../../store/store.ts'
import { BatchWriter, DUPLICATE_KEY, toWriteConcernTimeoutMs } from './batch.ts'
import { diagnose, type Topology } from './diagnose.ts'
import { getTopology } from './driver-internals.ts'
import {
  AUTHENTICATION_FAILED,
  MAX_TIME_EXPIRED,
  createNoPrimaryError,
  createUnreachableError,
  getServerErrorCode,
  isUnsupportedOptionError,
  toMongoError,
} from './errors.ts'
import { DEFAULT_COLLECTION } from './url.ts'

interface StoredDocument {
  readonly _id: string
  readonly version: string
  readonly value: string
  readonly summary: string
  /** When all requests have expired. A TTL index deletes the document one day later. */
  readonly expiresAt: Date
}

/** The fields of the `hello` reply that this backend uses. */
interface HelloReply extends Topology {
  readonly localTime: Date
  readonly isWritablePrimary: boolean
}

const TTL_INDEX_DELAY_SECONDS = 86_400
const CLOSE_TIMEOUT_MS = 1000
const UNCONFIRMED_READ_MESSAGE =
  'mongodb: a majority of the members did not confirm a read in time; check their health'
const NOT_PRIMARY_MESSAGE =
  'mongodb: this member is not the primary; list all members in the URL, without directConnection'
/** Leaves two of the pool's connections for the change stream and for polls. */
const MAX_REQUESTS_IN_FLIGHT = 8
/**
 * Matches updates that change `summary`, which describes the holders and the first waiter. Waiters
 * need no notification of other updates, such as renewals.
 */
const SUMMARY_CHANGED_FILTER = { 'updateDescription.updatedFields.summary': { $exists: true } }
const IS_ATTACHABLE = {
  $lte: [{ $strLenBytes: { $ifNull: ['$fields.value', ''] } }, MAX_ATTACHED_VALUE_LENGTH],
}
const CHANGE_PIPELINE = [
  { $match: { $or: [{ operationType: { $ne: 'update' } }, SUMMARY_CHANGED_FILTER] } },
  {
    $project: {
      documentKey: 1,
      // An insert or a replacement has the full document.
      fields: { $ifNull: ['$updateDescription.updatedFields', '$fullDocument'] },
    },
  },
  {
    $project: {
      documentKey: 1,
      summary: '$fields.summary',
      // A missing field works like `$$REMOVE`, which a MongoDB-compatible server may lack.
      document: { $cond: [IS_ATTACHABLE, '$fields', '$missing'] },
    },
  },
]

/** An event of `CHANGE_PIPELINE`. It has no summary if the document was deleted. */
interface SummaryChange extends Partial<SummaryUpdate> {
  readonly documentKey?: { readonly _id: string }
}
/** The delay before a failed change stream is reopened. */
const STREAM_RETRY_MS = 1000

/** The driver's topology types that have no writable server. */
const NO_PRIMARY_TOPOLOGY_TYPES: ReadonlySet<string> = new Set(['Unknown', 'ReplicaSetNoPrimary'])

export type MongoClientFactory = (
  closing: AbortSignal,
  lookups: LookupTracker,
) => Promise<MongoClient>

/** Where the locks are stored. */
interface MongoNamespace {
  /** Defaults to the database in the URL. */
  readonly database?: string | undefined
  readonly collectionName: string
}

/** The database and the collection of a connected client. */
interface MongoConnection {
  readonly db: Db
  readonly collection: Collection<StoredDocument>
}

export class MongoStore implements PooledStore {
  readonly kind = 'mongodb'
  maxClockSkewMs = 0
  checksDeadline = true
  /**
   * Whether to close the backend's `MongoClient` whenever no request is in flight. True once the
   * application has closed its own client: a late request, such as a release during shutdown,
   * reopens the backend's client, which would then keep the process alive.
   */
  shouldCloseWhenIdle = (): boolean => false
  readonly #collectionName: string
  readonly #connections: ConnectionManager<MongoConnection>
  readonly #batcher = new RequestBatcher(
    {
      maxInFlight: MAX_REQUESTS_IN_FLIGHT,
      read: (name) => this.#readDocument(name),
      compareAndSet: (request) => this.#writeDocument(request),
      readMany: (names) => this.#readDocuments(names),
      compareAndSetMany: (requests) => this.#writeDocuments(requests),
    },
    realRuntime,
  )
  /** Whether the last `hello` came from a router. One hung shard would then stall a whole batch. */
  #isSharded: boolean | undefined
  /** Whether the last `hello` came from a server without replicas, whose reads are consistent. */
  #isStandalone = false
  readonly #batchWriter: BatchWriter
  /**
   * The server-side time limit of each operation. A write that is blocked, as by `fsyncLock` or by a
   * transaction, outlives its connection. Without a limit, each reconnect would add server threads.
   */
  readonly #timeLimit: { readonly maxTimeMS: number }
  /** The options of a consistent read, which waits for a majority as long as a write does. */
  readonly #linearizableRead: FindOptions
  #inFlightCount = 0
  #hasRequestedTtlIndex = false
  /**
   * An upper bound on the server's clock minus this client's monotonic clock, as of the last read.
   * Writes use it to compute `expiresAt`. A write from cached state, without a preceding read, may
   * use a value that is up to a minute old.
   */
  #clockOffsetMs = 0
  /** The watch callbacks by lock name. A name has at most one, that of its `WaiterMonitor`. */
  readonly #watchers = new Map<string, ChangeListener>()
  /** The most recent change stream that became active. */
  #stream: { close(): Promise<void> } | undefined
  #isChangeStreamLoopRunning = false
  #hasChangeStreams = true

  #disconnectListener = (): void => {}
  /**
   * The reason why no server is currently usable. The driver only reports it when server selection
   * times out, which can take 30 s.
   */
  #topologyError: unknown
  /** The driver's current view of the servers, by address. */
  #servers: ReadonlyMap<string, ServerDescription> = new Map()

  constructor(
    createClient: MongoClientFactory,
    timeoutMs: number,
    log: Log | undefined,
    namespace: MongoNamespace,
  ) {
    this.#collectionName = namespace.collectionName
    this.#timeLimit = { maxTimeMS: Math.ceil(0.6 * timeoutMs) }
    this.#linearizableRead = {
      readConcern: { level: 'linearizable' },
      maxTimeMS: toWriteConcernTimeoutMs(timeoutMs),
    }
    this.#batchWriter = new BatchWriter({
      timeoutMs,
      maxTimeMs: this.#timeLimit.maxTimeMS,
      getExpiresAt: (ttlMs) => this.#getExpiresAt(ttlMs),
    })
    const connect: ConnectionFactory<MongoConnection> = async (lost, closing, _slow, lookups) => {
      const client = await createClient(closing, lookups)
      closing.throwIfAborted()
      const onPoolCleared = (): void => this.#disconnectListener()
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
        lost(toMongoError(this.#topologyError, this.#collectionName))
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
      await assertOwnCollection(connection.collection, this.#timeLimit)
      return connection
    }
    this.#connections = new ConnectionManager(realRuntime, connect, undefined, log)
  }

  onDisconnect(listener: () => void): void {
    this.#disconnectListener = listener
  }

  read(name: string): Promise<ReadResult> {
    return this.#batcher.read(name)
  }

  get readConsistent(): Store['readConsistent'] {
    return this.#isStandalone ? undefined : (name) => this.#readLinearizably(name)
  }

  async #readLinearizably(name: string): Promise<ReadResult> {
    try {
      return await this.#readDocument(name, this.#linearizableRead)
    } catch (error) {
      const { cause } = error as BackendError
      if (getServerErrorCode(cause) === MAX_TIME_EXPIRED)
        throw new BackendError('NOT_REPLICATED', UNCONFIRMED_READ_MESSAGE, { cause })
      // A MongoDB-compatible server may lack this read concern. Amazon DocumentDB does, and
      // documents reads from its primary as consistent.
      if (!isUnsupportedOptionError(cause)) throw error
      return this.#readDocument(name)
    }
  }

  readSummaries(names: readonly string[]): Promise<Map<string, SummaryUpdate>> {
    return this.#withConnection(async (documents) => {
      // A batch size above the number of results closes the cursor without a second round trip.
      const options = {
        ...this.#timeLimit,
        projection: { summary: 1 },
        batchSize: names.length + 1,
      }
      const found = await documents.find({ _id: { $in: names } }, options).toArray()
      return new Map(found.map(({ _id, summary }) => [_id, { summary }]))
    })
  }

  compareAndSet(request: WriteRequest): Promise<boolean> {
    return this.#batcher.compareAndSet(request)
  }

  #readDocument(name: string, options?: FindOptions): Promise<ReadResult> {
    return this.#withConnection(async (documents, db) => {
      const [document, hello] = await Promise.all([
        documents.findOne({ _id: name }, { ...this.#timeLimit, ...options }),
        this.#sendHelloAndUpdateClockOffset(db),
      ])
      return toReadResult(document, hello)
    })
  }

  #readDocuments(names: readonly string[]): Promise<ReadResult[] | undefined> {
    return this.#withConnection(async (documents, db) => {
      if (this.#isSharded === undefined) await this.#sendHelloAndUpdateClockOffset(db)
      if (this.#isSharded) return undefined
      const options = { ...this.#timeLimit, batchSize: names.length + 1 }
      const [found, hello] = await Promise.all([
        documents.find({ _id: { $in: names } }, options).toArray(),
        this.#sendHelloAndUpdateClockOffset(db),
      ])
      const documentsByName = new Map(found.map((document) => [document._id, document]))
      return names.map((name) => toReadResult(documentsByName.get(name), hello))
    })
  }

  async #writeDocuments(requests: readonly WriteRequest[]): Promise<boolean[] | undefined> {
    if (this.#isSharded || !this.checksDeadline) return undefined
    const startedAt = realRuntime.monotonicMs()
    try {
      const results = await this.#withConnection(async (documents, db) => {
        if (requests[0]?.expectedVersion === '') this.#requestTtlIndex(documents)
        return this.#batchWriter.write(db, documents.collectionName, requests)
      })
      this.#batchWriter.recordWriteLatency(realRuntime.monotonicMs() - startedAt)
      return results
    } catch (error) {
      const isOverTime =
        error instanceof BackendError && getServerErrorCode(error.cause) === MAX_TIME_EXPIRED
      throw isOverTime ? new InterruptedBatchError(error) : error
    }
  }

  async #writeDocument(request: WriteRequest): Promise<boolean> {
    const startedAt = realRuntime.monotonicMs()
    try {
      const isWritten = await this.#write(request)
      this.#batchWriter.recordWriteLatency(realRuntime.monotonicMs() - startedAt)
      return isWritten
    } catch (error) {
      if (request.deadlineAt === undefined || getErrorCode(error) !== 'UNKNOWN') throw error
      // A MongoDB-compatible server may lack `$expr` or `$$NOW`, which the write's deadline check
      // needs. Disable that check and report a conflict, so that the caller reads and retries. If
      // the error had another cause, the retry reports it.
      this.checksDeadline = false
      return false
    }
  }

  #write({
    name: _id,
    expectedVersion,
    version,
    value,
    summary,
    ttlMs,
    deadlineAt,
  }: WriteRequest): Promise<boolean> {
    return this.#withConnection(async (documents) => {
      const document = { version, value, summary, expiresAt: this.#getExpiresAt(ttlMs) }
      if (expectedVersion !== '') {
        const deadlineFilter =
          deadlineAt === undefined ? {} : { $expr: { $lte: ['$$NOW', new Date(deadlineAt)] } }
        const { matchedCount } = await documents.updateOne(
          { _id, version: expectedVersion, ...deadlineFilter },
          { $set: document },
          this.#timeLimit,
        )
        return matchedCount === 1
      }
      this.#requestTtlIndex(documents)
      try {
        await documents.insertOne({ _id, ...document }, this.#timeLimit)
        return true
      } catch (error) {
        if (getServerErrorCode(error) === DUPLICATE_KEY) return false
        throw error
      }
    })
  }

  #getExpiresAt(ttlMs: number): Date {
    return new Date(realRuntime.monotonicMs() + this.#clockOffsetMs + ttlMs)
  }

  #requestTtlIndex(documents: Collection<StoredDocument>): void {
    if (this.#hasRequestedTtlIndex) return
    this.#hasRequestedTtlIndex = true
    // Ignore a failure to create the TTL index: expired documents then stay, which costs only space.
    documents
      .createIndex({ expiresAt: 1 }, { expireAfterSeconds: TTL_INDEX_DELAY_SECONDS })
      .catch(() => {})
  }

  list(prefix: string): AsyncIterable<readonly string[]> {
    return listUnexpired(
      {
        readUnexpired: (limit) => this.#readUnexpiredNames(limit),
        readFrom: (start, limit) => this.#readNamesFrom(start, limit),
      },
      prefix,
    )
  }

  #readUnexpiredNames(limit: number): Promise<string[] | undefined> {
    return this.#withConnection(async (documents, db) => {
      const { localTime } = await this.#sendHelloAndUpdateClockOffset(db)
      const cursor = documents.find(
        { expiresAt: { $gt: localTime } },
        { ...this.#timeLimit, projection: { _id: 1 }, hint: { expiresAt: 1 }, limit },
      )
      // Without a snapshot, a lock whose last waiter leaves can move behind the cursor.
      cursor.withReadConcern('snapshot')
      try {
        return (await cursor.toArray()).map(({ _id }) => _id)
      } catch (error) {
        // The TTL index may be missing, and a standalone server has no snapshots. The listing by
        // name reports any other error of the server.
        if (getServerErrorCode(error) !== undefined) return undefined
        throw error
      }
    })
  }

  #readNamesFrom(start: string, limit: number): Promise<ScannedName[]> {
    return this.#withConnection(async (documents, db) => {
      const { localTime } = await this.#sendHelloAndUpdateClockOffset(db)
      const cursor = documents.find(
        { _id: { $gte: start } },
        { ...this.#timeLimit, projection: { expiresAt: 1 }, sort: { _id: 1 }, limit },
      )
      const found = await cursor.batchSize(limit).toArray()
      return found.map(({ _id, expiresAt }) => ({ name: _id, isExpired: expiresAt <= localTime }))
    })
  }

  /** All watchers share one change stream. Until it is active, waiters poll. */
  watch(name: string, onChange: ChangeListener): () => void {
    this.#watchers.set(name, onChange)
    if (!this.#isChangeStreamLoopRunning) void this.#followChanges()
    else if (this.#stream) onChange()
    return () => void this.#watchers.delete(name)
  }

  diagnose(): Promise<Diagnostic[]> {
    return this.#withConnection(async ({ collectionName }, db) => {
      const hello = await this.#sendHelloAndUpdateClockOffset(db)
      const servers = [...this.#servers.keys()].toSorted().join(', ')
      const namespace = `the collection "${collectionName}" in the database "${db.databaseName}" of ${servers}`
      return diagnose(namespace, hello)
    })
  }

  async checkWritable(): Promise<void> {
    const hello = await this.#withConnection((_, db) => this.#sendHelloAndUpdateClockOffset(db))
    if (!hello.isWritablePrimary) throw new BackendError('UNAVAILABLE', NOT_PRIMARY_MESSAGE)
  }

  reconnect(): Error {
    const cause = this.#topologyError ?? new Error('the server did not reply')
    const error = this.#connections.explainSilence(toMongoError(cause, this.#collectionName))
    // The queue would otherwise move to the new pool, and could block that too.
    this.#connections.replaceIfDead({ error, onDead: () => this.#batcher.rejectQueued(error) })
    return error
  }

  /** Closes the client, so that the process can exit. The next request opens another one. */
  disconnect(): void {
    const error = new BackendError('UNAVAILABLE', 'mongodb: the application has closed its client')
    this.#batcher.rejectQueued(error)
    this.#connections.disconnect(error)
  }

  async close(): Promise<void> {
    // An unclosed change stream stays on the server for ten minutes.
    if (this.#stream)
      await withReplyTimeout(
        this.#stream.close(),
        CLOSE_TIMEOUT_MS,
        new StallAwareTimerQueue(realRuntime),
      ).catch(() => {})
    this.#batcher.rejectQueued(closedError('mongodb'))
    this.#connections.close(closedError('mongodb'))
  }

  /** Keeps a change stream open while there are watchers. */
  async #followChanges(): Promise<void> {
    this.#isChangeStreamLoopRunning = true
    while (this.#hasChangeStreams && this.#watchers.size > 0) {
      try {
        await this.#track(
          this.#connections.useForStream(({ collection }) => this.#readStream(collection)),
        )
      } catch (error) {
        // If the very first stream is rejected, as on a standalone server, fall back to polling.
        // All other errors are treated as transient.
        if (!this.#stream && (error as BackendError).code !== 'UNAVAILABLE')
          this.#hasChangeStreams = false
        else await new Promise<void>((resolve) => realRuntime.after(STREAM_RETRY_MS, resolve))
        if (this.#stream) this.#notifyWatchers()
      }
    }
    this.#isChangeStreamLoopRunning = false
  }

  async #readStream(documents: Collection<StoredDocument>): Promise<void> {
    const stream = documents.watch<StoredDocument, SummaryChange>(CHANGE_PIPELINE)
    stream.once('resumeTokenChanged', () => {
      // The change stream is now active, but omits writes from before it opened. Notify all
      // watchers, so that they check their documents for missed changes.
      this.#stream = stream
      this.#notifyWatchers()
    })
    try {
      while (this.#watchers.size > 0) {
        // `tryNext()` resolves to null after a second without changes.
        const change = await stream.tryNext()
        // A closed stream resolves immediately, which would make this a busy loop.
        if (stream.closed) throw new Error('the change stream has ended')
        if (!change) continue
        const { documentKey, summary, document } = change
        if (documentKey) this.#watchers.get(documentKey._id)?.(summary, document)
        else this.#notifyWatchers()
      }
    } finally {
      await stream.close()
    }
  }

  /** Makes all watchers poll. */
  #notifyWatchers(): void {
    for (const onChange of this.#watchers.values()) onChange()
  }

  async #sendHelloAndUpdateClockOffset(db: Db): Promise<HelloReply> {
    const sentAt = realRuntime.monotonicMs()
    const hello = (await db.command({ hello: 1 })) as unknown as HelloReply
    this.#clockOffsetMs = hello.localTime.getTime() - sentAt
    this.#isSharded = hello.msg === 'isdbgrid'
    this.#isStandalone = !this.#isSharded && hello.setName === undefined
    if (this.#isSharded) this.maxClockSkewMs = MAX_CLOCK_SKEW_MS
    return hello
  }

  #withConnection<T>(
    operation: (documents: Collection<StoredDocument>, db: Db) => Promise<T>,
  ): Promise<T> {
    return this.#track(this.#connections.use(({ collection, db }) => operation(collection, db)))
  }

  /** Keeps the client open until an operation has ended, and classifies its error. */
  async #track<T>(result: Promise<T>): Promise<T> {
    this.#inFlightCount += 1
    try {
      return await result
    } catch (cause) {
      const error = toMongoError(cause, this.#collectionName)
      // Once a request has succeeded, treat an authentication failure as transient, because a
      // password rotation may be in progress.
      const isTransient =
        this.#connections.hasRequestSucceeded && getServerErrorCode(cause) === AUTHENTICATION_FAILED
      throw isTransient ? new BackendError('UNAVAILABLE', error.message, { cause }) : error
    } finally {
      this.#inFlightCount -= 1
      // Wait one event loop iteration before closing the idle client, because a compare-and-swap
      // write starts immediately after its read and needs the same connection.
      if (this.shouldCloseWhenIdle())
        nextLoopIteration(() => this.#inFlightCount === 0 && this.disconnect())
    }
  }
}

function toReadResult(document: StoredDocument | null | undefined, hello: HelloReply): ReadResult {
  return {
    version: document?.version ?? '',
    value: document?.value ?? '',
    nowMs: hello.localTime.getTime(),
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
