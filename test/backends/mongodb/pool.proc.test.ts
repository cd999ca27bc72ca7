/** The connections to MongoDB while the server blocks writes. */

import { MongoClient } from 'mongodb'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { createMongoBackend } from '../../../src/backends/mongodb/index.ts'
import { acquireEach } from '../../harness/helpers/acquire-each.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { DatabaseServer, SINGLE_MONGODB } from '../../harness/servers/database.ts'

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
    backend.resetConnections!(false)
    await results
    await expect.poll(countWrites).toBe(0)
  })
})
