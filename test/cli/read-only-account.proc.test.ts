/** An account that may only read, such as an analyst's, must not change a lock or a job. */

import { existsSync } from 'node:fs'
import { Redis } from 'ioredis'
import { MongoClient } from 'mongodb'
import pg from 'pg'
import { expect, onTestFinished, test, vi } from 'vitest'
import { connect } from '../harness/connect.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { CliSandbox, DAILY } from '../harness/helpers/cli.ts'
import { DAILY as DAILY_SCHEDULE } from '../harness/helpers/jobs.ts'
import { commandMongodb, queryMysql } from '../harness/servers/admin.ts'
import {
  DatabaseServer,
  SECURED_MARIADB,
  type ServerSpec,
  SINGLE_MONGODB,
  SYNCED_POSTGRES,
  withArgs,
} from '../harness/servers/database.ts'
import { Etcd } from '../harness/servers/etcd.ts'
import { RedisServer } from '../harness/servers/redis.ts'

interface Urls {
  readonly writer: string
  readonly reader: string
}

async function startDatabase(spec: ServerSpec): Promise<number> {
  const server = await DatabaseServer.start(spec)
  onTestFinished(() => server.end())
  return server.port
}

async function startRedis(): Promise<Urls> {
  const server = await RedisServer.start()
  onTestFinished(() => server.end())
  const admin = new Redis(server.url)
  // The account may even run scripts and publish, so that each command gets as far as it can.
  const rules = 'on >secret ~* &* +@all -@write -@admin'.split(' ')
  await admin.call('ACL', 'SETUSER', 'analyst', ...rules).finally(() => admin.disconnect())
  return { writer: server.url, reader: server.url.replace('//', '//analyst:secret@') }
}

async function startEtcd(): Promise<Urls> {
  const etcd = await Etcd.start()
  onTestFinished(() => etcd.end())
  for (const command of [
    'role add reader',
    'role grant-permission reader read holdfast/ --prefix',
    'user add analyst:secret',
    'user grant-role analyst reader',
    'user add root:secret',
    'user grant-role root root',
    'auth enable',
  ])
    await etcd.etcdctl(command.split(' '))
  const address = `secret@127.0.0.1:${etcd.members[0]!.port}`
  return { writer: `etcd://root:${address}`, reader: `etcd://analyst:${address}` }
}

async function startPostgres(query = ''): Promise<Urls> {
  const address = `127.0.0.1:${await startDatabase(SYNCED_POSTGRES)}/postgres`
  const admin = new pg.Client(`postgres://test@${address}`)
  await admin.connect()
  // These defaults equal pg_read_all_data, which PostgreSQL 12 lacks.
  await admin.query(`CREATE ROLE analyst LOGIN;
    ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO analyst;
    ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO analyst`)
  await admin.end()
  return {
    writer: `postgres://test@${address}${query}`,
    reader: `postgres://analyst@${address}${query}`,
  }
}

async function startMysql(): Promise<Urls> {
  const port = await startDatabase(SECURED_MARIADB)
  await queryMysql(
    port,
    'CREATE DATABASE shop',
    "CREATE USER analyst@'127.0.0.1' IDENTIFIED BY 'secret'",
    "GRANT SELECT ON shop.* TO analyst@'127.0.0.1'",
  )
  const address = `127.0.0.1:${port}/shop`
  return { writer: `mysql://root@${address}`, reader: `mysql://analyst:secret@${address}` }
}

async function startMongodb(): Promise<Urls> {
  const port = await startDatabase(withArgs(SINGLE_MONGODB, '--auth'))
  await commandMongodb(port, { createUser: 'root', pwd: 'secret', roles: ['root'] })
  const address = `secret@127.0.0.1:${port}/shop`
  const writer = `mongodb://root:${address}?authSource=admin`
  const admin = new MongoClient(writer)
  await admin.db().command({ createUser: 'analyst', pwd: 'secret', roles: ['read'] })
  await admin.close()
  return { writer, reader: `mongodb://analyst:${address}` }
}

test.for<[string, () => Promise<Urls>, ServerSpec?]>([
  ['redis', startRedis],
  ['etcd', startEtcd],
  ['postgres', startPostgres, SYNCED_POSTGRES],
  ['postgres with lockSchema', () => startPostgres('?lockSchema=shop'), SYNCED_POSTGRES],
  ['mysql', startMysql, SECURED_MARIADB],
  ['mongodb', startMongodb, SINGLE_MONGODB],
])(
  '%s: no command of a read-only account changes a lock or a job',
  { timeout: 240_000 },
  async ([, start, spec], { skip }) => {
    if (spec && DatabaseServer.isMissing(spec)) skip('the server is not installed')
    const { writer, reader } = await start()
    const locks = closeAfterTest(connect(writer, { ttl: '10m' }))
    const held = await locks.acquire('held')
    const onReleaseRequested = vi.fn<() => void>()
    held.on('release-requested', onReleaseRequested)
    const waiter = closeAfterTest(connect(writer, { ttl: '10m' })).run('held', () => 'served')
    const { token } = await locks.acquire('detached', { detached: true, ttl: '10m' })
    for (const name of ['active', 'paused']) await locks.job(name, DAILY_SCHEDULE, () => {}).run()
    await locks.admin.pauseJob('paused')
    await expect.poll(async () => (await locks.admin.inspect('held'))?.waiters).toHaveLength(1)
    const waiterToken = (await locks.admin.inspect('held'))!.waiters[0]!.fencingToken

    const readState = async (): Promise<unknown> => ({
      locks: new Map(
        await Array.fromAsync(locks.admin.list(), ({ name, holders, waiters }) => {
          const requests = [...holders, ...waiters]
          const terms = requests.map((each) => [each.fencingToken, each.remainingMs > 3_600_000])
          return [name, terms] as const
        }),
      ),
      jobs: new Map(
        await Array.fromAsync(
          locks.admin.listJobs(),
          (job) => [job.name, [job.pause, job.pendingTrigger, job.lastSuccess]] as const,
        ),
      ),
    })
    const before = await readState()

    const sandbox = new CliSandbox(reader)
    const run = ([command, ...rest]: string[]) =>
      sandbox.start([command!, ...rest], { env: { HOLDFAST_URL: reader, HOLDFAST_TOKEN: token } })
        .ended
    const child = `-- touch ${sandbox.path('ran')}`
    for (const command of [
      `run free ${child}`,
      `run new-job ${DAILY.join(' ')} ${child}`,
      `lead scheduler ${child}`,
      'acquire free --ttl 300d',
      'renew detached --ttl 300d',
      'release detached',
      'release held --request',
      `release held --force --fencing-token ${held.fencingToken}`,
      `release held --force --fencing-token ${waiterToken} --if-waiting`,
      'job pause active',
      'job trigger active',
      'job resume paused',
      'job remove paused',
      'doctor',
    ]) {
      const { code, stdout, stderr } = await run(command.split(' '))
      expect.soft(code, command).not.toBe(0)
      expect.soft(stdout + stderr, command).toMatch(/permission|denied|not authorized|NOPERM|ACL/i)
    }
    // These may succeed or be refused.
    await Promise.all([run(['ls']), run(['show', 'held'])])

    expect(await readState()).toEqual(before)
    expect(existsSync(sandbox.path('ran'))).toBe(false)
    expect(onReleaseRequested).not.toHaveBeenCalled()
    expect(await held.release()).toBe('released')
    expect(await waiter).toBe('served')
  },
)
