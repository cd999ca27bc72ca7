/**
 * A client that the first release accepts and the current version refuses. After the change that the
 * error advises, an old and a new process exclude each other.
 */

import type * as ioredis from 'ioredis'
import type * as mongodb from 'mongodb'
import type pg from 'pg'
import type postgres from 'postgres'
import type * as nodeRedis from 'redis'
import { describe, expect, test } from 'vitest'
import type { ConnectOptions, Target } from '../../../dist/index.js'
import { closeAfterFile } from '../../harness/helpers/cleanup.ts'
import type { WorkerContext } from '../../harness/helpers/worker.ts'
import { startWorker, type Worker } from '../../harness/helpers/workers.ts'
import {
  DatabaseServer,
  POSTGRES,
  type ServerSpec,
  SINGLE_MONGODB,
} from '../../harness/servers/database.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { checkOutFirstRelease } from './versions.ts'

const firstRelease = checkOutFirstRelease()

async function startIfInstalled(spec: ServerSpec): Promise<DatabaseServer | undefined> {
  return DatabaseServer.isMissing(spec)
    ? undefined
    : closeAfterFile(await DatabaseServer.start(spec))
}

const redisUrl = closeAfterFile(await RedisServer.start()).url
const postgresServer = await startIfInstalled(POSTGRES)
const postgresUrl = postgresServer && `postgres://test@127.0.0.1:${postgresServer.port}/postgres`
const mongoServer = await startIfInstalled(SINGLE_MONGODB)
const mongoUrl = mongoServer && `mongodb://127.0.0.1:${mongoServer.port}`

interface Setup {
  readonly client: string
  readonly url: string
  readonly options?: ConnectOptions
}

/** Runs in a worker. Connects, and returns the error of the first request or else `accepted`. */
async function connectInWorker(
  { holdfast, importModule, state }: WorkerContext,
  { client, url, options }: Setup,
): Promise<string> {
  const { Redis } = (await importModule('ioredis')) as typeof ioredis
  const loadNodeRedis = async () => (await importModule('redis')) as typeof nodeRedis
  const loadMongodb = async () => (await importModule('mongodb')) as typeof mongodb
  const createSelected = async () => {
    const selected = await (await loadNodeRedis()).createClient({ url }).connect()
    await selected.select(9)
    return selected
  }
  // As Mongoose creates it.
  const createMongooseClient = async () =>
    new (await loadMongodb()).MongoClient(`${url}/app`, { driverInfo: { name: 'Mongoose' } })
  const targets: Record<string, () => Target | Promise<Target>> = {
    'ioredis with a keyPrefix': () => new Redis(url, { keyPrefix: 'shop:' }),
    'node-redis with a keyPrefix': async () =>
      (await loadNodeRedis()).createClient({ url, keyPrefix: 'shop:' }),
    'a URL with a schema': () => `${url}?schema=shop`,
    async 'a pg Pool with a search_path'() {
      const { Pool } = ((await importModule('pg')) as { default: typeof pg }).default
      return new Pool({ connectionString: url, options: '-c search_path=shop' })
    },
    async 'postgres.js with a search_path'() {
      const driver = (await importModule('postgres')) as { default: typeof postgres }
      return driver.default(url, { connection: { search_path: 'shop' } })
    },
    'a MongoClient without a database': async () => new (await loadMongodb()).MongoClient(url),
    'select()': createSelected,
    'client.duplicate()': async () => (await createSelected()).duplicate(),
    'getClient()': createMongooseClient,
    async "connection.useDb('app')"() {
      const driverClient = await createMongooseClient()
      return { name: 'app', startSession() {}, getClient: () => driverClient }
    },
  }
  try {
    const locks = holdfast.connect(await targets[client]!(), { ...options, ttl: '1h' })
    await locks.ping({ timeout: '1m' })
    state.set('locks', locks)
    return 'accepted'
  } catch (error) {
    return String(error)
  }
}

function tryLock(worker: Worker, name: string): Promise<boolean> {
  return worker.evaluate(async ({ state }, lockName) => {
    const locks = state.get('locks') as WorkerContext['locks']
    return (await locks.tryAcquire(lockName)) !== undefined
  }, name)
}

/** Returns whether the job's function has run. */
function runJob(worker: Worker, name: string): Promise<boolean> {
  return worker.evaluate(async ({ state }, jobName) => {
    let hasRun = false
    const locks = state.get('locks') as WorkerContext['locks']
    await locks.job(jobName, { cron: '@yearly' }, () => void (hasRun = true)).run()
    return hasRun
  }, name)
}

/** Starts both versions with `setup`, and follows the new one's advice with `change`. */
async function upgrade(setup: Setup, advice: string, change: Partial<Setup>): Promise<Worker> {
  const [older, newer] = await Promise.all([
    startWorker('memory:', {}, { root: firstRelease }),
    startWorker('memory:'),
  ])
  expect(await older.evaluate(connectInWorker, setup)).toBe('accepted')
  expect(await newer.evaluate(connectInWorker, setup)).toContain(advice)
  expect(await newer.evaluate(connectInWorker, { ...setup, ...change })).toBe('accepted')
  for (const [name, first, second] of [
    [`${setup.client} old`, older, newer],
    [`${setup.client} new`, newer, older],
  ] as const) {
    expect([await tryLock(first, name), await tryLock(second, name)]).toEqual([true, false])
    const job = `${name} job`
    expect([await runJob(first, job), await runJob(second, job)]).toEqual([true, false])
  }
  return newer
}

describe.each([
  ['ioredis with a keyPrefix', redisUrl],
  ['node-redis with a keyPrefix', redisUrl],
  ['a URL with a schema', postgresUrl],
  ['a pg Pool with a search_path', postgresUrl],
  ['postgres.js with a search_path', postgresUrl],
  ['a MongoClient without a database', mongoUrl],
])('%s', (client, url = '') => {
  test.skipIf(!url)("prefix: '' keeps locks and jobs, and another prefix has its own", async () => {
    const newer = await upgrade({ client, url }, "{ prefix: '' }", { options: { prefix: '' } })
    await newer.evaluate(connectInWorker, { client, url, options: { prefix: 'staging:' } })
    expect(await tryLock(newer, `${client} old`)).toBe(true)
    expect(await runJob(newer, `${client} old job`)).toBe(true)
  })
})

describe.each([
  ['select()', 'client.duplicate()', redisUrl],
  ['getClient()', "connection.useDb('app')", mongoUrl],
])('%s', (client, advice, url = '') => {
  test.skipIf(!url)(`${advice} keeps locks and jobs`, async () => {
    expect(await upgrade({ client, url }, advice, { client: advice })).toBeDefined()
  })
})
