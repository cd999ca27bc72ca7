/** A host name with several addresses. For etcd, see `etcd/grpc/endpoint.proc.test.ts`. */

import { Redis } from 'ioredis'
import { createConnection } from 'mysql2/promise'
import postgresJs from 'postgres'
import { createClient } from 'redis'
import { describe, expect, test, type TestContext } from 'vitest'
import type { Target } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile } from '../../harness/helpers/cleanup.ts'
import { HAS_LOOPBACK_RANGE, HostName } from '../../harness/helpers/host-name.ts'
import { DatabaseServer, MARIADB, POSTGRES } from '../../harness/servers/database.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { startPostgresStandby } from '../../harness/servers/replication.ts'

const WAIT = { wait: '25s' } as const
const redis = closeAfterFile(await RedisServer.start())
const postgres = DatabaseServer.isMissing(POSTGRES)
  ? undefined
  : closeAfterFile(await DatabaseServer.start(POSTGRES))

/** Both addresses lead to one server, like two instances of a proxy. The first one hangs. */
async function expectFailover(
  { onTestFinished, task }: TestContext,
  port: number,
  toTarget: (name: HostName) => Target,
): Promise<void> {
  const name = await HostName.start([port, port])
  onTestFinished(() => name.end())
  const locks = connect(toTarget(name), { requestTimeoutMs: 3000 })
  onTestFinished(() => locks.close())
  const lease = await locks.acquire(`held:${task.id}`, { ...WAIT, ttl: '1m' })
  name.hang(0)
  expect(await locks.run(`free:${task.id}`, WAIT, () => 'ran')).toBe('ran')
  expect(await lease.release()).toBe('released')
}

describe.skipIf(!HAS_LOOPBACK_RANGE).concurrent('Redis', () => {
  test.for<[string, (name: HostName) => Target]>([
    ['a URL', (name) => `redis://${name.authority}`],
    ['ioredis', ({ host, port }) => new Redis({ host, port, lazyConnect: true })],
    ['node-redis', (name) => createClient({ url: `redis://${name.authority}`, RESP: 2 })],
  ])('%s fails over from a hung address', ([, toTarget], context) =>
    expectFailover(context, redis.port, toTarget),
  )
})

describe.skipIf(!HAS_LOOPBACK_RANGE || !postgres).concurrent('PostgreSQL', () => {
  const toUrl = (name: HostName): string => `postgres://test@${name.authority}/postgres`

  test.for<[string, (name: HostName) => Target]>([
    ['a URL', toUrl],
    ['postgres.js', (name) => postgresJs(toUrl(name))],
  ])('%s fails over from a hung address', ([, toTarget], context) =>
    expectFailover(context, postgres!.port, toTarget),
  )

  test('the address of a standby is skipped', async ({ onTestFinished }) => {
    const standby = await startPostgresStandby(postgres!.port)
    onTestFinished(() => standby.end())
    const name = await HostName.start([standby.port, postgres!.port])
    onTestFinished(() => name.end())
    const locks = connect(toUrl(name))
    onTestFinished(() => locks.close())
    expect(await locks.run('standby', WAIT, () => 'ran')).toBe('ran')
  })
})

test.skipIf(!HAS_LOOPBACK_RANGE || DatabaseServer.isMissing(MARIADB))(
  'MySQL fails over from a hung address',
  async (context) => {
    const server = await DatabaseServer.start(MARIADB)
    context.onTestFinished(() => server.end())
    const admin = await createConnection(`mysql://root@127.0.0.1:${server.port}`)
    await admin.query('CREATE DATABASE test')
    await admin.end()
    await expectFailover(context, server.port, (name) => `mysql://root@${name.authority}/test`)
  },
)
