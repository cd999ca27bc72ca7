/**
 * Multiplexes all watches of a backend on one gRPC stream. If the stream fails, it is reopened and
 * every watch is recreated. Events from the gap are not replayed, so callers must read their keys
 * again.
 */

import type { Timer } from '../../../runtime/runtime.ts'
import type { EtcdClient, AuthenticatedWatchStream } from './client.ts'
import { EtcdError, GRPC_STATUS, isTransient } from './errors.ts'
import type { KeyRange, Message } from './rpc.ts'
import { WatchRouter } from './watch-router.ts'

/** The bounds of the exponential backoff before a failed stream is reopened. */
const MIN_BACKOFF_MS = 20
const MAX_BACKOFF_MS = 1000
/** How long a stream without watches stays open. Under contention, the next one follows soon. */
const STREAM_IDLE_MS = 1000
/** The delay before a caller restarts a watch that was rejected, or whose read has failed. */
export const WATCH_RETRY_MS = 500

export interface WatchHandlers {
  /**
   * Called when the watch becomes active, and again whenever the stream has been reopened.
   *
   * @param revision - The changes after it will be reported. 0 if the server does not tell.
   */
  onCreated(revision: number): void
  /** Receives key changes, in revision order. */
  onEvents(events: readonly Message<'Event'>[]): void
  /** Called if the server rejects the watch permanently. */
  onRejected(error: EtcdError): void
}

interface Watcher {
  readonly range: KeyRange
  readonly handlers: WatchHandlers
  /**
   * The stream on which the watch was rejected. Its auth token may have expired, so the watch is
   * retried once on a new stream.
   */
  rejectedOnStream?: AuthenticatedWatchStream
}

interface OpenState {
  readonly type: 'open'
  readonly stream: AuthenticatedWatchStream
  readonly router: WatchRouter
}

type StreamState =
  | { readonly type: 'idle' | 'opening' }
  | { readonly type: 'backoff'; readonly timer: Timer }
  | OpenState

export class Watches {
  readonly #client: EtcdClient
  readonly #watchers = new Map<number, Watcher>()
  #lastId = 0
  #isClosed = false
  #state: StreamState = { type: 'idle' }
  #backoffMs = MIN_BACKOFF_MS
  #idleTimer: Timer | undefined

  constructor(client: EtcdClient) {
    this.#client = client
  }

  /**
   * Watches a key range.
   *
   * @returns A function that cancels the watch.
   */
  watch(range: KeyRange, handlers: WatchHandlers): () => void {
    if (this.#isClosed) return () => {}
    const id = (this.#lastId += 1)
    this.#watchers.set(id, { range, handlers })
    if (this.#state.type === 'open') this.#state.router.create(id, range)
    else if (this.#state.type !== 'opening') void this.#openStream()
    return () => this.#remove(id)
  }

  close(): void {
    this.#isClosed = true
    this.#watchers.clear()
    this.#idleTimer?.cancel()
    this.#transitionTo({ type: 'idle' })
  }

  /** Ends the stream or the timer of the previous state, so there is never more than one stream. */
  #transitionTo(state: StreamState): void {
    const previous = this.#state
    this.#state = state
    if (previous.type === 'backoff') previous.timer.cancel()
    if (previous.type === 'open') previous.stream.end()
  }

  #remove(id: number): void {
    if (!this.#watchers.delete(id)) return
    if (this.#state.type === 'open') this.#state.router.cancel(id)
    if (this.#watchers.size > 0) return
    this.#idleTimer?.cancel()
    this.#idleTimer = this.#client.runtime.after(STREAM_IDLE_MS, () => {
      if (this.#watchers.size === 0) this.#transitionTo({ type: 'idle' })
    })
  }

  async #openStream(): Promise<void> {
    const opening = { type: 'opening' } as const
    this.#transitionTo(opening)
    try {
      // The server sends nothing before the first create request, so `open` is initialized by then.
      const stream = await this.#client.watch((response) => this.#handleResponse(open, response))
      if (this.#state !== opening) return stream.end()
      const open: OpenState = { type: 'open', stream, router: new WatchRouter(stream) }
      this.#transitionTo(open)
      for (const [id, { range }] of this.#watchers) open.router.create(id, range)
      void stream.ended.then(() => this.#reopenAfterBackoff(open))
    } catch (error) {
      if (!(error instanceof EtcdError) || isTransient(error)) this.#reopenAfterBackoff(opening)
      else if (this.#state === opening) {
        this.#transitionTo({ type: 'idle' })
        for (const id of [...this.#watchers.keys()]) this.#failWatch(id, error)
      }
    }
  }

  /** Does nothing if the state that has failed is no longer the current one. */
  #reopenAfterBackoff(failed: StreamState): void {
    if (this.#state !== failed) return
    if (this.#watchers.size === 0) return this.#transitionTo({ type: 'idle' })
    const { runtime } = this.#client
    const delayMs = this.#backoffMs * (0.5 + runtime.random() / 2)
    this.#backoffMs = Math.min(2 * this.#backoffMs, MAX_BACKOFF_MS)
    const timer = runtime.after(delayMs, () => void this.#openStream())
    this.#transitionTo({ type: 'backoff', timer })
  }

  #handleResponse(open: OpenState, response: Message<'WatchResponse'>): void {
    const { stream, router } = open
    const { created, canceled, cancelReason, events } = response
    const id = router.route(response)
    if (id === undefined) return
    const watcher = this.#watchers.get(id)
    if (!watcher) return
    if (canceled) {
      if (watcher.rejectedOnStream && watcher.rejectedOnStream !== stream)
        return this.#failWatch(
          id,
          new EtcdError(
            GRPC_STATUS.permissionDenied,
            cancelReason || 'the server rejected the watch',
          ),
        )
      watcher.rejectedOnStream = stream
      stream.endAndReauthenticate()
      return this.#reopenAfterBackoff(open)
    }
    delete watcher.rejectedOnStream
    if (created) {
      this.#backoffMs = MIN_BACKOFF_MS
      watcher.handlers.onCreated(response.header?.revision ?? 0)
    }
    if (events.length > 0) watcher.handlers.onEvents(events)
  }

  #failWatch(id: number, error: EtcdError): void {
    const watcher = this.#watchers.get(id)
    this.#remove(id)
    watcher?.handlers.onRejected(error)
  }
}
