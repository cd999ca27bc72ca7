import type { ConnectionCreatedEvent, MongoClient } from 'mongodb'
import type { PendingOperation } from '../../contract.ts'
import { realRuntime } from '../../runtime/runtime.ts'

/** A new connection may take this many times as long to open as the previous one did. */
const SLOWDOWN_ALLOWANCE = 2

type ConnectionEvent = Pick<ConnectionCreatedEvent, 'address' | 'connectionId'>

/**
 * Observes the connections that a client's pool is opening. The driver makes an operation wait for
 * the connection that it has started to open, even if another becomes free. With slow DNS, that
 * looks like an unresponsive server, but a new client would be just as slow.
 */
export class PoolGrowth {
  /** When each connection that is not yet ready was created. */
  readonly #createdAt = new Map<string, number>()
  #lastSetupMs = 0

  constructor(client: MongoClient) {
    const toKey = ({ address, connectionId }: ConnectionEvent): string =>
      `${address} ${connectionId}`
    client
      .on('connectionCreated', (event) =>
        this.#createdAt.set(toKey(event), realRuntime.monotonicMs()),
      )
      .on('connectionReady', (event) => {
        const now = realRuntime.monotonicMs()
        this.#lastSetupMs = now - (this.#createdAt.get(toKey(event)) ?? now)
        this.#createdAt.delete(toKey(event))
      })
      .on('connectionClosed', (event) => this.#createdAt.delete(toKey(event)))
  }

  /** The connection that began to open last. If there is none, its `elapsedMs` is `Infinity`. */
  get newestSetup(): PendingOperation {
    return {
      elapsedMs: realRuntime.monotonicMs() - Math.max(...this.#createdAt.values()),
      expectedMs: SLOWDOWN_ALLOWANCE * this.#lastSetupMs,
    }
  }
}
