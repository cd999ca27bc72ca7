/** The events that a service goes through on each backend. ./README.md describes them. */

import { eventually, sleep } from '../../test/harness/clocks/host-clock.ts'
import { commandMongodb, queryPostgres } from '../../test/harness/servers/admin.ts'
import { ETCD, REDIS_SERVER } from '../../test/harness/servers/binaries.ts'
import { MARIADB, MONGODB, POSTGRES, pgbouncer } from '../../test/harness/servers/database.ts'
import { waitForLeader } from '../../test/harness/servers/etcd-leader.ts'
import type { Etcd } from '../../test/harness/servers/etcd.ts'
import { sendCommand, type SentinelGroup } from '../../test/harness/servers/redis-groups.ts'
import type { Worker } from '../lib/processes.ts'
import type { Deployment, Own, ReplicatedServer, SingleServer } from './deployments.ts'
import * as deployments from './deployments.ts'
import type { Peer, Variant } from './libraries.ts'
import { REPLICA_COUNT, type Service } from './service.ts'
import { ELECTION, getHashTag, MUTEXES, SEMAPHORE, WORK_MS, type Workload } from './workload.ts'

/** The steps of an event on running servers. */
interface Nemesis {
  /** The delay of each reply, if the event makes the server slow. */
  readonly replyDelayMs?: number
  /** Runs before the measurement starts. */
  prepare?(services: readonly Service[]): Promise<unknown>
  /** Resolves when the event is over, whether or not the servers have recovered. */
  inject(services: readonly Service[]): unknown
  /** Runs after the event, while the services recover. */
  repair?(): Promise<unknown>
}

export type RunningScenario = Deployment & Nemesis

export interface Scenario {
  readonly workload: Workload
  /** Whether the event leaves a lease behind that must expire before the service can continue. */
  readonly waitsForExpiry?: boolean
  /** Another configuration of holdfast that also goes through the event. */
  readonly variant?: Variant
  start(own: Own): Promise<RunningScenario>
}

export interface Backend {
  readonly title: string
  /** The server's executable, if it is installed. */
  readonly program: string | undefined
  readonly peers?: readonly Peer[]
  /** The default number of rounds, if it is more than one. */
  readonly rounds?: number
  readonly events: Readonly<Record<string, Scenario>>
}

type Start<D> = (own: Own) => Promise<D>

/** The time for which a server stays down, and for which an endpoint lags behind a failover. */
const DOWNTIME_MS = 1000
const PAUSE_MS = 3000
const SLOW_REPLY_MS = 1500
const SLOW_PERIOD_MS = 20_000
/** The time for which a promoted Redis server has no replica. */
const NO_REPLICA_MS = 10_000
/** A period in which every lock is released and granted at least once. */
const TURN_MS = 2 * WORK_MS

function defineScenario<D extends Deployment>(
  start: Start<D>,
  inject: (deployment: D, services: readonly Service[]) => unknown,
): Scenario {
  return {
    workload: MUTEXES,
    async start(own) {
      const deployment = await start(own)
      return { ...deployment, inject: (services) => inject(deployment, services) }
    },
  }
}

async function repeat(
  count: number,
  pauseMs: number,
  step: (index: number) => unknown,
): Promise<void> {
  for (let index = 0; index < count; index += 1) {
    if (index > 0) await sleep(pauseMs)
    await step(index)
  }
}

function replaceReplica(services: readonly Service[]): Promise<unknown> {
  return Promise.all(services.map((service) => service.replaceReplica()))
}

async function restart({ server }: SingleServer, end: 'stop' | 'kill'): Promise<void> {
  await server[end]()
  await sleep(DOWNTIME_MS)
  await server.restart()
}

function defineDeadWaiter(
  start: Start<Deployment>,
  workload: Workload,
  fault: 'kill' | 'pause',
): Scenario {
  return {
    workload,
    start: async (own) => ({
      ...(await start(own)),
      async prepare(services) {
        const victims = await Promise.all(services.map((service) => service.addWaitingReplica()))
        await Promise.all(victims.map((victim) => victim[fault]()))
      },
      async inject(services) {
        await Promise.all(services.map((service) => service.resume()))
        // Let the healthy waiters go first that are ahead of the dead ones.
        await sleep(REPLICA_COUNT * TURN_MS)
      },
    }),
  }
}

function defineKilledHolder(start: Start<Deployment>, workload: Workload): Scenario {
  return {
    workload,
    waitsForExpiry: true,
    async start(own) {
      let victims: Worker[] = []
      return {
        ...(await start(own)),
        async prepare(services) {
          victims = await Promise.all(services.map((service) => service.takeHolder()))
        },
        async inject(services) {
          await Promise.all(victims.map((victim) => victim.kill()))
          await Promise.all(services.map((service) => service.resume()))
        },
      }
    },
  }
}

/**
 * @param pausePrimary - Pauses the primary until the measurement ends. A paused server neither
 *   answers nor refuses a connection, so clients and other nodes notice the loss only by timeouts.
 */
function defineLostMachine<D extends Deployment>(
  start: Start<D>,
  pausePrimary: (deployment: D, own: Own) => unknown,
): Scenario {
  return {
    workload: MUTEXES,
    async start(own) {
      const deployment = await start(own)
      return { ...deployment, inject: () => pausePrimary(deployment, own) }
    },
  }
}

function defineSlowServer(start: Start<SingleServer>, workload: Workload): Scenario {
  return {
    workload,
    async start(own) {
      const deployment = await start(own)
      return {
        ...deployment,
        replyDelayMs: SLOW_REPLY_MS,
        async inject() {
          deployment.endpoint.delay(SLOW_REPLY_MS, 'down')
          await sleep(SLOW_PERIOD_MS)
          deployment.endpoint.heal()
        },
      }
    },
  }
}

function defineSingleServerEvents(start: Start<SingleServer>): Record<string, Scenario> {
  return {
    none: defineScenario(start, () => {}),
    deploy: defineScenario(start, (_, services) =>
      repeat(REPLICA_COUNT, 500, () => replaceReplica(services)),
    ),
    'waiter-killed': defineDeadWaiter(start, MUTEXES, 'kill'),
    'waiter-paused': defineDeadWaiter(start, MUTEXES, 'pause'),
    'semaphore-waiter-killed': defineDeadWaiter(start, SEMAPHORE, 'kill'),
    'semaphore-waiter-paused': defineDeadWaiter(start, SEMAPHORE, 'pause'),
    'holder-killed': defineKilledHolder(start, MUTEXES),
    'leader-killed': defineKilledHolder(start, ELECTION),
    reset: defineScenario(start, ({ endpoint }) => repeat(3, 1500, () => endpoint.reset())),
    'reset-distant': defineScenario(start, ({ endpoint }) => {
      endpoint.delay(5, 'down')
      return repeat(6, 1200, () => endpoint.reset())
    }),
    'lost-reply': defineScenario(start, ({ endpoint }) =>
      repeat(3, 1500, async () => {
        endpoint.blackhole('down')
        await sleep(TURN_MS)
        endpoint.reset()
        endpoint.heal()
      }),
    ),
    drop: defineScenario(start, ({ endpoint }) => endpoint.blackholeOpen()),
    pause: defineScenario(start, async ({ server }) => {
      server.pause()
      await sleep(PAUSE_MS)
      server.resume()
    }),
    slow: defineSlowServer(start, MUTEXES),
    // A mutex is held too briefly to be renewed, so only a leader shows whether a lease survives.
    'slow-election': defineSlowServer(start, ELECTION),
    restart: defineScenario(start, (deployment) => restart(deployment, 'stop')),
    crash: defineScenario(start, (deployment) => restart(deployment, 'kill')),
  }
}

/** Ends the primary, promotes the replica, and points the endpoint to it. */
async function failOver(deployment: ReplicatedServer, end: 'stop' | 'kill'): Promise<void> {
  await deployment.server[end]()
  await deployment.promote()
  deployment.endpoint.redirect(deployment.replicaPort)
}

function defineKilledPrimary(start: Start<ReplicatedServer>): Scenario {
  return defineScenario(start, (deployment) => failOver(deployment, 'kill'))
}

function defineReplicationEvents(start: Start<ReplicatedServer>): Record<string, Scenario> {
  return {
    failover: defineScenario(start, (deployment) => failOver(deployment, 'stop')),
    kill: defineKilledPrimary(start),
    'kill-lagging': defineScenario(start, async (deployment) => {
      deployment.replication.blackhole()
      await sleep(TURN_MS)
      await failOver(deployment, 'kill')
    }),
    'machine-lost': defineLostMachine(start, async (deployment, own) => {
      deployment.server.pause()
      // A paused database would never shut down.
      own({ end: () => deployment.server.resume() })
      await deployment.promote()
      deployment.endpoint.redirectNew(deployment.replicaPort)
    }),
  }
}

function markRedisReplica(events: Record<string, Scenario>): Record<string, Scenario> {
  return Object.fromEntries(
    Object.entries(events).map(([event, each]) => [
      event,
      { ...each, variant: 'holdfast with replicas=1' },
    ]),
  )
}

/** For events that end the primary. Its successor gets a new replica, which `replicas=1` needs. */
async function startRepairedRedis(own: Own): Promise<ReplicatedServer & Pick<Nemesis, 'repair'>> {
  const deployment = await deployments.startReplicatedRedis(own)
  return {
    ...deployment,
    async repair() {
      await sleep(NO_REPLICA_MS)
      await deployments.addRedisReplica(own, deployment.replicaPort)
    },
  }
}

async function getRedisRole(port: number): Promise<unknown> {
  return ((await sendCommand(port, 'ROLE')) as unknown[])[0]
}

/** Swaps the roles of the primary and its replica, and leaves the endpoint behind for a moment. */
async function switchRedisOver({ server, replicaPort }: ReplicatedServer): Promise<void> {
  await sendCommand(server.port, 'FAILOVER')
  await eventually(async () => (await getRedisRole(replicaPort)) === 'master', 'the promotion')
  await sleep(DOWNTIME_MS)
}

/** The old primary accepts writes until a sentinel demotes it, so the event lasts until then. */
async function switchSentinelOver(group: SentinelGroup): Promise<void> {
  const { port } = await group.primary()
  // The demotion closes the connection that asks.
  const isDemoted = async (): Promise<boolean> =>
    (await getRedisRole(port).catch(() => {})) === 'slave'
  await group.switchOver()
  while (!(await isDemoted())) await sleep(200)
}

async function moveEtcdLeader(etcd: Etcd): Promise<void> {
  const successor = etcd.members[((await waitForLeader(etcd)) + 1) % etcd.members.length]!
  const members = (await etcd.etcdctl(['member', 'list'])).split('\n')
  const [id] = members.find((line) => line.includes(successor.endpoint))!.split(',')
  await etcd.etcdctl(['move-leader', id!])
}

const FIRST_KEY = getHashTag(MUTEXES.names[0]!)

export const BACKENDS: Readonly<Record<string, Backend>> = {
  redis: {
    title: 'Redis',
    program: REDIS_SERVER,
    peers: ['redlock', 'redis-semaphore', 'syncguard'],
    rounds: 3,
    events: {
      ...defineSingleServerEvents(deployments.startRedis),
      ...markRedisReplica({
        ...defineReplicationEvents(startRepairedRedis),
        failover: defineScenario(deployments.startReplicatedRedis, async (deployment) => {
          await switchRedisOver(deployment)
          deployment.endpoint.redirect(deployment.replicaPort)
        }),
        'failover-dns': defineScenario(deployments.startReplicatedRedis, async (deployment) => {
          await switchRedisOver(deployment)
          deployment.endpoint.redirectNew(deployment.replicaPort)
        }),
        'kill-lost-reply': defineScenario(startRepairedRedis, async (deployment) => {
          deployment.endpoint.blackhole('down')
          await sleep(TURN_MS)
          deployment.replication.blackhole()
          await failOver(deployment, 'kill')
          deployment.endpoint.heal()
        }),
      }),
    },
  },
  sentinel: {
    title: 'Redis Sentinel',
    program: REDIS_SERVER,
    peers: ['redlock', 'redis-semaphore', 'syncguard'],
    rounds: 3,
    events: markRedisReplica({
      failover: defineScenario(deployments.startSentinel, ({ group }) => switchSentinelOver(group)),
      'failover-deploy': defineScenario(deployments.startSentinel, async ({ group }, services) => {
        const old = await group.primary()
        const replicas = group.servers.filter((server) => server !== old)
        const isPromoted = async (): Promise<boolean> => {
          const roles = replicas.map(({ port }) => getRedisRole(port).catch(() => {}))
          return (await Promise.all(roles)).includes('master')
        }
        await Promise.all([
          switchSentinelOver(group),
          eventually(isPromoted, 'the promotion').then(() => replaceReplica(services)),
        ])
      }),
      kill: defineScenario(deployments.startSentinel, ({ group }) => group.failOver()),
      'machine-lost': defineLostMachine(deployments.startSentinel, async ({ group }) =>
        (await group.primary()).freeze(),
      ),
    }),
  },
  cluster: {
    title: 'Redis Cluster',
    program: REDIS_SERVER,
    // With its default prefix, the keys of one syncguard lock are in different slots.
    peers: ['redlock', 'redis-semaphore'],
    rounds: 3,
    events: {
      failover: defineScenario(deployments.startCluster, ({ group }) =>
        group.switchOver(FIRST_KEY),
      ),
      kill: defineScenario(deployments.startCluster, ({ group }) => group.failOver(FIRST_KEY)),
      'machine-lost': defineLostMachine(deployments.startCluster, ({ group }) =>
        group.freeze(FIRST_KEY, []),
      ),
      isolated: {
        ...defineScenario(
          (own) => deployments.startCluster(own, true),
          ({ group }) => group.isolate(FIRST_KEY),
        ),
        variant: 'holdfast with node-redis',
      },
      reshard: defineScenario(deployments.startCluster, async ({ group }) => {
        for (const name of MUTEXES.names) await group.migrate(getHashTag(name))
      }),
    },
  },
  etcd: {
    title: 'etcd',
    program: ETCD,
    peers: ['etcd3'],
    rounds: 3,
    events: {
      ...defineSingleServerEvents(deployments.startEtcd),
      'move-leader': defineScenario(deployments.startEtcdCluster, ({ etcd }) =>
        repeat(6, 1000, () => moveEtcdLeader(etcd)),
      ),
      'rolling-restart': defineScenario(deployments.startEtcdCluster, ({ etcd }) =>
        repeat(etcd.members.length, 1000, async (index) => {
          const member = etcd.members[index]!
          await member.kill('SIGTERM')
          member.launch()
          await etcd.waitUntilHealthy()
        }),
      ),
      kill: defineScenario(deployments.startEtcdCluster, async ({ etcd }) =>
        etcd.members[await waitForLeader(etcd)]!.kill(),
      ),
      'machine-lost': defineLostMachine(deployments.startEtcdCluster, async ({ etcd }) =>
        etcd.members[await waitForLeader(etcd)]!.freeze(),
      ),
    },
  },
  postgres: {
    title: 'PostgreSQL',
    program: POSTGRES.program,
    events: {
      ...defineSingleServerEvents(deployments.startPostgres),
      ...defineReplicationEvents(deployments.startReplicatedPostgres),
      'kill-synchronous': defineKilledPrimary(deployments.startSynchronousPostgres),
    },
  },
  pgbouncer: {
    title: 'PgBouncer',
    program: POSTGRES.program && pgbouncer(0).program,
    events: {
      pause: defineScenario(deployments.startPgbouncer, async ({ server }) => {
        await queryPostgres(server.port, 'PAUSE', 'pgbouncer')
        await sleep(PAUSE_MS)
        await queryPostgres(server.port, 'RESUME', 'pgbouncer')
      }),
      restart: defineScenario(deployments.startPgbouncer, (deployment) =>
        restart(deployment, 'stop'),
      ),
    },
  },
  mysql: {
    title: 'MySQL',
    program: MARIADB.program,
    events: {
      ...defineSingleServerEvents(deployments.startMysql),
      ...defineReplicationEvents(deployments.startReplicatedMysql),
      'kill-synchronous': defineKilledPrimary(deployments.startSemiSynchronousMysql),
    },
  },
  mongodb: {
    title: 'MongoDB',
    program: MONGODB.program,
    events: {
      ...defineSingleServerEvents(deployments.startMongodb),
      failover: defineScenario(deployments.startReplicaSet, ({ primary }) =>
        commandMongodb(primary.port, { replSetStepDown: 60 }),
      ),
      kill: defineScenario(deployments.startReplicaSet, ({ primary }) => primary.kill()),
      'machine-lost': defineLostMachine(deployments.startReplicaSet, ({ primary }, own) => {
        primary.freeze()
        // A paused database would never shut down.
        own({ end: () => primary.thaw() })
      }),
    },
  },
}
