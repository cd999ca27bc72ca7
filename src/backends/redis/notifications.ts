/**
 * Receives the messages of the server. A process has one connection for them, and one channel.
 */
import type { RequestRef, BackendEvent } from '../../contract.ts'
import { BackendError } from '../../errors.ts'
import { closed } from '../shared/errors.ts'
import type { Reconnecting } from '../shared/connection-manager.ts'
import { Listeners } from '../shared/listeners.ts'
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import type { Connection } from './connection.ts'
import type { Naming } from './keys.ts'

/** A hint that comes this much later than the answer to its owner is overdue. */
const OVERDUE_MS = 1000
/** After this time, a subscription that failed is tried again. */
const AGAIN_MS = 1000

export class Notifications {
  /** The server sends hints about an entry to the channel that its join names. */
  readonly inbox: string
  readonly #naming: Naming
  readonly #runtime: Runtime
  readonly #server: Reconnecting<Connection>
  readonly #listeners = new Listeners()
  /** The owner tokens of our entries that were waiting by the last answer, and when that answer came. */
  readonly #waiting = new Map<string, number>()
  /** Set while this connection hears about our entries, or is about to. */
  #hearing: Promise<void> | undefined
  #isDeaf = false
  /** When the last hint about an entry of ours came. */
  #heardAt = -Infinity
  /** Runs while a hint is overdue. */
  #doubt: Timer | undefined

  /** @param open makes the connection for messages. It calls `hear` for each one, and `ended` when a connection has ended */
  constructor(
    naming: Naming,
    runtime: Runtime,
    open: (hear: (text: string) => void, ended: () => void) => Reconnecting<Connection>,
  ) {
    this.#naming = naming
    this.#runtime = runtime
    this.inbox = naming.inbox(runtime.token())
    this.#server = open(
      (text) => this.#hear(text),
      () => this.#ended(),
    )
  }

  listen(hear: (hint: BackendEvent) => void): () => void {
    return this.#listeners.add(hear)
  }

  /** Whether no hints arrive: the user has no rights for channels, or the server accepts no second connection. Then waiters ask. */
  get isDeaf(): boolean {
    return this.#isDeaf
  }

  /**
   * An entry of this process has to wait, so we listen to the server's hints from now on. A free lock needs no hints, and no second
   * connection. If the subscription fails, it is tried again after a while.
   */
  waits({ ownerToken }: RequestRef): void {
    this.#waiting.set(ownerToken, this.#runtime.monotonicMs())
    if (this.#hearing) return
    const hearing = this.#server
      .use((connection) => connection.subscribe(this.inbox))
      .then(
        () => this.#begins(false),
        () => {
          this.#runtime.after(AGAIN_MS, () => {
            if (this.#hearing === hearing) this.#hearing = undefined
          })
          this.#begins(true)
        },
      )
    this.#hearing = hearing
  }

  /**
   * The owner of an entry has learned by asking that it holds. The server says so in a hint as well. If this hint does not come, our
   * connection is deaf, because a load balancer has dropped it without a word, for example. Then we use a new one.
   */
  holds({ ownerToken }: RequestRef): void {
    const since = this.#waiting.get(ownerToken)
    this.#waiting.delete(ownerToken)
    // A hint can overtake the answer that says "waiting".
    if (since === undefined || this.#doubt || this.#heardAt > since - OVERDUE_MS) return
    const before = this.#heardAt
    this.#doubt = this.#runtime.after(OVERDUE_MS, () => {
      this.#doubt = undefined
      if (this.#heardAt === before) this.renew()
    })
  }

  isOver({ ownerToken }: RequestRef): void {
    this.#waiting.delete(ownerToken)
  }

  /** The connection for commands has ended. The server may come back without its data, so holders ask at once. */
  disconnected(): void {
    this.renew()
    this.#listeners.tell({ type: 'resync' })
  }

  renew(): void {
    this.#server.renew(
      new BackendError('UNAVAILABLE', 'redis: the connection for messages was silent'),
    )
  }

  close(): void {
    this.#doubt?.cancel()
    this.#listeners.clear()
    this.#server.close(closed('redis'))
  }

  #begins(isDeaf: boolean): void {
    this.#isDeaf = isDeaf
    this.#listeners.tell({ type: 'resync' })
  }

  /** The connection has ended. Waiters are told, and their next answer opens another one. */
  #ended(): void {
    this.#hearing = undefined
    this.#listeners.tell({ type: 'resync' })
  }

  #hear(text: string): void {
    this.#heardAt = this.#runtime.monotonicMs()
    // Anybody may publish here, so any other text is ignored.
    const [, fencingToken, head = ''] = /^(\d+) (.*)$/s.exec(text) ?? []
    const name = this.#naming.nameOf(head)
    if (name !== undefined)
      this.#listeners.tell({ type: 'request-changed', name, fencingToken: Number(fencingToken) })
  }
}
