/** MongoDB: through a URL, and through the user's client. */

import { createRequire } from 'node:module'
import { MongoClient } from 'mongodb'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import { LazyBackend } from '../../src/backend-kit/lazy-backend.ts'
import {
  createMongoBackend,
  createMongoBackendFromClient,
} from '../../src/backends/mongodb/index.ts'
import { loadMongoDriver } from '../../src/backends/mongodb/load-driver.ts'
import { eventTests } from '../../src/testing/conformance/events.ts'
import { createServerClock } from '../harness/helpers/conformance/skip-time.ts'
import { describeConformance, createRealTimeFixture } from '../harness/helpers/conformance/suite.ts'
import { DatabaseServer, MONGODB, withFakeClock } from '../harness/servers/database.ts'

// With more cases at a time, a busy machine delays commands for longer than their time limit.
vi.setConfig({ maxConcurrency: 3 })

/** MongoDB has no `watch`, but `LazyBackend` has the method whichever backend it loads. */
const WATCH_TESTS = Object.keys(eventTests).filter((name) => name.includes('watcher'))

const fakeClock = createServerClock()
const isMissing = DatabaseServer.isMissing(MONGODB)
let server: DatabaseServer | undefined
let url: string
let admin: MongoClient | undefined
beforeAll(async () => {
  if (isMissing) return
  server = await DatabaseServer.start(withFakeClock(MONGODB, fakeClock))
  url = `mongodb://127.0.0.1:${server.port}/shop`
  admin = new MongoClient(url)
})
afterAll(async () => {
  await admin?.close()
  await server?.end()
})

/**
 * The server measures `maxTimeMS` and its uptime on a cached clock. A command that starts before
 * that clock has jumped too would exceed its time limit.
 */
const clock = fakeClock && {
  async jump(ms: number): Promise<void> {
    fakeClock.jump(ms)
    // The first tick after the jump may still publish an earlier reading, so wait for two.
    const readings = new Set<number>()
    while (readings.size < 3) readings.add(await readUptimeMs())
  },
}

async function readUptimeMs(): Promise<number> {
  const status = await admin!.db().command({ serverStatus: 1, metrics: 0, wiredTiger: 0 })
  return Number(status['uptimeMillis'])
}

const driverFolder = process.env['HOLDFAST_MONGODB_DRIVER']
test.runIf(driverFolder)('the tests and the backend use the driver of the matrix', async () => {
  const driver = createRequire(`${driverFolder}/`)('mongodb') as { MongoClient: unknown }
  expect(MongoClient).toBe(driver.MongoClient)
  expect((await loadMongoDriver()).MongoClient).toBe(driver.MongoClient)
})

describe.skipIf(isMissing)('mongodb', () => {
  describeConformance(
    'with a URL',
    () => createRealTimeFixture(() => createMongoBackend(url, 60_000)),
    { clock },
  )

  describeConformance(
    'through a client',
    () => {
      const client = new MongoClient(url)
      return createRealTimeFixture(
        () => new LazyBackend('mongodb', () => createMongoBackendFromClient(client)),
        () => client.close(),
      )
    },
    { clock, skip: WATCH_TESTS },
  )
})
