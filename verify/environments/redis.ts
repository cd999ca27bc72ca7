/** The faults of one Redis server. For failovers it gets a replica. */
import { Redis } from 'ioredis'
import { eventually, sleep } from '../../harness/clocks/host-clock.ts'
import type { Hand, Line } from '../torture/workers.ts'
import type { Fault } from '../torture/nemesis.ts'
import { forgets, inside } from '../torture/nemesis.ts'
import { askedInVain } from '../torture/felt.ts'
import { lineTo } from '../torture/lines.ts'
import { pick } from '../../harness/random.ts'
import type { Arena, Place } from '../torture/trial.ts'
import type { ProxyGroup } from '../../harness/proxies/tcp-proxy.ts'
import { WORKLOADS, allNames, exclusiveNames } from '../torture/workloads.ts'
import { PAUSE_WRITES_ARGS } from '../../harness/servers/redis-compat.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import type { SmallDisk } from '../../harness/servers/small-disk.ts'
import { diskFor, fill } from './full-disk.ts'
import { SERVER_CLOCK } from './server-clock.ts'
import { SERVER_FROZEN } from './server-frozen.ts'
import { SLOW_CLOCKS } from './slow-clocks.ts'

class RedisPlace implements Place {
  readonly #cables: ProxyGroup[] = []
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
    this.#admin = adminOf(server)
    this.#fakeClock = fakeClock
    this.disk = disk
  }

  static async open(disk: SmallDisk | undefined): Promise<RedisPlace> {
    const fakeClock = FakeClock.create()
    const setting = { env: fakeClock?.env ?? {}, ...(disk && { directory: disk.directory }) }
    return new RedisPlace(await RedisServer.startWith(setting), fakeClock, disk)
  }

  leap(ms: number): void {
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

  async lay(): Promise<Line> {
    const line = await lineTo(this.url)
    this.#cables.push(line.wire)
    return line
  }

  /**
   * Starts a replica and waits for its initial sync. It shares the primary's clock, because a clock
   * that is behind would produce smaller fencing tokens.
   */
  async replica(): Promise<RedisServer> {
    const env = this.#fakeClock?.env ?? {}
    const replica = await RedisServer.startWith({ env })
    const admin = adminOf(replica)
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
  async persists(fsync: 'always' | 'everysec'): Promise<void> {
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
  async forgetsWritten(): Promise<void> {
    await this.#admin.config('SET', 'appendonly', 'no')
  }

  /** Whether the server accepts writes. */
  writes(): Promise<boolean> {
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

  /** Kills the server and promotes the replica, with whatever data it has. */
  async failOver(replica: RedisServer): Promise<void> {
    await this.#server.kill()
    replica.thaw()
    const admin = adminOf(replica)
    await admin.replicaof('NO', 'ONE')
    this.#admin.disconnect()
    await this.#server.end()
    this.#server = replica
    this.#admin = admin
    for (const cable of this.#cables) cable.redirect([replica.port])
  }

  async recovers(): Promise<void> {
    this.disk?.free()
    this.#server.thaw()
    if (this.#server.hasExited) await this.#server.start()
    const answers = (): Promise<boolean> =>
      this.#admin.ping().then(
        () => true,
        () => false,
      )
    await eventually(answers, 'a reply from the server')
  }

  async end(): Promise<void> {
    this.#admin.disconnect()
    await this.#server.end()
    this.#fakeClock?.end()
    this.disk?.end()
  }
}

function adminOf({ port }: RedisServer): Redis {
  const admin = new Redis(port, { maxRetriesPerRequest: null })
  admin.on('error', () => {})
  return admin
}

const LOSES = 'acknowledged writes are durable'

const faults: readonly Fault<RedisPlace>[] = [
  SERVER_FROZEN,
  ...SERVER_CLOCK,
  {
    name: 'writes-paused',
    about: 'the server blocks writes for longer than a lease',
    strike: async ({ workers, random, place }) => {
      const ms = Math.round(workers.ttlMs * (0.5 + random()))
      workers.note(`pause writes for ${ms} ms`)
      await place.admin.call('CLIENT', 'PAUSE', String(ms), ...PAUSE_WRITES_ARGS)
      await sleep(ms)
    },
  },
  {
    name: 'scripts-flushed',
    about: 'the script cache is flushed',
    strike: async ({ workers, place }) => {
      workers.note('flush the scripts')
      await place.admin.script('FLUSH')
    },
  },
  {
    name: 'connections-ended',
    about: 'the server closes all connections, or only the pub/sub connections',
    strike: async ({ workers, random, place }) => {
      const type = pick(random, ['normal', 'pubsub'])
      workers.note(`close connections: ${type}`)
      await place.endConnections(type)
    },
  },
  {
    name: 'memory-full',
    about: 'the server is out of memory, and eviction is disabled',
    strike: async ({ workers, place }) => {
      workers.note('memory full')
      await place.admin.config('SET', 'maxmemory', '1')
      await sleep(workers.ttlMs)
      workers.note('memory free')
      await place.admin.config('SET', 'maxmemory', '0')
    },
  },
  {
    name: 'restarted',
    about:
      'the server is killed while a lock is held, and restarts from disk with all acknowledged writes',
    strike: async (scene) => {
      const { workers, place } = scene
      await place.persists('always')
      await inside(scene, async () => {
        workers.note('restart from the disk')
        await place.server.kill()
        await place.server.start('--appendonly', 'yes', '--appendfsync', 'always')
        await place.recovers()
      })
      await place.forgetsWritten()
    },
  },
  {
    name: 'disk-full',
    about: 'the disk of the append-only file is full for longer than a lease',
    needs: 'small disk',
    strike: async (scene) => {
      const { place } = scene
      await place.persists('everysec')
      // Redis detects a full disk only when the last page fills up, and rechecks once a second.
      await fill(scene, (room) =>
        eventually(async () => (await place.writes()) === room, 'a server that has noticed'),
      )
      await place.forgetsWritten()
    },
    felt: askedInVain('UNAVAILABLE'),
  },
  {
    name: 'demoted',
    about:
      'the server is made a replica of an unreachable primary for longer than a lease, and rejects all writes',
    strike: async ({ workers, random, place }) => {
      workers.note('demote the server')
      await place.admin.replicaof('127.0.0.1', 1)
      await sleep(workers.ttlMs * (0.5 + random()))
      workers.note('promote the server')
      await place.admin.replicaof('NO', 'ONE')
    },
  },
  {
    name: 'evicted',
    about: 'the server evicts keys, including lock keys, while a lock is held',
    breaks: LOSES,
    strike: (scene) =>
      forgets(scene, 'evict', async () => {
        const { admin } = scene.place
        await admin.config('SET', 'maxmemory-policy', 'allkeys-lru', 'maxmemory', '1')
        // Redis evicts keys when it gets a write.
        await admin.set('verify', 'a stranger').catch(() => {})
        await admin.config('SET', 'maxmemory-policy', 'noeviction', 'maxmemory', '0')
      }),
  },
  {
    name: 'restarted-empty',
    about:
      'the server is killed, and restarts without its data, while a lock is held and has waiters',
    // Only a client whose first request arrives during the grace period may overlap.
    breaks: LOSES,
    strike: async (scene) => {
      const { workers, place, random } = scene
      const [victim] = workers.victims(random, 1) as [Hand]
      const trouble = async (): Promise<void> => {
        await sleep(workers.ttlMs / 4)
        workers.note('restart')
        // The holder is the last to notice.
        const blocked = workers.block(victim, workers.ttlMs)
        const restart = async (): Promise<void> => {
          await place.server.kill()
          await place.server.start()
          await place.recovers()
        }
        await workers.forgets(allNames(workers.prefix), restart, { closesConnections: true })
        await blocked
        await sleep(workers.ttlMs / 4)
      }
      await inside(scene, trouble, victim, 10 * workers.ttlMs)
    },
  },
  {
    name: 'flushed',
    about: 'all keys are deleted while a lock is held',
    breaks: LOSES,
    strike: (scene) => forgets(scene, 'flush', () => scene.place.admin.flushall()),
  },
  {
    name: 'keys-deleted',
    about: 'the keys of a lock are deleted by another client while a lock is held',
    breaks: LOSES,
    strike: (scene) =>
      forgets(scene, 'delete keys', async () => {
        const heads = exclusiveNames(scene.workers.prefix).map((name) => `holdfast:{lock:${name}}`)
        await scene.place.admin.del(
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
    about: 'a replica that lacks the latest grants is promoted',
    breaks: LOSES,
    strike: async (scene) => {
      const { workers, place } = scene
      const replica = await place.replica()
      replica.freeze()
      await inside(scene, async () => {
        workers.note('failover')
        await workers.forgets(allNames(workers.prefix), () => place.failOver(replica))
        await sleep(workers.ttlMs / 2)
      })
    },
  },
]

export const redis: Arena<RedisPlace> = {
  name: 'redis',
  ttlMs: 1000,
  workloads: WORKLOADS,
  has: new Set(['wire']),
  faults: [...SLOW_CLOCKS, ...faults],
  open: (fault) => RedisPlace.open(diskFor(fault)),
}
