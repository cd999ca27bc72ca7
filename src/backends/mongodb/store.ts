/**
 * The MongoDB backend, implemented as a compare-and-swap store.
 *
 * Each lock name has one document in one collection, whose field `value` is the serialized
 * queue. A client reads the document and updates it if its version is unchanged (see
 * `store/queue-document.ts`). Writes use the majority write concern, so locks survive a failover. A
 * former primary can serve stale reads until it steps down. A write that follows one fails, and a
 * final result without a write is confirmed with the read concern `linearizable`.
 */

import type { Collection, Db, FindOptions } from 'mongodb'
import { ConnectionManager } from '../../backend-kit/connection/connection-manager.ts'
import { closedError } from '../../backend-kit/errors.ts'
import type { Diagnostic } from '../../contract.ts'
import { getErrorCode } from '../../errors/error-info.ts'
import { BackendError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { nextLoopIteration } from '../../runtime/next-tick.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { RequestBatcher } from '../../store/batch.ts'
import { InterruptedBatchError } from '../../store/interrupted-batch-error.ts'
import { listUnexpired, type ScannedName } from '../../store/list-unexpired.ts'
import type { ChangeListener, PooledStore, SummaryUpdate } from '../../store/pooled-store.ts'
import {
  MAX_CLOCK_SKEW_MS,
  type ReadResult,
  type Store,
  type WriteRequest,
} from '../../store/store.ts'
import { BatchWriter, DUPLICATE_KEY, toWriteConcernTimeoutMs } from './batch.ts'
import {
  type MongoClientFactory,
  type MongoConnection,
  MongoConnector,
  type MongoNamespace,
  type StoredDocument,
} from './connection.ts'
import { diagnose, type Topology } from './diagnose.ts'
import {
  AUTHENTICATION_FAILED,
  MAX_TIME_EXPIRED,
  getServerErrorCode,
  isUnsupportedOptionError,
  toMongoError,
} from './errors.ts'
import { Notifications } from './notifications.ts'

/** The fields of the `hello` reply that this backend uses. */
interface HelloReply extends Topology {
  readonly localTime: Date
  readonly isWritablePrimary: boolean
}

const TTL_INDEX_DELAY_SECONDS = 86_400
const UNCONFIRMED_READ_MESSAGE =
  'mongodb: a majority of the members did not confirm a read in time; check their health'
const NOT_PRIMARY_MESSAGE =
  'mongodb: this member is not the primary; list all members in the URL, without directConnection'
/** Leaves two of the pool's connections for the change stream and for polls. */
const MAX_REQUESTS_IN_FLIGHT = 8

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
  readonly #connector: MongoConnector
  readonly #notifications = new Notifications((read) =>
    this.#track(this.#connections.useForStream(({ collection }) => read(collection))),
  )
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
  #disconnectListener = (): void => {}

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
    this.#connector = new MongoConnector({
      createClient,
      namespace,
      timeoutMs,
      timeLimit: this.#timeLimit,
      onDisconnect: () => this.#disconnectListener(),
    })
    this.#connections = new ConnectionManager(
      realRuntime,
      (lost, closing, _slow, lookups) => this.#connector.connect(lost, closing, lookups),
      undefined,
      log,
    )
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

  watch(name: string, onChange: ChangeListener): () => void {
    return this.#notifications.watch(name, onChange)
  }

  diagnose(): Promise<Diagnostic[]> {
    return this.#withConnection(async ({ collectionName }, db) => {
      const hello = await this.#sendHelloAndUpdateClockOffset(db)
      const servers = [...this.#connector.servers.keys()].toSorted().join(', ')
      const namespace = `the collection "${collectionName}" in the database "${db.databaseName}" of ${servers}`
      return diagnose(namespace, hello)
    })
  }

  async checkWritable(): Promise<void> {
    const hello = await this.#withConnection((_, db) => this.#sendHelloAndUpdateClockOffset(db))
    if (!hello.isWritablePrimary) throw new BackendError('UNAVAILABLE', NOT_PRIMARY_MESSAGE)
  }

  reconnect(): Error {
    const cause = this.#connector.topologyError ?? new Error('the server did not reply')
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
    const streamClosed = this.#notifications.close()
    if (streamClosed) await streamClosed
    this.#batcher.rejectQueued(closedError('mongodb'))
    this.#connections.close(closedError('mongodb'))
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
