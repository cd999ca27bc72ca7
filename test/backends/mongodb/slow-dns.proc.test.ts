import { lookup as lookUpNow } from 'node:dns'
import type { LookupFunction } from 'node:net'
import { MongoClient } from 'mongodb'
import { expect, test } from 'vitest'
import { createMongoBackendFromClient } from '../../../src/backends/mongodb/index.ts'
import { MAX_BATCH_SIZE } from '../../../src/store/batch.ts'
import { acquireEach } from '../../harness/helpers/acquire-each.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { resetIfDead } from '../../harness/helpers/reset-if-dead.ts'
import { DatabaseServer, SINGLE_MONGODB } from '../../harness/servers/database.ts'

const isMissing = DatabaseServer.isMissing(SINGLE_MONGODB)

test.skipIf(isMissing)(
  'with slow DNS, a client is kept while its pool opens another connection',
  async () => {
    const server = closeAfterTest(await DatabaseServer.start(SINGLE_MONGODB))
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
    // A new client needs more lookups, so it loses the race, and no command is interrupted.
    expect(resetIfDead(backend, 0)).toBe(true)
    expect(await results).toHaveLength(10 * MAX_BATCH_SIZE)
  },
)
