/** Batches on MongoDB. */

import { MongoClient } from 'mongodb'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import {
  decodeUpdateReply,
  toUpdateStatement,
  type UpdateReply,
} from '../../../src/backends/mongodb/batch.ts'
import { createMongoBackend } from '../../../src/backends/mongodb/index.ts'
import type { Backend } from '../../../src/contract.ts'
import { CasBackend } from '../../../src/store/backend.ts'
import { holdEach, releaseEach, renewEach, testBatching } from '../../harness/helpers/batching.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import {
  expectStoreMatchesMap,
  type StoreUnderTest,
} from '../../harness/helpers/store-reference.ts'
import { DatabaseServer, MONGODB } from '../../harness/servers/database.ts'

// The backend is the real one. The spy only reveals its store.
vi.mock('../../../src/store/backend.ts', { spy: true })

const isMissing = DatabaseServer.isMissing(MONGODB)
let server: DatabaseServer
let url: string
let client: MongoClient

beforeAll(async () => {
  if (isMissing) return
  server = await DatabaseServer.start({
    ...MONGODB,
    args: (...serverArgs) => [
      ...MONGODB.args(...serverArgs),
      '--setParameter=enableTestCommands=1',
    ],
  })
  url = `mongodb://127.0.0.1:${server.port}/shop`
  client = new MongoClient(url)
})
afterAll(async () => {
  await client?.close()
  await server?.end()
})

async function openBackend(timeoutMs = 60_000): Promise<Backend> {
  const backend = closeAfterTest(createMongoBackend(url, timeoutMs))
  await backend.execute([{ op: 'inspect', name: 'warm-up' }])[0]
  return backend
}

async function failUpdates(mode: object | 'alwaysOn', data: object): Promise<void> {
  const admin = client.db('admin')
  const command = { configureFailPoint: 'failCommand', data: { failCommands: ['update'], ...data } }
  await admin.command({ ...command, mode })
  onTestFinished(async () => void (await admin.command({ ...command, mode: 'off' })))
}

/** Creates `count` locks in turn, each with a write that takes a second. */
async function insertSlowly(backend: Backend, prefix: string, count: number): Promise<void> {
  const delay = { failCommands: ['insert'], blockConnection: true, blockTimeMS: 1000 }
  await failUpdates({ times: count }, delay)
  for (let index = 0; index < count; index += 1) await holdEach(backend, `${prefix}-${index}`, 1)
}

/** Renews the locks in one batch, and returns the server's log line for it. */
async function readLoggedRenewal(backend: Backend, names: string[]): Promise<string> {
  await client.db().command({ profile: 0, slowms: -1 })
  onTestFinished(async () => void (await client.db().command({ profile: 0, slowms: 100 })))
  await Promise.all(renewEach(backend, names))
  const { log } = await client.db('admin').command({ getLog: 'global' })
  return (log as string[]).findLast((line) => line.includes('"update":"holdfast"'))!
}

async function readBatchTimeLimit(backend: Backend, names: string[]): Promise<number> {
  return Number(/"maxTimeMS":(\d+)/.exec(await readLoggedRenewal(backend, names))?.[1])
}

describe.skipIf(isMissing)('mongodb', () => {
  testBatching({
    openBackend,
    async countRequests() {
      const { commands } = (await client.db('admin').command({ serverStatus: 1 }))['metrics']
      return commands.find.total + commands.insert.total + commands.update.total
    },
    async lockDocument(_id) {
      const session = client.startSession()
      session.startTransaction()
      const documents = client.db().collection<{ _id: string }>('holdfast')
      await documents.updateOne({ _id }, { $set: { isLocked: true } }, { session })
      return () => session.endSession()
    },
    async writeBatch(requests) {
      const updates = requests.map((request) => toUpdateStatement(request, new Date()))
      const reply = await client.db().command({ update: 'holdfast', updates, ordered: false })
      return decodeUpdateReply(reply as UpdateReply, requests.length)
    },
  })

  test.each([
    { nameCount: 7, runs: 4 },
    { nameCount: 75, runs: 1 },
  ])('batches on $nameCount names store the same as their writes one by one', async (size) => {
    await openBackend(600_000)
    const [store] = vi.mocked(CasBackend).mock.lastCall!
    const dump: StoreUnderTest['dump'] = (prefix) =>
      client
        .db()
        .collection<Record<'_id' | 'version' | 'value' | 'summary', string> & { expiresAt: Date }>(
          'holdfast',
        )
        .find({ _id: { $regex: `^${prefix}` } })
        .map(({ _id, expiresAt, ...rest }) => ({
          ...rest,
          name: _id,
          expiresAt: expiresAt.getTime(),
        }))
        .toArray()
    await expectStoreMatchesMap({ store, dump }, size)
  })

  test.each([
    [64, 'NOT_REPLICATED'],
    [50, 'UNAVAILABLE'],
  ])('without a majority (error %i), a batch renews nothing', async (code, expected) => {
    const backend = await openBackend()
    const names = await holdEach(backend, `majority-${code}`, 5)
    await failUpdates('alwaysOn', { writeConcernError: { code, errmsg: 'no majority' } })
    expect(await Promise.allSettled(renewEach(backend, names))).toMatchObject(
      names.map(() => ({ reason: { code: expected } })),
    )
  })

  test('a batch waits for a majority', async () => {
    const backend = await openBackend()
    const names = await holdEach(backend, 'profiled', 5)
    expect(await readLoggedRenewal(backend, names)).toMatch(
      /"ordered":false,"writeConcern":\{"w":"majority","wtimeout":12000/,
    )
  })

  test('one slow write does not raise the time limit of later batches', async () => {
    const backend = await openBackend()
    const names = await holdEach(backend, 'outlier', 5)
    for (let round = 0; round < 4; round += 1) await Promise.all(renewEach(backend, names))
    await insertSlowly(backend, 'slow', 1)
    // A twentieth of this backend's request timeout.
    expect(await readBatchTimeLimit(backend, names)).toBe(3000)
  })

  test('one fast write does not lower the time limit on a slow server', async () => {
    const backend = await openBackend()
    const names = await holdEach(backend, 'lucky', 5)
    await insertSlowly(backend, 'typical', 3)
    expect(await readBatchTimeLimit(backend, names)).toBeGreaterThanOrEqual(4000)
  })

  test('releases that were applied by a batch that timed out are reported as releases', async () => {
    const backend = await openBackend()
    const names = await holdEach(backend, 'timed-out', 5)
    await failUpdates({ times: 1 }, { writeConcernError: { code: 50, errmsg: 'time limit' } })
    expect(await Promise.all(releaseEach(backend, names))).toEqual(names.map(() => true))
  })

  test('a server that rejects a batch gets each write alone', async () => {
    const backend = await openBackend()
    await failUpdates({ times: 1 }, { errorCode: 115 })
    expect(await holdEach(backend, 'unsupported', 5)).toHaveLength(5)
  })
})
