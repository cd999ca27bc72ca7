/**
 * The queue of one semaphore, which a watch on all its keys keeps up to date. The waiters for its
 * permits need that, because the release of any holder may admit them.
 */

import type { BackendEvent } from '../../../contract.ts'
import type { Timer } from '../../../runtime/runtime.ts'
import { EVENT_TYPE, type Message } from '../grpc/rpc.ts'
import { WATCH_RETRY_MS } from '../grpc/watches.ts'
import { parseWatchedRequest, selectHolders, type StoredRequest } from '../queue/records.ts'
import type { QueueSource } from './key-watch.ts'

/** How long an unused cache is kept, because its lock is likely to be used again. */
const CACHE_IDLE_MS = 1000

/**
 * A request's state in the cached queue. `behind-retained N` is the first waiter behind a holder
 * that was released with `retainMs`. N is that holder's mod revision, so that a change to the
 * holder also changes the state, and wakes the waiter.
 */
type WatchedState = 'waiting' | 'held' | 'deleted' | `behind-retained ${number}`

/** A local request whose grant and deletion are reported as events. */
export interface NotifiedRequest {
  readonly name: string
  readonly key: Buffer
  readonly createRevision: number
  readonly fencingToken: number
  /** The state that was last derived from a watch. An event is emitted only when it changes. */
  lastState?: WatchedState
  /**
   * The request's key and value, if a watch has seen the last request ahead of it go. The next
   * renewal uses them to promote the waiter without reading the queue.
   */
  snapshotAtQueueFront?: StoredRequest | undefined
}

export interface QueueCacheOptions extends QueueSource {
  readonly emit: (event: BackendEvent) => void
  /** Called when the cache has no watched requests left, and can be closed. */
  readonly onIdle: () => void
}

/** The cached queue of one lock. */
export class QueueCache {
  readonly #options: QueueCacheOptions
  readonly #watchedRequests = new Set<NotifiedRequest>()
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

  watchRequest(request: NotifiedRequest): void {
    this.#watchedRequests.add(request)
    this.#emitStateChanges([request])
  }

  unwatchRequest(request: NotifiedRequest): void {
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
    const { requests, revision } = await this.#options.read()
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
    const stored = parseWatchedRequest(kv, name, range)
    if (stored) this.#requests.set(kv.key.toString(), stored)
  }

  /** Emits an event for each of the given requests whose state in the cache has changed. */
  #emitStateChanges(watchedRequests: Iterable<NotifiedRequest>): void {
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
