/** Groups of Redis servers: a primary with replicas, alone or under sentinels, and a cluster. */

import { setTimeout as sleep } from 'node:timers/promises'
import { Redis } from 'ioredis'
import type { FakeClock } from '../clocks/fake-clock.ts'
import { ClusterBus } from '../proxies/cluster-bus.ts'
import { TcpProxy } from '../proxies/tcp-proxy.ts'
import { type RedisOptions, RedisServer } from './redis.ts'

const SLOTS = Array.from({ length: 16_384 }, (_, slot) => String(slot))

/**
 * The port of the cluster bus is the server's own port plus 10,000. Before Redis 7.0, it cannot be
 * changed.
 */
/** By default, a replica gives up for good after a few failed elections, as on a busy machine. */
const CLUSTERED = ['--cluster-enabled', 'yes', '--cluster-replica-validity-factor', '0']

/** How long a failover may take on a busy machine. */
const FAILOVER_TIMEOUT_MS = 30_000

/** A server with a fake clock must not mistake a jump for the silence of its replication link. */
function startMember(clock: FakeClock | undefined, ...args: string[]): Promise<RedisServer> {
  if (!clock) return RedisServer.start(...args)
  return RedisServer.startWith({ env: clock.env }, '--repl-timeout', '86400', ...args)
}

/** A primary and its replicas. Each replication link runs through a proxy that a test can cut. */
export class ReplicaGroup {
  readonly primary: RedisServer
  readonly replicas: readonly RedisServer[]
  readonly proxies: readonly TcpProxy[]

  private constructor(
    primary: RedisServer,
    replicas: readonly RedisServer[],
    proxies: readonly TcpProxy[],
  ) {
    this.primary = primary
    this.replicas = replicas
    this.proxies = proxies
  }

  static async start(count = 1, clock?: FakeClock): Promise<ReplicaGroup> {
    const primary = await startMember(clock, '--repl-diskless-sync-delay', '0')
    const proxies: TcpProxy[] = []
    const replicas: RedisServer[] = []
    for (let n = 0; n < count; n += 1) {
      const proxy = await TcpProxy.start(primary.port)
      proxies.push(proxy)
      replicas.push(await startMember(clock, '--replicaof', '127.0.0.1', String(proxy.port)))
    }
    const group = new ReplicaGroup(primary, replicas, proxies)
    await eventually('a primary whose replicas follow', () => group.#hasReplicated())
    return group
  }

  /** Ends all faults, and waits until the replicas have caught up. */
  async heal(): Promise<void> {
    for (const proxy of this.proxies) proxy.heal()
    for (const replica of this.replicas) replica.thaw()
    await eventually('a primary whose replicas follow', () => this.#hasReplicated())
  }

  /** Kills the primary and promotes the first replica, with whatever data it has. */
  async failOver(): Promise<RedisServer> {
    const [next] = this.replicas
    await this.primary.kill()
    await sendCommand(next!.port, 'REPLICAOF', 'NO', 'ONE')
    return next!
  }

  async end(): Promise<void> {
    await Promise.all([this.primary, ...this.replicas].map((server) => server.end()))
    await Promise.all(this.proxies.map((proxy) => proxy.end()))
  }

  async #hasReplicated(): Promise<boolean> {
    const [, , followers] = (await sendCommand(this.primary.port, 'ROLE')) as [
      string,
      number,
      unknown[],
    ]
    // WAIT counts replicas that are still loading, unless its connection has written something.
    const client = new Redis(this.primary.port)
    await client.set('followed', 'yes', 'PX', 1)
    const acknowledged = await client.wait(this.replicas.length, 1000)
    client.disconnect()
    return followers.length === this.replicas.length && acknowledged === this.replicas.length
  }
}

/** A single server that has all data, and the URL by which clients reach it. */
export interface Topology {
  readonly server: RedisServer
  readonly url: string
  end(): Promise<void>
}

/** A cluster whose only node has all slots. */
export async function startSingleNodeCluster(
  options: RedisOptions = {},
  ...args: string[]
): Promise<Topology> {
  const server = await RedisServer.startWith(
    options,
    ...CLUSTERED,
    '--cluster-announce-ip',
    '127.0.0.1',
    ...args,
  )
  await sendCommand(server.port, 'CLUSTER', 'ADDSLOTS', ...SLOTS)
  const serves = async (): Promise<boolean> =>
    String(await sendCommand(server.port, 'CLUSTER', 'INFO')).includes('cluster_state:ok')
  await eventually('cluster of one', serves)
  return { server, url: `redis+cluster://127.0.0.1:${server.port}`, end: () => server.end() }
}

/** `downMs` is the failure detection timeout. A short one causes spurious failovers under load. */
interface GroupOptions {
  readonly downMs?: number
  /** The clock of the data servers. */
  readonly clock?: FakeClock | undefined
}

interface SentinelOptions extends GroupOptions {
  readonly password?: string
}

interface ClusterOptions extends GroupOptions {
  /** Whether the cluster bus runs through proxies in this process, as `isolate` requires. */
  readonly hasBusProxies?: boolean
}

/** One primary, two replicas, three sentinels that know it as `main`. */
export class SentinelGroup {
  readonly #servers: readonly RedisServer[]
  readonly #sentinels: readonly RedisServer[]

  private constructor(servers: readonly RedisServer[], sentinels: readonly RedisServer[]) {
    this.#servers = servers
    this.#sentinels = sentinels
  }

  /** @param password - The password of the data servers. The sentinels have none. */
  static async start({ password, downMs, clock }: SentinelOptions = {}): Promise<SentinelGroup> {
    const login =
      password === undefined ? [] : ['--requirepass', password, '--masterauth', password]
    const primary = await startMember(clock, '--repl-diskless-sync-delay', '0', ...login)
    const follow = ['--replicaof', '127.0.0.1', String(primary.port)]
    const replica = (): Promise<RedisServer> => startMember(clock, ...follow, ...login)
    const replicas = [await replica(), await replica()]
    const sentinels: RedisServer[] = []
    for (let n = 0; n < 3; n += 1)
      sentinels.push(await RedisServer.sentinel('main', primary.port, password, downMs))
    const group = new SentinelGroup([primary, ...replicas], sentinels)
    await group.#waitForAgreement()
    return group
  }

  get url(): string {
    return `redis+sentinel://${this.#sentinels.map(({ port }) => `127.0.0.1:${port}`).join(',')}/main`
  }

  /** The sentinels. */
  get addresses(): readonly { readonly host: string; readonly port: number }[] {
    return this.#sentinels.map(({ port }) => ({ host: '127.0.0.1', port }))
  }

  /** The port of the primary. */
  async primaryPorts(): Promise<number[]> {
    return [await this.#primaryPort()]
  }

  async primary(): Promise<RedisServer> {
    const port = await this.#primaryPort()
    return this.#servers.find((server) => server.port === port)!
  }

  /** Kills the primary, and waits until a replica is promoted. */
  async failOver(): Promise<void> {
    const old = await this.primary()
    await old.kill()
    await eventually('another primary', async () => (await this.#primaryPort()) !== old.port)
  }

  /** The primary and its replicas. */
  get servers(): readonly RedisServer[] {
    return this.#servers
  }

  /** Runs a planned failover. Resolves when the first sentinel names the new primary. */
  async switchOver(): Promise<void> {
    const oldPort = await this.#primaryPort()
    // The sentinel refuses while no replica is ready, and while a failover is in progress.
    await eventually('another primary', async () => {
      if ((await this.#primaryPort()) !== oldPort) return true
      await sendCommand(this.#sentinels[0]!.port, 'SENTINEL', 'FAILOVER', 'main')
      return false
    })
  }

  /** Restarts each killed server without data, as a replica of the current primary. */
  async heal(): Promise<void> {
    const primary = await this.primary()
    for (const server of this.#servers.filter(({ hasExited }) => hasExited)) {
      await server.start()
      await sendCommand(server.port, 'REPLICAOF', '127.0.0.1', String(primary.port))
    }
    await this.#waitForAgreement()
  }

  async end(): Promise<void> {
    await Promise.all([...this.#sentinels, ...this.#servers].map((server) => server.end()))
  }

  /**
   * Resolves when the sentinels agree on a primary. It may be any server, because a busy machine
   * can cause a spurious failover.
   */
  async #waitForAgreement(): Promise<void> {
    const haveAgreed = async (): Promise<boolean> => {
      const port = await this.#primaryPort()
      const views = await Promise.all(
        this.#sentinels.map(({ port: sentinel }) =>
          sendCommand(sentinel, 'SENTINEL', 'MASTER', 'main'),
        ),
      )
      return views.every((view) => {
        const fields = view as string[]
        const of = (name: string): string | undefined => fields[fields.indexOf(name) + 1]
        return (
          of('num-slaves') === '2' &&
          of('num-other-sentinels') === '2' &&
          of('port') === String(port)
        )
      })
    }
    await eventually('sentinels that know each other and the replicas', haveAgreed)
  }

  async #primaryPort(): Promise<number> {
    const [, port] = (await sendCommand(
      this.#sentinels[0]!.port,
      'SENTINEL',
      'GET-MASTER-ADDR-BY-NAME',
      'main',
    )) as string[]
    return Number(port)
  }
}

/** Three primaries with a replica each. */
export class ClusterGroup {
  readonly #servers: RedisServer[]
  readonly #bus: ClusterBus | undefined

  private constructor(servers: RedisServer[], bus: ClusterBus | undefined) {
    this.#servers = servers
    this.#bus = bus
  }

  get servers(): readonly RedisServer[] {
    return this.#servers
  }

  static async start({
    downMs = 1000,
    hasBusProxies,
    clock,
  }: ClusterOptions = {}): Promise<ClusterGroup> {
    const servers: RedisServer[] = []
    for (let n = 0; n < 6; n += 1)
      servers.push(await startMember(clock, ...CLUSTERED, '--cluster-node-timeout', String(downMs)))
    const group = new ClusterGroup(servers, hasBusProxies ? new ClusterBus() : undefined)
    await group.#form()
    return group
  }

  get url(): string {
    return `redis+cluster://${this.servers.map(({ port }) => `127.0.0.1:${port}`).join(',')}`
  }

  get addresses(): readonly { readonly host: string; readonly port: number }[] {
    return this.servers.map(({ port }) => ({ host: '127.0.0.1', port }))
  }

  /**
   * Kills the primary that serves `key`, and waits until its replica is promoted.
   *
   * @param unreplicated - Runs before that, and its writes do not reach the replica.
   */
  async failOver(key: string, unreplicated?: () => Promise<void>): Promise<void> {
    const old = await this.primaryOf(key)
    if (unreplicated) {
      await stopReplication(old)
      await unreplicated()
    }
    await old.kill()
    const { port } = this.servers.find((server) => server !== old && !server.hasExited)!
    try {
      await eventually('another primary', async () => (await portOf(port, key)) !== old.port)
    } catch (cause) {
      const nodes = String(await sendCommand(port, 'CLUSTER', 'NODES'))
      throw new Error(`no replica has replaced port ${old.port}:\n${nodes}`, { cause })
    }
  }

  /**
   * Cuts the primary that serves `key` off from all other nodes for good, and waits until they have
   * replaced it. Clients still reach it. It accepts writes for `downMs`, which are lost, and then
   * replies with CLUSTERDOWN.
   */
  async isolate(key: string): Promise<void> {
    if (!this.#bus) throw new Error('start the cluster with hasBusProxies')
    const old = await this.primaryOf(key)
    await stopReplication(old)
    this.#bus.isolate(String(await sendCommand(old.port, 'CLUSTER', 'MYID')))
    for (const { port } of this.servers)
      await eventually('another primary', async () => {
        const isUp = String(await sendCommand(port, 'CLUSTER', 'INFO')).includes('cluster_state:ok')
        return port === old.port ? !isUp : isUp && (await portOf(port, key)) !== old.port
      })
  }

  /**
   * Runs a planned failover of the shard that serves `key`, and waits until all nodes know of it.
   *
   * @param options - `TAKEOVER` needs no vote, which can fail right after a slot has moved.
   */
  async switchOver(key: string, ...options: 'TAKEOVER'[]): Promise<void> {
    const old = await this.primaryOf(key)
    const [, , replicas] = (await sendCommand(old.port, 'ROLE')) as [
      string,
      number,
      [string, string][],
    ]
    await sendCommand(Number(replicas[0]![1]), 'CLUSTER', 'FAILOVER', ...options)
    for (const { port } of this.servers.filter(({ hasExited }) => !hasExited))
      await eventually('another primary', async () => (await portOf(port, key)) !== old.port)
  }

  /** Kills the primary that serves `key`, and promotes its replica at once, without an election. */
  async takeOver(key: string): Promise<void> {
    const old = await this.primaryOf(key)
    const [, , replicas] = (await sendCommand(old.port, 'ROLE')) as [string, number, string[][]]
    const successorPort = Number(replicas[0]![1])
    await old.kill()
    await sendCommand(successorPort, 'CLUSTER', 'FAILOVER', 'TAKEOVER')
    await this.#waitForOwner(key, successorPort)
  }

  /** Starts another primary, and gives it the slot of `key`, which must be empty. */
  async addShard(key: string): Promise<void> {
    const from = await this.primaryOf(key)
    const added = await RedisServer.start(...CLUSTERED)
    this.#servers.push(added)
    // An introduction to each node is faster than gossip.
    for (const { port } of this.servers.slice(0, -1))
      await sendCommand(port, 'CLUSTER', 'MEET', '127.0.0.1', String(added.port))
    await eventually('a node that serves', async () =>
      String(await sendCommand(added.port, 'CLUSTER', 'INFO')).includes('cluster_state:ok'),
    )
    const slot = String(await sendCommand(from.port, 'CLUSTER', 'KEYSLOT', key))
    const getId = async ({ port }: RedisServer): Promise<string> =>
      String(await sendCommand(port, 'CLUSTER', 'MYID'))
    await sendCommand(added.port, 'CLUSTER', 'SETSLOT', slot, 'IMPORTING', await getId(from))
    await sendCommand(added.port, 'CLUSTER', 'SETSLOT', slot, 'NODE', await getId(added))
    await this.#waitForOwner(key, added.port)
  }

  /** The ports of all primaries. */
  async primaryPorts(): Promise<number[]> {
    return (await this.#primaries()).map(({ port }) => port)
  }

  /** Restarts each killed server without data. It becomes a replica of its successor. */
  async heal(): Promise<void> {
    for (const server of this.servers.filter(({ hasExited }) => hasExited)) await server.start()
    await this.#waitUntilServing()
  }

  /**
   * Pauses the primary that serves `key`.
   *
   * @returns The subset of `keys` that other servers serve.
   */
  async freeze(key: string, keys: readonly string[]): Promise<string[]> {
    const frozen = await this.primaryOf(key)
    const ports = await Promise.all(keys.map((each) => portOf(frozen.port, each)))
    frozen.freeze()
    return keys.filter((_, index) => ports[index] !== frozen.port)
  }

  /**
   * Migrates the slot of `key` to another primary, one key at a time, while it is in use.
   *
   * @param meanwhile - Runs before the first key is moved.
   */
  async migrate(key: string, meanwhile?: (target: RedisServer) => Promise<unknown>): Promise<void> {
    const from = await this.primaryOf(key)
    const slot = String(await sendCommand(from.port, 'CLUSTER', 'KEYSLOT', key))
    const primaries = await this.#primaries()
    const to = primaries.find((server) => server !== from)!
    const [fromId, toId] = [
      await sendCommand(from.port, 'CLUSTER', 'MYID'),
      await sendCommand(to.port, 'CLUSTER', 'MYID'),
    ] as string[]
    await sendCommand(to.port, 'CLUSTER', 'SETSLOT', slot, 'IMPORTING', fromId!)
    await sendCommand(from.port, 'CLUSTER', 'SETSLOT', slot, 'MIGRATING', toId!)
    await meanwhile?.(to)
    for (;;) {
      const keys = (await sendCommand(from.port, 'CLUSTER', 'GETKEYSINSLOT', slot, '1')) as string[]
      if (keys.length === 0) break
      await sleep(50)
      await sendCommand(
        from.port,
        'MIGRATE',
        '127.0.0.1',
        String(to.port),
        '',
        '0',
        '5000',
        'KEYS',
        ...keys,
      )
    }
    for (const server of new Set([to, ...primaries]))
      await sendCommand(server.port, 'CLUSTER', 'SETSLOT', slot, 'NODE', toId!)
    // A replica that has not learned of the move would campaign with outdated slots.
    await this.#waitForOwner(key, to.port)
  }

  async end(): Promise<void> {
    await Promise.all(this.servers.map((server) => server.end()))
    this.#bus?.end()
  }

  async #waitForOwner(key: string, ownerPort: number): Promise<void> {
    for (const { port } of this.servers.filter(({ hasExited }) => !hasExited))
      await eventually('agreement on the slot', async () => (await portOf(port, key)) === ownerPort)
  }

  /** Puts a node behind its proxy, if there are any. Returns the port that other nodes must use. */
  async #announceBusPort({ port }: RedisServer): Promise<string> {
    const busPort = port + 10_000
    if (!this.#bus) return String(busPort)
    const id = String(await sendCommand(port, 'CLUSTER', 'MYID'))
    const proxyPort = String(await this.#bus.addNode(id, busPort))
    await sendCommand(port, 'CONFIG', 'SET', 'cluster-announce-bus-port', proxyPort)
    return proxyPort
  }

  async #form(): Promise<void> {
    const [first] = this.servers
    const [busPort] = await Promise.all(this.servers.map((each) => this.#announceBusPort(each)))
    for (const { port } of this.servers.slice(1))
      await sendCommand(port, 'CLUSTER', 'MEET', '127.0.0.1', String(first!.port), busPort!)
    for (const [n, { port }] of this.servers.slice(0, 3).entries()) {
      const [from, to] = [n, n + 1].map((third) => Math.floor((SLOTS.length * third) / 3))
      await sendCommand(port, 'CLUSTER', 'ADDSLOTS', ...SLOTS.slice(from, to))
    }
    await eventually('nodes that know each other', async () => {
      const views = await Promise.all(
        this.servers.map(({ port }) => sendCommand(port, 'CLUSTER', 'NODES')),
      )
      return views.every((view) => String(view).trim().split('\n').length === 6)
    })
    for (const [n, { port }] of this.servers.slice(3).entries()) {
      await sendCommand(
        port,
        'CLUSTER',
        'REPLICATE',
        String(await sendCommand(this.servers[n]!.port, 'CLUSTER', 'MYID')),
      )
    }
    await this.#waitUntilServing()
  }

  async #waitUntilServing(): Promise<void> {
    await eventually('a cluster that serves all slots, with replicas that follow', async () => {
      const infos = await Promise.all(
        this.servers.map(({ port }) => sendCommand(port, 'CLUSTER', 'INFO')),
      )
      const roles = await Promise.all(this.servers.map(({ port }) => sendCommand(port, 'ROLE')))
      const followers = (roles as unknown[][]).filter(([role]) => role === 'slave')
      return (
        infos.every((info) => String(info).includes('cluster_state:ok')) &&
        followers.length === 3 &&
        followers.every((role) => role[3] === 'connected')
      )
    })
  }

  async #primaries(): Promise<RedisServer[]> {
    const roles = await Promise.all(
      this.servers.map(async (server) => {
        const role = await sendCommand(server.port, 'ROLE').catch(() => ['dead'])
        return [server, (role as string[])[0]] as const
      }),
    )
    return roles.flatMap(([server, role]) => (role === 'master' ? [server] : []))
  }

  async primaryOf(key: string): Promise<RedisServer> {
    const port = await portOf(this.servers.find(({ hasExited }) => !hasExited)!.port, key)
    return this.servers.find((server) => server.port === port)!
  }
}

/** Disconnects the replica for good, as soon as it has all earlier writes. */
export async function stopReplication({ port }: RedisServer): Promise<void> {
  const readOffset = async (pattern: RegExp): Promise<number> =>
    Number(pattern.exec(String(await sendCommand(port, 'INFO', 'replication')))?.[1])
  const written = await readOffset(/master_repl_offset:(\d+)/)
  await eventually(
    'a replica that has caught up',
    async () => (await readOffset(/,offset=(\d+)/)) >= written,
  )
  await sendCommand(port, 'ACL', 'SETUSER', 'default', '-psync', '-sync')
  await sendCommand(port, 'CLIENT', 'KILL', 'TYPE', 'replica')
}

/** The port of the server that has the slot of `key`, according to the server at `port`. */
async function portOf(port: number, key: string): Promise<number | undefined> {
  const slot = Number(await sendCommand(port, 'CLUSTER', 'KEYSLOT', key))
  const ranges = (await sendCommand(port, 'CLUSTER', 'SLOTS')) as [
    number,
    number,
    [string, number],
  ][]
  return ranges.find(([from, to]) => from <= slot && slot <= to)?.[2][1]
}

/** Sends one command, on a connection of its own. */
export async function sendCommand(
  port: number,
  command: string,
  ...args: string[]
): Promise<unknown> {
  const client = new Redis(port, {
    maxRetriesPerRequest: 0,
    retryStrategy: () => null,
    lazyConnect: true,
  })
  client.on('error', () => {})
  try {
    return await client.call(command, ...args)
  } finally {
    client.disconnect()
  }
}

async function eventually(what: string, check: () => Promise<boolean>): Promise<void> {
  const end = performance.now() + FAILOVER_TIMEOUT_MS
  while (!(await check().catch(() => false))) {
    if (performance.now() > end)
      throw new Error(`there is no ${what} after ${FAILOVER_TIMEOUT_MS} ms`)
    await sleep(50)
  }
}
