/** The undocumented members of the MongoDB driver. The matrix repeats this with another version. */
/* oxlint-disable vitest/no-standalone-expect -- `test.for` runs the checks. */

import { once } from 'node:events'
import { MongoClient, type MongoClientOptions } from 'mongodb'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import {
  copyClient,
  getTopology,
  type MongodbInternals,
} from '../../../src/backends/mongodb/driver-internals.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { until } from '../../harness/helpers/until.ts'
import { DatabaseServer, SINGLE_MONGODB } from '../../harness/servers/database.ts'

let server: DatabaseServer
let url: string

const tryLock = (target: string | MongoClient, name: string): Promise<unknown> =>
  closeAfterTest(connect(target, { ttl: '1h', requestTimeoutMs: 60_000 })).tryAcquire(name)

const CHECKS = {
  s: async () => {
    const client = new MongoClient(url, { appName: 'shop', maxPoolSize: 1 })
    const { options } = copyClient(client, { maxPoolSize: 7 })
    expect(options).toMatchObject({ appName: 'shop', maxPoolSize: 7 })
    expect((client as MongodbInternals).s?.url).toBe(url)
    expect(await tryLock(client, 'copied')).toBeTruthy()
    expect(await tryLock(url, 'copied')).toBeFalsy()
  },
  topology: async () => {
    const client = closeAfterTest(await MongoClient.connect(url))
    const closed = once(client, 'topologyClosed')
    expect(getTopology(client)).toBeDefined()
    getTopology(client)?.close()
    await closed
    await client.close()
    expect(getTopology(client)).toBeUndefined()
  },
} satisfies Record<keyof MongodbInternals, () => unknown>

describe.skipIf(DatabaseServer.isMissing(SINGLE_MONGODB))('mongodb', () => {
  beforeAll(async () => {
    server = await DatabaseServer.start(SINGLE_MONGODB)
    url = `mongodb://127.0.0.1:${server.port}/shop`
  })
  afterAll(() => server?.end())

  test.for(Object.entries(CHECKS))('a client has %s', ([, check]) => check())

  test.for([
    ['is missing', () => undefined],
    ['has no options', () => ({})],
    ['has only a copy of the options', (state?: object) => ({ ...state, options: {} })],
  ] as const)('a client is refused if s %s', async ([, change]) => {
    class ChangedClient extends MongoClient {
      constructor(address: string, options?: MongoClientOptions) {
        super(address, options)
        Object.assign(this, { s: change((this as MongodbInternals).s) })
      }
    }
    await expect(tryLock(new ChangedClient(url), 'refused')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining('pass the URL') as string,
    })
  })

  test("a failed connection of Mongoose does not fall back to its client's database", async () => {
    const client = new MongoClient(url)
    // Mongoose 6 to 9 have a client at this point, but set the name only once they have connected.
    const connection = { name: undefined, startSession() {}, getClient: () => client }
    const locks = closeAfterTest(connect(connection, { ttl: '1h' }))
    await expect(locks.ping({ timeout: '1m' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining('Mongoose') as string,
    })
    Object.assign(connection, { name: 'orders' })
    await locks.acquire('late')
    expect(await tryLock(url.replace('shop', 'orders'), 'late')).toBeUndefined()
  })

  test('a candidate waits for a connection of Mongoose that is not open yet', async () => {
    const getClient = vi.fn<() => MongoClient | undefined>()
    const connection = { name: undefined, startSession() {}, getClient }
    const election = closeAfterTest(connect(connection, { ttl: '1h' })).election('poller')
    const onStartedLeading = vi.fn<() => void>()
    const { done } = election.campaign({ onStartedLeading })
    await expect.poll(() => getClient).toHaveBeenCalled()
    getClient.mockReturnValue(new MongoClient(url))
    Object.assign(connection, { name: 'shop' })
    await Promise.race([done, until(() => onStartedLeading.mock.calls.length > 0, 'a term')])
    expect(onStartedLeading).toHaveBeenCalledOnce()
  })

  test('the copy of a client is created for a host that cannot exist', async () => {
    const hosts: string[] = []
    class RecordingClient extends MongoClient {
      constructor(address: string, options?: MongoClientOptions) {
        super(address, options)
        hosts.push(new URL(address).hostname)
      }
    }
    await tryLock(new RecordingClient(url), 'placeholder')
    expect([...new Set(hosts)]).toEqual(['127.0.0.1', expect.stringMatching(/\.invalid$/)])
  })
})
