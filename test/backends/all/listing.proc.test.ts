/** MySQL and MongoDB keep unused names for a day. No query of a listing reads them all. */

import { readFile, truncate } from 'node:fs/promises'
import { join } from 'node:path'
import { MongoClient } from 'mongodb'
import { createConnection, type RowDataPacket } from 'mysql2/promise'
import { describe, expect, onTestFinished, test } from 'vitest'
import { createMongoBackend } from '../../../src/backends/mongodb/index.ts'
import { createMysqlBackend } from '../../../src/backends/mysql/index.ts'
import { parseMysqlUrl } from '../../../src/backends/mysql/url.ts'
import type { Backend } from '../../../src/contract.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, listAllQueues } from '../../harness/helpers/commands.ts'
import {
  DatabaseServer,
  MARIADB,
  MONGODB,
  SINGLE_MONGODB,
  withArgs,
} from '../../harness/servers/database.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

const HOUR_MS = 3_600_000
const MAX_ROWS = 1000

const createNames = (prefix: string, count: number): string[] =>
  Array.from({ length: count }, (_, index) => `${prefix}${10_000 + index}`)

const ORDERS = createNames('order:', 5000)
/** These fill more than a page, and include both sides of the end of the first query. */
const HELD = ['a', ...ORDERS.slice(895, 1005), 'order:14999', 'z\\|%é😀']
const UNUSED = ORDERS.filter((name) => !HELD.includes(name))
/** Too many unexpired names to find them by their expiry. */
const SEATS = createNames('seat:', 3000)
const PREFIXES = ['a', 'b', 'order:', 'order:14', 'z\\|%é']

interface Subject {
  readonly backend: Backend
  /** Returns how many rows each query has examined since the last call. */
  takeRowCounts(): Promise<number[]>
}

async function hold(
  { backend }: Pick<Subject, 'backend'>,
  names: readonly string[],
): Promise<void> {
  const { acquire } = bindCommands(backend)
  const request = { weight: 1, capacity: 1, ttlMs: HOUR_MS, waiterTtlMs: HOUR_MS, blocking: false }
  await Promise.all(names.map((name) => acquire({ ...request, name, ownerToken: name })))
}

async function expectListings(subject: Subject, maxRows: number): Promise<void> {
  await subject.takeRowCounts()
  for (const prefix of PREFIXES) {
    const listed = (await listAllQueues(subject.backend, prefix)).map(({ name }) => name)
    expect(listed).toEqual(HELD.filter((name) => name.startsWith(prefix)).sort())
    const counts = await subject.takeRowCounts()
    expect(counts).not.toEqual([])
    expect(Math.max(...counts), `prefix "${prefix}"`).toBeLessThanOrEqual(maxRows)
  }
}

describe('a listing is complete, and each of its queries reads a bounded number of rows', () => {
  test.skipIf(DatabaseServer.isMissing(MARIADB))('on MySQL', async () => {
    const { server, url } = await startMariadb(
      withArgs(
        MARIADB,
        '--slow-query-log',
        '--slow-query-log-file=slow.log',
        '--long-query-time=0',
      ),
    )
    onTestFinished(() => server.end())
    const admin = await createConnection(url)
    onTestFinished(() => admin.end())
    const [[settings]] = await admin.query<RowDataPacket[]>('SELECT @@datadir AS directory')
    const logPath = join(String(settings!['directory']), 'slow.log')
    const subject: Subject = {
      backend: closeAfterTest(createMysqlBackend(parseMysqlUrl(url), 60_000)),
      async takeRowCounts() {
        // The server logs a statement after its reply, and only then is the connection idle.
        const busySql = "SELECT id FROM information_schema.processlist WHERE command = 'Query'"
        await expect.poll(async () => (await admin.query(busySql))[0]).toHaveLength(1)
        const entries = (await readFile(logPath, 'utf8')).split('Rows_examined: ')
        await truncate(logPath)
        return entries
          .filter((entry) => entry.includes('ORDER BY'))
          .map((entry) => parseInt(entry, 10))
      },
    }
    await hold(subject, HELD)
    const insert = (names: string[], ttlMs: number): Promise<unknown> => {
      const expiresAt = new Date(Date.now() + ttlMs).toISOString().slice(0, 19)
      const rows = names.map((name) => [name, 'version', '', '', expiresAt])
      return admin.query('INSERT INTO holdfast VALUES ?', [rows])
    }
    await insert(UNUSED, -HOUR_MS)
    await expectListings(subject, HELD.length + 1)
    await insert(SEATS, HOUR_MS)
    await expectListings(subject, MAX_ROWS)
  })

  test.skipIf(DatabaseServer.isMissing(MONGODB))('on MongoDB', async () => {
    const server = await DatabaseServer.start(MONGODB)
    onTestFinished(() => server.end())
    const url = `mongodb://127.0.0.1:${server.port}/shop`
    const db = closeAfterTest(new MongoClient(url)).db()
    const documents = db.collection<{ _id: string; expiresAt: Date }>('holdfast')
    const subject: Subject = {
      backend: closeAfterTest(createMongoBackend(url, 60_000)),
      async takeRowCounts() {
        await db.command({ profile: 0 })
        const profile = db.collection<{ keysExamined: number; docsExamined: number }>(
          'system.profile',
        )
        const queries = await profile.find({ docsExamined: { $exists: true } }).toArray()
        await profile.drop()
        await db.command({ profile: 2 })
        return queries.map(({ keysExamined, docsExamined }) => Math.max(keysExamined, docsExamined))
      },
    }
    expect(await listAllQueues(subject.backend)).toEqual([])
    await db.command({ profile: 2 })
    await hold(subject, HELD)
    // Waits for the index that the backend is building.
    const ttlIndex = await documents.createIndex({ expiresAt: 1 }, { expireAfterSeconds: 86_400 })
    const insert = (names: string[], ttlMs: number): Promise<unknown> =>
      documents.insertMany(names.map((_id) => ({ _id, expiresAt: new Date(Date.now() + ttlMs) })))
    await insert(UNUSED, -HOUR_MS)
    await expectListings(subject, HELD.length + 1)
    await insert(SEATS, HOUR_MS)
    await expectListings(subject, MAX_ROWS)
    // A user may lack the permission to create the index.
    await documents.dropIndex(ttlIndex)
    await expectListings(subject, MAX_ROWS)
  })
})

test.skipIf(DatabaseServer.isMissing(MONGODB)).each([
  ['a replica set', MONGODB],
  ['a standalone server', SINGLE_MONGODB],
])('a listing on %s of MongoDB finds the locks whose expiry changes meanwhile', async (_, spec) => {
  const server = await DatabaseServer.start(spec)
  onTestFinished(() => server.end())
  const url = `mongodb://127.0.0.1:${server.port}/shop`
  const backend = closeAfterTest(createMongoBackend(url, 60_000))
  const documents = closeAfterTest(new MongoClient(url)).db().collection('holdfast')
  await hold({ backend }, HELD)
  await documents.createIndex({ expiresAt: 1 }, { expireAfterSeconds: 86_400 })
  const expiresAt = { $add: ['$$NOW', HOUR_MS, { $multiply: [HOUR_MS, { $rand: {} }] }] }
  for (let round = 0; round < 20; round += 1) {
    const [listed] = await Promise.all([
      listAllQueues(backend),
      documents.updateMany({}, [{ $set: { expiresAt } }]),
    ])
    expect(listed.map(({ name }) => name)).toEqual(HELD)
  }
})
