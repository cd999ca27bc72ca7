/** The backend for compare-and-swap stores. Routes each command to its lock name's document. */

import { CAS_CLAIM_TIMEOUT_MS } from '../backend-kit/cas-claim-timeout.ts'
import { diagnoseLatency } from '../backend-kit/diagnostics.ts'
import { closedError } from '../backend-kit/errors.ts'
import { inspectMany } from '../backend-kit/inspect-many.ts'
import { Listeners } from '../backend-kit/listeners.ts'
import { diagnoseWithTrialLock } from '../backend-kit/trial-lock.ts'
import { getQueueName } from '../command.ts'
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  ConnectionActivity,
  QueueSnapshot,
  TaskScheduler,
} from '../contract.ts'
import { BackendError } from '../errors/errors.ts'
import { realRuntime, type Runtime } from '../runtime/runtime.ts'
import { Poller } from './poller.ts'
import type { PooledStore } from './pooled-store.ts'
import { QueueDocument, type QueueDocumentOptions } from './queue-document.ts'
import { RequestTracker } from './request-tracker.ts'

export interface CasBackendOptions {
  /**
   * The timeout of one request to the store. A store with a connection pool needs `Infinity`,
   * because the wait for a connection would count. Its `reconnect` and `close` must then reject
   * the requests in flight.
   *
   * @defaultValue 5000
   */
  readonly timeoutMs?: number
  /**
   * Whether the store may return `false` for a write that was applied, because its SDK resent it.
   *
   * @defaultValue `false`
   */
  readonly mayResendWrites?: boolean
  /** Clocks, timers and random numbers, for simulations. */
  readonly runtime?: Runtime
}

/** Unused documents are evicted from the cache once it has reached this size. */
const MAX_CACHED_DOCUMENTS = 1000
/** How many cached documents are checked for each new one, so that eviction outpaces creation. */
const EVICTION_CHECKS = 3

export class CasBackend implements Backend {
  readonly kind: string
  readonly policy: Backend['policy']
  readonly #store: PooledStore
  readonly #runtime: Runtime
  readonly #requests: RequestTracker
  readonly #documentOptions: QueueDocumentOptions
  readonly #listeners = new Listeners()
  readonly #documents = new Map<string, QueueDocument>()
  /** A round-robin cursor over the cached documents. */
  #evictionCursor = this.#documents.values()
  #isClosed = false

  constructor(
    store: PooledStore,
    { timeoutMs = 5000, mayResendWrites = false, runtime = realRuntime }: CasBackendOptions = {},
  ) {
    this.kind = store.kind
    const { minPollIntervalMs = 0, maxClockSkewMs = 0 } = store
    this.policy = { claimTimeoutMs: CAS_CLAIM_TIMEOUT_MS, minPollIntervalMs, maxClockSkewMs }
    this.#store = store
    this.#runtime = runtime
    const requests = new RequestTracker(runtime, timeoutMs)
    this.#requests = requests
    this.#documentOptions = {
      store,
      runtime,
      requests,
      mayResendWrites,
      poller: new Poller({ store, runtime, requests, schedule: this.#listeners.schedule }),
      emit: (event) => this.#listeners.emit(event),
    }
    store.onDisconnect?.((mayHaveLostWrites) => {
      this.#listeners.emit({ type: 'resync' })
      if (mayHaveLostWrites === true) this.#listeners.emit({ type: 'failover' })
    })
    store.onNewServer?.((event) => this.#listeners.emit(event))
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    return commands.map(
      (command) => this.#executeOne(command, commands) as Promise<CommandResult<C>>,
    )
  }

  subscribe(listener: (event: BackendEvent) => void, schedule?: TaskScheduler): () => void {
    return this.#listeners.add(listener, schedule)
  }

  async *list(prefixes: readonly string[], maxWaiters?: number): AsyncGenerator<QueueSnapshot[]> {
    for (const prefix of prefixes) {
      this.#assertOpen()
      if (!this.#store.list) throw cannotListError(this.kind)
      for await (const names of this.#store.list(prefix)) {
        yield inspectMany(this, names, maxWaiters)
        this.#assertOpen()
      }
    }
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    const inspect = (): Promise<unknown> => this.#executeOne({ op: 'inspect', name: 'diagnose:' })
    // Warm up, so that the measured latency excludes connecting.
    await inspect()
    const startedAt = this.#runtime.monotonicMs()
    await inspect()
    const latencyMs = this.#runtime.monotonicMs() - startedAt
    return [
      ...((await this.#store.diagnose?.()) ?? []),
      diagnoseLatency(latencyMs),
      await diagnoseWithTrialLock(this, this.#runtime),
    ]
  }

  async checkWritable(): Promise<void> {
    await this.#store.checkWritable?.()
  }

  resetConnections(): Error | void {
    return this.#store.reconnect?.()
  }

  getActivity(): ConnectionActivity {
    return { ...this.#requests.getActivity(), ...this.#store.getPoolActivity?.() }
  }

  async close(): Promise<void> {
    if (this.#isClosed) return
    this.#isClosed = true
    for (const document of this.#documents.values()) document.close()
    this.#listeners.clear()
    await this.#store.close?.()
  }

  async #executeOne(command: Command, origin?: object): Promise<unknown> {
    this.#assertOpen()
    return this.#getOrCreateDocument(getQueueName(command)).execute(command, origin)
  }

  #getOrCreateDocument(name: string): QueueDocument {
    const cached = this.#documents.get(name)
    if (cached) return cached
    if (this.#documents.size >= MAX_CACHED_DOCUMENTS) this.#evictUnusedDocuments()
    const document = new QueueDocument(this.#documentOptions, name)
    this.#documents.set(name, document)
    return document
  }

  #evictUnusedDocuments(): void {
    for (let checked = 0; checked < EVICTION_CHECKS; checked += 1) {
      const { value: document } = this.#evictionCursor.next()
      if (!document) this.#evictionCursor = this.#documents.values()
      else if (document.isEvictable) this.#documents.delete(document.name)
    }
  }

  #assertOpen(): void {
    if (this.#isClosed) throw closedError(this.kind)
  }
}

function cannotListError(kind: string): BackendError {
  return new BackendError(
    'INVALID_CONFIG',
    `${kind}: this store cannot list locks; inspect a lock by its name, or add list() to the store`,
  )
}
