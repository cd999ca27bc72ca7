/** Which URLs and clients need the option `prefix`. No client here opens a connection. */

import { Cluster, Redis } from 'ioredis'
import { MongoClient } from 'mongodb'
import pg from 'pg'
import postgres from 'postgres'
import { createClient, createCluster } from 'redis'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { createBackendForUrl } from '../../src/connect/connect.ts'
import { connect, type ConnectOptions, type Target } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'

const REDIS = 'redis://127.0.0.1'
const POSTGRES = 'postgres://app:secret@127.0.0.1/shop'
const MONGODB = 'mongodb://app:secret@127.0.0.1'
const LAZY = { lazyConnect: true }

const withOptions = (options: string): string =>
  `${POSTGRES}?options=${encodeURIComponent(options)}`
const withPath = (path: string): string => withOptions(`-c search_path=${path}`)
const createPool = (connectionString: string, options?: string): Target =>
  new pg.Pool({ connectionString, options })

/** Returns the code and the message of the error of `connect`, or else `accepted`. */
function tryConnect(target: Target, options: ConnectOptions = {}): string {
  try {
    closeAfterTest(connect(target, { ...options, logger: { warn() {}, debug() {} } }))
    return 'accepted'
  } catch (error) {
    return `${(error as { code: string }).code} ${(error as Error).message}`
  }
}

beforeEach(() => void vi.stubEnv('PGOPTIONS', undefined))
afterEach(() => void vi.unstubAllEnvs())

const KEY_PREFIX = "redis: the client's keyPrefix 'qa:'"
const SCHEMA = "postgres: the schema 'qa'"
const PATH = "postgres: the search_path 'qa'"
const NO_DATABASE = "mongodb: the client's URL names no database, and the name in client.db()"

// prettier-ignore
const REFUSED: readonly (readonly [name: string, setting: string, create: () => Target])[] = [
  ['ioredis', KEY_PREFIX, () => new Redis({ ...LAZY, keyPrefix: 'qa:' })],
  ['ioredis from a URL', KEY_PREFIX, () => new Redis(`${REDIS}?keyPrefix=qa:`, LAZY)],
  ['ioredis with sentinels', KEY_PREFIX, () => new Redis({ ...LAZY, keyPrefix: 'qa:', name: 'a', sentinels: [{}] })],
  ['an ioredis cluster', KEY_PREFIX, () => new Cluster([REDIS], { ...LAZY, keyPrefix: 'qa:' })],
  ['the nodes of an ioredis cluster', KEY_PREFIX, () => new Cluster([REDIS], { ...LAZY, redisOptions: { keyPrefix: 'qa:' } })],
  ['node-redis', KEY_PREFIX, () => createClient({ keyPrefix: 'qa:' })],
  ['node-redis with a buffer', KEY_PREFIX, () => createClient({ keyPrefix: Buffer.from('qa:') })],
  ['a node-redis cluster', KEY_PREFIX, () => createCluster({ rootNodes: [{ url: REDIS }], keyPrefix: 'qa:' })],
  ['?schema=', SCHEMA, () => `${POSTGRES}?connection_limit=5&schema=qa`],
  ['a schema that only resembles public', "the schema 'public_qa'", () => `${POSTGRES}?schema=public_qa`],
  ['the schema Public', "the schema 'Public'", () => `${POSTGRES}?schema=Public`],
  ['?search_path=', PATH, () => `${POSTGRES}?search_path=qa`],
  ['?options=', PATH, () => withPath('qa')],
  ['?options= with + and =', PATH, () => `${POSTGRES}?options=-c+search_path=qa`],
  ['-c without a space', PATH, () => withOptions('-csearch_path=qa')],
  ['a long option', PATH, () => withOptions('--search-path=qa')],
  ['one option of several', PATH, () => withOptions('-c jit=off -c SEARCH_PATH=qa -c geqo=off')],
  ['the last of two paths', PATH, () => withOptions('-c search_path=public -c search_path=qa')],
  ['a path beside ?schema=public', PATH, () => `${withPath('qa')}&schema=public`],
  ['a path that ends with public', "the search_path 'qa,public'", () => withPath('qa,public')],
  ['a path that only resembles public', "the search_path 'public_qa'", () => withPath('public_qa')],
  ['a quoted path', `the search_path '"PUBLIC"'`, () => withPath('"PUBLIC"')],
  ['a quoted comma', `the search_path '"public,qa"'`, () => withPath('"public,qa"')],
  ["the role's schema", `the search_path '"$user", public'`, () => withPath(String.raw`"$user",\ public`)],
  ["a pool's options", PATH, () => createPool(POSTGRES, '-c search_path=qa')],
  ['a pool without a URL', PATH, () => new pg.Pool({ options: '-c search_path=qa' })],
  ["a pool's URL", PATH, () => createPool(withPath('qa'), '-c search_path=public')],
  ["the schema in a pool's URL", SCHEMA, () => createPool(`${POSTGRES}?schema=qa`)],
  ['the pool of Drizzle', PATH, () => ({ $client: createPool(withPath('qa')) })],
  ['postgres.js', PATH, () => postgres(POSTGRES, { connection: { search_path: 'qa' } })],
  ['the options of postgres.js', PATH, () => postgres(POSTGRES, { connection: { options: '-c search_path=qa' } })],
  ['postgres.js with ?search_path=', PATH, () => postgres(`${POSTGRES}?search_path=qa`)],
  ['postgres.js with ?options=', PATH, () => postgres(withPath('qa'))],
  ['a MongoClient', NO_DATABASE, () => new MongoClient(MONGODB)],
  ['a MongoClient with parameters', NO_DATABASE, () => new MongoClient(`${MONGODB}/?appName=a/test`)],
]

describe.each(REFUSED)('%s', (_, setting, create) => {
  test('is refused without a prefix', () => {
    for (const options of [{}, { prefix: undefined }]) {
      const outcome = tryConnect(create(), options)
      expect(outcome).toMatch(/^INVALID_CONFIG .*write \{ prefix: '' \}/)
      expect(outcome).toContain(`${setting} does not apply`)
      expect(outcome).not.toContain('secret')
    }
  })

  test('is accepted with any prefix', () => {
    for (const prefix of ['', 'qa:']) expect(tryConnect(create(), { prefix })).toBe('accepted')
  })
})

// prettier-ignore
test.each<readonly [string, () => Target]>([
  ['an empty keyPrefix', () => new Redis({ ...LAZY, keyPrefix: '' })],
  ['ioredis with lockKeyPrefix', () => new Redis(`${REDIS}?lockKeyPrefix=qa:`, { ...LAZY, keyPrefix: 'qa:' })],
  ['a cluster with lockKeyPrefix', () => new Cluster([`${REDIS}?lockKeyPrefix=qa:`], { ...LAZY, keyPrefix: 'qa:' })],
  ['node-redis with lockKeyPrefix', () => createClient({ url: `${REDIS}?lockKeyPrefix=qa:`, keyPrefix: 'qa:' })],
  ['a URL with lockSchema', () => `${POSTGRES}?schema=qa&lockSchema=qa`],
  ['a pool with lock_schema', () => createPool(`${POSTGRES}?lock_schema=qa`, '-c search_path=qa')],
  ['postgres.js with lockSchema', () => postgres(`${POSTGRES}?lockSchema=qa&search_path=qa`)],
  ['?schema=public', () => `${POSTGRES}?schema=public&connection_limit=5`],
  ['an empty schema', () => `${POSTGRES}?schema=`],
  ['an empty path', () => withPath('')],
  ['the path public', () => withPath('public')],
  ['the path PUBLIC', () => withPath('PUBLIC')],
  ['a path that starts with public', () => withPath('public,extensions')],
  ['a quoted path that starts with public', () => postgres(POSTGRES, { connection: { search_path: ' "public" , qa' } })],
  ['other options', () => withOptions(String.raw`-c application_name=a\ search_path=qa`)],
  ['options that the URL overrides', () => createPool(withPath('public'), '-c search_path=qa')],
  ['a MongoClient with a database', () => new MongoClient(`${MONGODB}/shop`)],
  ['a MongoClient for the database test', () => new MongoClient(`${MONGODB}/test?w=1`)],
])('%s needs no prefix', (_, create) => {
  expect(tryConnect(create())).toBe('accepted')
})

test('PGOPTIONS counts wherever the driver would read it', () => {
  vi.stubEnv('PGOPTIONS', '-c search_path=qa')
  for (const target of [POSTGRES, createPool(POSTGRES)])
    expect(tryConnect(target)).toContain(`${PATH} of PGOPTIONS does not apply`)
  const others = [withOptions('-c jit=off'), createPool(POSTGRES, '-c jit=off'), postgres(POSTGRES)]
  for (const target of others) expect(tryConnect(target)).toBe('accepted')
})

test('the URL in HOLDFAST_URL needs a prefix too', () => {
  vi.stubEnv('HOLDFAST_URL', `${POSTGRES}?schema=qa`)
  expect(() => connect()).toThrow(SCHEMA)
  expect(closeAfterTest(connect({ prefix: '' })).admin.prefix).toBe('')
})

test('the commands of the CLI, which take full names, need no prefix', () => {
  expect(closeAfterTest(createBackendForUrl(`${withPath('qa')}&schema=qa`)).kind).toBe('postgres')
})

test('a MongoDB URL without a database is refused even with a prefix', () => {
  expect(tryConnect(MONGODB, { prefix: '' })).toMatch(/^INVALID_CONFIG .*database name is missing/)
})

test("Mongoose's client is refused even with a prefix, but its connection is not", () => {
  const client = new MongoClient(`${MONGODB}/app`, { driverInfo: { name: 'Mongoose' } })
  expect(tryConnect(client, { prefix: '' })).toMatch(
    /^INVALID_CONFIG .*getClient\(\).*stop the old processes first.*connection\.useDb\('app'\)/,
  )
  const connection = { name: 'shop', options: {}, startSession() {}, getClient: () => client }
  const mongoose = { connection, options: {}, startSession() {} }
  for (const target of [connection, mongoose]) expect(tryConnect(target)).toBe('accepted')
})
