/**
 * The compare-and-swap interface that a custom store implements. The locking rules themselves are
 * in `src/queue/`.
 */

import type { Diagnostic } from '../contract.ts'
import { DAY_MS } from '../util/time-units.ts'

/** How long a document outlives its last request, so that fencing tokens keep increasing. */
export const RETENTION_MS: number = DAY_MS

/**
 * The {@link Store.maxClockSkewMs} of a built-in store whose clients read the clocks of several
 * hosts. The clocks of healthy hosts differ by less.
 */
export const MAX_CLOCK_SKEW_MS = 1000

/**
 * The current state of one document, as returned by {@link Store.read}.
 *
 * @example
 * ```ts
 * import type { ReadResult } from 'holdfast/store'
 *
 * export function toMissingDocument(response: Response): ReadResult {
 *   return { version: '', value: '', nowMs: Date.parse(response.headers.get('date') ?? '') }
 * }
 * ```
 */
export interface ReadResult {
  /**
   * The document's version, or `''` if the document does not exist. Must change with every write,
   * and must never repeat, even after the document was deleted. It is the last
   * {@link WriteRequest.version}, or one that the server assigns, such as an ETag.
   */
  readonly version: string

  /** The {@link WriteRequest.value} of the last write, or `''` if the document does not exist. */
  readonly value: string

  /**
   * The store's time when it served the read, in milliseconds since the Unix epoch. Leases expire
   * by this clock. The `Date` header of an HTTP response will do, with a
   * {@link Store.maxClockSkewMs} above 1,000. Do not use the client's clock unless the store runs
   * on the same machine: one wrong clock would let two clients hold a lock.
   */
  readonly nowMs: number
}

/**
 * A conditional write of one document, as passed to {@link Store.compareAndSet}.
 *
 * @example
 * ```ts
 * import type { WriteRequest } from 'holdfast/store'
 *
 * const documents = new Map<string, { version: string; value: string }>()
 *
 * export function compareAndSet({ name, expectedVersion, version, value }: WriteRequest): boolean {
 *   if ((documents.get(name)?.version ?? '') !== expectedVersion) return false
 *   documents.set(name, { version, value })
 *   return true
 * }
 * ```
 */
export interface WriteRequest {
  /** The document's key: at most 1,049 bytes of UTF-8 (queue kind, prefix and lock name). */
  readonly name: string

  /**
   * The version that the document must still have, or `''` if it must not exist. It comes from a
   * read, or is the {@link version} of an earlier write.
   */
  readonly expectedVersion: string

  /**
   * The version to store with the document: a random string that has never been used. Ignore it if
   * the server assigns versions.
   */
  readonly version: string

  /** The serialized lock queue, in ASCII. Contains owner tokens, so do not log it. */
  readonly value: string

  /**
   * A short, opaque description of the holders and the first waiter. Waiters need no notification
   * of a write that leaves it unchanged, such as a renewal. Only {@link Store.readSummary} and
   * {@link Store.watch} use it.
   */
  readonly summary: string

  /**
   * The time in milliseconds until every request in the document has expired, unless it is written
   * again.
   */
  readonly ttlMs: number

  /**
   * The store may delete the document once its own clock is past this time, in whole milliseconds
   * since the Unix epoch. It is one day after the end of {@link ttlMs}.
   */
  readonly deleteAt: number

  /**
   * The store must reject the write if its own clock is past this time, in milliseconds since the
   * Unix epoch. Only set if {@link Store.checksDeadline} is true and the document already exists.
   * It may have a fraction.
   *
   * @defaultValue no deadline
   */
  readonly deadlineAt?: number | undefined
}

/**
 * A key-value store with compare-and-swap, which keeps one document for each lock name. Pass it to
 * `connect()`, and test it with `conformance()` from `holdfast/testing`.
 *
 * Any method may reject. A `BackendError` is passed on as it is. Any other error is reported as
 * `UNAVAILABLE`, which the client treats as transient. The exception is a `TypeError`,
 * `RangeError` or `ReferenceError`, which counts as a bug and is `UNKNOWN`, unless it has a `cause`
 * or is a network error of `fetch`.
 *
 * @example
 * ```ts
 * import type { Store } from 'holdfast/store'
 *
 * // The documents are in this process, so its clock is the store's.
 * const documents = new Map<string, { version: string; value: string }>()
 *
 * export const store: Store = {
 *   kind: 'map',
 *   async read(name) {
 *     return { version: '', value: '', ...documents.get(name), nowMs: Date.now() }
 *   },
 *   async compareAndSet({ name, expectedVersion, version, value }) {
 *     if ((documents.get(name)?.version ?? '') !== expectedVersion) return false
 *     documents.set(name, { version, value })
 *     return true
 *   },
 * }
 * ```
 */
export interface Store {
  /** A short name for messages, for example `dynamodb`. */
  readonly kind: string

  /**
   * The maximum difference, in milliseconds, between the clocks behind {@link ReadResult.nowMs}.
   * Set it if several servers answer reads, and add 1,000 for a clock of whole seconds. Every stored
   * lease is extended by this much, so a crashed holder blocks its lock up to twice this much longer.
   *
   * @defaultValue `0`: all clients read the same clock
   */
  readonly maxClockSkewMs?: number

  /**
   * The shortest time, in milliseconds, between two polls of a lock by a waiting client. Set it if
   * requests are billed or rate-limited. Without {@link watch}, a waiter notices its grant up to
   * this much later. A crashed waiter blocks the queue for at least three intervals.
   *
   * @defaultValue `0`: a waiting client polls up to 50 times per second
   */
  readonly minPollIntervalMs?: number

  /**
   * Whether {@link compareAndSet} checks {@link WriteRequest.deadlineAt} in the same atomic step as
   * the version. The client may then skip the read before a write, which halves the round trips of
   * an uncontended lock. It needs a clock with milliseconds, and {@link WriteRequest.version}.
   *
   * @defaultValue `false`: every write follows a read
   */
  readonly checksDeadline?: boolean

  /**
   * Reads a document and the store's clock. The document need not be durable yet, because a grant
   * is only reported after a write of this client has succeeded. It may be stale only if the store
   * has {@link readConsistent}.
   *
   * @param name - The document's key: at most 1,049 bytes of UTF-8.
   * @returns The document. Its `version` is `''` if it does not exist.
   */
  read(name: string): Promise<ReadResult>

  /**
   * Like {@link read}, but reflects every write that any client has completed before the call.
   * Required if `read` can lag, as on a replica or with eventual consistency. A valid lease could
   * otherwise be reported as lost, its release be ignored, or a job run twice.
   *
   * It confirms a final result that no write follows, such as a failed try. Uncontended locks,
   * polls and listings never call it.
   *
   * @defaultValue none: `read` is consistent
   */
  readonly readConsistent?: ((name: string) => Promise<ReadResult>) | undefined

  /**
   * Atomically writes a document if it still has {@link WriteRequest.expectedVersion}. Must not
   * resolve to `true` until the write is durable.
   *
   * @param request - The new document and the conditions for writing it.
   * @returns `true` if the document was written, or `false` if the condition failed, even for a
   *   copy of the write that an SDK has resent.
   * @throws Any error if the outcome is unknown. Do not return `false` in that case.
   */
  compareAndSet(request: WriteRequest): Promise<boolean>

  /**
   * Reads only the summary of a document, which makes polling cheaper. Without this method,
   * waiters read the whole document.
   *
   * @param name - The document's key.
   * @returns The last {@link WriteRequest.summary}, or `''` if the document does not exist.
   */
  readSummary?(name: string): Promise<string>

  /**
   * Lists document keys, for monitoring. Without this method, `locks.admin.list()` and the
   * dashboard fail with `INVALID_CONFIG`.
   *
   * @param prefix - Only keys that start with this are returned.
   * @returns Pages of any size, with each key once, in any order. Documents whose
   *   {@link WriteRequest.ttlMs} has passed may be omitted.
   */
  list?(prefix: string): AsyncIterable<readonly string[]>

  /**
   * Subscribes to changes of a document. A watch counts as active from its first call of
   * `onChange`, and a waiting client then polls only every 3 s. Until then it polls up to 50 times
   * per second, as it does without this method. So a store that cannot watch never calls `onChange`.
   * `createWatch` implements it for a server that streams the changes of a document.
   *
   * @param name - The document's key.
   * @param onChange - Call it once the watch is active, and after each write that changes
   *   {@link WriteRequest.summary}. Passing the new summary saves most waiters a read.
   * @returns A function that ends the subscription.
   */
  watch?(name: string, onChange: (summary?: string) => void): () => void

  /**
   * Registers a listener for lost connections. Holders then renew immediately, because the store
   * may have restarted without its data.
   *
   * @param listener - Call it whenever a connection ends. Pass `true` if a failover can lose
   *   confirmed writes, as with asynchronous replication. Recent releases are then sent again.
   */
  onDisconnect?(listener: (mayHaveLostWrites?: boolean) => void): void

  /**
   * Called when a request has had no reply for about 1.25 s, and again if the silence lasts. Without
   * this method, a connection that a firewall has silently dropped can use up the caller's entire
   * timeout.
   *
   * The store may only be slow, so first send a read on a new connection. If the oldest request is
   * answered before that read, change nothing. Otherwise, or at the second call, reject the requests
   * in flight, and use new connections for later ones.
   *
   * @returns Optionally, an error that describes the silence. The message of a timeout quotes it.
   */
  reconnect?(): Error | void

  /**
   * Checks the store for settings that weaken the locking guarantees.
   *
   * @returns Diagnostics to include in `locks.admin.diagnose()` and `holdfast doctor`.
   */
  diagnose?(): Promise<readonly Diagnostic[]>

  /** Closes connections and timers. Called at most once, when the backend is closed. */
  close?(): Promise<void>
}
