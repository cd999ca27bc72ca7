/**
 * `doctor` warns if the loss of one member would stop locks. Each test follows the advice, sees the
 * warning end, kills a member, and acquires a lock.
 */
import type { TestContext } from 'vitest'
import { expect, test } from 'vitest'
import { countSynchronousStandbys } from '../../src/backends/postgres/diagnose.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../../src/index.ts'
import { commandMongodb, queryMysql, queryPostgres } from '../harness/servers/admin.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB_MEMBER,
  SYNCED_POSTGRES,
  postgresStandby,
  withArgs,
} from '../harness/servers/database.ts'
import { Etcd } from '../harness/servers/etcd.ts'
import { startMariadb } from '../harness/servers/mariadb.ts'
import { sendCommand, startSingleNodeCluster } from '../harness/servers/redis-groups.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import { expectNoSpare } from '../harness/helpers/redundancy.ts'

/** Returns functions whose results end with the test, also with one that runs concurrently. */
function useResources({ onTestFinished }: TestContext) {
  const track = <T extends { end(): Promise<unknown> }>(resource: T): T => {
    onTestFinished(async () => void (await resource.end()))
    return resource
  }
  const open = (url: string): Locks => {
    const locks = connect(url, { logger: { warn() {}, debug() {} } })
    onTestFinished(() => locks.close())
    return locks
  }
  return { track, open }
}

async function expectLock(locks: Locks): Promise<void> {
  expect(await locks.run('after the loss', { wait: '1m' }, () => 'ran')).toBe('ran')
}

const startRedisPrimary = (): Promise<RedisServer> =>
  RedisServer.start('--repl-diskless-sync-delay', '0')
const startRedisReplica = ({ port }: RedisServer): Promise<RedisServer> =>
  RedisServer.start('--replicaof', '127.0.0.1', String(port))

test.concurrent('Redis with replicas and min-replicas-to-write', async (context) => {
  const { track, open } = useResources(context)
  const primary = track(await startRedisPrimary())
  const replica = track(await startRedisReplica(primary))
  await expectNoSpare(open(primary.url))
  await sendCommand(primary.port, 'CONFIG', 'SET', 'min-replicas-to-write', '1')
  const locks = open(`${primary.url}?replicas=1`)
  await expectNoSpare(
    locks,
    'replicas that confirm a lock: 1 available, 1 needed',
    'replicas for min-replicas-to-write: 1 available, 1 needed',
  )
  track(await startRedisReplica(primary))
  await expectNoSpare(locks)
  await sendCommand(primary.port, 'CONFIG', 'SET', 'min-replicas-to-write', '2')
  await expectNoSpare(locks, 'replicas for min-replicas-to-write: 2 available, 2 needed')
  await sendCommand(primary.port, 'CONFIG', 'SET', 'min-replicas-to-write', '1')
  await replica.kill()
  await expectLock(locks)
})

test.concurrent('Sentinel without a spare vote and without a replica', async (context) => {
  const { track, open } = useResources(context)
  const primary = track(await startRedisPrimary())
  const startSentinel = async (): Promise<RedisServer> =>
    track(await RedisServer.sentinel('main', primary.port, undefined, 2000))
  const [first, second] = [await startSentinel(), await startSentinel()]
  const locks = open(`redis+sentinel://127.0.0.1:${first.port}/main`)
  const noSpareVote = 'sentinels: 2 available, 2 needed'
  await expectNoSpare(locks, noSpareVote, 'servers that can be the primary: 1 available, 1 needed')
  track(await startRedisReplica(primary))
  await context.expect.poll(() => sendCommand(primary.port, 'INFO')).toContain('state=online')
  await startSentinel()
  // A sentinel would otherwise look for replicas only every 10 s.
  await sendCommand(first.port, 'SENTINEL', 'RESET', 'main')
  await expectNoSpare(locks)
  await second.kill()
  await expectNoSpare(locks, noSpareVote)
  await expectLock(locks)
})

test.concurrent('a Redis Cluster of one node', async (context) => {
  const { track, open } = useResources(context)
  await expectNoSpare(
    open(track(await startSingleNodeCluster()).url),
    'nodes of the smallest shard: 1 available, 1 needed',
    'primaries that vote on a failover: 1 available, 1 needed',
  )
})

test.concurrent('etcd with a member that is down, and with two members', async (context) => {
  const { track, open } = useResources(context)
  const etcd = track(await Etcd.start(3))
  const [first, second, third] = etcd.members
  const locks = open(`etcd://127.0.0.1:${first!.port}`)
  const noSpare = 'voting members: 2 available, 2 needed'
  await second!.kill()
  await expectNoSpare(locks, noSpare)
  second!.launch()
  await expectNoSpare(locks)
  const lines = (await etcd.etcdctl(['member', 'list'])).split('\n')
  const [thirdId] = lines.find((line) => line.includes(third!.endpoint))!.split(',')
  await third!.kill()
  await expectLock(locks)
  // etcd refuses the change until the other members have been connected for 5 s.
  await context.expect
    .poll(() => etcd.etcdctl(['member', 'remove', thirdId!]), { interval: 500 })
    .toContain('removed')
  await expectNoSpare(locks, noSpare)
})

test
  .skipIf(DatabaseServer.isMissing(SYNCED_POSTGRES))
  .concurrent(
    'PostgreSQL with one synchronous standby, for a role without pg_monitor',
    async (context) => {
      const { track, open } = useResources(context)
      const { port } = track(await DatabaseServer.start(SYNCED_POSTGRES))
      const startStandby = async (name: string): Promise<DatabaseServer> =>
        track(
          await DatabaseServer.start(withArgs(postgresStandby(port), '-c', `cluster_name=${name}`)),
        )
      const setStandbyNames = async (names: string): Promise<void> => {
        await queryPostgres(port, `ALTER SYSTEM SET synchronous_standby_names = '${names}'`)
        await queryPostgres(port, 'SELECT pg_reload_conf()')
      }
      await queryPostgres(port, 'CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app')
      const locks = open(`postgres://app@127.0.0.1:${port}/postgres`)
      const [first, second] = [await startStandby('a'), await startStandby('b')]
      await setStandbyNames('a')
      await expectNoSpare(locks, 'synchronous standbys: 1 available, 1 needed')
      await setStandbyNames('ANY 1 (a, b)')
      await expectNoSpare(locks)
      await first.kill()
      await expectLock(locks)
      await second.kill()
      await context.expect
        .poll(() => locks.admin.diagnose())
        .toContainEqual(expect.objectContaining({ severity: 'error', check: 'failover' }))
      await second.restart()
      await expectLock(locks)
    },
  )

test.for([
  ['*', 3, 1],
  ['A, other', 1, 1],
  ['2 (a, b)', 2, 2],
  ['first 2(a, b, "c, d")', 3, 2],
  ['ANY 3 (*)', 3, 3],
] as const)('synchronous_standby_names = %s', ([setting, availableCount, requiredCount]) => {
  const group = countSynchronousStandbys(setting, ['a', 'B', 'c, d'])
  expect(group).toMatchObject({ availableCount, requiredCount })
})

// MySQL has other statements for replication.
test
  .skipIf('MYSQLD' in process.env || DatabaseServer.isMissing(MARIADB))
  .concurrent('MariaDB with one semi-synchronous replica', async (context) => {
    const { track, open } = useResources(context)
    const settings = ['--server-id=1', '--log-bin=binlog', '--rpl-semi-sync-master-timeout=3600000']
    const { server, url } = await startMariadb(withArgs(MARIADB, ...settings))
    const { port } = track(server)
    const startReplica = async (id: number): Promise<DatabaseServer> => {
      const spec = withArgs(MARIADB, `--server-id=${id}`, '--rpl-semi-sync-slave-enabled')
      const replica = track(await DatabaseServer.start(spec))
      const source = `MASTER_HOST = '127.0.0.1', MASTER_PORT = ${port}, MASTER_USER = 'test', MASTER_USE_GTID = no`
      await queryMysql(replica.port, `CHANGE MASTER TO ${source}`, 'START SLAVE')
      return replica
    }
    const first = await startReplica(2)
    await queryMysql(port, 'SET GLOBAL rpl_semi_sync_master_enabled = ON')
    const locks = open(url)
    await expectNoSpare(locks, 'semi-synchronous replicas: 1 available, 1 needed')
    await startReplica(3)
    await expectNoSpare(locks)
    await first.kill()
    await expectLock(locks)
  })

test
  .skipIf(DatabaseServer.isMissing(MONGODB_MEMBER))
  .concurrent('MongoDB with an arbiter, and with a member that is down', async (context) => {
    const { track, open } = useResources(context)
    const servers = await Promise.all(
      [0, 1, 2, 3].map(async () => track(await DatabaseServer.start(MONGODB_MEMBER))),
    )
    const [primary, secondary, arbiter, spare] = servers.map(({ port }, _id) => ({
      _id,
      host: `127.0.0.1:${port}`,
      priority: _id === 0 ? 1 : 0,
    }))
    const { port } = servers[0]!
    const config = {
      _id: 'rs0',
      settings: { electionTimeoutMillis: 3000, heartbeatIntervalMillis: 500 },
    }
    const members = [primary, secondary, { ...arbiter, arbiterOnly: true }]
    await commandMongodb(port, { replSetInitiate: { ...config, members } })
    const locks = open(`mongodb://${primary!.host}/shop?replicaSet=rs0`)
    const noSpare = 'data-bearing members: 2 available, 2 needed'
    await expectNoSpare(locks, noSpare)
    expect(JSON.stringify(await locks.admin.diagnose())).toContain('replace each arbiter')
    await commandMongodb(port, { setDefaultRWConcern: 1, defaultWriteConcern: { w: 1 } })
    await commandMongodb(port, {
      replSetReconfig: { ...config, version: 10, members: [primary, secondary] },
    })
    await commandMongodb(port, {
      replSetReconfig: { ...config, version: 20, members: [primary, secondary, spare] },
    })
    await expectNoSpare(locks)
    await servers[1]!.kill()
    await expectLock(locks)
    await expectNoSpare(locks, noSpare)
  })
