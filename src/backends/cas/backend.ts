/** The backend for compare-and-swap stores. Routes each command to its lock name's document. */
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
} from '../../contract.ts'
import { closedError } from '../shared/errors.ts'
import { getQueueName } from '../../util/command.ts'
import { diagnoseLatency, diagnoseWithTrialLock } from '../shared/diagnostics.ts'
import { Listeners } from '../shared/listeners.ts'
import { inspectMany } from '../shared/inspect-many.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { QueueDocument } from './queue-document.ts'
import type { Store } from './store.ts'

export interface CasBackendOptions {
  /**
   * The timeout of one request to the store.
   *
   * @defaultValue 5000
   */
  readonly timeoutMs?: number
  /** Clocks, timers and random numbers, for simulations. */
  readonly runtime?: Runtime
}

/** Idle documents are evicted from the cache when it reaches this size. */
const MAX_CACHED_DOCUMENTS = 1000
/** Rate limit for `resetConnections`, which thousands of slow commands may call at once. */
const CONNECTION_CHECK_INTERVAL_MS = 50

export class CasBackend implements Backend {
  readonly kind: string
  readonly #store: Store
  readonly #runtime: Runtime
  readonly #timeoutMs: number
  readonly #listeners = new Listeners()
  readonly #documents = new Map<string, QueueDocument>()
  /** When the store last replied. */
  #lastReplyAt = -Infinity
  /** The send time of the most recently sent request that has received a reply. */
  #latestRepliedSentAt = -Infinity
  #connectionsCheckedAt = -Infinity
  #isClosed = false

  constructor(store: Store, { timeoutMs = 5000, runtime = realRuntime }: CasBackendOptions = {}) {
    this.kind = store.kind
    this.#store = store
    this.#runtime = runtime
    this.#timeoutMs = timeoutMs
    store.onDisconnect?.(() => this.#listeners.emit({ type: 'resync' }))
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    return commands.map((command) => this.#executeOne(command) as Promise<CommandResult<C>>)
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#listeners.add(listener)
  }

  async *list(prefixes: readonly string[], maxWaiters?: number): AsyncGenerator<QueueSnapshot[]> {
    for (const prefix of prefixes) {
      for (let last: string | undefined = ''; last !== undefined;) {
        if (this.#isClosed) throw closedError(this.kind)
        const names: readonly string[] = await this.#store.list(prefix, last)
        yield inspectMany(this, names, maxWaiters)
        last = names.at(-1)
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

  /**
   * Reconnects if the store has stopped replying, or has replied to requests that were sent much
   * later than the oldest one in flight. A slow command alone does not indicate a dead connection:
   * it may be retrying write conflicts, or be queued for a pooled connection.
   */
  resetConnections(idleMs: number): boolean {
    const now = this.#runtime.monotonicMs()
    if (now - this.#connectionsCheckedAt < CONNECTION_CHECK_INTERVAL_MS) return false
    this.#connectionsCheckedAt = now
    const oldestSentAt = [...this.#documents.values()].reduce(
      (first, { inFlightSince }) => Math.min(first, inFlightSince),
      Infinity,
    )
    // The store is unresponsive if a request has been in flight for `idleMs` with no reply to any
    // request. Allow 10% slack, because the caller measures `idleMs` from when it issued a command,
    // slightly before the store request was sent.
    const isUnresponsive = now - Math.max(oldestSentAt, this.#lastReplyAt) >= 0.9 * idleMs
    const isDead = isUnresponsive || this.#latestRepliedSentAt - oldestSentAt >= idleMs / 2
    if (isDead) this.#store.reconnect?.()
    return isDead
  }

  async close(): Promise<void> {
    if (this.#isClosed) return
    this.#isClosed = true
    for (const document of this.#documents.values()) document.close()
    this.#listeners.clear()
    await this.#store.close()
  }

  async #executeOne(command: Command): Promise<unknown> {
    if (this.#isClosed) throw closedError(this.kind)
    return this.#getOrCreateDocument(getQueueName(command)).execute(command)
  }

  #getOrCreateDocument(name: string): QueueDocument {
    const cached = this.#documents.get(name)
    if (cached) return cached
    if (this.#documents.size >= MAX_CACHED_DOCUMENTS)
      for (const [cachedName, document] of this.#documents)
        if (document.isIdle) this.#documents.delete(cachedName)
    const options = {
      store: this.#store,
      runtime: this.#runtime,
      timeoutMs: this.#timeoutMs,
      emit: (event: BackendEvent) => this.#listeners.emit(event),
      onReply: (sentAt: number) => {
        this.#lastReplyAt = this.#runtime.monotonicMs()
        this.#latestRepliedSentAt = Math.max(this.#latestRepliedSentAt, sentAt)
      },
    }
    const document = new QueueDocument(options, name)
    this.#documents.set(name, document)
    return document
  }
}
