/**
 * Receives LISTEN/NOTIFY events on a per-client channel, over the command connection.
 *
 * A transaction pooler accepts LISTEN but drops most notifications, because it switches server
 * connections between transactions. Behind a pooler, the client therefore does not listen, and its
 * waiters poll. They also poll if a probe notification that the client sends to itself is lost.
 *
 * Each NOTIFY wakes every session that listens in the database, whatever its channel. A client
 * therefore stops listening once no waiter, watcher or holder needs it.
 */

import { createHash } from 'node:crypto'
import type { ConnectionManager } from '../../backend-kit/connection/connection-manager.ts'
import { Listeners } from '../../backend-kit/listeners.ts'
import { DEFAULT_SCHEMA } from '../../backend-kit/postgres-namespace.ts'
import { Watchers } from '../../backend-kit/watchers.ts'
import type { BackendEvent, RequestRef } from '../../contract.ts'
import type { Runtime, Timer } from '../../runtime/runtime.ts'
import type { Connection } from './client.ts'

/**
 * The timeout of the test NOTIFY that the client sends to itself. If it does not arrive in time,
 * notifications count as unavailable, and waiters poll.
 */
const PROBE_TIMEOUT_MS = 1000
/** A client listens until such a period has passed without a need, because another often follows. */
const IDLE_PERIOD_MS = 4000

/** Uses a hash of the schema's name, because a channel's name is limited to 63 bytes too. */
function getAnnouncementChannel(schemaName: string): string {
  if (schemaName === DEFAULT_SCHEMA) return 'holdfast_announcements'
  return `holdfast_announcements_${createHash('sha256').update(schemaName).digest('hex').slice(0, 32)}`
}

export class Notifications {
  /**
   * This client's LISTEN channel. Its name has only lowercase letters, digits and an underscore, so
   * it means the same whether or not a driver quotes it.
   */
  readonly channel: string
  /** The channel of `Backend.announce`, with the lock name as the payload. Only watchers listen. */
  readonly announcementChannel: string
  readonly #runtime: Runtime
  readonly #connections: ConnectionManager<Connection>
  readonly #listeners = new Listeners()
  /** Set while the current connection is listening or starting to listen. */
  #listenPromise: Promise<void> | undefined
  #probeTimer: Timer | undefined
  #isUnavailable = false
  readonly #watchers = new Watchers()
  /** Whether the current connection has attempted to listen for announcements. */
  #hasTriedAnnouncements = false
  /** The last connection that has sent a probe. A probe wakes all listeners too, so one is enough. */
  #probedConnection: Connection | undefined
  /** The event that makes each waiter poll, by its owner token. */
  readonly #waiters = new Map<string, BackendEvent>()
  #idleTimer: Timer | undefined
  #wasNeededInPeriod = false

  constructor(runtime: Runtime, connections: ConnectionManager<Connection>, schemaName: string) {
    this.announcementChannel = getAnnouncementChannel(schemaName)
    this.#runtime = runtime
    this.#connections = connections
    this.channel = `holdfast_${Buffer.from(runtime.token(), 'base64url').toString('hex')}`
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#listeners.add(listener)
  }

  emit(event: BackendEvent): void {
    this.#listeners.emit(event)
  }

  watch(name: string, listener: () => void): () => void {
    return this.#watchers.add(name, listener)
  }

  /** Listens for announcements if there are watchers. */
  listenIfWatched(): void {
    if (this.#watchers.isEmpty || this.#hasTriedAnnouncements) return
    this.#hasTriedAnnouncements = true
    this.#connections
      .use(async (connection) => {
        if (await isBehindPooler(connection)) return
        await this.#listen(connection, this.announcementChannel)
        this.#watchers.notifyAll()
      })
      // Watchers also poll.
      .catch(() => {})
  }

  /** Whether notifications do not arrive, so waiters must poll. */
  get isUnavailable(): boolean {
    return this.#isUnavailable
  }

  /**
   * Starts listening. Called whenever a request has to wait, because uncontended locks need no
   * notifications. A failure is ignored, since the next `waiting` result tries again.
   */
  addWaiter({ name, ownerToken }: RequestRef, fencingToken: number): void {
    this.#waiters.set(ownerToken, { type: 'request-changed', name, fencingToken })
    this.#wasNeededInPeriod = true
    this.#startListening().catch(() => {})
  }

  /** Listens for forced releases. A failure is ignored, since the next call tries again. */
  listenForHolders(): void {
    this.#wasNeededInPeriod = true
    if (this.#listenPromise) return
    // A forced release before LISTEN would be a lost wakeup.
    this.#startListening().then(
      () => this.#listeners.emit({ type: 'resync' }),
      () => {},
    )
  }

  removeWaiter({ ownerToken }: RequestRef): void {
    this.#waiters.delete(ownerToken)
  }

  handleNotification(channel: string, payload: string): void {
    if (channel === this.announcementChannel) return this.#watchers.notify(payload)
    // Ignore other channels: behind a pooler, the server connection may still be listening on
    // another client's channel.
    if (channel !== this.channel) return
    this.#probeTimer?.cancel()
    this.#probeTimer = undefined
    this.#isUnavailable = false
    if (payload === '') return this.#listeners.emit({ type: 'resync' })
    // Any database user can send notifications, so malformed payloads are ignored.
    const [, fencingToken, name] = /^(\d+) (.*)$/s.exec(payload) ?? []
    if (name !== undefined)
      this.#listeners.emit({ type: 'request-changed', name, fencingToken: Number(fencingToken) })
  }

  /**
   * Makes waiters poll after a disconnect. Their next `waiting` result restarts listening. Even
   * without a standby, the server may have crashed before it flushed a release.
   */
  handleDisconnect(): void {
    this.#handleListeningEnded()
    this.#waiters.clear()
    this.#listeners.emit({ type: 'resync' })
    this.#listeners.emit({ type: 'failover' })
  }

  close(): void {
    this.#idleTimer?.cancel()
    this.#probeTimer?.cancel()
    this.#listeners.clear()
    this.#watchers.clear()
  }

  #startListening(): Promise<void> {
    if (this.#listenPromise) return this.#listenPromise
    const listening = this.#connections.use((connection) => this.#listenAndProbe(connection))
    this.#listenPromise = listening
    listening.catch(() => {
      if (this.#listenPromise === listening) this.#listenPromise = undefined
    })
    return listening
  }

  async #listenAndProbe(connection: Connection): Promise<void> {
    if (connection === this.#probedConnection) {
      await this.#listen(connection, this.channel)
      // A grant before LISTEN would be a lost wakeup. A resync would also renew every lease.
      return this.#waiters.forEach((event) => this.#listeners.emit(event))
    }
    if (await isBehindPooler(connection)) {
      this.#isUnavailable = true
      return this.#listeners.emit({ type: 'resync' })
    }
    await this.#listen(connection, this.channel)
    this.#probeTimer ??= this.#runtime.after(PROBE_TIMEOUT_MS, () => {
      this.#isUnavailable = true
      this.#listeners.emit({ type: 'resync' })
    })
    // This empty NOTIFY tests that notifications arrive. It also makes all waiters poll, because a
    // grant before LISTEN would otherwise be a lost wakeup.
    await connection.query('SELECT pg_notify($1, $2)', [this.channel, ''])
    this.#probedConnection = connection
  }

  async #listen(connection: Connection, channel: string): Promise<void> {
    await connection.listen(channel)
    // PGlite has a single session, which it shares with the application.
    if (!connection.isInSharedTransaction) this.#unlistenWhenIdle(connection)
  }

  #unlistenWhenIdle(connection: Connection): void {
    this.#idleTimer?.cancel()
    this.#wasNeededInPeriod = this.#waiters.size > 0
    this.#idleTimer = this.#runtime.after(IDLE_PERIOD_MS, () => {
      if (this.#wasNeededInPeriod || !this.#watchers.isEmpty)
        return this.#unlistenWhenIdle(connection)
      for (const channel of [this.channel, this.announcementChannel])
        // After a failure, the session merely keeps listening.
        connection.query(`UNLISTEN ${channel}`).catch(() => {})
      this.#handleListeningEnded()
    })
  }

  #handleListeningEnded(): void {
    this.#idleTimer?.cancel()
    this.#listenPromise = undefined
    this.#hasTriedAnnouncements = false
  }
}

/**
 * Detects a connection pooler, which drops notifications: behind one, `pg_backend_pid()` differs
 * from the process ID in the connection handshake.
 */
async function isBehindPooler(connection: Connection): Promise<boolean> {
  const [row] = await connection.query('SELECT pg_backend_pid() AS pid')
  // Some drivers return the ID as a string.
  return connection.pid !== undefined && connection.pid !== Number(row!['pid'])
}
