/** What a user would pick in place of each feature. */

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Prepare } from '../../test/harness/costs/feature.ts'
import type { FeatureName } from '../../test/harness/costs/features.ts'
import {
  getSchedule,
  listNames,
  openMysqlPool,
  openPostgresPool,
  openRedis,
  putInEtcd,
  sleepUntilOccurrence,
  startReplicas,
  UPDATE_STOCK,
} from '../../test/harness/costs/fixtures.ts'
import type { ServerKind } from '../../test/harness/costs/servers.ts'
import type { Stage } from '../../test/harness/costs/stage.ts'
import { REDIS } from '../lib/contestants/redis.ts'
import { ETCD, POSTGRES } from '../lib/contestants/stores.ts'
import { home } from '../lib/home.ts'
import * as bullmq from '../peers/bullmq.ts'
import * as pgBoss from '../peers/pg-boss.ts'
import { createMultiLock } from '../peers/redlock.ts'
import type { StartJobs } from '../peers/shared/jobs.ts'
import { peers } from '../peers/shared/packages.ts'
import type { Open } from '../peers/shared/speed.ts'

export interface Peer {
  readonly title: string
  readonly prepare: Prepare
}

export const PEERS: Partial<Record<FeatureName, Partial<Record<ServerKind, Peer>>>> = {
  lock: {
    redis: useLock('redis-semaphore', REDIS),
    etcd: useLock('etcd3', ETCD),
    postgres: useLock('`pg_advisory_lock`', POSTGRES),
  },
  semaphore: { redis: useLock('redis-semaphore', REDIS, { isSemaphore: true }) },
  'multi-lock': {
    redis: {
      title: 'redlock 5',
      prepare: (stage) => ({
        run: createMultiLock(openRedis(stage), listNames('account', stage.size)),
      }),
    },
  },
  'postgres-guard': {
    postgres: runTransaction(async (stage) => {
      const pool = await openPostgresPool(stage)
      return () => pool.connect()
    }),
  },
  'mysql-guard': {
    mysql: runTransaction(async (stage) => {
      const pool = await openMysqlPool(stage)
      return () => pool.getConnection()
    }),
  },
  'redis-guard': {
    redis: {
      title: 'without a guard',
      prepare(stage) {
        const redis = openRedis(stage)
        return { run: () => redis.set('stock', 1) }
      },
    },
  },
  'etcd-guard': {
    etcd: { title: 'without a guard', prepare: (stage) => ({ run: () => putInEtcd(stage, []) }) },
  },
  tick: {
    redis: runJobs('BullMQ', bullmq.startJobs),
    postgres: runJobs('pg-boss', pgBoss.startJobs),
  },
  'cli-run': {
    redis: runScript(
      'ioredis',
      `const redis = new driver.Redis(url)
      await redis.set('free', 1, 'PX', 30000, 'NX')
      work()
      await redis.del('free')`,
    ),
    etcd: runScript(
      'etcd3',
      `await new driver.Etcd3({ hosts: url.replace('etcd', 'http') }).lock('free').do(work)`,
    ),
    postgres: runScript(
      'pg',
      `const client = new driver.Client(url)
      await client.connect()
      await client.query('SELECT pg_advisory_lock(1)')
      work()
      await client.query('SELECT pg_advisory_unlock(1)')`,
    ),
  },
}

/** Acquires and releases a free lock, or the last permit of a semaphore. */
function useLock(
  title: string,
  contestants: Readonly<Record<string, Open>>,
  { isSemaphore = false } = {},
): Peer {
  const prepare: Prepare = async (stage) => {
    const contestant = await contestants[title]!({ directory: home, ports: [stage.port] })
    stage.defer(async () => void (await contestant.close()))
    const permits = isSemaphore ? stage.size : undefined
    const locker = contestant.locker('free', { permits })
    const others = await Promise.all(
      Array.from({ length: (permits ?? 1) - 1 }, async () => locker.acquire()),
    )
    stage.defer(async () => {
      await Promise.all(others.map(async (held) => locker.release(held)))
    })
    return { run: async () => locker.release(await locker.acquire()) }
  }
  return { title, prepare }
}

interface SqlConnection {
  query(sql: string): Promise<unknown>
  release(): void
}

/** @param openPool - Returns a function that takes a connection from a new pool. */
function runTransaction(openPool: (stage: Stage) => Promise<() => Promise<SqlConnection>>): Peer {
  const prepare: Prepare = async (stage) => {
    const takeConnection = await openPool(stage)
    return {
      async run() {
        const connection = await takeConnection()
        for (const sql of ['BEGIN', UPDATE_STOCK, 'COMMIT']) await connection.query(sql)
        connection.release()
      },
    }
  }
  return { title: 'without a guard', prepare }
}

function runJobs(title: string, startJobs: StartJobs): Peer {
  const prepare: Prepare = async (stage) => {
    const { url, size } = stage
    const options = { url, names: listNames('report', size).map((name) => name.replace(':', '-')) }
    const { cron, periodMs } = getSchedule(size)
    // BullMQ refuses to define a job again while another replica runs it.
    await sleepUntilOccurrence(periodMs)
    return startReplicas(stage, async (onStart) =>
      stage.use(await startJobs({ ...options, cron, onStart, onProblem: console.error })),
    )
  }
  return { title, prepare }
}

/** @param body - Locks `work` with the package in `driver`, on the server at `url`. */
function runScript(driver: string, body: string): Peer {
  const prepare: Prepare = (stage) => {
    const file = join(home, `${driver}.cjs`)
    writeFileSync(
      file,
      `const driver = require(${JSON.stringify(peers.resolve(driver))})
      const url = process.env.HOLDFAST_URL
      const work = () => require('node:child_process').execFileSync('true')
      async function main() { ${body} }
      main().then(() => process.exit())`,
    )
    return { run: () => stage.runNode([file]) }
  }
  return { title: `Node.js with ${driver}`, prepare }
}
