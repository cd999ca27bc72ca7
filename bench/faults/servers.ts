/** The servers for `npm run compare` and their faults. All persist acknowledged writes. */

import { readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { MongoClient } from 'mongodb'
import { FakeClock } from '../../test/harness/clocks/fake-clock.ts'
import { eventually } from '../../test/harness/clocks/host-clock.ts'
import { TcpProxy } from '../../test/harness/proxies/tcp-proxy.ts'
import { commandMongodb, queryMysql, queryPostgres } from '../../test/harness/servers/admin.ts'
import { ETCD, REDIS_SERVER } from '../../test/harness/servers/binaries.ts'
import {
  DatabaseServer,
  initiateReplicaSet,
  MARIADB,
  MONGODB,
  MONGODB_MEMBER,
  POSTGRES,
  type ServerSpec,
  withArgs,
  withFakeClock,
} from '../../test/harness/servers/database.ts'
import { waitForLeader } from '../../test/harness/servers/etcd-leader.ts'
import { Etcd } from '../../test/harness/servers/etcd.ts'
import { startMariadb } from '../../test/harness/servers/mariadb.ts'
import { sendCommand } from '../../test/harness/servers/redis-groups.ts'
import { RedisServer } from '../../test/harness/servers/redis.ts'
import { startPostgresStandby } from '../../test/harness/servers/replication.ts'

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
  prepareReplacement?(): Promise<() => Promise<readonly number[]>>
  /** Deletes all lock data on every server, or in `directory` for file-based locks. */
  deleteAll?(directory: string): Promise<unknown>
  /** Waits until the replica has caught up, and then cuts the replication link. */
  stopReplication?(): Promise<void>
  /** Kills the primary, and returns the ports to use afterwards. */
  failOver?(): Promise<readonly number[]>
  end(): unknown
}

type Start = () => Promise<Servers>

/**
 * - `basic`: for all faults but a failover.
 * - `replicated`: with the server's default replication, which is asynchronous on Redis and SQL.
 * - `synchronous`: an SQL server whose commits wait for a standby.
 */
export type Topology = 'basic' | 'replicated' | 'synchronous'

export type ServerName =
  | 'Redis'
  | 'three Redis servers'
  | 'PostgreSQL'
  | 'MariaDB'
  | 'MongoDB'
  | 'etcd'
  | 'files'

/** An append-only file without fsync, which is enough to survive a process crash. */
const DURABLE = ['--appendonly', 'yes', '--appendfsync', 'no']

async function dropMongodb(port: number): Promise<void> {
  const client = new MongoClient(`mongodb://127.0.0.1:${port}/shop?directConnection=true`)
  await client.db().dropDatabase()
  await client.close()
}

/** Starts PostgreSQL with the table to which the holder of an advisory lock writes. */
async function startPostgres(spec: ServerSpec): Promise<DatabaseServer> {
  const server = await DatabaseServer.start(spec)
  await queryPostgres(server.port, 'CREATE TABLE writes (pid int)')
  return server
}

/** Starts MariaDB with the table to which the holder of an advisory lock writes. */
async function startMariadbWithTable(spec: ServerSpec): Promise<DatabaseServer> {
  const { server } = await startMariadb(spec)
  await queryMysql(server.port, 'CREATE TABLE shop.writes (pid int)')
  return server
}

function dropPostgres(port: number): Promise<unknown> {
  const statements = [
    'DROP SCHEMA IF EXISTS holdfast CASCADE',
    'DROP TABLE IF EXISTS syncguard_locks, syncguard_fence_counters',
  ]
  return queryPostgres(port, statements.join(';'))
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
      async prepareReplacement() {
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

/** With `isSynchronous`, replication is semi-synchronous, and a commit waits indefinitely. */
async function mariadbPair({ isSynchronous }: { isSynchronous: boolean }): Promise<Servers> {
  const numbered = (id: number): ServerSpec =>
    withArgs(MARIADB, `--server-id=${id}`, '--log-bin=log')
  const primary = await startMariadbWithTable(numbered(1))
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
    `SET GLOBAL rpl_semi_sync_master_enabled = ${Number(isSynchronous)}`,
  )
  return {
    ports: [primary.port],
    async stopReplication() {
      const status = await queryMysql(primary.port, 'SHOW MASTER STATUS')
      const position = `'${status!['File']}', ${status!['Position']}`
      await queryMysql(replica.port, `SELECT MASTER_POS_WAIT(${position})`)
      proxy.blackhole()
    },
    async failOver() {
      await primary.kill()
      await queryMysql(replica.port, 'STOP SLAVE', 'RESET SLAVE ALL')
      return [replica.port]
    },
    end: () => Promise.all([proxy.end(), replica.end(), primary.end()]),
  }
}

/** The faults of independent Redis servers. All but a deletion hit only the first server. */
async function redis(count: number): Promise<Servers & { readonly first: RedisServer }> {
  const fakeClock = FakeClock.create()!
  const args = [...DURABLE, '--repl-diskless-sync-delay', '0']
  const first = await RedisServer.startWith({ env: fakeClock.env }, ...args)
  const others = await Promise.all(
    Array.from({ length: count - 1 }, () => RedisServer.start(...args)),
  )
  const all = [first, ...others]
  const ports = all.map(({ port }) => port)
  return {
    first,
    ports,
    fakeClock,
    restart: () => first.kill().then(() => first.start()),
    prepareReplacement: async () => async () => {
      await first.kill()
      await first.start('--appendonly', 'no')
      return ports
    },
    deleteAll: () => Promise.all(ports.map((port) => sendCommand(port, 'FLUSHALL'))),
    failOver: () => first.kill().then(() => ports),
    end: () => Promise.all(all.map((server) => server.end())),
  }
}

async function waitForRedisReplica(port: number): Promise<void> {
  const client = new Redis(port)
  // `WAIT` covers only what has happened up to the last write of its own connection.
  const hasReplicated = async (): Promise<boolean> => {
    await client.set('replicated', 'yes', 'PX', 1)
    return (await client.wait(1, 100)) === 1
  }
  await eventually(hasReplicated, 'the replica').finally(() => client.disconnect())
}

/** A primary and its replica. Every lock gets both, although only `replicas=1` waits for it. */
async function redisPair(): Promise<Servers> {
  const { first: primary, ...servers } = await redis(1)
  const proxy = await TcpProxy.start(primary.port)
  const follow = (port: number): string[] => ['--replicaof', '127.0.0.1', String(port)]
  const replica = await RedisServer.start('--repl-diskless-sync-delay', '0', ...follow(proxy.port))
  await waitForRedisReplica(primary.port)
  return {
    ...servers,
    async stopReplication() {
      await waitForRedisReplica(primary.port)
      proxy.blackhole()
    },
    async failOver() {
      await primary.kill()
      await sendCommand(replica.port, 'REPLICAOF', 'NO', 'ONE')
      // As under Sentinel, the old server comes back as the replica of the new one.
      await primary.start(...follow(replica.port))
      return [replica.port]
    },
    end: () => Promise.all([servers.end(), replica.end(), proxy.end()]),
  }
}

const WAIT_FOR_STANDBY = `DO $$ BEGIN
  WHILE NOT EXISTS (SELECT FROM pg_stat_replication WHERE flush_lsn >= pg_current_wal_flush_lsn()) LOOP
    PERFORM pg_sleep(0.01), pg_stat_clear_snapshot();
  END LOOP;
END $$`

async function postgresPair({ isSynchronous }: { isSynchronous: boolean }): Promise<Servers> {
  const primary = await startPostgres(POSTGRES)
  const proxy = await TcpProxy.start(primary.port)
  const standby = await startPostgresStandby(proxy.port, { isSynchronous })
  return {
    ports: [primary.port],
    async stopReplication() {
      await queryPostgres(primary.port, WAIT_FOR_STANDBY)
      proxy.blackhole()
    },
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
    async prepareReplacement() {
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

/** How to start each kind of server, in each topology that it has. */
export const SERVERS: Readonly<Record<ServerName, Partial<Record<Topology, Start>>>> = {
  Redis: { basic: redisPair, replicated: redisPair },
  'three Redis servers': { basic: () => redis(3), replicated: () => redis(3) },
  PostgreSQL: {
    basic: database(POSTGRES, dropPostgres, startPostgres),
    replicated: () => postgresPair({ isSynchronous: false }),
    synchronous: () => postgresPair({ isSynchronous: true }),
  },
  MariaDB: {
    basic: database(
      MARIADB,
      (port) => queryMysql(port, 'DROP TABLE IF EXISTS shop.holdfast'),
      startMariadbWithTable,
    ),
    replicated: () => mariadbPair({ isSynchronous: false }),
    synchronous: () => mariadbPair({ isSynchronous: true }),
  },
  MongoDB: { basic: database(MONGODB, dropMongodb), replicated: mongodbTriple },
  etcd: { basic: etcd, replicated: etcd },
  files: { basic: files },
}
