/** The faults of one Redis server. For failovers it gets a replica. */

import { Redis } from 'ioredis'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { eventually, sleep } from '../../harness/clocks/host-clock.ts'
import type { ProxyGroup } from '../../harness/proxies/tcp-proxy.ts'
import { pick } from '../../harness/random.ts'
import { PAUSE_WRITES_ARGS } from '../../harness/servers/redis-compat.ts'
import { stopReplication } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import type { SmallDisk } from '../../harness/servers/small-disk.ts'
import { failedWith, wasLost } from '../fault-injection/fault-effects.ts'
import { loseServer } from '../fault-injection/lose-server.ts'
import { type Fault, loseData, whileHolding } from '../fault-injection/nemesis.ts'
import { createProxiedEndpoint } from '../fault-injection/proxied-endpoint.ts'
import type { Environment, Deployment } from '../fault-injection/run-test.ts'
import type { Worker, Endpoint } from '../fault-injection/worker-pool.ts'
import { WORKLOADS, exclusiveNames } from '../fault-injection/workloads.ts'
import { mountDiskFor, fillDisk } from './full-disk.ts'
import { hasPrimary } from './redis-groups.ts'
import { SERVER_CLOCK } from './server-clock.ts'
import { SERVER_FROZEN } from './server-frozen.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

class RedisDeployment implements Deployment {
  readonly #proxies: ProxyGroup[] = []
  #server: RedisServer
  #admin: Redis

  /** Controls the server's clock, if this machine supports that. */
  readonly #fakeClock: FakeClock | undefined
  /** The server's disk, if the fault needs to fill it. */
  readonly disk: SmallDisk | undefined

  private constructor(
    server: RedisServer,
    fakeClock: FakeClock | undefined,
    disk: SmallDisk | undefined,
  ) {
    this.#server = server
    this.#admin = connectAdmin(server)
    this.#fakeClock = fakeClock
    this.disk = disk
  }

  static async open(disk: SmallDisk | undefined): Promise<RedisDeployment> {
    const fakeClock = FakeClock.create()
    const setting = { env: fakeClock?.env ?? {}, ...(disk && { directory: disk.directory }) }
    return new RedisDeployment(await RedisServer.startWith(setting), fakeClock, disk)
  }

  jumpClock(ms: number): void {
    this.#fakeClock!.jump(ms)
  }

  get url(): string {
    return this.#server.url
  }

  get server(): RedisServer {
    return this.#server
  }

  get admin(): Redis {
    return this.#admin
  }

  async createEndpoint(): Promise<Endpoint> {
    const endpoint = await createProxiedEndpoint(this.url)
    this.#proxies.push(endpoint.proxy)
    return endpoint
  }

  /**
   * Starts a replica and waits for its initial sync. It shares the primary's clock, because a clock
   * that is behind would produce smaller fencing tokens.
   */
  async replica(): Promise<RedisServer> {
    const env = this.#fakeClock?.env ?? {}
    const replica = await RedisServer.startWith({ env })
    const admin = connectAdmin(replica)
    // Use a command rather than a startup option. Otherwise a restart after the promotion would
    // make this server replicate the dead primary again.
    await admin.replicaof('127.0.0.1', this.#server.port)
    await eventually(
      async () => (await admin.info('replication')).includes('master_link_status:up'),
      'a replica',
    )
    admin.disconnect()
    return replica
  }

  /** Enables the append-only file with the given fsync policy. */
  async enableAof(fsync: 'always' | 'everysec'): Promise<void> {
    await this.#admin.config(
      'SET',
      'appendfsync',
      fsync,
      'auto-aof-rewrite-percentage',
      '0',
      'appendonly',
      'yes',
    )
    await eventually(
      async () => !/aof_rewrite_\w+:1/.test(await this.#admin.info('persistence')),
      'the append-only file',
    )
  }

  /** Disables the append-only file, which leaves the existing file stale. */
  async disableAof(): Promise<void> {
    await this.#admin.config('SET', 'appendonly', 'no')
  }

  /** Whether the server accepts writes. */
  acceptsWrites(): Promise<boolean> {
    return this.#admin.set('verify', 'x'.repeat(5000)).then(
      () => true,
      () => false,
    )
  }

  /** Kills all connections of this type, except for a `MONITOR` client. */
  async endConnections(type: string): Promise<void> {
    const all = (await this.#admin.call('CLIENT', 'LIST', 'TYPE', type)) as string
    for (const [, id, flags] of all.matchAll(/^id=(\d+) .* flags=(\S+)/gm))
      if (!flags!.includes('O'))
        await this.#admin.call('CLIENT', 'KILL', 'ID', id!, 'SKIPME', 'yes')
  }

  /** Replaces the server with the replica, with whatever data it has. */
  async promote(replica: RedisServer): Promise<void> {
    const admin = connectAdmin(replica)
    await admin.replicaof('NO', 'ONE')
    this.#admin.disconnect()
    await this.#server.end()
    this.#server = replica
    this.#admin = admin
    for (const proxy of this.#proxies) proxy.redirect([replica.port])
  }

  async recover(): Promise<void> {
    this.disk?.free()
    this.#server.thaw()
    if (this.#server.hasExited) await this.#server.start()
    const isResponsive = (): Promise<boolean> =>
      this.#admin.ping().then(
        () => true,
        () => false,
      )
    await eventually(isResponsive, 'a reply from the server')
  }

  async end(): Promise<void> {
    this.#admin.disconnect()
    await this.#server.end()
    this.#fakeClock?.end()
    this.disk?.end()
  }
}

function connectAdmin({ port }: RedisServer): Redis {
  const admin = new Redis(port, { maxRetriesPerRequest: null })
  admin.on('error', () => {})
  return admin
}

const DURABILITY = 'acknowledged writes are durable'

const faults: readonly Fault<RedisDeployment>[] = [
  SERVER_FROZEN,
  ...SERVER_CLOCK,
  {
    name: 'writes-paused',
    description: 'the server blocks writes for longer than a lease',
    inject: async ({ pool, random, deployment }) => {
      const ms = Math.round(pool.ttlMs * (0.5 + random()))
      pool.recordFault(`pause writes for ${ms} ms`)
      await deployment.admin.call('CLIENT', 'PAUSE', String(ms), ...PAUSE_WRITES_ARGS)
      await sleep(ms)
    },
  },
  {
    name: 'scripts-flushed',
    description: 'the script cache is flushed',
    inject: async ({ pool, deployment }) => {
      pool.recordFault('flush the scripts')
      await deployment.admin.script('FLUSH')
    },
  },
  {
    name: 'connections-ended',
    description: 'the server closes all connections, or only the pub/sub connections',
    inject: async ({ pool, random, deployment }) => {
      const type = pick(random, ['normal', 'pubsub'])
      pool.recordFault(`close connections: ${type}`)
      await deployment.endConnections(type)
    },
  },
  {
    name: 'memory-full',
    description: 'the server is out of memory, and eviction is disabled',
    inject: async ({ pool, deployment }) => {
      pool.recordFault('memory full')
      await deployment.admin.config('SET', 'maxmemory', '1')
      await sleep(pool.ttlMs)
      pool.recordFault('memory free')
      await deployment.admin.config('SET', 'maxmemory', '0')
    },
  },
  {
    name: 'restarted',
    description:
      'the server is killed while a lock is held, and restarts from disk with all acknowledged writes',
    inject: async (context) => {
      const { pool, deployment } = context
      await deployment.enableAof('always')
      await whileHolding(context, async () => {
        pool.recordFault('restart from the disk')
        await deployment.server.kill()
        await deployment.server.start('--appendonly', 'yes', '--appendfsync', 'always')
        await deployment.recover()
      })
      await deployment.disableAof()
    },
  },
  {
    name: 'disk-full',
    description: 'the disk of the append-only file is full for longer than a lease',
    requires: 'small disk',
    inject: async (context) => {
      const { deployment } = context
      await deployment.enableAof('everysec')
      // Redis detects a full disk only when the last page fills up, and rechecks once a second.
      await fillDisk(context, (hasSpace) =>
        eventually(
          async () => (await deployment.acceptsWrites()) === hasSpace,
          'a server that has noticed',
        ),
      )
      await deployment.disableAof()
    },
    hasEffect: failedWith('UNAVAILABLE'),
  },
  {
    name: 'demoted',
    description:
      'the server is made a replica of an unreachable primary for longer than a lease, and rejects all writes',
    inject: async ({ pool, random, deployment }) => {
      pool.recordFault('demote the server')
      await deployment.admin.replicaof('127.0.0.1', 1)
      await sleep(pool.ttlMs * (0.5 + random()))
      pool.recordFault('promote the server')
      await deployment.admin.replicaof('NO', 'ONE')
    },
  },
  {
    name: 'evicted',
    description: 'the server evicts keys, including lock keys, while a lock is held',
    breaks: DURABILITY,
    inject: (context) =>
      loseData(context, 'evict', async () => {
        const { admin } = context.deployment
        // One pipeline hides the policy from the workers, which would refuse the server.
        await admin
          .pipeline()
          .config('SET', 'maxmemory-eviction-tenacity', '100')
          .config('SET', 'maxmemory-policy', 'allkeys-lru', 'maxmemory', '1')
          // Redis evicts keys when it gets a write.
          .set('verify', 'a stranger')
          .config('SET', 'maxmemory-policy', 'noeviction', 'maxmemory', '0')
          .exec()
      }),
  },
  {
    name: 'restarted-empty',
    description:
      'the server is killed, and restarts without its data, while a lock is held and has waiters',
    breaks: DURABILITY,
    inject: async (context) => {
      const { pool, deployment, random } = context
      const { server } = deployment
      const [worker] = pool.pickWorkers(random, 1) as [Worker]
      let blocked: Promise<void> | undefined
      const replacement = {
        async kill() {
          // The holder is the last to notice.
          blocked = pool.block(worker, pool.ttlMs)
          await server.kill()
        },
        replace: () => server.start(),
        isPrimary: () => hasPrimary([server]),
      }
      await loseServer(context, 'restart', replacement, { worker })
      await blocked
    },
    hasEffect: wasLost,
  },
  {
    name: 'flushed',
    description: 'all keys are deleted while a lock is held',
    breaks: DURABILITY,
    inject: (context) => loseData(context, 'flush', () => context.deployment.admin.flushall()),
  },
  {
    name: 'keys-deleted',
    description: 'the keys of a lock are deleted by another client while a lock is held',
    breaks: DURABILITY,
    inject: (context) =>
      loseData(context, 'delete keys', async () => {
        const heads = exclusiveNames(context.pool.prefix).map((name) => `holdfast:{lock:${name}}`)
        await context.deployment.admin.del(
          ...heads.flatMap((head) => [
            head,
            `${head}:order`,
            `${head}:tombstones`,
            `${head}:requests`,
          ]),
        )
      }),
  },
  {
    name: 'failover',
    description: 'a replica that lacks the latest grants is promoted',
    breaks: DURABILITY,
    inject: async (context) => {
      const { deployment } = context
      const replica = await deployment.replica()
      await stopReplication(deployment.server)
      await loseServer(context, 'failover', {
        kill: () => deployment.server.kill(),
        replace: () => deployment.promote(replica),
        isPrimary: () => hasPrimary([replica]),
      })
    },
    hasEffect: wasLost,
  },
]

export const redis: Environment<RedisDeployment> = {
  name: 'redis',
  ttlMs: 1000,
  workloads: WORKLOADS,
  prerequisites: new Set(['proxy']),
  faults: [...SLOW_CLOCKS, ...faults],
  open: (fault) => RedisDeployment.open(mountDiskFor(fault)),
}
