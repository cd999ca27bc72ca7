/** The connections to MongoDB while the server blocks writes, or DNS is slow. */
import type { LookupFunction } from 'node:net'
import { lookup as lookUpNow } from 'node:dns'
import { MongoClient } from 'mongodb'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { MAX_BATCH_SIZE } from '../../../src/backends/cas/batch.ts'
import {
  createMongoBackend,
  createMongoBackendFromClient,
} from '../../../src/backends/mongodb/index.ts'
import { acquireEach } from '../../helpers/acquire-each.ts'
import { DatabaseServer, SINGLE_MONGODB } from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'

const isMissing = DatabaseServer.isMissing(SINGLE_MONGODB)
let server: DatabaseServer

beforeAll(async () => {
  if (!isMissing) server = await DatabaseServer.start(SINGLE_MONGODB)
})
afterAll(() => server?.end())

describe.skipIf(isMissing)('mongodb', () => {
  test('writes that a backup blocks do not stay on the server after a reconnect', async () => {
    const url = `mongodb://127.0.0.1:${server.port}/shop`
    const admin = closeAfterTest(new MongoClient(url)).db('admin')
    const backend = closeAfterTest(createMongoBackend(url, 3000))
    await acquireEach(backend, 'warm-up', 1)[0]
    await admin.command({ fsync: 1, lock: true })
    onTestFinished(async () => void (await admin.command({ fsyncUnlock: 1 })))
    const filter = { $or: [{ 'command.insert': 'holdfast' }, { op: 'update', ns: /^shop\./ }] }
    const countWrites = async (): Promise<number> =>
      (await admin.command({ currentOp: 1, ...filter }))['inprog'].length
    const results = Promise.allSettled(acquireEach(backend, 'backup', 4))
    await expect.poll(countWrites).toBeGreaterThan(0)
    backend.resetConnections!(0)
    await results
    await expect.poll(countWrites).toBe(0)
  })

  test('with slow DNS, a client is kept while its pool opens another connection', async () => {
    let pendingLookups = 0
    const lookup: LookupFunction = (_, options, callback) => {
      pendingLookups += 1
      setTimeout(() => {
        pendingLookups -= 1
        lookUpNow('127.0.0.1', options, callback)
      }, 500)
    }
    const client = closeAfterTest(
      new MongoClient(`mongodb://slow.test:${server.port}/shop`, { lookup }),
    )
    const backend = closeAfterTest(await createMongoBackendFromClient(client))
    await acquireEach(backend, 'warm-up-dns', 1)[0]
    await expect.poll(() => pendingLookups).toBe(0)
    const results = Promise.all(acquireEach(backend, 'dns', 10 * MAX_BATCH_SIZE))
    await expect.poll(() => pendingLookups, { interval: 1 }).toBeGreaterThan(0)
    expect(backend.resetConnections!(0)).toBe(false)
    expect(await results).toHaveLength(10 * MAX_BATCH_SIZE)
  })
})
