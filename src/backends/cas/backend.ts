/** The backend for every store: it has one document for each name that is in use. */
import type {
  Backend,
  Command,
  Diagnostic,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
} from '../../contract.ts'
import { closed } from '../shared/errors.ts'
import { nameOf } from '../../util/command.ts'
import { latency, rights } from '../shared/diagnostics.ts'
import { Listeners } from '../shared/listeners.ts'
import { looks } from '../shared/inspect-many.ts'
import type { Runtime } from '../../runtime/runtime.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import { Document } from './queue-document.ts'
import type { Store } from './store.ts'

export interface RegisterOptions {
  /** How long one request to the store may take, in milliseconds. Default 5000. */
  readonly timeoutMs?: number
  /** Clocks, timers and random numbers, for simulations. */
  readonly runtime?: Runtime
}

/** How many idle names a process remembers. */
const IDLE_MAX = 1000
/** Thousands of slow commands may ask whether a connection is dead. It is checked this often at most. */
const CHECK_MS = 50

export class CasBackend implements Backend {
  readonly kind: string
  readonly #store: Store
  readonly #runtime: Runtime
  readonly #timeoutMs: number
  readonly #listeners = new Listeners()
  readonly #documents = new Map<string, Document>()
  /** When the store last answered, and when the latest request was made to which it has answered. */
  #answeredAt = -Infinity
  #answeredTo = -Infinity
  #checkedAt = -Infinity
  #isClosed = false

  constructor(store: Store, { timeoutMs = 5000, runtime = realRuntime }: RegisterOptions = {}) {
    this.kind = store.kind
    this.#store = store
    this.#runtime = runtime
    this.#timeoutMs = timeoutMs
    store.onDisconnect?.(() => this.#listeners.tell({ type: 'resync' }))
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    return commands.map((command) => this.#ask(command) as Promise<CommandResult<C>>)
  }

  subscribe(hear: (hint: BackendEvent) => void): () => void {
    return this.#listeners.add(hear)
  }

  async *list(prefixes: readonly string[], waiters?: number): AsyncGenerator<QueueSnapshot[]> {
    for (const prefix of prefixes) {
      for (let last: string | undefined = ''; last !== undefined;) {
        if (this.#isClosed) throw closed(this.kind)
        const names: readonly string[] = await this.#store.list(prefix, last)
        yield looks(this, names, waiters)
        last = names.at(-1)
      }
    }
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    const look = (): Promise<unknown> => this.#ask({ op: 'inspect', name: 'diagnose:' })
    // The first request also opens a connection.
    await look()
    const startedAt = this.#runtime.monotonicMs()
    await look()
    const tookMs = this.#runtime.monotonicMs() - startedAt
    return [
      ...((await this.#store.diagnose?.()) ?? []),
      latency(tookMs),
      await rights(this, this.#runtime),
    ]
  }

  /**
   * A slow command proves nothing: it may have lost many races, or wait for a free connection behind a thousand others. But a connection is dead if the
   * store answers nothing at all, or others who have asked much later.
   */
  resetConnections(silentMs: number): boolean {
    const now = this.#runtime.monotonicMs()
    if (now - this.#checkedAt < CHECK_MS) return false
    this.#checkedAt = now
    const oldest = [...this.#documents.values()].reduce(
      (first, { askedAt }) => Math.min(first, askedAt),
      Infinity,
    )
    // Not the whole time, because a request is sent a little later than its command.
    const isSilent = now - Math.max(oldest, this.#answeredAt) >= 0.9 * silentMs
    const isDead = isSilent || this.#answeredTo - oldest >= silentMs / 2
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

  async #ask(command: Command): Promise<unknown> {
    if (this.#isClosed) throw closed(this.kind)
    return this.#documentOf(nameOf(command)).ask(command)
  }

  #documentOf(name: string): Document {
    const known = this.#documents.get(name)
    if (known) return known
    if (this.#documents.size >= IDLE_MAX)
      for (const [each, document] of this.#documents)
        if (document.isIdle) this.#documents.delete(each)
    const options = {
      store: this.#store,
      runtime: this.#runtime,
      timeoutMs: this.#timeoutMs,
      tell: (hint: BackendEvent) => this.#listeners.tell(hint),
      answeredTo: (askedAt: number) => {
        this.#answeredAt = this.#runtime.monotonicMs()
        this.#answeredTo = Math.max(this.#answeredTo, askedAt)
      },
    }
    const document = new Document(options, name)
    this.#documents.set(name, document)
    return document
  }
}
