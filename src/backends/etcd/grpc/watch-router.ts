/**
 * Creates and cancels the watches of one stream, and maps the server's watch IDs to the client's.
 *
 * A member uses the ID that the client requests, and replies in order. `etcd grpc-proxy` assigns
 * its own IDs and replies in any order, so only one create request is in flight until the server
 * has echoed a requested ID. Local IDs start at 1 and those of the proxy at 0, so a proxy's reply
 * is not mistaken for an echo.
 */

import type { WatchStream } from './connection.ts'
import type { KeyRange, Message } from './rpc.ts'

export class WatchRouter {
  readonly #stream: WatchStream
  /** The watches whose create request has not been sent yet, by local ID. */
  readonly #unsent = new Map<number, KeyRange>()
  /** The create requests in flight, in the order of sending. */
  readonly #inFlight: { readonly id: number; isCancelled: boolean }[] = []
  readonly #serverIdByLocalId = new Map<number, number>()
  readonly #localIdByServerId = new Map<number, number>()
  #canPipelineCreates = false

  constructor(stream: WatchStream) {
    this.#stream = stream
  }

  create(id: number, range: KeyRange): void {
    this.#unsent.set(id, range)
    this.#sendCreates()
  }

  /** Cancels a watch. If its create request is in flight, that happens when the reply arrives. */
  cancel(id: number): void {
    const watchId = this.#serverIdByLocalId.get(id)
    if (watchId === undefined) {
      this.#unsent.delete(id)
      const request = this.#inFlight.find((each) => each.id === id)
      if (request) request.isCancelled = true
      return
    }
    this.#serverIdByLocalId.delete(id)
    this.#localIdByServerId.delete(watchId)
    this.#stream.send({ cancelRequest: { watchId } })
  }

  /** Returns the local ID of the watch that a response belongs to. Must see every response. */
  route({ created, canceled, watchId }: Message<'WatchResponse'>): number | undefined {
    if (!created) return this.#localIdByServerId.get(watchId)
    const request = this.#inFlight.shift()
    // A rejected watch has no server ID.
    if (request && !canceled) {
      this.#canPipelineCreates = watchId === request.id
      this.#serverIdByLocalId.set(request.id, watchId)
      this.#localIdByServerId.set(watchId, request.id)
      if (request.isCancelled) this.cancel(request.id)
    }
    this.#sendCreates()
    return request?.id
  }

  #sendCreates(): void {
    for (const [id, range] of this.#unsent) {
      if (this.#inFlight.length > 0 && !this.#canPipelineCreates) return
      this.#unsent.delete(id)
      this.#inFlight.push({ id, isCancelled: false })
      this.#stream.send({ createRequest: { ...range, watchId: id } })
    }
  }
}
