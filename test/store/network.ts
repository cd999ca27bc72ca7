/** Lock clients of a store like the built-in ones, with exact latencies in simulated time. */

import type { Locks } from '../../src/index.ts'
import type { PooledStore, SummaryUpdate } from '../../src/store/pooled-store.ts'
import { connect } from '../harness/connect.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

export interface NetworkOptions {
  /** How long each request, reply and event travels. */
  readonly messageMs: number
  /** Delays events and the replies to writes. As on MongoDB, even a rejected write waits. */
  readonly flushMs?: number
  readonly hasWatch: boolean
}

export class StoreNetwork extends StoreFixture {
  /** The requests for the documents of locks, in the order of their arrival at the store. */
  readonly requests: ('read' | 'write' | 'conflict' | 'poll')[] = []
  readonly #options: NetworkOptions

  constructor(options: NetworkOptions, seed?: number) {
    super(seed)
    this.#options = options
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => void this.clock.after(ms, resolve))
  }

  connect(override: (store: PooledStore) => Partial<PooledStore> = () => ({})): Locks {
    const backend = this.createBackend({}, (server) => {
      const store = this.#createRemoteStore(server)
      return { ...store, ...override(store) }
    })
    return connect(backend, { runtime: this.time.runtime(), slowAcquireAfterMs: 3_600_000 })
  }

  #createRemoteStore(server: PooledStore): PooledStore {
    const { messageMs, flushMs = 0, hasWatch } = this.#options
    const send = async <T>(execute: () => Promise<T>): Promise<T> => {
      await this.sleep(messageMs)
      const reply = await execute()
      await this.sleep(messageMs)
      return reply
    }
    const getUpdate = (name: string): SummaryUpdate => {
      const document = this.documents.byName.get(name)
      return { summary: document?.summary ?? '', document }
    }
    const watch: NonNullable<PooledStore['watch']> = (name, onChange) => {
      const notify = (changedName: string): void => {
        if (changedName !== name) return
        const { summary, document } = getUpdate(name)
        this.clock.after(flushMs + messageMs, () => onChange(summary, document))
      }
      this.documents.watchers.add(notify)
      onChange()
      return () => this.documents.watchers.delete(notify)
    }
    return {
      ...server,
      ...(hasWatch && { watch }),
      read: (name) =>
        send(() => {
          if (name.startsWith('lock:')) this.requests.push('read')
          return server.read(name)
        }),
      compareAndSet: (request) =>
        send(async () => {
          const isWritten = await server.compareAndSet(request)
          if (request.name.startsWith('lock:')) this.requests.push(isWritten ? 'write' : 'conflict')
          if (flushMs > 0) await this.sleep(flushMs)
          return isWritten
        }),
      readSummaries: (names) =>
        send(async () => {
          this.requests.push('poll')
          return new Map(names.map((name) => [name, getUpdate(name)]))
        }),
    }
  }
}
