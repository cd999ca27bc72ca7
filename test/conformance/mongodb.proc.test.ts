/** MongoDB: through a URL, and through the user's client. */
import { createRequire } from 'node:module'
import { MongoClient } from 'mongodb'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import {
  createMongoBackend,
  createMongoBackendFromClient,
} from '../../src/backends/mongodb/index.ts'
import { loadMongoDriver } from '../../src/backends/mongodb/load-driver.ts'
import { LazyBackend } from '../../src/backends/shared/lazy.ts'
import { eventTests } from '../../src/testing/conformance/events.ts'
import { DatabaseServer, MONGODB } from '../harness/servers/database.ts'
import { describeConformance, createRealTimeFixture } from './helpers/suite.ts'

// With more cases at a time, a busy machine delays commands for longer than their leases last.
vi.setConfig({ maxConcurrency: 3 })

/** MongoDB has no `watch`, but `LazyBackend` has the method whichever backend it loads. */
const WATCH_TESTS = Object.keys(eventTests).filter((name) => name.includes('watcher'))

const isMissing = DatabaseServer.isMissing(MONGODB)
let server: DatabaseServer | undefined
let url: string
beforeAll(async () => {
  if (isMissing) return
  server = await DatabaseServer.start(MONGODB)
  url = `mongodb://127.0.0.1:${server.port}/shop`
})
afterAll(() => server?.end())

const driverFolder = process.env['HOLDFAST_MONGODB_DRIVER']
test.runIf(driverFolder)('the tests and the backend use the driver of the matrix', async () => {
  const driver = createRequire(`${driverFolder}/`)('mongodb') as { MongoClient: unknown }
  expect(MongoClient).toBe(driver.MongoClient)
  expect((await loadMongoDriver()).MongoClient).toBe(driver.MongoClient)
})

describe.skipIf(isMissing)('mongodb', () => {
  describeConformance('with a URL', () =>
    createRealTimeFixture(() => createMongoBackend(url, 60_000)),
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
    { skip: WATCH_TESTS },
  )
})
