/**
 * All watches of a process, on one stream. When the stream is lost, another one is opened, and each watch begins again. Nobody hears what
 * happened meanwhile, so its caller reads the keys again.
 *
 * Events are routed by the ID in the server's create reply. A member uses the ID that the client
 * requests, and replies in order. `etcd grpc-proxy` assigns its own IDs and replies in any order,
 * so only one create request is in flight until the server has echoed a requested ID.
 */
import type { Timer } from '../../runtime/runtime.ts'
import type { EtcdClient, MemberStream } from './client.ts'
import { EtcdError, GRPC, mayPass } from './errors.ts'
import type { KeyRange } from './keys.ts'
import type { Message } from './rpc.ts'

/** The pause before a lost stream is opened again grows from the first to the second. */
const [AGAIN_FIRST_MS, AGAIN_LONGEST_MS] = [20, 1000]

export interface WatcherEvents {
  /** From now on, the watch reports everything that happens. Called again each time that the stream was opened again. */
  stands(): void
  /** These events happened, in this order. */
  heard(events: readonly Message<'Event'>[]): void
  /** The server refuses the watch. */
  ended(error: EtcdError): void
}

interface Watcher {
  readonly range: KeyRange
  readonly events: WatcherEvents
  /** The stream on which the server refused the watch. The token of that stream may have expired. */
  refusedOn?: MemberStream
}

/** The watches of one stream. Local IDs start at 1 and increase; those of a proxy start at 0. */
interface Routes {
  /** Local IDs whose create request has not been sent yet. */
  readonly unsent: Set<number>
  /** Local IDs whose create request is in flight, in the order of sending. */
  readonly inFlight: number[]
  /** Server IDs by local ID. */
  readonly serverIds: Map<number, number>
  /** Local IDs by server ID. */
  readonly localIds: Map<number, number>
  canPipeline: boolean
}

function createRoutes(unsent: Iterable<number> = []): Routes {
  return {
    unsent: new Set(unsent),
    inFlight: [],
    serverIds: new Map(),
    localIds: new Map(),
    canPipeline: false,
  }
}

export class Watches {
  readonly #client: EtcdClient
  readonly #watchers = new Map<number, Watcher>()
  #lastId = 0
  #routes = createRoutes()
  #stream: MemberStream | undefined
  #opening = false
  #pauseMs = AGAIN_FIRST_MS
  #again: Timer | undefined
  #closed = false

  constructor(client: EtcdClient) {
    this.#client = client
  }

  /** Report what happens in a range. @returns a function that stops the watch */
  watch(range: KeyRange, events: WatcherEvents): () => void {
    const id = (this.#lastId += 1)
    this.#watchers.set(id, { range, events })
    this.#routes.unsent.add(id)
    if (this.#stream) this.#sendCreates()
    else void this.#open()
    return () => {
      if (!this.#watchers.delete(id)) return
      this.#routes.unsent.delete(id)
      if (this.#watchers.size === 0) this.#end()
      else this.#cancel(id)
    }
  }

  close(): void {
    this.#closed = true
    this.#watchers.clear()
    this.#end()
  }

  /** End the stream, because nobody watches. */
  #end(): void {
    this.#again?.cancel()
    this.#stream?.end()
    this.#stream = undefined
  }

  async #open(): Promise<void> {
    if (this.#opening) return
    this.#opening = true
    try {
      const stream = await this.#client.watch((response) => this.#hear(response))
      if (this.#closed || this.#watchers.size === 0) return stream.end()
      this.#stream = stream
      this.#routes = createRoutes(this.#watchers.keys())
      this.#sendCreates()
      void stream.ended.then(() => this.#lost(stream))
    } catch (error) {
      if (!(error instanceof EtcdError) || mayPass(error)) this.#openLater()
      else for (const id of [...this.#watchers.keys()]) this.#finish(id, error)
    } finally {
      this.#opening = false
    }
  }

  #sendCreates(): void {
    const { unsent, inFlight, canPipeline } = this.#routes
    for (const id of unsent) {
      if (inFlight.length > 0 && !canPipeline) return
      unsent.delete(id)
      inFlight.push(id)
      this.#stream?.send({ create: { ...this.#watchers.get(id)?.range, watchId: id } })
    }
  }

  /** Cancels a watch at the server. If its create request is in flight, `#handleCreated` does. */
  #cancel(id: number): void {
    const { serverIds, localIds } = this.#routes
    const watchId = serverIds.get(id)
    if (watchId === undefined) return
    serverIds.delete(id)
    localIds.delete(watchId)
    this.#stream?.send({ cancel: { watchId } })
  }

  /** Matches a create reply with the oldest request in flight, and returns its local ID. */
  #handleCreated({ watchId, canceled }: Message<'WatchResponse'>): number | undefined {
    const routes = this.#routes
    const id = routes.inFlight.shift()
    // A rejected watch has no server ID.
    if (id !== undefined && !canceled) {
      routes.canPipeline = watchId === id
      routes.serverIds.set(id, watchId)
      routes.localIds.set(watchId, id)
      if (!this.#watchers.has(id)) this.#cancel(id)
    }
    this.#sendCreates()
    return id
  }

  #lost(stream: MemberStream): void {
    if (this.#stream !== stream) return
    this.#stream = undefined
    this.#openLater()
  }

  #openLater(): void {
    if (this.#closed || this.#watchers.size === 0) return
    const { runtime } = this.#client
    const pauseMs = this.#pauseMs * (0.5 + runtime.random() / 2)
    this.#pauseMs = Math.min(2 * this.#pauseMs, AGAIN_LONGEST_MS)
    this.#again?.cancel()
    this.#again = runtime.after(pauseMs, () => void this.#open())
  }

  #hear(response: Message<'WatchResponse'>): void {
    const { created, canceled, cancelReason, events } = response
    const id = created ? this.#handleCreated(response) : this.#routes.localIds.get(response.watchId)
    if (id === undefined) return
    const watcher = this.#watchers.get(id)
    if (!watcher) return
    if (canceled) {
      const stream = this.#stream!
      if (watcher.refusedOn && watcher.refusedOn !== stream)
        return this.#finish(
          id,
          new EtcdError(GRPC.permissionDenied, cancelReason || 'the watch was refused'),
        )
      watcher.refusedOn = stream
      stream.refresh()
      return this.#lost(stream)
    }
    delete watcher.refusedOn
    if (created) {
      this.#pauseMs = AGAIN_FIRST_MS
      watcher.events.stands()
    }
    if (events.length > 0) watcher.events.heard(events)
  }

  #finish(id: number, error: EtcdError): void {
    const watcher = this.#watchers.get(id)
    this.#watchers.delete(id)
    this.#routes.unsent.delete(id)
    if (this.#watchers.size === 0) this.#end()
    watcher?.events.ended(error)
  }
}
