/**
 * Receives events from the server. Each backend has one pub/sub connection, with a channel of its
 * own for its requests, and the common channel of announcements if it has watchers.
 */

import type { ConnectionManager } from '../../../backend-kit/connection/connection-manager.ts'
import { closedError } from '../../../backend-kit/errors.ts'
import { Listeners } from '../../../backend-kit/listeners.ts'
import { Watchers } from '../../../backend-kit/watchers.ts'
import {
  type BackendEvent,
  type Command,
  LOCK_DELAY_MS,
  type NewServerEvent,
  type RequestRef,
} from '../../../contract.ts'
import { BackendError } from '../../../errors/errors.ts'
import type { Runtime, Timer } from '../../../runtime/runtime.ts'
import { ExpiringSet } from '../../../util/expiring-set.ts'
import type { Connection } from '../drivers/connection.ts'
import type { KeyBuilder } from './keys.ts'

/**
 * How long to wait for the pub/sub event of a grant that a waiter has discovered by polling. If no
 * event arrives in this time, the pub/sub connection is presumed dead and is replaced.
 */
const EVENT_TIMEOUT_MS = 1000
/** The backoff after a failed subscription. It doubles with each failure in a row. */
const RESUBSCRIBE_BACKOFF_MS = 1000
/**
 * The limit of that backoff, and the backoff after a failed subscription to announcements. It is
 * long, because a proxy without pub/sub closes the connection on each attempt.
 */
const MAX_BACKOFF_MS = 30_000

export class Notifications {
  /** The channel for events about our requests. Each `acquire` passes it to the server. */
  readonly inboxChannel: string
  readonly #keyBuilder: KeyBuilder
  readonly #runtime: Runtime
  readonly #pubSubConnection: ConnectionManager<Connection>
  readonly #listeners = new Listeners()
  /** The owner token of each waiting request, and the time of its last `waiting` reply. */
  readonly #waitingReplyTimeByOwner = new Map<string, number>()
  /** Set while the subscription is active or in flight, and during the backoff after a failure. */
  #subscription: Promise<void> | undefined
  /** The number of subscriptions that have failed in a row. */
  #failureCount = 0
  readonly #watchers = new Watchers()
  /**
   * When to subscribe to announcements next. `Infinity` while that is in flight or has succeeded.
   * Replaced after a lost command connection, so that an interrupted attempt causes no backoff.
   */
  #announcements = { subscribeAt: -Infinity }
  /** The cluster nodes that are down. Each failed attempt to reach one reports it again. */
  readonly #lostNodes: ExpiringSet
  #lastEventAt = -Infinity
  /** Runs while a waiter's grant event has not arrived. See `untrackAndCheckSubscription`. */
  #missedEventTimer: Timer | undefined

  /**
   * @param open - Creates the pub/sub connection. It must call `onMessage` for each message, and
   *   `onClose` whenever the connection closes.
   */
  constructor(
    keyBuilder: KeyBuilder,
    runtime: Runtime,
    open: (
      onMessage: (message: string) => void,
      onClose: () => void,
    ) => ConnectionManager<Connection>,
  ) {
    this.#keyBuilder = keyBuilder
    this.#runtime = runtime
    this.#lostNodes = new ExpiringSet(runtime, LOCK_DELAY_MS)
    this.inboxChannel = keyBuilder.getInboxChannel(runtime.token())
    this.#pubSubConnection = open(
      (message) => this.#handleMessage(message),
      () => this.#handlePubSubClose(),
    )
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#listeners.add(listener)
  }

  watch(name: string, listener: () => void): () => void {
    return this.#watchers.add(name, listener)
  }

  /** Subscribes to announcements if there are watchers. The subscription ends with its connection. */
  subscribeIfWatched(): void {
    const announcements = this.#announcements
    if (this.#watchers.isEmpty || this.#runtime.monotonicMs() < announcements.subscribeAt) return
    announcements.subscribeAt = Infinity
    this.#pubSubConnection
      .use((connection) => connection.subscribe(this.#keyBuilder.announcementChannel))
      .then(
        () => this.#watchers.notifyAll(),
        () => {
          announcements.subscribeAt = this.#runtime.monotonicMs() + MAX_BACKOFF_MS
        },
      )
  }

  /**
   * Whether events are unavailable, so that waiters must poll. Typically the user lacks channel
   * permissions, or the server accepts no second connection.
   */
  get hasSubscriptionFailed(): boolean {
    return this.#failureCount > 0
  }

  /** Records that a request is waiting, and subscribes if necessary. */
  trackWaiterAndSubscribe({ ownerToken }: RequestRef): void {
    this.#waitingReplyTimeByOwner.set(ownerToken, this.#runtime.monotonicMs())
    this.subscribeToInbox()
  }

  /**
   * Subscribes if necessary. Subscribing lazily saves uncontended locks a second connection. A
   * failed subscription is retried after a backoff.
   */
  subscribeToInbox(): void {
    if (this.#subscription) return
    const subscription = this.#pubSubConnection
      .use((connection) => connection.subscribe(this.inboxChannel))
      .then(
        () => this.#handleSubscribeResult(false),
        () => {
          const backoffMs = RESUBSCRIBE_BACKOFF_MS * 2 ** this.#failureCount
          this.#runtime.after(Math.min(backoffMs, MAX_BACKOFF_MS), () => {
            if (this.#subscription === subscription) this.#subscription = undefined
          })
          this.#handleSubscribeResult(true)
        },
      )
    this.#subscription = subscription
  }

  /**
   * Records that a request holds the lock, and checks the health of the subscription.
   *
   * The server publishes an event whenever it promotes a waiter. If that event never arrives, the
   * connection is presumed dead (for example, dropped by a load balancer) and is replaced.
   */
  untrackAndCheckSubscription({ ownerToken }: RequestRef): void {
    const waitingSince = this.#waitingReplyTimeByOwner.get(ownerToken)
    this.#waitingReplyTimeByOwner.delete(ownerToken)
    // Any event since the last `waiting` reply shows that the subscription works. An event shortly
    // before it counts too: events use another connection, so they can overtake the reply.
    if (
      waitingSince === undefined ||
      this.#missedEventTimer ||
      this.#lastEventAt > waitingSince - EVENT_TIMEOUT_MS
    )
      return
    const previousEventAt = this.#lastEventAt
    const subscription = this.#subscription
    this.#missedEventTimer = this.#runtime.after(EVENT_TIMEOUT_MS, () => {
      this.#missedEventTimer = undefined
      // A later subscription cannot have missed the event.
      if (this.#lastEventAt === previousEventAt && this.#subscription === subscription)
        this.#pubSubConnection.reset(unresponsiveError())
    })
  }

  /**
   * Stops expecting an event for each request that a batch releases, or renews after a release. The
   * server publishes no event for a grant that the same batch claims.
   */
  recordBatch(commands: readonly Command[]): void {
    let hasRelease = false
    for (const command of commands) {
      if (command.op === 'release') hasRelease = true
      else if (command.op !== 'renew') continue
      if (hasRelease) this.untrackWaiter(command.ref)
    }
  }

  isWaiting({ ownerToken }: RequestRef): boolean {
    return this.#waitingReplyTimeByOwner.has(ownerToken)
  }

  untrackWaiter({ ownerToken }: RequestRef): void {
    this.#waitingReplyTimeByOwner.delete(ownerToken)
  }

  /**
   * Handles the loss of a command connection. The server may restart without its data, so `resync`
   * makes holders renew immediately.
   */
  handleCommandConnectionLoss(): void {
    this.#announcements = { subscribeAt: -Infinity }
    this.#pubSubConnection.disconnect(unresponsiveError())
    this.#listeners.emit({ type: 'resync' })
  }

  /** Does the same for one node of a cluster, once for each of its outages. */
  handleNodeLoss(address = ''): void {
    const isNewOutage = !this.#lostNodes.has(address)
    this.#lostNodes.add(address)
    if (isNewOutage) this.#listeners.emit({ type: 'resync' })
  }

  /** Reports that commands may reach another server from now on. */
  handlePossibleFailover(isPartial: boolean): void {
    this.#listeners.emit({ type: 'failover', ...(isPartial && { isPartial }) })
  }

  handleNewServer(event: Omit<NewServerEvent, 'type'>): void {
    this.#listeners.emit({ type: 'new-server', ...event })
  }

  close(): void {
    this.#missedEventTimer?.cancel()
    this.#listeners.clear()
    this.#watchers.clear()
    this.#pubSubConnection.close(closedError('redis'))
  }

  #handleSubscribeResult(hasFailed: boolean): void {
    this.#failureCount = hasFailed ? this.#failureCount + 1 : 0
    // After a repeated failure, the waiters are polling already.
    if (this.#failureCount > 1) return
    this.#listeners.emit({ type: 'resync' })
  }

  /** Makes waiters poll. Their next `waiting` reply opens a new subscription. */
  #handlePubSubClose(): void {
    this.#announcements.subscribeAt = -Infinity
    // A proxy rejects SUBSCRIBE by closing the connection, which must not end the backoff.
    if (this.hasSubscriptionFailed) return
    this.#subscription = undefined
    this.#listeners.emit({ type: 'resync' })
  }

  #handleMessage(message: string): void {
    this.#lastEventAt = this.#runtime.monotonicMs()
    // Any client can publish to this channel, so malformed messages are ignored.
    const [, subject, head = ''] = /^(\d+|announce) (.*)$/s.exec(message) ?? []
    const name = this.#keyBuilder.parseName(head)
    if (name === undefined) return
    if (subject === 'announce') this.#watchers.notify(name)
    else this.#listeners.emit({ type: 'request-changed', name, fencingToken: Number(subject) })
  }
}

function unresponsiveError(): BackendError {
  return new BackendError('UNAVAILABLE', 'redis: the pub/sub connection is unresponsive')
}
