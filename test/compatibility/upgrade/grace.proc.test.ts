/** The grace period after `maxHold` on each server, beside a process of the baseline. */

import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { createTempDirectory, startWorker } from '../../harness/helpers/workers.ts'
import { DatabaseServer, MARIADB, MONGODB, POSTGRES } from '../../harness/servers/database.ts'
import { Etcd } from '../../harness/servers/etcd.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { checkOutBaseline } from './versions.ts'

const baseline = checkOutBaseline()

function endAfterTest<T extends { end(): unknown }>(server: T): T {
  onTestFinished(async () => void (await server.end()))
  return server
}

const SERVERS: Readonly<Record<string, () => Promise<string>>> = {
  redis: async () => endAfterTest(await RedisServer.start()).url,
  file: async () => `file:${createTempDirectory()}`,
  etcd: async () => `etcd://127.0.0.1:${endAfterTest(await Etcd.start()).members[0]!.port}`,
  postgres: async () =>
    `postgres://test@127.0.0.1:${endAfterTest(await DatabaseServer.start(POSTGRES)).port}/postgres`,
  mongodb: async () =>
    `mongodb://127.0.0.1:${endAfterTest(await DatabaseServer.start(MONGODB)).port}/shop`,
  mysql: async () => {
    const { server, url } = await startMariadb(MARIADB)
    endAfterTest(server)
    return url
  },
}
const DATABASES = { postgres: POSTGRES, mysql: MARIADB, mongodb: MONGODB }
const missing = Object.entries(DATABASES).flatMap(([name, kind]) =>
  DatabaseServer.isMissing(kind) ? name : [],
)

for (const [name, start] of Object.entries(SERVERS))
  test.skipIf(missing.includes(name))(
    `on ${name}, an old process gets the lock when overdue work has stopped, and no earlier`,
    async () => {
      const url = await start()
      const old = await startWorker(url, {}, { root: baseline })
      const locks = closeAfterTest(connect(url, { ttl: '30s', margin: 100, grace: '1h' }))
      const lease = await locks.acquire('a', { maxHold: '1s', wait: '1m' })
      await expect.poll(() => lease.signal.aborted, { timeout: 60_000 }).toBe(true)
      // The work takes many margins to stop.
      await sleep(1500)
      expect(await old.evaluate((context) => context.tryAcquire('a'))).toBe(false)

      const next = old.evaluate((context) => context.acquire('a', { wait: '20s' }))
      expect(await lease.release()).toBe('lost')
      expect(await next).toBeGreaterThan(Number(lease.fencingToken))
    },
  )
