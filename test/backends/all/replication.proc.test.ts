/**
 * A repeated command passes the durability barrier again.
 *
 * Each test cuts the replication link, sends each command several times, fails over, and looks for
 * a success that the new primary does not know.
 */

import { setTimeout as sleep } from 'node:timers/promises'
import { MongoClient } from 'mongodb'
import { createConnection, type RowDataPacket } from 'mysql2/promise'
import { test, type TestContext } from 'vitest'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import type { Backend, Command, LockRequest } from '../../../src/contract.ts'
import { createRequest, executeSingle } from '../../harness/helpers/commands.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { queryPostgres } from '../../harness/servers/admin.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB_MEMBER,
  POSTGRES,
  initiateReplicaSet,
  withArgs,
} from '../../harness/servers/database.ts'
import { waitForLeader } from '../../harness/servers/etcd-leader.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { ReplicaGroup } from '../../harness/servers/redis-groups.ts'
import { startMariadbReplication, startPostgresStandby } from '../../harness/servers/replication.ts'

const HOUR_MS = 3_600_000
const ATTEMPTS = 3
/** How long an attempt may wait for replicas before the client abandons its connection. */
const ATTEMPT_MS = 1500

/** A primary that acknowledges a write only after its replicas have it. */
interface Topology {
  readonly url: string
  cutReplication(): Promise<unknown> | void
  /** Cancels the primary's waits for its replicas, as an operator can. */
  cancelWaits?(): Promise<unknown>
  /** Kills the primary, promotes a replica, and returns its URL. */
  failOver(): Promise<string>
}

/** Registers a resource that ends with the test. */
type Track = <T extends { end(): Promise<unknown> }>(resource: T) => T

async function startRedis(track: Track): Promise<Topology> {
  const group = track(await ReplicaGroup.start())
  return {
    url: `${group.primary.url}?replicas=1`,
    cutReplication: () => group.proxies[0]!.blackhole(),
    failOver: async () => (await group.failOver()).url,
  }
}

async function startEtcd(track: Track): Promise<Topology> {
  const etcd = track(await Etcd.start(3))
  const leader = etcd.members[await waitForLeader(etcd)]!
  const followers = etcd.members.filter((member) => member !== leader)
  return {
    url: `etcd://127.0.0.1:${leader.port}`,
    cutReplication: () => Promise.all(followers.map((member) => member.kill())),
    async failOver() {
      await leader.kill()
      for (const member of followers) member.launch()
      await etcd.waitUntilHealthy(followers)
      return `etcd://${followers.map(({ port }) => `127.0.0.1:${port}`).join()}`
    },
  }
}

async function startPostgres(track: Track): Promise<Topology> {
  const toUrl = ({ port }: DatabaseServer): string => `postgres://test@127.0.0.1:${port}/postgres`
  const primary = track(await DatabaseServer.start(POSTGRES))
  // This hides the warning that tells a client that its wait for the standby was cancelled.
  await queryPostgres(primary.port, 'ALTER ROLE test SET client_min_messages = error')
  const link = track(await TcpProxy.start(primary.port))
  const standby = track(await startPostgresStandby(link.port, { isSynchronous: true }))
  return {
    url: toUrl(primary),
    cutReplication: () => link.blackhole(),
    cancelWaits: () =>
      queryPostgres(
        primary.port,
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
      ),
    async failOver() {
      await primary.kill()
      await queryPostgres(standby.port, 'SELECT pg_promote()')
      await queryPostgres(standby.port, 'ALTER SYSTEM RESET synchronous_standby_names')
      return toUrl(standby)
    },
  }
}

async function startSemiSyncMariadb(track: Track): Promise<Topology> {
  const start = async (...settings: string[]): ReturnType<typeof startMariadb> => {
    const started = await startMariadb(withArgs(MARIADB, ...settings))
    track(started.server)
    return started
  }
  const query = async (url: string, sql: string): Promise<RowDataPacket[]> => {
    const connection = await createConnection(url)
    const [rows] = await connection.query<RowDataPacket[]>(sql)
    await connection.end()
    return rows
  }
  const [primary, replica] = await Promise.all([
    start('--server-id=1', '--log-bin=binlog', `--rpl-semi-sync-master-timeout=${HOUR_MS}`),
    start('--server-id=2', '--rpl-semi-sync-slave-enabled'),
  ])
  const link = track(await TcpProxy.start(primary.server.port))
  await query(primary.url, 'SET GLOBAL rpl_semi_sync_master_enabled = ON')
  await startMariadbReplication({ primary: link.port, replica: replica.server.port })
  while (
    (await query(primary.url, "SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'"))[0]!['Value'] !==
    '1'
  )
    await sleep(50)
  return {
    url: primary.url,
    cutReplication: () => link.blackhole(),
    // MariaDB reports success for a killed wait, unless the write is in a compound statement.
    async cancelWaits() {
      for (const { Id, State } of await query(primary.url, 'SHOW PROCESSLIST'))
        if (/semi-sync/i.test(String(State))) await query(primary.url, `KILL QUERY ${Id}`)
    },
    async failOver() {
      await primary.server.kill()
      const [status] = await query(replica.url, 'SHOW SLAVE STATUS')
      const received = `'${status!['Master_Log_File']}', ${status!['Read_Master_Log_Pos']}`
      await query(replica.url, `SELECT MASTER_POS_WAIT(${received})`)
      return replica.url
    },
  }
}

async function startMongodb(track: Track): Promise<Topology> {
  const kind: typeof MONGODB_MEMBER = {
    ...MONGODB_MEMBER,
    args: (...serverArgs) => [
      ...MONGODB_MEMBER.args(...serverArgs),
      '--setParameter=enableTestCommands=1',
    ],
  }
  const members = await Promise.all(
    [1, 2, 3].map(async () => track(await DatabaseServer.start(kind))),
  )
  await initiateReplicaSet(...members.map(({ port }) => port))
  const toUrl = ({ port }: DatabaseServer): string =>
    `mongodb://127.0.0.1:${port}/shop?directConnection=true`
  const run = async (server: DatabaseServer, command: object): Promise<Record<string, unknown>> => {
    const client = new MongoClient(toUrl(server))
    const reply = await client.db('admin').command(command)
    await client.close()
    return reply
  }
  const readRoles = (): Promise<Record<string, unknown>[]> =>
    Promise.all(members.map((member) => run(member, { hello: 1 })))
  let roles = await readRoles()
  for (; roles.filter((role) => role['secondary']).length !== 2; roles = await readRoles())
    await sleep(100)
  const primary = members.find((_, index) => !roles[index]!['secondary'])!
  const secondaries = members.filter((member) => member !== primary)
  const stopReplication = (mode: 'alwaysOn' | 'off'): Promise<unknown> =>
    Promise.all(
      secondaries.map((member) => run(member, { configureFailPoint: 'stopReplProducer', mode })),
    )
  return {
    url: toUrl(primary),
    cutReplication: () => stopReplication('alwaysOn'),
    async failOver() {
      await primary.kill()
      await stopReplication('off')
      return `mongodb://${secondaries.map(({ port }) => `127.0.0.1:${port}`).join()}/shop?replicaSet=rs0`
    },
  }
}

function createTry(name: string): LockRequest {
  const fields = { weight: 1, capacity: 1, ttlMs: 120_000, waiterTtlMs: 120_000, blocking: false }
  return createRequest(name, { ownerToken: `owner-of-${name}`, ...fields })
}

async function expectNoUnreplicatedSuccess(
  start: (track: Track) => Promise<Topology>,
  { expect, onTestFinished }: TestContext,
): Promise<void> {
  const track: Track = (resource) => {
    onTestFinished(async () => void (await resource.end()))
    return resource
  }
  const openBackend = (url: string): Backend => {
    const backend = createBackendForUrl(url)
    track({ end: () => backend.close() })
    return backend
  }
  const topology = await start(track)
  const [acquired, renewed, retained] = [
    createTry('acquired'),
    createTry('renewed'),
    createTry('retained'),
  ]
  // This is how a job records its success.
  const record = { ...createTry('record'), weight: 1, blocking: false, detached: true } as const
  const cases = [
    { held: createTry('record-warm-up'), command: { op: 'acquire', request: record } },
    { held: createTry('warm-up'), command: { op: 'acquire', request: acquired } },
    { held: renewed, command: { op: 'renew', ref: renewed, ttlMs: HOUR_MS } },
    { held: retained, command: { op: 'release', ref: retained, retainMs: HOUR_MS } },
  ].map(({ held, command }) => ({
    held,
    command: command as Command,
    backend: openBackend(topology.url),
  }))
  for (const { backend, held } of cases)
    await expect
      .poll(() => executeSingle(backend, { op: 'acquire', request: held }))
      .toMatchObject({ status: 'held' })

  await topology.cutReplication()
  const acknowledged: string[] = []
  for (let attempt = 1; attempt <= ATTEMPTS; attempt += 1) {
    const replies = cases.map(({ backend, command }) =>
      executeSingle(backend, command).then(
        (result) => {
          const isLost =
            typeof result === 'object' &&
            result !== null &&
            'status' in result &&
            result.status === 'not-found'
          if (!isLost) acknowledged.push(`${command.op}, attempt ${attempt}`)
        },
        // An error promises nothing.
        () => {},
      ),
    )
    await Promise.race([Promise.all(replies), sleep(ATTEMPT_MS)])
    if (topology.cancelWaits) {
      await topology.cancelWaits()
      await Promise.race([Promise.all(replies), sleep(ATTEMPT_MS)])
    }
    for (const { backend } of cases) backend.resetConnections?.(false)
    // A connection is not replaced during its reconnect backoff.
    await sleep(100)
  }

  const successor = openBackend(await topology.failOver())
  await expect
    .poll(() => executeSingle(successor, { op: 'inspect', name: renewed.name }))
    .not.toBeNull()
  const inspect = async ({ name }: LockRequest) =>
    (await executeSingle(successor, { op: 'inspect', name }))?.holders[0]
  // The new primary knows none of the commands, so none of them may have been acknowledged.
  expect(await inspect(acquired)).toBeUndefined()
  expect(await inspect(record)).toBeUndefined()
  expect((await inspect(renewed))?.remainingMs).toBeLessThan(HOUR_MS / 2)
  expect(await inspect(retained)).toMatchObject({ retained: false })
  expect(acknowledged).toEqual([])
}

test.concurrent.for([
  { name: 'Redis with replicas=1', start: startRedis, isMissing: false },
  { name: 'etcd', start: startEtcd, isMissing: false },
  { name: 'PostgreSQL', start: startPostgres, isMissing: DatabaseServer.isMissing(POSTGRES) },
  // MySQL has other statements for replication. The backend is the same.
  {
    name: 'MariaDB',
    start: startSemiSyncMariadb,
    isMissing: 'MYSQLD' in process.env || DatabaseServer.isMissing(MARIADB),
  },
  { name: 'MongoDB', start: startMongodb, isMissing: DatabaseServer.isMissing(MONGODB_MEMBER) },
])('$name acknowledges no retry that a failover forgets', ({ start, isMissing }, context) =>
  isMissing ? context.skip() : expectNoUnreplicatedSuccess(start, context),
)
