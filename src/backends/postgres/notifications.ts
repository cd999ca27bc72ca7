/**
 * Receives the notifications of the database, on a channel of this process. It listens on the connection for commands.
 *
 * A pooler accepts LISTEN, but hardly any notification arrives, because it uses another connection for the next transaction. So a process
 * behind a pooler does not listen, and its waiters ask instead. They also ask if a notification that this process sends to itself does not
 * arrive.
 */
import type { BackendEvent } from '../../contract.ts'
import { Listeners } from '../shared/listeners.ts'
import type { Reconnecting } from '../shared/connection-manager.ts'
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import type { Connection } from './client.ts'

/** If our own notification takes longer than this, no notification will come. */
const OVERDUE_MS = 1000

export class Notifications {
  /** The channel for hints about our entries. Its name needs no quotes in SQL, because clients quote in different ways. */
  readonly inbox: string
  readonly #runtime: Runtime
  readonly #server: Reconnecting<Connection>
  readonly #listeners = new Listeners()
  /** Set while this connection listens, or begins to. */
  #listening: Promise<void> | undefined
  #test: Timer | undefined
  #isDeaf = false

  constructor(runtime: Runtime, server: Reconnecting<Connection>) {
    this.#runtime = runtime
    this.#server = server
    this.inbox = `holdfast_${Buffer.from(runtime.token(), 'base64url').toString('hex')}`
  }

  listen(hear: (hint: BackendEvent) => void): () => void {
    return this.#listeners.add(hear)
  }

  /** Whether notifications do not arrive. */
  get isDeaf(): boolean {
    return this.#isDeaf
  }

  /**
   * Listen from now on. A free lock needs no notifications, so this is called when an entry has to wait. If it fails, the next answer
   * "waiting" tries again.
   */
  waits(): void {
    this.#begin().catch(() => {})
  }

  hear(channel: string, payload: string): void {
    // A pooler may hand us a server connection on which somebody else has listened.
    if (channel !== this.inbox) return
    this.#test?.cancel()
    this.#test = undefined
    this.#isDeaf = false
    if (payload === '') return this.#listeners.tell({ type: 'resync' })
    // Every user of the database may send notifications, so any other text is ignored.
    const [, fencingToken, name] = /^(\d+) (.*)$/s.exec(payload) ?? []
    if (name !== undefined)
      this.#listeners.tell({ type: 'request-changed', name, fencingToken: Number(fencingToken) })
  }

  /** The connection has ended. Waiters are told, and their next answer begins to listen again. */
  disconnected(): void {
    this.#listening = undefined
    this.#listeners.tell({ type: 'resync' })
  }

  close(): void {
    this.#test?.cancel()
    this.#listeners.clear()
  }

  #begin(): Promise<void> {
    if (this.#listening) return this.#listening
    const listening = this.#server.use((connection) => this.#listen(connection))
    this.#listening = listening
    listening.catch(() => {
      if (this.#listening === listening) this.#listening = undefined
    })
    return listening
  }

  async #listen(connection: Connection): Promise<void> {
    const [row] = await connection.query('SELECT pg_backend_pid() AS pid')
    // The server process that answers is not the one that greeted us, so this is a pooler. Some clients return numbers as text.
    if (connection.pid !== undefined && connection.pid !== Number(row!['pid'])) {
      this.#isDeaf = true
      return this.#listeners.tell({ type: 'resync' })
    }
    await connection.listen(this.inbox)
    this.#test ??= this.#runtime.after(OVERDUE_MS, () => {
      this.#isDeaf = true
      this.#listeners.tell({ type: 'resync' })
    })
    // An empty notification also tells our waiters to ask. Their grant may have come before this process listened.
    await connection.query('SELECT pg_notify($1, $2)', [this.inbox, ''])
  }
}
