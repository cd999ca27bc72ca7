/**
 * Emits `request-changed` when a local waiter may be granted, or a holder is deleted or retained.
 *
 * | Request               | Watches                                                |
 * | --------------------- | ------------------------------------------------------ |
 * | a holder              | its own key                                            |
 * | a writer or a reader  | the key of its blocker (`../requests/positions.ts`)    |
 * | a waiter for permits  | the whole queue, once for each name (`queue-cache.ts`) |
 *
 * A watch may be wrong, so it only decides which request polls. A grant or a loss must rest on a
 * linearizable read, or on a comparison that etcd evaluates in a transaction.
 */

import { Listeners } from '../../../backend-kit/listeners.ts'
import type { BackendEvent } from '../../../contract.ts'
import type { Runtime, Timer } from '../../../runtime/runtime.ts'
import type { EtcdClient } from '../grpc/client.ts'
import { Watches } from '../grpc/watches.ts'
import { isExclusive, type KeyLayout } from '../queue/keys.ts'
import { type EtcdQueue, hasClaimed, type StoredRequest } from '../queue/records.ts'
import { KeyWatch, type QueueSource } from './key-watch.ts'
import { type NotifiedRequest, QueueCache } from './queue-cache.ts'

/** A holder starts to watch its key after this time, to detect an early lease revocation. */
const HOLDER_WATCH_DELAY_MS = 25

/** A local request with its watches. */
export interface WatchedRequest extends NotifiedRequest {
  /** The watch on the key of its blocker, or on its own once it holds the lock. */
  keyWatch?: KeyWatch | undefined
  /** Starts the watch once the lock has been held for `HOLDER_WATCH_DELAY_MS`. */
  watchDelayTimer?: Timer
  /** Called when the blocker of a waiter has claimed the lock. */
  readonly prepareClaim?: (() => void) | undefined
}

type ReadQueue = (name: string, key?: Buffer) => Promise<EtcdQueue>

export class Notifications {
  readonly #runtime: Runtime
  readonly #layout: KeyLayout
  readonly #read: ReadQueue
  readonly #watches: Watches
  readonly #listeners = new Listeners()
  readonly #caches = new Map<string, QueueCache>()
  #isClosed = false

  /** @param read - Reads one key of a queue, or all of them. */
  constructor(client: EtcdClient, layout: KeyLayout, read: ReadQueue) {
    this.#layout = layout
    this.#runtime = client.runtime
    this.#read = read
    this.#watches = new Watches(client)
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#listeners.add(listener)
  }

  /** Implements `Backend.watch`. Calls `listener` for every change to the keys of a queue. */
  watchQueue(name: string, listener: () => void): () => void {
    return this.#watches.watch(this.#layout.getQueueRange(name), {
      onCreated: () => listener(),
      onEvents: () => listener(),
      // The caller also polls, and its read reports a missing permission.
      onRejected: () => {},
    })
  }

  /** Returns the blocker of a waiter, or its cached predecessor while it waits for permits. */
  getRequestAhead(request: WatchedRequest): StoredRequest | undefined {
    if (request.keyWatch) return request.keyWatch.request
    if (request.lastState !== 'waiting') return undefined
    return this.#caches
      .get(request.name)
      ?.queue?.findLast(({ fencingToken }) => fencingToken < request.fencingToken)
  }

  /** Tells the client that the queue has no room for an acquire that has no result yet. */
  reportContention(name: string): void {
    this.#listeners.emit({ type: 'contention', name, mustWait: true })
  }

  /**
   * Emits events when a waiter may be granted. Call it with each position that is read, because the
   * blocker changes when a waiter ahead gives up.
   *
   * @param joinedBehind - The number of requests ahead, if the waiter has only just joined.
   */
  watchWaiter(
    request: WatchedRequest,
    stored: StoredRequest,
    blocker: StoredRequest | undefined,
    joinedBehind = 0,
  ): void {
    if (this.#isClosed) return
    const { name, keyWatch } = request
    if (!this.#layout.getBlockerRanges(name, stored.record))
      return this.#getOrCreateCache(name).watchRequest(request)
    if (!blocker || keyWatch?.request.fencingToken === blocker.fencingToken) return
    keyWatch?.close()
    // A writer has to wait for all requests ahead, and the release of each takes a revision.
    const from = stored.createRevision
    const quiet = isExclusive(stored.record) ? { from, until: from + joinedBehind } : undefined
    const onChange = (watch: KeyWatch): void => this.#handleBlockerChange(request, stored, watch)
    request.keyWatch = new KeyWatch(this.#getSource(name), blocker, onChange, quiet)
  }

  /** Watches a new holder after a delay. Most locks are released sooner, and never need a watch. */
  watchHolder(request: WatchedRequest, stored: StoredRequest): void {
    this.unwatch(request)
    const start = (): void => this.#watchOwnKey(request, stored)
    request.watchDelayTimer = this.#runtime.after(HOLDER_WATCH_DELAY_MS, start)
  }

  /** Watches a request again that was wrongly reported as deleted. */
  rewatch(request: WatchedRequest, stored: StoredRequest): void {
    if (hasClaimed(stored)) this.#watchOwnKey(request, stored)
    // The poll that follows adds a waiter to the cache again.
    else this.#caches.get(request.name)?.reset()
  }

  unwatch(request: WatchedRequest): void {
    request.watchDelayTimer?.cancel()
    request.keyWatch?.close()
    request.keyWatch = undefined
    this.#caches.get(request.name)?.unwatchRequest(request)
  }

  close(): void {
    this.#isClosed = true
    for (const cache of this.#caches.values()) cache.close()
    this.#listeners.clear()
    this.#watches.close()
  }

  #watchOwnKey(request: WatchedRequest, stored: StoredRequest): void {
    request.keyWatch?.close()
    request.keyWatch = new KeyWatch(this.#getSource(request.name), stored, (watch) => {
      if (!watch.isClosed && watch.request.record.retainedUntil === undefined) return
      request.lastState = 'deleted'
      this.#reportChange(request)
    })
  }

  #handleBlockerChange(
    request: WatchedRequest,
    stored: StoredRequest,
    { request: blocker, isClosed }: KeyWatch,
  ): void {
    // A holder that was released with `retainMs` stays in the queue until `retainedUntil`. The
    // waiter polls to learn how long that is.
    if (!isClosed && blocker.record.retainedUntil === undefined) return request.prepareClaim?.()
    if (isClosed) request.keyWatch = undefined
    // Only a writer behind the sole holder is now first. Any other waiter has to read the queue.
    if (
      isClosed &&
      hasClaimed(blocker) &&
      isExclusive(blocker.record) &&
      isExclusive(stored.record)
    )
      request.snapshotAtQueueFront = stored
    this.#reportChange(request)
  }

  #reportChange({ name, fencingToken }: WatchedRequest): void {
    this.#listeners.emit({ type: 'request-changed', name, fencingToken })
  }

  #getSource(name: string): QueueSource {
    return {
      name,
      range: this.#layout.getQueueRange(name),
      watches: this.#watches,
      runtime: this.#runtime,
      read: (key) => this.#read(name, key),
    }
  }

  #getOrCreateCache(name: string): QueueCache {
    const existing = this.#caches.get(name)
    if (existing) return existing
    const cache = new QueueCache({
      ...this.#getSource(name),
      emit: (event) => this.#listeners.emit(event),
      onIdle: () => {
        cache.close()
        this.#caches.delete(name)
      },
    })
    this.#caches.set(name, cache)
    return cache
  }
}
