/**
 * Finds the primary through Redis Sentinel, and closes the connections to it when it is replaced.
 *
 * In a planned failover, the old primary accepts writes for about ten more seconds. Its connections
 * report no error in that time, so only the sentinels reveal that they lead to the wrong server.
 *
 * A client library only supplies plain connections, one socket each. Its own Sentinel mode may
 * resend a command on a new socket, where WAIT would not cover the script that preceded it.
 * `docs/architecture.md` has the other reasons.
 */

import {
  type ConnectionFactory,
  ConnectionManager,
} from '../../../backend-kit/connection/connection-manager.ts'
import type { Address } from '../../../backend-kit/url/parse-url.ts'
import { BackendError } from '../../../errors/errors.ts'
import { type Clocks, realRuntime, type Runtime } from '../../../runtime/runtime.ts'
import type {
  RedisConnectionFactory,
  Connection,
  ConnectionEvents,
  SentinelOptions,
} from '../drivers/connection.ts'
import { describeSilentPrimary, toRedisBackendError } from '../errors.ts'

/**
 * How often each sentinel is asked for the primary's address. A failover event triggers an
 * immediate query, so this interval bounds the delay only if the event is missed.
 */
const POLL_INTERVAL_MS = 1000
/** After this time without a reply, the connections to a sentinel are replaced. */
const QUERY_TIMEOUT_MS = 3000
/** The backoff before a new connection repeats a query that no sentinel has answered. */
const QUERY_BACKOFF_MS = 100
/**
 * How long a new connection waits for the remaining sentinels, once a majority of them has reported
 * the primary's address.
 */
const SLOW_SENTINEL_WAIT_MS = 500
/**
 * The age at which a sentinel's last report of the primary is ignored, if a majority of sentinels
 * has fresher reports. Reports must expire because the highest epoch wins, and epochs restart at 0
 * when an operator recreates the sentinels. Without such a majority, old reports still count, so
 * that a stale sentinel cannot lead clients back to the old primary.
 */
const REPORT_TTL_MS = 30_000
/**
 * The Sentinel pub/sub channels that announce a failover. The leading sentinel already reports the
 * new primary at `+promoted-slave`. It publishes `+switch-master` only after it has reconfigured
 * the other replicas, at least a second later.
 */
const FAILOVER_CHANNELS = ['+promoted-slave', '+switch-master']

/** What one sentinel has reported about the primary. */
interface PrimaryReport {
  readonly address: Address
  /** Sentinel's `config-epoch`, which increases with each failover. */
  readonly epoch: number
  /** Whether the sentinel is connected to the server that it names. */
  readonly isReachable: boolean
  /**
   * Whether the reported primary has been unreachable for `down-after-milliseconds`, and no
   * failover is in progress.
   */
  readonly isDown: boolean
  /** Whether this sentinel leads a failover, and may have promoted a replica without announcing it. */
  readonly isBeingReplaced: boolean
  /** The servers that a failover could promote. Undefined if this user may not list them. */
  readonly replicas: readonly Address[] | undefined
  readonly receivedAt: number
}

interface TrackedConnection {
  readonly events: ConnectionEvents
  /** The address of the primary that this connection leads to. Undefined until it is chosen. */
  address?: Address
  /** The same address after `mapAddress`, for messages. */
  dialledAddress?: string
}

/** Opens connections to the current primary. Each one is reported as lost after a failover. */
export class SentinelClient implements RedisConnectionFactory {
  readonly isCluster = false
  readonly #options: SentinelOptions
  readonly #runtime: Runtime
  readonly #monitors: readonly SentinelMonitor[]
  /**
   * The connections to the primary that are open or opening. The sentinels are monitored only while
   * this set is not empty.
   */
  readonly #connections = new Set<TrackedConnection>()

  constructor(options: SentinelOptions, runtime: Runtime = realRuntime) {
    this.#runtime = runtime
    this.#options = options
    this.#monitors = options.sentinels.map(
      (address) =>
        new SentinelMonitor(options, address, runtime, () => this.#closeStaleConnections()),
    )
  }

  async open(events: ConnectionEvents, closing: AbortSignal): Promise<Connection> {
    closing.throwIfAborted()
    const tracked: TrackedConnection = { events }
    this.#connections.add(tracked)
    closing.addEventListener('abort', () => {
      this.#connections.delete(tracked)
      if (this.#connections.size === 0) for (const monitor of this.#monitors) monitor.stop()
    })
    await this.#querySentinelsUntilConnected(events, closing)
    closing.throwIfAborted()
    const primary = this.#choosePrimary()
    if (!primary)
      throw new BackendError(
        'UNAVAILABLE',
        `redis: no sentinel names the primary ${this.#options.name}`,
      )
    const target = this.#options.mapAddress?.(primary) ?? primary
    tracked.address = primary
    tracked.dialledAddress = formatAddress(target)
    // A lost machine does not refuse the connection, so a failover must also end the attempt.
    for (const monitor of this.#monitors) monitor.start()
    const connection = await this.#options.createPrimaryClient(target).open(events, closing)
    closing.throwIfAborted()
    return connection
  }

  /**
   * Replaces the connections to the sentinels. A firewall that has dropped the connection to the
   * primary may have dropped these too, and the next set-up would wait for their timeout.
   */
  reconnect(): void {
    for (const monitor of this.#monitors) {
      monitor.stop()
      monitor.start()
    }
  }

  /** Names the primary for a timeout. Returns `undefined` while the sentinels have named none. */
  describeSilence(): string | undefined {
    const address = [...this.#connections].find((each) => each.dialledAddress)?.dialledAddress
    return address && describeSilentPrimary(address)
  }

  /**
   * Checks that no replica has been promoted, although the sentinels still name the old primary.
   *
   * @throws BackendError `UNAVAILABLE` during a failover, until the new primary is announced.
   */
  async assertNoFailover(): Promise<void> {
    if (this.#connections.size === 0) return
    const startedAt = this.#runtime.monotonicMs()
    const responsive = this.#monitors.filter(({ isResponsive }) => isResponsive)
    // Only the leading sentinel knows, so a majority is not enough.
    await this.#waitBriefly(responsive.map((monitor) => monitor.query()))
    if (responsive.some(({ report }) => report?.isBeingReplaced && report.receivedAt >= startedAt))
      throw new BackendError(
        'UNAVAILABLE',
        `redis: the primary ${this.#options.name} is being replaced`,
      )
  }

  get #majoritySize(): number {
    return Math.floor(this.#monitors.length / 2) + 1
  }

  /**
   * Repeats a failed query while a connection to a sentinel is still being set up. Giving up would
   * abort that set-up, so one that takes longer than `QUERY_TIMEOUT_MS` could never finish.
   */
  async #querySentinelsUntilConnected(
    events: ConnectionEvents,
    closing: AbortSignal,
  ): Promise<void> {
    for (;;) {
      try {
        return await this.#querySentinels()
      } catch (error) {
        if (!this.#monitors.some(({ isConnecting }) => isConnecting)) throw error
        events.slow?.(toRedisBackendError(error))
      }
      await new Promise<void>((resolve) => this.#runtime.after(QUERY_BACKOFF_MS, resolve))
      closing.throwIfAborted()
    }
  }

  /** Refreshes the reports. Rejects if no sentinel names a primary. */
  async #querySentinels(): Promise<void> {
    const queries = this.#monitors.map((monitor) => monitor.query())
    const responsive = queries.filter((_, index) => this.#monitors[index]?.isResponsive)
    // If all sentinels have timed out, the cause was probably on the client's side.
    const expected = responsive.length > 0 ? responsive : queries
    try {
      await Promise.any(queries)
    } catch (error) {
      throw discoveryError(this.#options, (error as AggregateError).errors as BackendError[])
    }
    // Wait for a majority of the sentinels. The first to reply may still report the old primary,
    // whereas a majority includes one that knows of the last failover.
    await Promise.race([
      waitForFulfilledCount(queries, this.#majoritySize),
      Promise.allSettled(expected),
    ])
    await this.#waitBriefly(expected)
  }

  /** Waits until the queries have settled, but not for a slow sentinel. Never rejects. */
  #waitBriefly(queries: readonly Promise<void>[]): Promise<void> {
    return new Promise((resolve) => {
      const timer = this.#runtime.after(SLOW_SENTINEL_WAIT_MS, resolve)
      void Promise.allSettled(queries).then(() => {
        timer.cancel()
        resolve()
      })
    })
  }

  /**
   * Chooses the primary from the sentinels' reports. The highest `config-epoch` wins, as it does
   * among the sentinels. Reports with equal epochs differ only if a sentinel is misconfigured. In
   * that case the most reported address wins, and reachability breaks a tie.
   */
  #choosePrimary(): Address | undefined {
    const all = this.#monitors.flatMap(({ report }) => report ?? [])
    const recent = all.filter(
      ({ receivedAt }) => receivedAt > this.#runtime.monotonicMs() - REPORT_TTL_MS,
    )
    const confirmed = recent.filter(({ isDown }) => !isDown)
    // Ignore sentinel reports that are outdated or name a server that is down, but only if the
    // remaining reports come from a majority of the sentinels.
    const candidates = [confirmed, recent].find(({ length }) => length >= this.#majoritySize) ?? all
    const reports = candidates.filter(
      (report) => !this.#isFromEarlierDeployment(report, candidates),
    )
    const countVotes = ({ address }: PrimaryReport): number =>
      reports.filter((other) => isSameAddress(other.address, address)).length
    const [best] = reports.toSorted(
      (a, b) =>
        b.epoch - a.epoch ||
        countVotes(b) - countVotes(a) ||
        Number(b.isReachable) - Number(a.isReachable),
    )
    return best?.address
  }

  /**
   * Whether a sentinel's report is left over from an earlier deployment. That is assumed if a
   * majority of sentinels agrees on another primary and does not list the reported server as its
   * replica, so that no failover can have promoted that server.
   */
  #isFromEarlierDeployment({ address }: PrimaryReport, reports: readonly PrimaryReport[]): boolean {
    const others = reports.filter((report) => !isSameAddress(report.address, address))
    const majority = [
      ...Map.groupBy(others, (report) => formatAddress(report.address)).values(),
    ].find(({ length }) => length >= this.#majoritySize)
    return (
      majority?.every(({ replicas }) =>
        replicas?.every((replica) => !isSameAddress(replica, address)),
      ) ?? false
    )
  }

  #closeStaleConnections(): void {
    const primary = this.#choosePrimary()
    if (!primary) return
    for (const { events, address } of this.#connections) {
      if (!address || isSameAddress(address, primary)) continue
      const message =
        `redis: the primary ${this.#options.name} has moved from ${formatAddress(address)} ` +
        `to ${formatAddress(primary)}`
      events.lost(new BackendError('UNAVAILABLE', message))
    }
  }
}

/** Keeps the report of one sentinel up to date. Its sockets and timers keep no process alive. */
class SentinelMonitor {
  /** The last reply. Undefined if the sentinel has never replied, or does not know the primary. */
  report: PrimaryReport | undefined
  /** Whether the sentinel answers queries. False from a query timeout until its next reply. */
  isResponsive = true
  readonly #runtime: Runtime
  readonly #primaryName: string
  readonly #address: Address
  readonly #onReport: () => void
  readonly #queryConnection: ConnectionManager<Connection>
  /**
   * The connection that receives failover events. It is separate from the query connection, because
   * a subscribed RESP2 connection accepts no queries.
   */
  readonly #subscriberConnection: ConnectionManager<Connection>
  #pollAbortController: AbortController | undefined

  constructor(options: SentinelOptions, address: Address, runtime: Runtime, onReport: () => void) {
    this.#runtime = runtime
    this.#primaryName = options.name
    this.#address = address
    this.#onReport = onReport
    // If this query fails, the next poll repeats it.
    const refresh = (): void => void this.query().catch(() => {})
    const open: ConnectionFactory<Connection> = (lost, closing, _slow, lookups) =>
      options.createSentinelClient(address).open({ message: refresh, lost, lookups }, closing)
    this.#queryConnection = new ConnectionManager(runtime, open)
    this.#subscriberConnection = new ConnectionManager(runtime, async (lost, closing, ...rest) => {
      const connection = await open(lost, closing, ...rest)
      // Ignore a failed subscription, as when the Redis user lacks permission. Polling the sentinel
      // still detects a failover.
      await Promise.allSettled(FAILOVER_CHANNELS.map((channel) => connection.subscribe(channel)))
      closing.throwIfAborted()
      // Query the sentinel now, in case a failover happened before the subscription was active.
      refresh()
      return connection
    })
  }

  /** Whether the query connection is being set up. */
  get isConnecting(): boolean {
    return this.#queryConnection.isConnecting
  }

  /** Starts to poll and to listen for failovers. Idempotent. */
  start(): void {
    if (this.#pollAbortController) return
    this.#pollAbortController = new AbortController()
    void this.#poll(this.#pollAbortController.signal)
  }

  /** Stops polling and closes both connections. The last report is kept. */
  stop(): void {
    this.#pollAbortController?.abort()
    this.#pollAbortController = undefined
    const error = new BackendError('UNAVAILABLE', 'redis: the connection was closed')
    this.#queryConnection.disconnect(error)
    this.#subscriberConnection.disconnect(error)
  }

  /** Updates `report`. Rejects with a `BackendError` if the sentinel names no primary. */
  async query(): Promise<void> {
    const timeout = this.#runtime.after(QUERY_TIMEOUT_MS, () => {
      this.isResponsive = false
      const error = this.#queryConnection.explainSilence(
        new BackendError('UNAVAILABLE', `redis: no reply within ${QUERY_TIMEOUT_MS} ms`),
      )
      this.#queryConnection.reset(error)
      this.#subscriberConnection.reset(error)
    })
    try {
      this.report = await this.#queryConnection.use((connection) =>
        readReport(connection, this.#primaryName, this.#runtime),
      )
      this.isResponsive = true
      this.#onReport()
      if (!this.report)
        throw new BackendError('INVALID_CONFIG', 'redis: it monitors no primary with this name')
    } catch (cause) {
      const { code, message } = toRedisBackendError(cause)
      throw new BackendError(
        code,
        `sentinel ${formatAddress(this.#address)}: ${message.replace(/^redis: /, '')}`,
        { cause },
      )
    } finally {
      timeout.cancel()
    }
  }

  async #poll(stopped: AbortSignal): Promise<void> {
    try {
      await this.query()
      if (!stopped.aborted) this.#subscriberConnection.getOrConnect().catch(() => {})
    } catch {
      // The next poll retries the query and the subscription. The other sentinels still report.
    }
    this.#runtime.after(POLL_INTERVAL_MS, () => {
      if (!stopped.aborted) void this.#poll(stopped)
    })
  }
}

/**
 * Asks a sentinel for the primary's address, epoch, state and replicas.
 *
 * During a failover, SENTINEL MASTER returns the new epoch with the old address, which would make
 * the old primary look current. The address therefore comes from GET-MASTER-ADDR-BY-NAME. That
 * command is sent last, so that the address is never older than the epoch.
 */
async function readReport(
  connection: Connection,
  name: string,
  clocks: Clocks,
): Promise<PrimaryReport | undefined> {
  const [replicas, state, address] = await Promise.allSettled([
    connection.sendToPrimaries('SENTINEL', 'REPLICAS', name),
    connection.sendToPrimaries('SENTINEL', 'MASTER', name),
    connection.sendToPrimaries('SENTINEL', 'GET-MASTER-ADDR-BY-NAME', name),
  ])
  if (address.status === 'rejected') throw address.reason
  const [reply] = address.value as [[host: string, port: string] | null]
  if (!reply) return undefined
  if (state.status === 'rejected') throw state.reason
  const [fields] = state.value as [string[]]
  const field = (key: string): string => getField(fields, key)
  const primary = { host: reply[0], port: Number(reply[1]) }
  const isFailingOver = /failover_in_progress/.test(field('flags'))
  return {
    address: primary,
    epoch: Number(field('config-epoch')),
    isReachable: !/disconnected|s_down/.test(field('flags')),
    // During a failover, `s_down` still describes the old primary, so it must not mark the newly
    // reported address as down.
    isDown: /s_down/.test(field('flags')) && !isFailingOver,
    isBeingReplaced: isFailingOver && isSameAddress(primary, parseAddress(fields)),
    replicas:
      replicas.status === 'fulfilled'
        ? (replicas.value[0] as string[][]).map(parseAddress)
        : undefined,
    receivedAt: clocks.monotonicMs(),
  }
}

/**
 * Returns the value of `key` in a Sentinel reply, or an empty string if it is absent.
 *
 * @param fields - The reply: a flat list of alternating keys and values.
 */
function getField(fields: readonly string[], key: string): string {
  return fields.find((_, index) => index % 2 === 1 && fields[index - 1] === key) ?? ''
}

function parseAddress(fields: readonly string[]): Address {
  return { host: getField(fields, 'ip'), port: Number(getField(fields, 'port')) }
}

/**
 * Combines the errors of all sentinels when none has named the primary. The result is transient if
 * any sentinel was unavailable, because that sentinel may know the primary.
 */
function discoveryError(
  { name, hasSentinelPassword }: SentinelOptions,
  errors: readonly BackendError[],
): BackendError {
  const cause = errors.find(({ code }) => code === 'UNAVAILABLE') ?? errors[0]
  const reasons = errors.map(({ message }) => message).join('; ')
  const loginAdvice = hasSentinelPassword
    ? "correct sentinelPassword or sentinelUsername in the URL, or that user's ACL on the sentinels"
    : 'the sentinels need their own credentials, even if the primary has the same: set ?sentinelPassword=PASSWORD in the URL, and sentinelUsername for an ACL user'
  const advice =
    cause?.code === 'PERMISSION_DENIED' ? loginAdvice : 'check its name and the sentinels'
  const message = `redis: cannot find the primary ${name}; ${advice} (${reasons})`
  return new BackendError(cause?.code ?? 'INVALID_CONFIG', message, { cause })
}

/** Resolves when `count` of the promises are fulfilled. It stays pending if too many reject. */
function waitForFulfilledCount(promises: readonly Promise<void>[], count: number): Promise<void> {
  let remaining = count
  return new Promise((resolve) => {
    const countDown = (): void => {
      remaining -= 1
      if (remaining === 0) resolve()
    }
    // Rejections are ignored here, because the caller also awaits these promises.
    for (const promise of promises) promise.then(countDown, () => {})
  })
}

function isSameAddress(a: Address, b: Address): boolean {
  return a.host === b.host && a.port === b.port
}

function formatAddress({ host, port }: Address): string {
  return `${host}:${port}`
}
