/**
 * Locks in a MongoDB database.
 *
 * Each name has a document in the collection `holdfast`, and its text is the queue of that name. A process reads the document, changes the
 * queue, and replaces the document, provided that it still has the version that was read. `document.ts` does this. A write counts when a
 * majority of the servers has it, so a failover forgets no lock. A read may come from a server that is no longer the primary. That does no
 * harm, because the write that follows fails.
 */
import type {
  Collection,
  Db,
  MongoClient,
  MongoClientOptions,
  TopologyDescriptionChangedEvent,
} from 'mongodb'
import { mongoClient } from '../shared/load-driver.ts'
import type { Backend, Diagnostic } from '../../contract.ts'
import { BackendError } from '../../errors.ts'
import { closed } from '../shared/errors.ts'
import type { Sign } from '../shared/error-mapping.ts'
import { failure } from '../shared/error-mapping.ts'
import { advice, ok } from '../shared/diagnostics.ts'
import { Reconnecting } from '../shared/connection-manager.ts'
import { codeOf, messageOf } from '../../util/error-info.ts'
import { Patience } from '../../runtime/timeout-clock.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { nextTurn } from '../../runtime/next-tick.ts'
import { answered } from '../cas/queue-document.ts'
import { CasBackend } from '../cas/backend.ts'
import type { WriteRequest, ReadResult, Store } from '../cas/store.ts'
import { MAX_CLOCK_SKEW_MS } from '../cas/store.ts'

/** A client of the package `mongodb`, Mongoose, or one of its connections. */
export interface MongoLike {
  startSession(...args: never[]): unknown
}

/** A connection of Mongoose, which contains a client. */
interface MongooseConnection {
  /** Waits until it is open. Old versions do not have it. */
  asPromise?(): Promise<unknown>
  getClient(): MongoClient | undefined
  /** The name of its database, which need not be the one in the URL. */
  readonly name: string
}

interface StoredDocument {
  readonly _id: string
  readonly version: string
  readonly text: string
  readonly holders: string
  /** All entries have ended by then. A day later, the server deletes the document. */
  readonly endsAt: Date
}

/** The answer to `hello`, as far as it is used here. */
interface Hello {
  readonly localTime: Date
  /** `'isdbgrid'`: this is a router of a sharded cluster. */
  readonly msg?: string
  readonly setName?: string
}

const DAY_S = 86_400
const TIMEOUT_MS = 5000
const CLOSE_MS = 1000
const PAGE = 100
/** The changes that concern those who wait. An update lists the fields that it has changed. */
const HOLDERS = { 'updateDescription.updatedFields.holders': { $exists: true } }
const CHANGES = [
  { $match: { $or: [{ operationType: { $ne: 'update' } }, HOLDERS] } },
  {
    $project: {
      documentKey: 1,
      'fullDocument.holders': 1,
      'updateDescription.updatedFields.holders': 1,
    },
  },
]

interface HoldersChange {
  readonly documentKey?: { readonly _id: string }
  /** Of a document that is new. */
  readonly fullDocument?: Pick<StoredDocument, 'holders'>
  readonly updateDescription?: { readonly updatedFields: Pick<StoredDocument, 'holders'> }
}
/** A broken change stream is opened again after this time. */
const AGAIN_MS = 1000

/** What the driver calls a group of servers in which nobody can write. */
const NO_PRIMARY: ReadonlySet<string> = new Set(['Unknown', 'ReplicaSetNoPrimary'])

const DUPLICATE_KEY = 11_000
/** The server refuses the login. */
const LOGIN = 18
/** Each text begins with the name of the error and the number that the server has given to it. */
const SIGNS: readonly Sign[] = [
  [/^Mongo(?:Compatibility|Parse|InvalidArgument|Missing\w+)Error /, 'INVALID_CONFIG'],
  // Atlas has one number for everything that it adds to MongoDB.
  [/^\w+ (?:14031 |8000 .*quota)/, 'STORE_FULL'],
  [
    /^\w+ 13 .*requires authentication/,
    'PERMISSION_DENIED',
    'put the user and the password into the URL',
  ],
  [/^\w+ 13 /, 'PERMISSION_DENIED', 'this user needs the role readWrite on that database'],
  // The driver looks for the user in the database that the URL names, and Docker creates it in another one.
  [
    /^\w+ 18 /,
    'PERMISSION_DENIED',
    'check the password. If the user was created in the database admin, add authSource=admin to the URL',
  ],
  [/^\w+ 8000 /, 'PERMISSION_DENIED', 'check the password, and what this user may do'],
  // Written, but not by a majority within the time limit. Or there is no majority.
  [
    /^\w+ (?:64|100) /,
    'NOT_REPLICATED',
    'a lock needs a majority of the members that store data; check them',
  ],
  [
    /^\w+ (?:10107|13435|10058) /,
    'UNAVAILABLE',
    'this server is a secondary. If it stays one, use the URL of the replica set',
  ],
  // The network, a failover, a conflict, a time limit, and Cosmos DB with too many requests.
  [
    /^\w+ (?:6|7|24|46|50|89|91|94|112|133|134|175|189|202|262|279|365|9001|11600|11601|11602|13436|16500) /,
    'UNAVAILABLE',
  ],
]

/** Not documented, but the same in versions 4 to 7 of the driver. */
interface Inside {
  /** It reads these options when it connects. */
  readonly s: { readonly options: Record<string, unknown> }
  /** Its connections, and the requests that wait for a server. */
  readonly topology?: { close(): void }
}

/** Options that all our clients have, whatever the user has chosen. */
const ours = (timeoutMs: number): MongoClientOptions => ({
  serverSelectionTimeoutMS: timeoutMs,
  waitQueueTimeoutMS: 0,
  minPoolSize: 0,
  maxPoolSize: 10,
  readPreference: 'primary',
  // The answer of a change stream may take a second.
  socketTimeoutMS: 0,
})

/** Locks through our own client, with the options of this one. So a busy pool does not delay renewals. */
export async function mongoThrough(given: MongoLike): Promise<Backend> {
  // Mongoose itself stands for its first connection.
  const one = ('connection' in given ? given.connection : given) as MongooseConnection | MongoClient
  const isMongoose = 'getClient' in one
  try {
    if (isMongoose) await one.asPromise?.()
  } catch {
    // The first request says why.
  }
  const theirs = isMongoose ? one.getClient() : one
  if (!theirs)
    throw new BackendError(
      'INVALID_CONFIG',
      'mongodb: not connected; call mongoose.connect() first',
    )
  checkVersion(theirs)
  const { s: their, constructor } = theirs as unknown as Inside & {
    readonly constructor: typeof MongoClient
  }
  const store = new MongoStore(
    async (closing) => {
      const client = new constructor('mongodb://localhost', ours(TIMEOUT_MS))
      const { options } = (client as unknown as Inside).s
      const own = Object.fromEntries(
        Object.keys(ours(TIMEOUT_MS)).map((name) => [name, options[name]]),
      )
      Object.assign(options, their.options, own)
      // A program ends when its clients are closed, even if it forgets to close the locks.
      const stop = (): void => {
        store.closesWhenIdle = () => (theirs as unknown as Inside).topology === undefined
        store.reconnect()
      }
      theirs.on('topologyClosed', stop)
      closing.addEventListener('abort', () => theirs.off('topologyClosed', stop))
      return client
    },
    TIMEOUT_MS,
    isMongoose ? one.name : undefined,
  )
  return new CasBackend(store)
}

/** Many clients before version 4 do not wait for a majority, so a failover could forget a lock. */
function checkVersion(client: Partial<MongoClient>): void {
  if (client.options) return
  const text =
    'mongodb: this client is too old; install version 4 or later of the package mongodb, or Mongoose 6 or later'
  throw new BackendError('INVALID_CONFIG', text)
}

/** @param timeoutMs how long a connection or an answer may take */
export function mongoAt(url: string, timeoutMs: number): Backend {
  const make = async (): Promise<MongoClient> => {
    const { MongoClient: Client } = await mongoClient()
    const client = new Client(url, ours(timeoutMs))
    checkVersion(client)
    return client
  }
  return new CasBackend(new MongoStore(make, timeoutMs), { timeoutMs })
}

/** Where the documents are, on an open connection. */
interface Place {
  readonly db: Db
  readonly documents: Collection<StoredDocument>
}

class MongoStore implements Store {
  readonly kind = 'mongodb'
  maxClockSkewMs = 0
  checksDeadline = true
  /**
   * An open client keeps the process alive. So after the application has closed its own client, a
   * late request, such as the release before the process exits, must not leave ours open.
   */
  closesWhenIdle = (): boolean => false
  readonly #server: Reconnecting<Place>
  #inFlight = 0
  #isIndexed = false
  /** How far the server's clock was ahead of ours at the last read, at most. A write may come a minute later. */
  #aheadMs = 0
  /** Everybody who waits, and the name that each waits for. */
  readonly #watchers = new Map<(holders?: string) => void, string>()
  /** The last change stream that has begun. */
  #stream: { close(): Promise<void> } | undefined
  #isFollowing = false

  #disconnected = (): void => {}
  /** Why no server can be reached now. The driver keeps this to itself until its own time limit ends, which may be half a minute. */
  #trouble: unknown

  /** @param database default: the one that the URL names */
  constructor(
    make: (closing: AbortSignal) => Promise<MongoClient>,
    timeoutMs: number,
    database?: string,
  ) {
    this.#server = new Reconnecting(realRuntime, async (lost, closing) => {
      const client = await make(closing)
      const ended = (): void => this.#disconnected()
      const changed = ({ newDescription }: TopologyDescriptionChangedEvent): void => {
        const { servers, setName, type } = newDescription
        const errors = [...servers.values()].map(({ error }) => error)
        const isAway = errors.every(Boolean)
        this.#trouble = isAway
          ? awayError(
              errors[0],
              setName,
              client.options.hosts.some((host) => servers.has(String(host))),
            )
          : NO_PRIMARY.has(type)
            ? new Error('there is no primary; has the replica set been initiated?')
            : undefined
        if (!isAway) return
        lost(mongoError(this.#trouble))
        // Otherwise: 1. `close` waits for the server;  2. the server is back, and the driver resumes our change stream;  3. `close` ends,
        // and the server keeps that stream for ten minutes.
        nextTurn(() => (client as unknown as Inside).topology?.close())
      }
      // The driver closes its connections to a server that has failed.
      client.on('connectionPoolCleared', ended).on('topologyDescriptionChanged', changed)
      closing.addEventListener('abort', () => {
        client.off('connectionPoolCleared', ended).off('topologyDescriptionChanged', changed)
        void client.close(true).catch(() => {})
      })
      const place = placeIn(await client.connect(), timeoutMs, database)
      // The driver would reopen a closed client for the next command.
      closing.throwIfAborted()
      await assertSafeServer(place.db)
      return place
    })
  }

  onDisconnect(hear: () => void): void {
    this.#disconnected = hear
  }

  read(name: string): Promise<ReadResult> {
    return this.#ask(async (documents, db) => {
      const [document, { localTime }] = await Promise.all([
        documents.findOne({ _id: name }),
        this.#hello(db),
      ])
      return {
        version: document?.version ?? '',
        value: document?.text ?? '',
        nowMs: localTime.getTime(),
      }
    })
  }

  readSummary(name: string): Promise<string> {
    return this.#ask(
      async (documents) =>
        (await documents.findOne({ _id: name }, { projection: { holders: 1 } }))?.holders ?? '',
    )
  }

  async compareAndSet(change: WriteRequest): Promise<boolean> {
    try {
      return await this.#write(change)
    } catch (error) {
      if (change.deadlineAt === undefined || codeOf(error) !== 'UNKNOWN') throw error
      // A compatible server may lack `$expr` or `$$NOW`. Any other cause fails the next write, too.
      this.checksDeadline = false
      return false
    }
  }

  #write({
    name: _id,
    expectedVersion,
    version,
    value,
    holders,
    ttlMs,
    deadlineAt,
  }: WriteRequest): Promise<boolean> {
    return this.#ask(async (documents) => {
      const document = {
        version,
        text: value,
        holders,
        endsAt: new Date(realRuntime.monotonicMs() + this.#aheadMs + ttlMs),
      }
      if (expectedVersion !== '') {
        const inTime =
          deadlineAt === undefined ? {} : { $expr: { $lte: ['$$NOW', new Date(deadlineAt)] } }
        const { matchedCount } = await documents.updateOne(
          { _id, version: expectedVersion, ...inTime },
          { $set: document },
        )
        return matchedCount === 1
      }
      if (!this.#isIndexed) {
        this.#isIndexed = true
        // Without the index, old documents stay, which costs only space.
        documents.createIndex({ endsAt: 1 }, { expireAfterSeconds: DAY_S }).catch(() => {})
      }
      try {
        await documents.insertOne({ _id, ...document })
        return true
      } catch (error) {
        if (numberOf(error) === DUPLICATE_KEY) return false
        throw error
      }
    })
  }

  list(prefix: string, after: string): Promise<string[]> {
    return this.#ask(async (documents, db) => {
      const { localTime } = await this.#hello(db)
      const start = `^${prefix.replaceAll(/[^\w]/gu, String.raw`\$&`)}`
      const filter = { _id: { $gt: after, $regex: start }, endsAt: { $gt: localTime } }
      const found = await documents
        .find(filter, { projection: { _id: 1 }, sort: { _id: 1 }, limit: PAGE })
        .toArray()
      return found.map(({ _id }) => _id)
    })
  }

  /** One change stream serves all who wait. Without change streams, there is no such method, and they read again and again. */
  watch?: NonNullable<Store['watch']> = (name, changed) => {
    this.#watchers.set(changed, name)
    if (this.#isFollowing) changed()
    else void this.#follow()
    return () => void this.#watchers.delete(changed)
  }

  diagnose(): Promise<Diagnostic[]> {
    return this.#ask(async (_, db) => {
      const { msg, setName } = await this.#hello(db)
      if (msg === 'isdbgrid') return [ok('cluster', 'sharded; each lock is on one shard')]
      return setName === undefined
        ? [
            advice(
              'failover',
              'this is a single server; if it is lost, so are its locks. A replica set keeps them',
            ),
          ]
        : [ok('replica set', setName)]
    })
  }

  reconnect(): void {
    this.#server.renew(mongoError(this.#trouble ?? new Error('there was no answer')))
  }

  async close(): Promise<void> {
    // Otherwise, the server keeps the stream for ten minutes.
    if (this.#stream)
      await answered(this.#stream.close(), CLOSE_MS, new Patience(realRuntime)).catch(() => {})
    this.#server.close(closed('mongodb'))
  }

  /** Follows the changes as long as somebody waits. */
  async #follow(): Promise<void> {
    this.#isFollowing = true
    while (this.watch && this.#watchers.size > 0) {
      try {
        await this.#ask((documents) => this.#readStream(documents))
      } catch (error) {
        // The server has refused the first stream, as a single server does. Other errors pass, and a new stream begins.
        if (!this.#stream && (error as BackendError).code !== 'UNAVAILABLE') delete this.watch
        else await new Promise<void>((resolve) => realRuntime.after(AGAIN_MS, resolve))
        this.#tell()
      }
    }
    this.#isFollowing = false
  }

  async #readStream(documents: Collection<StoredDocument>): Promise<void> {
    const stream = documents.watch<StoredDocument, HoldersChange>(CHANGES)
    stream.once('resumeTokenChanged', () => {
      // The stream has begun. It does not tell what was written before.
      this.#stream = stream
      this.#tell()
    })
    try {
      while (this.#watchers.size > 0) {
        // If nothing changes, the answer comes after a second.
        const change = await stream.tryNext()
        // A closed stream answers at once, again and again, and would keep the process busy for good.
        if (stream.closed) throw new Error('the change stream has ended')
        if (!change) continue
        const { documentKey, fullDocument, updateDescription } = change
        this.#tell(documentKey?._id, (updateDescription?.updatedFields ?? fullDocument)?.holders)
      }
    } finally {
      await stream.close()
    }
  }

  /** @param changed default: every name may have changed */
  #tell(changed?: string, holders?: string): void {
    for (const [tell, name] of this.#watchers) if (name === (changed ?? name)) tell(holders)
  }

  async #hello(db: Db): Promise<Hello> {
    const askedAt = realRuntime.monotonicMs()
    const hello = (await db.command({ hello: 1 })) as unknown as Hello
    this.#aheadMs = hello.localTime.getTime() - askedAt
    if (hello.msg === 'isdbgrid') this.maxClockSkewMs = MAX_CLOCK_SKEW_MS
    return hello
  }

  async #ask<T>(act: (documents: Collection<StoredDocument>, db: Db) => Promise<T>): Promise<T> {
    this.#inFlight += 1
    try {
      return await this.#server.use(({ documents, db }) => act(documents, db))
    } catch (cause) {
      const error = mongoError(cause)
      // Perhaps the password is being changed.
      const mayPass = this.#server.hasWorked && numberOf(cause) === LOGIN
      throw mayPass ? new BackendError('UNAVAILABLE', error.message, { cause }) : error
    } finally {
      this.#inFlight -= 1
      // One tick later, because a write follows its read at once.
      if (this.closesWhenIdle()) nextTurn(() => this.#inFlight === 0 && this.reconnect())
    }
  }
}

function placeIn(client: MongoClient, timeoutMs: number, database: string | undefined): Place {
  // After a quarter of the time, the core takes the connection for broken. Then nobody would hear that a majority is missing.
  const writeConcern = { w: 'majority', wtimeoutMS: Math.ceil(timeoutMs / 5) } as const
  // The user may have told the client to return values in another form.
  const form = { raw: false, promoteValues: true, promoteLongs: true, useBigInt64: false }
  // With the read concern or the time limit that the user has chosen for their own data, a change stream may fail again and again.
  const unset: object = { readConcern: undefined, timeoutMS: undefined }
  const db = client.db(database, { ...form, ...unset, writeConcern, readPreference: 'primary' })
  return { db, documents: db.collection('holdfast') }
}

/** @throws BackendError `INVALID_CONFIG` for FerretDB 1, which matches and updates in separate steps */
async function assertSafeServer(db: Db): Promise<void> {
  // The Stable API does not include buildInfo. Any other failure recurs with the first command.
  const buildInfo = await db.command({ buildInfo: 1 }).catch(() => undefined)
  const version: unknown = buildInfo?.['ferretdbVersion']
  // An embedded FerretDB 1 reports its version as 'unknown'.
  if (typeof version !== 'string' || /^v?[2-9]/.test(version)) return
  const message =
    'mongodb: this server is FerretDB 1, whose updates are not atomic and can grant a lock twice; use MongoDB, or lock in its PostgreSQL database'
  throw new BackendError('INVALID_CONFIG', message)
}

/** @param isGiven whether the URL has the address of one of the servers */
function awayError(
  error: Error | null | undefined,
  setName: string | null,
  isGiven: boolean,
): Error {
  if (!error) return new Error(`none of these servers belongs to the replica set ${setName}`)
  // In Docker, a member often has a name that only the other containers know.
  const text = `${error.message}; this address comes from the replica set, and not from the URL. If there is only one server, add directConnection=true to the URL`
  return isGiven ? error : new Error(text, { cause: error })
}

function numberOf(thrown: unknown): number | undefined {
  const { code } = Object(thrown) as { readonly code?: unknown }
  return typeof code === 'number' ? code : undefined
}

function mongoError(cause: unknown): BackendError {
  const code = numberOf(cause)
  const name = (cause as Error | undefined)?.name
  // The rest is the whole command, with the queue in it.
  const message = messageOf(cause).replace(/ to execute command \{.*/s, '')
  return failure('mongodb', cause, {
    signs: SIGNS,
    code: `${name} ${code ?? ''}`,
    message,
    isAnswer: code !== undefined,
  })
}
