/** Starts the servers on which events happen. */

import { eventually } from '../../test/harness/clocks/host-clock.ts'
import { TcpProxy } from '../../test/harness/proxies/tcp-proxy.ts'
import { commandMongodb, queryMysql, queryPostgres } from '../../test/harness/servers/admin.ts'
import {
  DatabaseServer,
  withArgs,
  SECURED_MARIADB,
  MONGODB_MEMBER,
  POSTGRES,
  pgbouncer,
  initiateReplicaSet,
} from '../../test/harness/servers/database.ts'
import { ETCD_DEFAULTS, Etcd } from '../../test/harness/servers/etcd.ts'
import { startMariadb } from '../../test/harness/servers/mariadb.ts'
import {
  ClusterGroup,
  ReplicaGroup,
  SentinelGroup,
  sendCommand,
} from '../../test/harness/servers/redis-groups.ts'
import { RedisServer } from '../../test/harness/servers/redis.ts'
import { startPostgresStandby } from '../../test/harness/servers/replication.ts'
import {
  type Connect,
  probeEtcd,
  probeMongodb,
  probeMysql,
  probePostgres,
  probeRedis,
} from './probe.ts'

/** Registers a resource that is ended after the measurement, and returns it. */
export type Own = <T extends { end(): unknown }>(resource: T) => T

export interface Deployment {
  /** The URL that the service connects to. */
  readonly url: string
  /** One for each address at which a client can reach a node. */
  readonly probes: readonly Connect[]
}

interface Server {
  readonly port: number
  /** Shuts the server down gracefully. */
  stop(): Promise<void>
  kill(): Promise<void>
  restart(): Promise<void>
  pause(): void
  resume(): void
}

/** A server that clients reach through a proxy, which stands for the network. */
export interface SingleServer extends Deployment {
  readonly server: Server
  readonly endpoint: TcpProxy
}

/** A primary with one replica, behind an endpoint as a managed service has one. */
export interface ReplicatedServer extends SingleServer {
  /** The connection on which the replica follows the primary. */
  readonly replication: TcpProxy
  readonly replicaPort: number
  /** Makes the replica a primary, with all the data that it has received. */
  promote(): Promise<unknown>
}

/** The time after which Sentinel and Redis Cluster fail over. MongoDB's helper uses the same. */
const FAILURE_TIMEOUT_MS = 3000
/** By default, a member that shuts down refuses new connections for 15 s first. */
const MONGOD = withArgs(
  MONGODB_MEMBER,
  '--setParameter=shutdownTimeoutMillisForSignaledShutdown=100',
)

function fromRedis(server: RedisServer): Server {
  return {
    port: server.port,
    stop: () => server.kill('SIGTERM'),
    kill: () => server.kill(),
    restart: () => server.start(),
    pause: () => server.freeze(),
    resume: () => server.thaw(),
  }
}

function fromDatabase(server: DatabaseServer, stopSignal: NodeJS.Signals = 'SIGTERM'): Server {
  return {
    port: server.port,
    stop: () => server.stop(stopSignal),
    kill: () => server.kill(),
    restart: () => server.restart(),
    pause: () => server.signalAll('SIGSTOP'),
    resume: () => server.signalAll('SIGCONT'),
  }
}

/** @param describe - Returns how clients reach a server at a port. */
async function addEndpoint(
  own: Own,
  server: Server,
  describe: (port: number) => Deployment,
): Promise<SingleServer> {
  const endpoint = own(await TcpProxy.start(server.port))
  return { ...describe(endpoint.port), server, endpoint }
}

// Redis

function describeRedis(port: number): Deployment {
  return { url: `redis://127.0.0.1:${port}`, probes: [probeRedis(port)] }
}

export async function startRedis(own: Own): Promise<SingleServer> {
  const server = own(await RedisServer.start('--appendonly', 'yes'))
  return addEndpoint(own, fromRedis(server), describeRedis)
}

export async function startReplicatedRedis(own: Own): Promise<ReplicatedServer> {
  const { primary, replicas, proxies } = own(await ReplicaGroup.start())
  const replicaPort = replicas[0]!.port
  return {
    ...(await addEndpoint(own, fromRedis(primary), describeRedis)),
    replication: proxies[0]!,
    replicaPort,
    promote: () => sendCommand(replicaPort, 'REPLICAOF', 'NO', 'ONE'),
  }
}

/** Starts an empty replica, and resolves before it has synchronized with its primary. */
export async function addRedisReplica(own: Own, primaryPort: number): Promise<void> {
  // By default, the primary waits 5 s for more replicas before it sends its data.
  await sendCommand(primaryPort, 'CONFIG', 'SET', 'repl-diskless-sync-delay', '0')
  own(await RedisServer.start('--replicaof', '127.0.0.1', String(primaryPort)))
}

export async function startSentinel(own: Own): Promise<Deployment & { group: SentinelGroup }> {
  const group = own(await SentinelGroup.start({ downMs: FAILURE_TIMEOUT_MS }))
  return { url: group.url, probes: group.servers.map(({ port }) => probeRedis(port)), group }
}

export async function startCluster(
  own: Own,
  hasBusProxies = false,
): Promise<Deployment & { group: ClusterGroup }> {
  const group = own(await ClusterGroup.start({ downMs: FAILURE_TIMEOUT_MS, hasBusProxies }))
  return { url: group.url, probes: group.servers.map(({ port }) => probeRedis(port)), group }
}

// etcd

function describeEtcd(...ports: number[]): Deployment {
  const hosts = ports.map((port) => `127.0.0.1:${port}`)
  return { url: `etcd://${hosts.join()}`, probes: ports.map(probeEtcd) }
}

export async function startEtcd(own: Own): Promise<SingleServer> {
  const etcd = own(await Etcd.start(1, ETCD_DEFAULTS))
  const member = etcd.members[0]!
  const server: Server = {
    port: member.port,
    stop: () => member.kill('SIGTERM'),
    kill: () => member.kill(),
    restart() {
      member.launch()
      return etcd.waitUntilHealthy()
    },
    pause: () => member.freeze(),
    resume: () => member.thaw(),
  }
  return addEndpoint(own, server, describeEtcd)
}

export async function startEtcdCluster(own: Own): Promise<Deployment & { etcd: Etcd }> {
  const etcd = own(await Etcd.start(3, ETCD_DEFAULTS))
  return { ...describeEtcd(...etcd.members.map(({ port }) => port)), etcd }
}

// PostgreSQL

function describePostgres(port: number): Deployment {
  const url = `postgres://test@127.0.0.1:${port}/postgres`
  return { url, probes: [probePostgres(url)] }
}

export async function startPostgres(own: Own): Promise<SingleServer> {
  const server = own(await DatabaseServer.start(POSTGRES))
  return addEndpoint(own, fromDatabase(server, 'SIGINT'), describePostgres)
}

export async function startReplicatedPostgres(
  own: Own,
  { isSynchronous = false } = {},
): Promise<ReplicatedServer> {
  const primary = await startPostgres(own)
  const replication = own(await TcpProxy.start(primary.server.port))
  const { port } = own(await startPostgresStandby(replication.port, { isSynchronous }))
  const promote = async (): Promise<void> => void (await queryPostgres(port, 'SELECT pg_promote()'))
  return { ...primary, replication, replicaPort: port, promote }
}

/** Only the first primary waits for a standby. The promoted standby commits alone. */
export function startSynchronousPostgres(own: Own): Promise<ReplicatedServer> {
  return startReplicatedPostgres(own, { isSynchronous: true })
}

export async function startPgbouncer(own: Own): Promise<SingleServer> {
  const { port } = own(await DatabaseServer.start(POSTGRES))
  const server = own(await DatabaseServer.start(pgbouncer(port, 'admin_users=test')))
  // From version 1.23, SIGTERM waits until all clients have disconnected.
  return addEndpoint(own, fromDatabase(server, 'SIGINT'), describePostgres)
}

// MySQL

function describeMysql(port: number): Deployment {
  const url = `mysql://root@127.0.0.1:${port}/shop`
  return { url, probes: [probeMysql(url)] }
}

const CREATE_PROBE_TABLE = 'CREATE TABLE shop.probe (value INT)'

export async function startMysql(own: Own): Promise<SingleServer> {
  const server = own((await startMariadb()).server)
  await queryMysql(server.port, CREATE_PROBE_TABLE)
  return addEndpoint(own, fromDatabase(server), describeMysql)
}

/** @param args - Additional arguments for both servers. */
export async function startReplicatedMysql(own: Own, ...args: string[]): Promise<ReplicatedServer> {
  // Replication needs the system tables, which only this kind has.
  const start = async (id: number): Promise<DatabaseServer> =>
    own(
      await DatabaseServer.start(
        withArgs(SECURED_MARIADB, '--log-bin=log', `--server-id=${id}`, ...args),
      ),
    )
  const [primary, { port }] = await Promise.all([start(1), start(2)])
  const replication = own(await TcpProxy.start(primary.port))
  const isMariadb = /MariaDB/.test(String((await queryMysql(port, 'SELECT VERSION() v'))?.['v']))
  const source = isMariadb ? 'Master' : 'Source'
  await queryMysql(
    port,
    `CHANGE ${isMariadb ? '' : 'REPLICATION'} ${source} TO ${source}_HOST = '127.0.0.1',
      ${source}_PORT = ${replication.port}, ${source}_USER = 'root'`,
    'START REPLICA',
  )
  await queryMysql(primary.port, 'CREATE DATABASE shop', CREATE_PROBE_TABLE)
  const hasTable = (): Promise<boolean> =>
    queryMysql(port, 'SELECT 1 FROM shop.probe').then(
      () => true,
      () => false,
    )
  await eventually(hasTable, 'the replica')
  const hasAppliedAll = async (): Promise<boolean> => {
    const status = await queryMysql(port, 'SHOW REPLICA STATUS')
    const error = String(status?.['Last_SQL_Error'] ?? '')
    if (error) throw new Error(`the replica has stopped: ${error}`)
    return /has read all relay log/.test(Object.values(status ?? {}).join())
  }
  return {
    ...(await addEndpoint(own, fromDatabase(primary), describeMysql)),
    replication,
    replicaPort: port,
    async promote() {
      await eventually(hasAppliedAll, 'the replica to apply its relay log')
      await queryMysql(port, 'STOP REPLICA', 'RESET REPLICA ALL')
    },
  }
}

/**
 * Only the first primary waits for a replica. The promoted replica commits alone. Requires MariaDB,
 * because MySQL has semi-synchronous replication only as a plugin.
 */
export async function startSemiSynchronousMysql(own: Own): Promise<ReplicatedServer> {
  const deployment = await startReplicatedMysql(own, '--rpl-semi-sync-slave-enabled')
  const { port } = deployment.server
  await queryMysql(
    port,
    'SET GLOBAL rpl_semi_sync_master_timeout = 3600000',
    "SET GLOBAL rpl_semi_sync_master_wait_point = 'AFTER_SYNC'",
    'SET GLOBAL rpl_semi_sync_master_enabled = 1',
  )
  const isSemiSynchronous = async (): Promise<boolean> =>
    (await queryMysql(port, "SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'"))?.['Value'] === '1'
  await eventually(isSemiSynchronous, 'a semi-synchronous replica')
  return deployment
}

// MongoDB

export async function startMongodb(own: Own): Promise<SingleServer> {
  const server = own(await DatabaseServer.start({ ...MONGOD, afterStart: initiateReplicaSet }))
  return addEndpoint(own, fromDatabase(server), (port) => ({
    url: `mongodb://127.0.0.1:${port}/shop?directConnection=true`,
    probes: [probeMongodb(port)],
  }))
}

export async function startReplicaSet(own: Own): Promise<Deployment & { primary: DatabaseServer }> {
  const members = await Promise.all(
    [0, 1, 2].map(async () => own(await DatabaseServer.start(MONGOD))),
  )
  const ports = members.map(({ port }) => port)
  await initiateReplicaSet(...ports)
  let primary: DatabaseServer | undefined
  await eventually(async () => {
    const roles = await Promise.all(ports.map((port) => commandMongodb(port, { hello: 1 })))
    primary = members[roles.findIndex((role) => role['isWritablePrimary'])]
    return primary !== undefined && roles.filter((role) => role['secondary']).length === 2
  }, 'a primary and two secondaries')
  const hosts = ports.map((port) => `127.0.0.1:${port}`)
  const url = `mongodb://${hosts.join()}/shop?replicaSet=rs0`
  return { url, probes: ports.map(probeMongodb), primary: primary! }
}
