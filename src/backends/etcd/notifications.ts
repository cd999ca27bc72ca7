/**
 * Emits `request-changed` when a local request is granted or deleted. Each watched lock has a
 * cached queue, which an etcd watch keeps up to date.
 *
 * The cache may be wrong, so it only decides which request polls. A grant or a loss must rest on a
 * linearizable read, or on a comparison that etcd evaluates in a transaction.
 */
import type { BackendEvent } from '../../contract.ts'
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import { Listeners } from '../shared/listeners.ts'
import type { EtcdClient } from './client.ts'
import type { KeyLayout, KeyRange } from './keys.ts'
import type { EtcdQueue, StoredRequest } from './records.ts'
import { parseStoredRequest, selectHolders } from './records.ts'
import type { Message } from './rpc.ts'
import { EVENT_TYPE } from './rpc.ts'
import { Watches } from './watches.ts'

/** The delay before a failed watch is restarted. */
const WATCH_RETRY_MS = 500
/** How long an unused cache is kept, because its lock is likely to be used again. */
const CACHE_IDLE_MS = 1000
/** A holder starts to watch its key after this time, to detect an early lease revocation. */
const HOLDER_WATCH_DELAY_MS = 25

/**
 * A request's state in the cached queue. `behind-retained N` is the first waiter behind a holder
 * that was released with `retainMs`. N is that holder's mod revision, so that a change to the
 * holder also changes the state, and wakes the waiter.
 */
type WatchedState = 'waiting' | 'held' | 'deleted' | `behind-retained ${number}`

/** A local request whose grant and deletion are reported as events. */
export interface WatchedRequest {
  readonly name: string
  readonly key: Buffer
  readonly createRevision: number
  readonly fencingToken: number
  /** The state that was last derived from the cache. An event is emitted only when it changes. */
  lastState?: WatchedState
  /**
   * The request's cached key and value when it became first in the queue. The next renewal uses
   * them to promote the waiter without reading the queue.
   */
  snapshotAtQueueFront?: StoredRequest | undefined
  /** Starts the watch once the lock has been held for `HOLDER_WATCH_DELAY_MS`. */
  watchDelayTimer?: Timer
}

export class Notifications {
  readonly #runtime: Runtime
  readonly #layout: KeyLayout
  readonly #readQueue: (name: string) => Promise<EtcdQueue>
  readonly #watches: Watches
  readonly #listeners = new Listeners()
  readonly #caches = new Map<string, QueueCache>()
  #isClosed = false

  /** @param readQueue - Reads a lock's queue from etcd. */
  constructor(
    client: EtcdClient,
    layout: KeyLayout,
    readQueue: (name: string) => Promise<EtcdQueue>,
  ) {
    this.#layout = layout
    this.#runtime = client.runtime
    this.#readQueue = readQueue
    this.#watches = new Watches(client)
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#listeners.add(listener)
  }

  /** Implements `Backend.watch`. Calls `listener` for every change to the keys of a queue. */
  watchQueue(name: string, listener: () => void): () => void {
    if (this.#isClosed) return () => {}
    return this.#watches.watch(this.#layout.getQueueRange(name), {
      onCreated: listener,
      onEvents: () => listener(),
      // The caller also polls, and its read reports a missing permission.
      onRejected: () => {},
    })
  }

  /**
   * Returns the cached queue of a watched lock. The cache may be wrong, so its revision is not
   * returned: a transaction must not grant the lock because nothing changed since that revision.
   */
  getCachedQueue(name: string): readonly StoredRequest[] | undefined {
    return this.#caches.get(name)?.queue
  }

  /** Returns the number of requests ahead of a waiter in the cached queue, or -1 if unknown. */
  countAhead({ name, fencingToken }: WatchedRequest): number {
    return (
      this.getCachedQueue(name)?.findIndex((stored) => stored.fencingToken === fencingToken) ?? -1
    )
  }

  /** Tells the client that a command for this name is slow although etcd is responding. */
  reportContention(name: string): void {
    this.#listeners.emit({ type: 'contention', name })
  }

  /** Resolves when a local request for this name has changed, or after `timeoutMs`. */
  waitForChange(name: string, timeoutMs: number): Promise<void> {
    return new Promise((resolve) => {
      const finish = (): void => {
        timer.cancel()
        unsubscribe()
        resolve()
      }
      const timer = this.#runtime.after(timeoutMs, finish, true)
      const unsubscribe = this.subscribe((event) => {
        if (event.type === 'request-changed' && event.name === name) finish()
      })
    })
  }

  /** Starts to emit events when the request is granted or deleted. */
  watch(request: WatchedRequest): void {
    if (!this.#isClosed) this.#getOrCreateCache(request.name).watchRequest(request)
  }

  /** Watches a new holder after a delay. Most locks are released sooner, and never need a watch. */
  scheduleHolderWatch(request: WatchedRequest): void {
    request.lastState = 'held'
    request.watchDelayTimer = this.#runtime.after(HOLDER_WATCH_DELAY_MS, () => this.watch(request))
  }

  /** Rebuilds a cached queue that wrongly reported the request as deleted, and watches it again. */
  rebuildCacheAndRewatch(request: WatchedRequest): void {
    if (this.#isClosed) return
    this.#caches.get(request.name)?.reset()
    this.watch(request)
  }

  unwatch(request: WatchedRequest): void {
    request.watchDelayTimer?.cancel()
    this.#caches.get(request.name)?.unwatchRequest(request)
  }

  close(): void {
    this.#isClosed = true
    for (const cache of this.#caches.values()) cache.close()
    this.#listeners.clear()
    this.#watches.close()
  }

  #getOrCreateCache(name: string): QueueCache {
    const existing = this.#caches.get(name)
    if (existing) return existing
    const cache = new QueueCache({
      name,
      range: this.#layout.getQueueRange(name),
      watches: this.#watches,
      runtime: this.#runtime,
      readQueue: () => this.#readQueue(name),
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

export interface QueueCacheOptions {
  readonly name: string
  readonly range: KeyRange
  readonly watches: Pick<Watches, 'watch'>
  readonly runtime: Runtime
  readonly readQueue: () => Promise<EtcdQueue>
  readonly emit: (event: BackendEvent) => void
  /** Called when the cache has no watched requests left, and can be closed. */
  readonly onIdle: () => void
}

/** The cached queue of one lock. */
export class QueueCache {
  readonly #options: QueueCacheOptions
  readonly #watchedRequests = new Set<WatchedRequest>()
  /** The requests by key, in order of creation. */
  #requests = new Map<string, StoredRequest>()
  /** The cache reflects all changes up to this revision. */
  #revision = 0
  /** Buffers watch events while a read of the queue is in flight. */
  #bufferedEvents: Message<'Event'>[] | undefined
  #isClosed = false
  #stopWatch = (): void => {}
  #retryTimer: Timer | undefined
  #idleTimer: Timer | undefined

  constructor(options: QueueCacheOptions) {
    this.#options = options
    this.#startWatch()
  }

  /** The cached requests, or `undefined` while they are being loaded. May be slightly stale. */
  get queue(): readonly StoredRequest[] | undefined {
    return this.#bufferedEvents || this.#revision === 0 ? undefined : [...this.#requests.values()]
  }

  /** Discards the cached queue, and starts over with a new watch. */
  reset(): void {
    this.#stopWatch()
    this.#retryTimer?.cancel()
    this.#requests.clear()
    this.#revision = 0
    this.#startWatch()
  }

  watchRequest(request: WatchedRequest): void {
    this.#watchedRequests.add(request)
    this.#emitStateChanges([request])
  }

  unwatchRequest(request: WatchedRequest): void {
    if (!this.#watchedRequests.delete(request) || this.#isClosed) return
    this.#idleTimer ??= this.#options.runtime.after(CACHE_IDLE_MS, () => {
      this.#idleTimer = undefined
      if (this.#watchedRequests.size === 0) this.#options.onIdle()
    })
  }

  close(): void {
    this.#isClosed = true
    this.#stopWatch()
    this.#retryTimer?.cancel()
    this.#idleTimer?.cancel()
  }

  #startWatch(): void {
    // Restarts the watch after etcd rejected it, or after the queue could not be read. The error is
    // safe to ignore: without watch events, the client still polls.
    const scheduleRetry = (): void => {
      if (this.#isClosed) return
      this.#stopWatch()
      // The reads of two streams can both fail, and must not start a watch each.
      this.#retryTimer?.cancel()
      this.#retryTimer = this.#options.runtime.after(WATCH_RETRY_MS, () => this.#startWatch())
    }
    this.#stopWatch = this.#options.watches.watch(this.#options.range, {
      onCreated: () => void this.#reload().catch(scheduleRetry),
      onEvents: (events) => {
        if (this.#bufferedEvents) this.#bufferedEvents.push(...events)
        else this.#applyEvents(events)
      },
      onRejected: scheduleRetry,
    })
  }

  async #reload(): Promise<void> {
    const buffered: Message<'Event'>[] = (this.#bufferedEvents = [])
    const { requests, revision } = await this.#options.readQueue()
    // Discard this read if the watch was recreated in the meantime, which started a newer read.
    if (this.#bufferedEvents !== buffered) return
    this.#bufferedEvents = undefined
    this.#requests = new Map(requests.map((stored) => [stored.key.toString(), stored]))
    this.#revision = revision
    this.#applyEvents(buffered)
  }

  #applyEvents(events: readonly Message<'Event'>[]): void {
    for (const { type, kv } of events) {
      const { key, modRevision } = kv!
      // Skip events that the cached queue already reflects, such as those from before it was read.
      if (modRevision <= this.#revision) continue
      if (type === EVENT_TYPE.delete) this.#requests.delete(key.toString())
      else this.#applyPut(kv!)
    }
    this.#revision = Math.max(this.#revision, events.at(-1)?.kv!.modRevision ?? 0)
    this.#emitStateChanges(this.#watchedRequests)
  }

  #applyPut(kv: Message<'KeyValue'>): void {
    const { name, range } = this.#options
    try {
      this.#requests.set(kv.key.toString(), parseStoredRequest(kv, name, range))
    } catch {
      // The value has an unsupported format. The next read of this queue reports that, and the
      // other names on the watch stream must not be affected.
    }
  }

  /** Emits an event for each of the given requests whose state in the cache has changed. */
  #emitStateChanges(watchedRequests: Iterable<WatchedRequest>): void {
    const { name, emit } = this.#options
    const requests = [...this.#requests.values()]
    const holders = selectHolders(requests)
    const lastHolderToken = holders.at(-1)?.fencingToken ?? 0
    const retained = holders.find(({ record }) => record.retainedUntil !== undefined)
    for (const request of watchedRequests) {
      const { fencingToken } = request
      const stored = this.#requests.get(request.key.toString())
      // Keys are reused, so the cached key may belong to an earlier request.
      const isDeleted = stored?.fencingToken !== fencingToken
      // The cache may not have caught up with the request's creation yet.
      if (isDeleted && this.#revision < request.createRevision) continue
      // A holder that was released with `retainMs` stays in the queue until `retainedUntil`. Wake
      // the first waiter behind it, so that the waiter polls and learns how long to wait.
      const isBehindRetained = retained && requests[holders.length]?.fencingToken === fencingToken
      let state: WatchedState = 'waiting'
      if (isDeleted) state = 'deleted'
      else if (fencingToken <= lastHolderToken) state = 'held'
      else if (isBehindRetained) state = `behind-retained ${retained.modRevision}`
      const hasChanged = state !== request.lastState
      if (hasChanged && state === 'held' && stored === requests[0])
        request.snapshotAtQueueFront = stored
      if (hasChanged && state !== 'waiting') emit({ type: 'request-changed', name, fencingToken })
      request.lastState = state
      if (isDeleted) this.unwatchRequest(request)
    }
  }
}
