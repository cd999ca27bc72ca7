/**
 * Multiplexes all watches of a backend on one gRPC stream. If the stream fails, it is reopened and
 * every watch is recreated. Events from the gap are not replayed, so callers must read their keys
 * again.
 *
 * Events are routed by the ID in the server's create reply. A member uses the ID that the client
 * requests, and replies in order. `etcd grpc-proxy` assigns its own IDs and replies in any order,
 * so only one create request is in flight until the server has echoed a requested ID.
 */
import type { Timer } from '../../runtime/runtime.ts'
import type { EtcdClient, AuthenticatedWatchStream } from './client.ts'
import { EtcdError, GRPC_STATUS, isTransient } from './errors.ts'
import type { KeyRange } from './keys.ts'
import type { Message } from './rpc.ts'

/** The bounds of the exponential backoff before a failed stream is reopened. */
const MIN_BACKOFF_MS = 20
const MAX_BACKOFF_MS = 1000

export interface WatchHandlers {
  /** Called when the watch becomes active, and again whenever the stream has been reopened. */
  onCreated(): void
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

/**
 * Maps the client's watch IDs to the server's, for one stream. Local IDs start at 1 and those of
 * `etcd grpc-proxy` at 0, so a proxy's reply is not mistaken for an echo of the requested ID.
 */
interface StreamWatchIds {
  /** Local IDs whose create request has not been sent yet. */
  readonly unsentCreateIds: Set<number>
  /** Local IDs whose create request is in flight, in the order of sending. */
  readonly inFlightCreateIds: number[]
  /** Server IDs by local ID. */
  readonly serverIdByLocalId: Map<number, number>
  /** Local IDs by server ID. */
  readonly localIdByServerId: Map<number, number>
  canPipelineCreates: boolean
}

function createStreamWatchIds(unsent: Iterable<number> = []): StreamWatchIds {
  return {
    unsentCreateIds: new Set(unsent),
    inFlightCreateIds: [],
    serverIdByLocalId: new Map(),
    localIdByServerId: new Map(),
    canPipelineCreates: false,
  }
}

export class Watches {
  readonly #client: EtcdClient
  readonly #watchers = new Map<number, Watcher>()
  #lastId = 0
  #streamWatchIds = createStreamWatchIds()
  #stream: AuthenticatedWatchStream | undefined
  #isOpening = false
  #backoffMs = MIN_BACKOFF_MS
  #reopenTimer: Timer | undefined
  #isClosed = false

  constructor(client: EtcdClient) {
    this.#client = client
  }

  /**
   * Watches a key range.
   *
   * @returns A function that cancels the watch.
   */
  watch(range: KeyRange, handlers: WatchHandlers): () => void {
    const id = (this.#lastId += 1)
    this.#watchers.set(id, { range, handlers })
    this.#streamWatchIds.unsentCreateIds.add(id)
    if (this.#stream) this.#sendCreates()
    else void this.#openStream()
    return () => {
      if (!this.#watchers.delete(id)) return
      this.#streamWatchIds.unsentCreateIds.delete(id)
      if (this.#watchers.size === 0) this.#closeStream()
      else this.#cancel(id)
    }
  }

  close(): void {
    this.#isClosed = true
    this.#watchers.clear()
    this.#closeStream()
  }

  /** Closes the stream when no watches are left. */
  #closeStream(): void {
    this.#reopenTimer?.cancel()
    this.#stream?.end()
    this.#stream = undefined
  }

  async #openStream(): Promise<void> {
    if (this.#isOpening) return
    this.#isOpening = true
    try {
      const stream = await this.#client.watch((response) => this.#handleResponse(response))
      if (this.#isClosed || this.#watchers.size === 0) return stream.end()
      this.#stream = stream
      this.#streamWatchIds = createStreamWatchIds(this.#watchers.keys())
      this.#sendCreates()
      void stream.ended.then(() => this.#handleStreamEnd(stream))
    } catch (error) {
      if (!(error instanceof EtcdError) || isTransient(error)) this.#scheduleReopen()
      else for (const id of [...this.#watchers.keys()]) this.#failWatch(id, error)
    } finally {
      this.#isOpening = false
    }
  }

  #sendCreates(): void {
    const { unsentCreateIds, inFlightCreateIds, canPipelineCreates } = this.#streamWatchIds
    for (const id of unsentCreateIds) {
      if (inFlightCreateIds.length > 0 && !canPipelineCreates) return
      unsentCreateIds.delete(id)
      inFlightCreateIds.push(id)
      this.#stream?.send({ createRequest: { ...this.#watchers.get(id)?.range, watchId: id } })
    }
  }

  /**
   * Cancels a watch at the server. If the watch has no server ID yet because its create request is
   * in flight, `#handleCreated` cancels it when the reply arrives.
   */
  #cancel(id: number): void {
    const { serverIdByLocalId, localIdByServerId } = this.#streamWatchIds
    const watchId = serverIdByLocalId.get(id)
    if (watchId === undefined) return
    serverIdByLocalId.delete(id)
    localIdByServerId.delete(watchId)
    this.#stream?.send({ cancelRequest: { watchId } })
  }

  /** Matches a create reply with the oldest request in flight, and returns its local ID. */
  #handleCreated({ watchId, canceled }: Message<'WatchResponse'>): number | undefined {
    const routes = this.#streamWatchIds
    const id = routes.inFlightCreateIds.shift()
    // A rejected watch has no server ID.
    if (id !== undefined && !canceled) {
      routes.canPipelineCreates = watchId === id
      routes.serverIdByLocalId.set(id, watchId)
      routes.localIdByServerId.set(watchId, id)
      if (!this.#watchers.has(id)) this.#cancel(id)
    }
    this.#sendCreates()
    return id
  }

  #handleStreamEnd(stream: AuthenticatedWatchStream): void {
    if (this.#stream !== stream) return
    this.#stream = undefined
    this.#scheduleReopen()
  }

  #scheduleReopen(): void {
    if (this.#isClosed || this.#watchers.size === 0) return
    const { runtime } = this.#client
    const delayMs = this.#backoffMs * (0.5 + runtime.random() / 2)
    this.#backoffMs = Math.min(2 * this.#backoffMs, MAX_BACKOFF_MS)
    this.#reopenTimer?.cancel()
    this.#reopenTimer = runtime.after(delayMs, () => void this.#openStream())
  }

  #handleResponse(response: Message<'WatchResponse'>): void {
    const { created, canceled, cancelReason, events } = response
    const id = created
      ? this.#handleCreated(response)
      : this.#streamWatchIds.localIdByServerId.get(response.watchId)
    if (id === undefined) return
    const watcher = this.#watchers.get(id)
    if (!watcher) return
    if (canceled) {
      const stream = this.#stream!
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
      return this.#handleStreamEnd(stream)
    }
    delete watcher.rejectedOnStream
    if (created) {
      this.#backoffMs = MIN_BACKOFF_MS
      watcher.handlers.onCreated()
    }
    if (events.length > 0) watcher.handlers.onEvents(events)
  }

  #failWatch(id: number, error: EtcdError): void {
    const watcher = this.#watchers.get(id)
    this.#watchers.delete(id)
    this.#streamWatchIds.unsentCreateIds.delete(id)
    if (this.#watchers.size === 0) this.#closeStream()
    watcher?.handlers.onRejected(error)
  }
}
