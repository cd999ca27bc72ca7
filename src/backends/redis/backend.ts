/**
 * The Redis backend, for a single server, a primary with replicas, Sentinel or Cluster.
 *
 * The queue logic is a Lua script (`queue.lua`), called once per lock name (`batch.ts`). Events
 * arrive over a separate pub/sub connection (`notifications.ts`).
 */

import { CommandOrdering } from '../../backend-kit/command-ordering.ts'
import {
  ConnectionManager,
  FIRST_HEDGE_DELAY_MS,
} from '../../backend-kit/connection/connection-manager.ts'
import { closedError } from '../../backend-kit/errors.ts'
import { inspectMany } from '../../backend-kit/inspect-many.ts'
import { decodeCommandReply, capRetryAfterForPolling } from '../../backend-kit/reply-decoder.ts'
import { toPages } from '../../backend-kit/to-pages.ts'
import { getQueueName } from '../../command.ts'
import type {
  PartlyListedBackend,
  RequestRef,
  Command,
  ConnectionActivity,
  Diagnostic,
  HolderNeeds,
  BackendEvent,
  CommandResult,
  QueueSnapshot,
  RenewResult,
  AcquireResult,
  Op,
} from '../../contract.ts'
import { BackendError } from '../../errors/errors.ts'
import type { Log } from '../../log/log.ts'
import { realRuntime, type Runtime, type Timer } from '../../runtime/runtime.ts'
import { assertSafeServer } from './diagnostics/compatibility.ts'
import { diagnose } from './diagnostics/diagnose.ts'
import { EvictionGuard, isLockQueue } from './diagnostics/eviction.ts'
import type {
  RedisConnectionFactory,
  Connection,
  ConnectionEvents,
  ClientSettings,
} from './drivers/connection.ts'
import { addProxyAdvice, isLoginError, isReplicaError, toRedisBackendError } from './errors.ts'
import { BatchSender, createPipelineFunction, type ScriptSender } from './queue/batch.ts'
import { getHashSlot, KeyBuilder } from './queue/keys.ts'
import { Notifications } from './queue/notifications.ts'
import { type PlainKeyOverrides, PlainKeys } from './queue/plain-keys.ts'
import {
  ANNOUNCE_SCRIPT,
  NO_OP_WRITE_SCRIPT,
  SCRIPTS,
  type ScriptVariants,
} from './queue/script.ts'
import { NewServerDetector } from './topology/new-server-detector.ts'
import { reachAllShards } from './topology/reach-shards.ts'
import { ReplicaWaitSender } from './topology/replica-wait.ts'
import { SentinelClient } from './topology/sentinel.ts'
import { ServerChecks } from './topology/server-checks.ts'
import { withSlotMoveDetection } from './topology/slot-moves.ts'
import { CLUSTER_REPLICAS_UNSUPPORTED_MESSAGE, type KeySettings, toPlainKeyFormat } from './url.ts'

export interface RedisOptions {
  /**
   * The number of replicas that must acknowledge each grant and renewal, using WAIT.
   *
   * @defaultValue 0: the primary alone decides
   */
  readonly replicas?: number
  /** See `ConnectOptions.plainKeys`. */
  readonly plainKeys?: string | undefined
  /** See `ConnectOptions.allowEviction`. */
  readonly allowEviction?: boolean | undefined
  /** See `ConnectOptions.prefix`. Only plain keys depend on it. */
  readonly prefix?: string | undefined
}

/** Queue names that no lock has. There are enough to reach each shard of a large cluster. */
const PROBE_NAMES = Array.from({ length: 256 }, (_, index) => `diagnose:${index}`)
/** The most queues in a page of a listing. All of them are read within one request timeout. */
const LIST_PAGE_SIZE = 1000

/** The client's log, and the dependencies that tests can replace. */
interface RedisDependencies {
  readonly log?: Log | undefined
  readonly scripts?: ScriptVariants
  readonly runtime?: Runtime
  /** The timeout of WAIT. */
  readonly replicaTimeoutMs?: number
  readonly plainKeys?: PlainKeyOverrides
}

export class RedisBackend implements PartlyListedBackend {
  readonly listingCaveat: string | undefined
  readonly kind = 'redis'

  readonly #commandConnection: ConnectionManager<Connection>
  readonly #keyBuilder: KeyBuilder
  readonly #runtime: Runtime
  readonly #notifications: Notifications
  readonly #ordering = new CommandOrdering()
  /** Sends every command that has no entry in `#senderByOp`. */
  readonly #defaultSender: BatchSender
  /**
   * With `replicas`, acquisitions and renewals each have their own connection. An `acquire` that is
   * blocked in WAIT then cannot delay renewals, and neither can delay a release.
   */
  readonly #senderByOp: Partial<Record<Op, BatchSender>> = {}
  readonly #plainKeys: PlainKeys | undefined
  readonly #allowEviction: boolean
  readonly #eviction: EvictionGuard
  readonly #lockPrefix: string
  readonly #database: number
  readonly #checkDatabase: ClientSettings['checkDatabase']
  readonly #requiredReplicaCount: number
  readonly #replicaTimeoutMs: number
  readonly #sentinels: SentinelClient | undefined
  readonly #isCluster: boolean
  #firstReplyTimer: Timer | undefined
  /** Whether other shards of the cluster were replying at the time of the last reset. */
  #isOutagePartial = false
  readonly #replicaWaitConnections: readonly ConnectionManager<Connection>[]
  readonly #replicaWaitSenders: readonly ReplicaWaitSender[]
  /**
   * A recently used lock name. Its key routes the safety check of a new connection, so
   * that behind a sharding proxy the check depends only on a shard that is in use anyway.
   */
  #recentLockName = 'diagnose:'

  constructor(
    client: RedisConnectionFactory,
    options: RedisOptions & KeySettings & Partial<ClientSettings> = {},
    dependencies: RedisDependencies = {},
  ) {
    const { replicas = 0, keyPrefix, plainKeys, prefix = '', clientKeyPrefix } = options
    const { scripts = SCRIPTS, runtime = realRuntime, replicaTimeoutMs = 1000, log } = dependencies
    if (replicas !== 0 && client.isCluster)
      throw new BackendError('INVALID_CONFIG', CLUSTER_REPLICAS_UNSUPPORTED_MESSAGE)
    const keyBuilder = new KeyBuilder(keyPrefix)
    this.#keyBuilder = keyBuilder
    this.#runtime = runtime
    const nodeLost = (): void => this.#notifications.handlePossibleFailover(true)
    // The subscription may be on the isolated primary, which receives no more messages.
    const onPrimaryReplaced = (): void => {
      nodeLost()
      this.#notifications.handleCommandConnectionLoss()
    }
    const manageConnection = (
      message: ConnectionEvents['message'],
      onClose: () => void,
      open: RedisConnectionFactory['open'] = (events, closing) => client.open(events, closing),
    ): ConnectionManager<Connection> =>
      new ConnectionManager(
        runtime,
        async (lost, closing, slow, lookups) => {
          const connection = await open({ message, lost, slow, nodeLost, lookups }, closing)
          closing.addEventListener('abort', onClose)
          return connection
        },
        isReplicaError,
        log,
      )
    this.#notifications = new Notifications(keyBuilder, runtime, manageConnection)
    const detector = new NewServerDetector(runtime, (event, address) =>
      this.#notifications.handleNewServer({
        ...event,
        serves:
          address === undefined ? undefined : (name) => this.#getNodes(name).includes(address),
      }),
    )
    // The pub/sub connection is idle, and cannot detect that the server has vanished or was
    // replaced. So it is reset whenever a command connection closes.
    const manageCommandConnection = (): ConnectionManager<Connection> =>
      manageConnection(
        () => {},
        () => this.#handleCommandConnectionClose(),
        async (events, closing) => {
          let checks: ServerChecks | undefined
          const forgetNodes = (address?: string): void => {
            checks?.forgetAll()
            if (checks) this.#notifications.handleNodeLoss(address)
            nodeLost()
          }
          const opened = await client
            .open({ ...events, nodeLost: forgetNodes }, closing)
            .catch((error: unknown) => {
              detector.recordFailedConnection(error)
              throw error
            })
          checks = new ServerChecks(opened, runtime, keyBuilder.namespace, async (shard, info) => {
            try {
              assertSafeServer(info.text)
            } catch (error) {
              events.lost(error as BackendError)
              throw error
            }
            this.#eviction.record(shard, info)
            await detector.examine(shard, info, closing)
          })
          const connection = { ...opened, run: checks.run }
          // A check at this point could reach an unresponsive node, and stall all other slots.
          if (client.isCluster) {
            this.#firstReplyTimer ??= runtime.after(FIRST_HEDGE_DELAY_MS, () =>
              this.#reloadSlotsIfUnanswered(),
            )
            return this.#withTransientLoginErrors(
              withSlotMoveDetection(connection, runtime, { onMoved: nodeLost, onPrimaryReplaced }),
            )
          }
          await checks.checkNow(keyBuilder.getKeys(this.#recentLockName)[0])
          await options.checkInitialDatabase?.()
          return connection
        },
      )
    this.#commandConnection = manageCommandConnection()
    this.#allowEviction = options.allowEviction ?? false
    this.#eviction = new EvictionGuard(
      this.#commandConnection,
      keyBuilder.namespace,
      this.#allowEviction,
    )
    this.#requiredReplicaCount = replicas
    this.#isCluster = client.isCluster
    this.#replicaTimeoutMs = replicaTimeoutMs
    this.#sentinels = client instanceof SentinelClient ? client : undefined
    const sender: ScriptSender = {
      run: (script, keys, args) =>
        this.#commandConnection.use((connection) => connection.run(script, keys, args)),
      pipeline: createPipelineFunction(this.#commandConnection),
    }
    const createBatchSender = (transport: ScriptSender): BatchSender =>
      new BatchSender(
        transport,
        scripts,
        keyBuilder,
        this.#notifications.inboxChannel,
        runtime,
        (command, reply) => this.#decodeReplyAndTrackWaiter(command, reply),
      )
    this.#defaultSender = createBatchSender(sender)
    this.#replicaWaitConnections =
      replicas === 0 ? [] : [manageCommandConnection(), manageCommandConnection()]
    this.#replicaWaitSenders = this.#replicaWaitConnections.map(
      (server) => new ReplicaWaitSender(server, replicas, replicaTimeoutMs, runtime),
    )
    const [acquireSender, renewSender] = this.#replicaWaitSenders.map(createBatchSender)
    if (acquireSender && renewSender)
      this.#senderByOp = { acquire: acquireSender, renew: renewSender }
    this.#lockPrefix = prefix
    this.#database = options.database ?? 0
    this.#checkDatabase = options.checkDatabase
    if (plainKeys === undefined) return
    // A scan cannot tell the key of another library's lock from the application's data.
    this.listingCaveat =
      "Another library's lock is listed only while a holdfast client waits for it. To check one, use holdfast show NAME."
    this.#plainKeys = new PlainKeys(
      toPlainKeyFormat(plainKeys, prefix, clientKeyPrefix),
      {
        executeOnQueue: (commands) => this.#executeOnQueue(commands),
        run: async (command, ...call) => {
          const reply = await this.#selectSender(command).runScript(...call)
          this.#assertNoEviction(command)
          return reply
        },
      },
      dependencies.plainKeys,
    )
  }

  execute<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    const error = this.#checkDatabase?.()
    if (!error && !this.#eviction.hasRefusals) return this.#send(commands)
    // The application may call `select()`, and an operator may change the eviction policy, after the
    // first lock. The locks that are held stay valid.
    return commands.flatMap((command) => {
      if (command.op !== 'acquire') return this.#send([command])
      if (error) return Promise.reject(error)
      if (!isLockQueue(command.request.name)) return this.#send([command])
      const recheck = this.#eviction.recheck(this.#getNodes(command.request.name))
      return recheck.then(() => this.#send([command])[0]!)
    })
  }

  /**
   * Refuses a request that was sent before its server was known to evict: a waiter, or the first one
   * on a cluster node, whose check follows its script. The core cancels a request that has failed.
   */
  #assertNoEviction(command: Command): void {
    if (!this.#eviction.hasRefusals) return
    const isWaiter = command.op === 'renew' && this.#notifications.isWaiting(command.ref)
    const name = getQueueName(command)
    if ((isWaiter || command.op === 'acquire') && isLockQueue(name))
      this.#eviction.assertAllowed(this.#getNodes(name))
  }

  #send<C extends Command>(commands: readonly C[]): readonly Promise<CommandResult<C>>[] {
    const results = this.#plainKeys?.execute(commands) ?? this.#executeOnQueue(commands)
    return results as Promise<CommandResult<C>>[]
  }

  #executeOnQueue(commands: readonly Command[]): readonly Promise<unknown>[] {
    if (commands[0]) this.#recentLockName = getQueueName(commands[0])
    this.#notifications.recordBatch(commands)
    // With `replicas`, commands use different connections and could overtake each other, so
    // the client enforces their order.
    return this.#requiredReplicaCount > 0
      ? this.#ordering.execute(
          commands,
          (command) => this.#selectSender(command).send([command])[0]!,
        )
      : this.#defaultSender.send(commands)
  }

  /**
   * Selects the connection for a command. A release with `retainMs`, which keeps the lock blocked
   * for that long, waits for replicas like a renewal. If a failover lost it, the lock could expire
   * before its retention ends. So does a `durable` one. A linearizable read shares the connection of
   * `acquire`, because the default connection may still lead to a former primary.
   */
  #selectSender(command: Command): BatchSender {
    if (command.op === 'inspect' && command.linearizable)
      return this.#senderByOp.acquire ?? this.#defaultSender
    const isDurable = command.op === 'release' && (command.retainMs > 0 || command.durable === true)
    return this.#senderByOp[isDurable ? 'renew' : command.op] ?? this.#defaultSender
  }

  subscribe(listener: (event: BackendEvent) => void): () => void {
    return this.#notifications.subscribe(listener)
  }

  watch(name: string, listener: () => void): () => void {
    return this.#notifications.watch(name, listener)
  }

  announce(name: string): void {
    const [headKey] = this.#keyBuilder.getKeys(name)
    this.#commandConnection
      .use((connection) =>
        connection.run(ANNOUNCE_SCRIPT, [headKey], [this.#keyBuilder.announcementChannel]),
      )
      // Watchers also poll.
      .catch(() => {})
  }

  /** SCAN visits every key regardless of the pattern, so one scan covers all prefixes. */
  async *list(prefixes: readonly string[], maxWaiters?: number): AsyncGenerator<QueueSnapshot[]> {
    // SCAN may return a key more than once.
    const seen = new Set<string>()
    try {
      if (this.#isCluster) await this.#reachAllShards()
      const connection = await this.#commandConnection.getOrConnect()
      const pages = connection.scan(this.#keyBuilder.getScanPattern(prefixes))
      const scan = pages[Symbol.asyncIterator]()
      for (;;) {
        const { done, value: keys } = await scan.next().catch((error: unknown) => {
          throw addProxyAdvice(error, 'SCAN')
        })
        if (done) return
        const scannedNames = new Set(keys.map((key) => this.#keyBuilder.parseName(key) ?? ''))
        const names = [...scannedNames].filter(
          (name) => !seen.has(name) && prefixes.some((prefix) => name.startsWith(prefix)),
        )
        for (const pageNames of toPages(names, LIST_PAGE_SIZE)) {
          const page = await inspectMany(this, pageNames, maxWaiters)
          for (const { name } of page) seen.add(name)
          yield page
        }
      }
    } catch (error) {
      throw toRedisBackendError(error)
    }
  }

  /** The core resets a connection only for a silent command, and none may go to a lost primary. */
  async #reachAllShards(): Promise<void> {
    const { namespace } = this.#keyBuilder
    const reset = this.#runtime.after(FIRST_HEDGE_DELAY_MS, () => this.resetConnections(true))
    await this.#commandConnection
      .use((connection) => reachAllShards(connection, namespace))
      .finally(() => reset.cancel())
  }

  async diagnose(): Promise<readonly Diagnostic[]> {
    let diagnostics = await diagnose(this.#commandConnection, this, {
      replicas: this.#requiredReplicaCount,
      isCluster: this.#isCluster,
      database: this.#database,
      namespace: this.#keyBuilder.namespace,
      allowEviction: this.#allowEviction,
    })
    // A proxy may hide INFO from `diagnose`, but not from the script that checks a connection.
    if (!diagnostics.some(({ check, severity }) => check === 'eviction' && severity === 'error')) {
      const refusals = await this.#eviction.diagnose()
      if (refusals.length > 0)
        diagnostics = [...diagnostics.filter(({ check }) => check !== 'eviction'), ...refusals]
    }
    if (!this.#plainKeys) return diagnostics
    const ofKey = await this.#plainKeys.diagnose(this.#lockPrefix)
    const others = diagnostics.filter(
      (each) => each.check !== ofKey.check || each.severity !== 'ok',
    )
    return [...others, ofKey]
  }

  async checkWritable(): Promise<void> {
    const nameByShard = new Map(PROBE_NAMES.map((name) => [this.getShard(name), name]))
    const checks = [...nameByShard.values()].map((name) => {
      const [, orderKey] = this.#keyBuilder.getKeys(name)
      return this.#commandConnection.use((each) => each.run(NO_OP_WRITE_SCRIPT, [orderKey], []))
    })
    await Promise.all(checks).catch((error: unknown) => Promise.reject(toRedisBackendError(error)))
    if (this.#eviction.hasRefusals)
      await this.#eviction.recheck(PROBE_NAMES.flatMap((name) => this.#getNodes(name)))
  }

  /**
   * Waits for the replicas as long as a grant does. If they stay behind, a longer wait helps only
   * while one of them is being promoted, which the sentinels know.
   */
  async flush(): Promise<void> {
    if (this.#requiredReplicaCount > 0) {
      // WAIT covers the writes of its own connection, which has sent the plain releases.
      const args = [this.#requiredReplicaCount, this.#replicaTimeoutMs].map(String)
      await this.#commandConnection
        .use((connection) => connection.sendToPrimaries('WAIT', ...args))
        .catch((error: unknown) => Promise.reject(toRedisBackendError(error)))
    }
    await this.#sentinels?.assertNoFailover()
  }

  async close(): Promise<void> {
    this.#firstReplyTimer?.cancel()
    this.#notifications.close()
    for (const server of this.#allCommandConnections) server.close(closedError('redis'))
  }

  resetConnections(isPartial: boolean): Error {
    const topology = this.#sentinels ?? this.#commandConnection.currentConnection
    const reason = topology?.describeSilence?.() ?? 'the server did not reply'
    const error = this.#commandConnection.explainSilence(
      new BackendError('UNAVAILABLE', `redis: ${reason}`),
    )
    // A new connection also discovers a failover. The healthy shards stay in use meanwhile.
    this.#isOutagePartial = isPartial && this.#isCluster
    const all = this.#allCommandConnections
    if (all.some((each) => each.currentConnection)) this.#sentinels?.reconnect()
    // With `replicas`, an idle connection has no reply to win a race with, so the others decide.
    const busy = all.filter((each) => each.hasPendingRequest)
    const racers = busy.length > 0 ? busy : all
    const onDead = (): void => {
      for (const each of all) if (!racers.includes(each)) each.reset(error)
    }
    for (const each of racers)
      each.replaceIfDead({ error, isPartial: this.#isOutagePartial, onDead })
    return error
  }

  setHolderNeeds({ needsConnection, needsEvents }: HolderNeeds): void {
    for (const each of this.#allCommandConnections) each.isNeededByHolder = needsConnection
    if (needsEvents && this.#commandConnection.currentConnection)
      this.#notifications.subscribeToInbox()
  }

  get #allCommandConnections(): ConnectionManager<Connection>[] {
    return [this.#commandConnection, ...this.#replicaWaitConnections]
  }

  /** A client that starts during a failover gets a slot map that still names the lost primary. */
  #reloadSlotsIfUnanswered(): void {
    const { hasPendingRequest, hasRequestSucceeded } = this.#commandConnection
    if (hasPendingRequest && !hasRequestSucceeded) this.resetConnections(false)
  }

  /** Only a WAIT explains a silence that the results of the commands do not show. */
  getActivity(): ConnectionActivity {
    const [slowReply] = this.#allCommandConnections
      .flatMap((each) => each.slowReply ?? [])
      .sort((a, b) => a.ageMs - b.ageMs)
    const requests = this.#replicaWaitSenders.flatMap((sender) => sender.pendingOperation ?? [])
    if (requests.length === 0) return { silentMs: Infinity, slowReply }
    const { hasPendingRequest, silentMs } = this.#commandConnection
    if (hasPendingRequest) requests.push({ elapsedMs: silentMs, expectedMs: 0 })
    // The reply on one connection says nothing about another, so only the requests decide.
    return { silentMs: Infinity, slowReply, requests }
  }

  getShard(name: string): string | undefined {
    // The client asks for every command, and computing a hash slot takes microseconds.
    if (!this.#isCluster) return undefined
    const [shard, keyShard] = this.#getNodes(name)
    // Such a lock needs both shards, and must not be taken for a sign that either has failed.
    return keyShard === shard ? shard : `${shard} or ${keyShard}`
  }

  /** Returns the cluster nodes of a queue and of its plain key. Without one, they are the same. */
  #getNodes(name: string): readonly (string | undefined)[] {
    const connection = this.#commandConnection.currentConnection
    const node = connection?.getSlotOwner?.(getHashSlot(this.#keyBuilder.getKeys(name)[0]))
    const plainKey = this.#plainKeys?.findKey(name)
    return [node, plainKey === undefined ? node : connection?.getSlotOwner?.(getHashSlot(plainKey))]
  }

  /**
   * Makes a failed login transient once a request has succeeded, as on a single server: the password
   * may be in rotation. A cluster node logs in inside the driver, so the error is that of a command.
   */
  #withTransientLoginErrors(cluster: Connection): Connection {
    const rethrow = (cause: unknown): never => {
      if (!this.#commandConnection.hasRequestSucceeded || !isLoginError(cause)) throw cause
      const error = toRedisBackendError(cause)
      throw new BackendError('UNAVAILABLE', error.message, { cause: error })
    }
    return { ...cluster, run: (...call) => cluster.run(...call).catch(rethrow) }
  }

  #handleCommandConnectionClose(): void {
    // The next connection loads the slots anyway, and must not be blamed for this one's silence.
    this.#firstReplyTimer?.cancel()
    this.#notifications.handlePossibleFailover(this.#isCluster)
    // While one shard hangs, the connection is replaced every few seconds. A `resync` would renew
    // every lock on the healthy shards each time.
    const isRoutineReplacement = this.#isOutagePartial && this.#commandConnection.currentConnection
    if (!isRoutineReplacement) this.#notifications.handleCommandConnectionLoss()
  }

  #decodeReplyAndTrackWaiter(command: Command, reply: unknown): unknown {
    this.#assertNoEviction(command)
    const result = decodeCommandReply(command, reply)
    if (command.op === 'acquire')
      return this.#trackWaiterAndAdjustPolling(command.request, result as AcquireResult)
    if (command.op === 'renew')
      return this.#trackWaiterAndAdjustPolling(command.ref, result as RenewResult)
    if (command.op === 'inspect') this.#notifications.subscribeIfWatched()
    return result
  }

  /** Tracks which requests are waiting, and shortens their polling if pub/sub is unavailable. */
  #trackWaiterAndAdjustPolling<S extends AcquireResult>(ref: RequestRef, result: S): S {
    if (result.status === 'waiting') {
      this.#notifications.trackWaiterAndSubscribe(ref)
      // With either option, a release and a claim are separate calls, so an early claim gains nothing.
      const sendsSeparately = this.#requiredReplicaCount > 0 || this.#plainKeys !== undefined
      const waiting = sendsSeparately ? { ...result, predecessor: undefined } : result
      return this.#notifications.hasSubscriptionFailed ? capRetryAfterForPolling(waiting) : waiting
    }
    if (result.status === 'held') this.#notifications.untrackAndCheckSubscription(ref)
    else this.#notifications.untrackWaiter(ref)
    return result
  }
}
