/** The servers for `npm run compare` and their faults. All persist acknowledged writes. */
import { readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { MongoClient } from 'mongodb'
import { commandMongodb, queryMysql, queryPostgres } from '../../harness/servers/admin.ts'
import { ETCD, REDIS_SERVER } from '../../harness/servers/binaries.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import type { ServerSpec } from '../../harness/servers/database.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB,
  MONGODB_MEMBER,
  POSTGRES,
  withArgs,
  withFakeClock,
  postgresStandby,
  initiateReplicaSet,
} from '../../harness/servers/database.ts'
import { waitForLeader } from '../../harness/servers/etcd-leader.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { ReplicaGroup, sendCommand } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'

export interface Servers {
  readonly ports: readonly number[]
  /** Controls the clock that decides lease expiry. */
  readonly fakeClock?: FakeClock
  /** Whether the fake clock controls the clock of B, the waiter, because there is no server. */
  readonly isClockOfB?: boolean
  /** Kills the server and restarts it with its data. */
  restart?(): Promise<unknown>
  /**
   * Starts an empty server, which may take seconds. The returned function kills the old server and
   * returns the new ports.
   */
  replace?(): Promise<() => Promise<readonly number[]>>
  /** Deletes all lock data on every server, or in `directory` for file-based locks. */
  deleteAll?(directory: string): Promise<unknown>
  /** Cuts the replication link. */
  stopReplication?(): unknown
  /** Kills the primary, and returns the ports to use afterwards. */
  failOver?(): Promise<readonly number[]>
  end(): unknown
}

type Start = () => Promise<Servers>

/** An append-only file without fsync, which is enough to survive a process crash. */
const DURABLE = ['--appendonly', 'yes', '--appendfsync', 'no']

async function dropMongodb(port: number): Promise<void> {
  const client = new MongoClient(`mongodb://127.0.0.1:${port}/shop?directConnection=true`)
  await client.db().dropDatabase()
  await client.close()
}

function database(
  spec: ServerSpec,
  drop: (port: number) => Promise<unknown>,
  start = (own: ServerSpec) => DatabaseServer.start(own),
): Start {
  return async () => {
    const fakeClock = FakeClock.create()!
    const launch = (): Promise<DatabaseServer> => start(withFakeClock(spec, fakeClock))
    let server = await launch()
    return {
      ports: [server.port],
      fakeClock,
      restart: () => server.crash(),
      async replace() {
        const empty = await launch()
        return async () => {
          await server.kill()
          await server.end()
          server = empty
          return [server.port]
        }
      },
      deleteAll: () => drop(server.port),
      end: () => server.end(),
    }
  }
}

/** Starts a semi-synchronous pair, in which a commit waits indefinitely for the replica. */
async function mariadbPair(): Promise<Servers> {
  const numbered = (id: number): ServerSpec =>
    withArgs(MARIADB, `--server-id=${id}`, '--log-bin=log')
  const { server: primary } = await startMariadb(numbered(1))
  const proxy = await TcpProxy.start(primary.port)
  const replica = await DatabaseServer.start(numbered(2))
  const source = `MASTER_HOST='127.0.0.1', MASTER_PORT=${proxy.port}, MASTER_USER='test', MASTER_USE_GTID=no`
  await queryMysql(
    replica.port,
    'SET GLOBAL rpl_semi_sync_slave_enabled = 1',
    `CHANGE MASTER TO ${source}`,
    'START SLAVE',
  )
  await queryMysql(
    primary.port,
    'SET GLOBAL rpl_semi_sync_master_timeout = 3600000',
    "SET GLOBAL rpl_semi_sync_master_wait_point = 'AFTER_SYNC'",
    'SET GLOBAL rpl_semi_sync_master_enabled = 1',
  )
  return {
    ports: [primary.port],
    stopReplication: () => proxy.blackhole(),
    async failOver() {
      await primary.kill()
      await queryMysql(replica.port, 'STOP SLAVE', 'RESET SLAVE ALL')
      return [replica.port]
    },
    end: () => Promise.all([proxy.end(), replica.end(), primary.end()]),
  }
}

function redis(count: number): Start {
  return async () => {
    const fakeClock = FakeClock.create()!
    const first = await RedisServer.startWith({ env: fakeClock.env }, ...DURABLE)
    const others = await Promise.all(
      Array.from({ length: count - 1 }, () => RedisServer.start(...DURABLE)),
    )
    const all = [first, ...others]
    const ports = all.map(({ port }) => port)
    return {
      ports,
      fakeClock,
      restart: () => first.kill().then(() => first.start()),
      replace: async () => async () => {
        await first.kill()
        await first.start('--appendonly', 'no')
        return ports
      },
      deleteAll: () => Promise.all(ports.map((port) => sendCommand(port, 'FLUSHALL'))),
      failOver: () => first.kill().then(() => ports),
      end: () => Promise.all(all.map((server) => server.end())),
    }
  }
}

async function redisPair(): Promise<Servers> {
  const pair = await ReplicaGroup.start()
  return {
    ports: [pair.primary.port],
    stopReplication: () => pair.proxies[0]!.blackhole(),
    async failOver() {
      const next = await pair.failOver()
      // As under Sentinel, the old server comes back as the replica of the new one.
      await pair.primary.start('--replicaof', '127.0.0.1', String(next.port))
      return [next.port]
    },
    end: () => pair.end(),
  }
}

async function postgresPair(): Promise<Servers> {
  const primary = await DatabaseServer.start(POSTGRES)
  const proxy = await TcpProxy.start(primary.port)
  const standby = await DatabaseServer.start(postgresStandby(proxy.port))
  await queryPostgres(primary.port, "ALTER SYSTEM SET synchronous_standby_names = '*'")
  await queryPostgres(primary.port, 'SELECT pg_reload_conf()')
  return {
    ports: [primary.port],
    stopReplication: () => proxy.blackhole(),
    async failOver() {
      await primary.kill()
      await queryPostgres(standby.port, 'SELECT pg_promote()')
      return [standby.port]
    },
    end: () => Promise.all([proxy.end(), standby.end(), primary.end()]),
  }
}

async function mongodbTriple(): Promise<Servers> {
  const members = await Promise.all([1, 2, 3].map(() => DatabaseServer.start(MONGODB_MEMBER)))
  const ports = members.map(({ port }) => port)
  await initiateReplicaSet(...ports)
  return {
    ports,
    async failOver() {
      const { primary } = await commandMongodb(ports[0]!, { hello: 1 })
      await members.find(({ port }) => String(primary).endsWith(`:${port}`))!.kill()
      return ports
    },
    end: () => Promise.all(members.map((member) => member.end())),
  }
}

async function etcd(): Promise<Servers> {
  let cluster = await Etcd.start(3)
  const ports = cluster.members.map(({ port }) => port)
  const killLeader = async () => {
    const leader = cluster.members[await waitForLeader(cluster)]!
    await leader.kill()
    return leader
  }
  return {
    ports,
    restart: async () => (await killLeader()).launch(),
    async replace() {
      // Replace all members, because a single empty member would catch up from the others.
      const empty = await Etcd.start(3)
      return async () => {
        await cluster.end()
        cluster = empty
        return cluster.members.map(({ port }) => port)
      }
    },
    deleteAll: () => cluster.etcdctl(['del', '', '--from-key']),
    failOver: () => killLeader().then(() => ports),
    end: () => cluster.end(),
  }
}

async function files(): Promise<Servers> {
  return {
    ports: [],
    fakeClock: FakeClock.create()!,
    isClockOfB: true,
    async deleteAll(directory) {
      for (const name of readdirSync(directory)) rmSync(join(directory, name), { recursive: true })
    },
    end() {},
  }
}

/** The server executables, for reading their versions. */
export const PROGRAMS: Readonly<Partial<Record<ServerName, string>>> = {
  Redis: REDIS_SERVER,
  PostgreSQL: POSTGRES.program!,
  MariaDB: MARIADB.program!,
  MongoDB: MONGODB_MEMBER.program!,
  etcd: ETCD,
}

/** How to start each kind of server and, for some, a replicated topology for failovers. */
export const SERVERS = {
  Redis: [redis(1), redisPair],
  'three Redis servers': [redis(3)],
  PostgreSQL: [
    database(POSTGRES, (port) => queryPostgres(port, 'DROP SCHEMA IF EXISTS holdfast CASCADE')),
    postgresPair,
  ],
  MariaDB: [
    database(
      MARIADB,
      (port) => queryMysql(port, 'DROP TABLE IF EXISTS shop.holdfast'),
      async (spec) => (await startMariadb(spec)).server,
    ),
    mariadbPair,
  ],
  MongoDB: [database(MONGODB, dropMongodb), mongodbTriple],
  etcd: [etcd],
  files: [files],
} as const satisfies Readonly<Record<string, readonly [Start, failover?: Start]>>

export type ServerName = keyof typeof SERVERS
