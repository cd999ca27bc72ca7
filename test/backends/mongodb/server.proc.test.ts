/** MongoDB: change streams, failovers, settings, permissions and dropped connections. */

import { execFile } from 'node:child_process'
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import type { LookupFunction } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { MongoClient } from 'mongodb'
import { describe, expect, onTestFinished, test } from 'vitest'
import { createMongoBackend } from '../../../src/backends/mongodb/index.ts'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { expectSurvivesDroppedConnections } from '../../harness/helpers/idle-connections.ts'
import { expectMutualExclusion } from '../../harness/helpers/mutual-exclusion.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import {
  DatabaseServer,
  MONGODB,
  MONGODB_MEMBER,
  SINGLE_MONGODB,
  initiateReplicaSet,
  withArgs,
} from '../../harness/servers/database.ts'
import { expectEverythingWorks, expectSeparateNamespaces } from '../all/expect-namespaces.ts'

async function startServer(kind: typeof MONGODB): Promise<DatabaseServer> {
  return closeAfterTest(await DatabaseServer.start(kind))
}

function connectLocks(url: string): Locks {
  return closeAfterTest(connect(url, { requestTimeoutMs: 20_000 }))
}

/** A client, and the server's metrics about its change streams. */
class StreamClient {
  readonly locks: Locks
  readonly #client: MongoClient

  constructor({ port }: DatabaseServer, settings = '') {
    const url = `mongodb://127.0.0.1:${port}/shop${settings}`
    this.locks = connect(url, { requestTimeoutMs: 20_000 })
    this.#client = new MongoClient(url)
    onTestFinished(async () => {
      await this.locks.close()
      await this.#client.close()
    })
  }

  /** Counts the streams that are open on the server. */
  async countOpenStreams(): Promise<number> {
    return (await this.#metrics()).cursor.open.total
  }

  /** Counts the streams that clients have requested since the server started. */
  async countRequestedStreams(): Promise<number> {
    return (await this.#metrics()).commands.aggregate.total
  }

  /** Counts the `getMore` commands on open streams. */
  async countGetMores(): Promise<number> {
    return (await this.#metrics()).commands.getMore.total
  }

  /** Makes the server reject the next streams. */
  async rejectStreams(errorCode: number, times: number): Promise<void> {
    const data = { errorCode, failCommands: ['aggregate'] }
    await this.#client
      .db('admin')
      .command({ configureFailPoint: 'failCommand', mode: { times }, data })
  }

  async #metrics(): Promise<Metrics> {
    return ((await this.#client.db('admin').command({ serverStatus: 1 })) as { metrics: Metrics })
      .metrics
  }
}

interface Metrics {
  readonly cursor: { readonly open: { readonly total: number } }
  readonly commands: Readonly<Record<'aggregate' | 'getMore', { readonly total: number }>>
}

describe.skipIf(DatabaseServer.isMissing(SINGLE_MONGODB))('change streams', () => {
  test('one stream serves all waiters, also after a server crash, and closes with the locks', async () => {
    const server = await startServer(MONGODB)
    const otherLocks = connectLocks(`mongodb://127.0.0.1:${server.port}/shop`)
    // The leases have to outlast the restart, which can take longer than the default TTL.
    const held = [
      await otherLocks.acquire('a', { ttl: '5m' }),
      await otherLocks.acquire('b', { ttl: '5m' }),
      await otherLocks.acquire('c', { ttl: '5m' }),
    ]
    const streamClient = new StreamClient(server)
    const [firstWaiter, secondWaiter, thirdWaiter] = held.map(({ name }) =>
      streamClient.locks.acquire(name),
    )
    await expect.poll(() => streamClient.countOpenStreams()).toBe(1)
    await held[0]!.release()
    await firstWaiter
    expect(await streamClient.countRequestedStreams()).toBe(1)

    await server.crash()
    await expect.poll(() => streamClient.countOpenStreams().catch(() => 0)).toBe(1)
    await held[1]!.release()
    await secondWaiter

    const outcome = thirdWaiter!.catch((error: unknown) => error)
    await streamClient.locks.close()
    expect(String(await outcome)).toContain('close()')
    await expect.poll(() => streamClient.countOpenStreams()).toBe(0)
  })

  test.each([
    'readConcernLevel=local',
    'readConcernLevel=snapshot',
    'socketTimeoutMS=300',
    'timeoutMS=300',
  ])(
    "the setting %s applies only to the user's data, and the stream stays open",
    async (setting) => {
      const server = await startServer(MONGODB)
      const held = await connectLocks(`mongodb://127.0.0.1:${server.port}/shop`).acquire('a')
      const streamClient = new StreamClient(server, `?${setting}`)
      const waiting = streamClient.locks.acquire('a')
      await expect.poll(() => streamClient.countGetMores(), { timeout: 20_000 }).toBeGreaterThan(2)
      expect(await streamClient.countRequestedStreams()).toBe(1)
      await held.release()
      await waiting
    },
  )

  test('a transient error does not disable change streams', async () => {
    const args: typeof MONGODB.args = (...serverArgs) => [
      ...MONGODB.args(...serverArgs),
      '--setParameter=enableTestCommands=1',
    ]
    const server = await startServer({ ...MONGODB, args })
    const held = await connectLocks(`mongodb://127.0.0.1:${server.port}/shop`).acquire('a')
    const streamClient = new StreamClient(server)
    // A time limit of the server. The driver tries more than once.
    await streamClient.rejectStreams(262, 4)
    const waiting = streamClient.locks.acquire('a')
    await expect.poll(() => streamClient.countOpenStreams(), { timeout: 20_000 }).toBe(1)
    await held.release()
    await waiting
  })

  test('on a standalone server, which has none, a waiting client requests a stream only once', async () => {
    const server = await startServer(SINGLE_MONGODB)
    const otherLocks = connectLocks(`mongodb://127.0.0.1:${server.port}/shop`)
    const streamClient = new StreamClient(server)
    for (const name of ['a', 'b']) {
      const held = await otherLocks.acquire(name)
      const waiting = streamClient.locks.acquire(name)
      await expect.poll(async () => (await otherLocks.admin.inspect(name))?.waiters.length).toBe(1)
      await held.release()
      await waiting
    }
    expect(await streamClient.countRequestedStreams()).toBe(1)
  })
})

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'a process exits after it closes its MongoClient, without closing the locks',
  async () => {
    const server = await startServer(MONGODB)
    const program = `
    import { connect } from 'holdfast'
    import { MongoClient } from 'mongodb'
    const client = new MongoClient('mongodb://127.0.0.1:${server.port}/shop')
    await client.connect()
    await connect(client).run('a', () => console.log('ran'))
    await client.close()`
    const { stdout } = await promisify(execFile)(process.execPath, [
      '--input-type=module',
      '-e',
      program,
    ])
    expect(stdout).toBe('ran\n')
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB_MEMBER))(
  'repeated elections under load keep mutual exclusion, and fencing tokens increase',
  async () => {
    const members = await Promise.all([
      startServer(MONGODB_MEMBER),
      startServer(MONGODB_MEMBER),
      startServer(MONGODB_MEMBER),
    ])
    const hosts = members.map(({ port }) => `127.0.0.1:${port}`)
    await initiateReplicaSet(...members.map(({ port }) => port))
    const clients = hosts.map((host) => new MongoClient(`mongodb://${host}/?directConnection=true`))
    onTestFinished(async () => void (await Promise.all(clients.map((client) => client.close()))))
    const findPrimary = async (member: number): Promise<number> =>
      hosts.indexOf((await clients[member]!.db().command({ hello: 1 }))['primary'])
    let primary = await findPrimary(0)
    const failOver = async (): Promise<void> => {
      const oldPrimary = primary
      members[oldPrimary]!.freeze()
      const survivor = (oldPrimary + 1) % members.length
      await expect
        .poll(async () => (primary = await findPrimary(survivor)))
        .not.toBeOneOf([oldPrimary, -1])
      // The old primary restarts, or resumes and believes for a moment that it is still the
      // primary.
      if (oldPrimary === 0) await members[oldPrimary].crash()
      else members[oldPrimary]!.thaw()
    }
    const failOverFourTimes = async (waitForProgress: () => Promise<void>): Promise<void> => {
      for (let round = 0; round < 4; round += 1) await failOver().then(waitForProgress)
    }
    await expectMutualExclusion(
      () => `mongodb://${hosts.join(',')}/shop?replicaSet=rs0`,
      failOverFourTimes,
      '5s',
    )
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB_MEMBER))(
  'if a majority votes but does not replicate, the error and diagnose say so',
  async () => {
    const args: typeof MONGODB.args = (...serverArgs) => [
      ...MONGODB_MEMBER.args(...serverArgs),
      '--setParameter=enableTestCommands=1',
    ]
    const [first, second] = await Promise.all(
      [0, 1].map(() => startServer({ ...MONGODB_MEMBER, args })),
    )
    await initiateReplicaSet(first!.port, second!.port)
    const url = `mongodb://127.0.0.1:${first!.port},127.0.0.1:${second!.port}/shop?replicaSet=rs0`
    // The server waits 4 s for a majority. No timer of the client ends within the test, so none can
    // come first. write-concern.test.ts checks their order for equal timeouts.
    const backend = closeAfterTest(createMongoBackend(url, 20_000))
    const locks = closeAfterTest(connect(backend, { requestTimeoutMs: 3_600_000, ttl: '1h' }))
    await locks.run('a', { wait: '1m' }, () => {})
    const [lease, forceReleased] = [await locks.acquire('b'), await locks.acquire('c')]
    const { token } = await locks.acquire('d', { detached: true, ttl: '1m' })
    const clients = [first!, second!].map(({ port }) =>
      closeAfterTest(new MongoClient(`mongodb://127.0.0.1:${port}/?directConnection=true`)),
    )
    const setFault = async (mode: 'alwaysOn' | 'off'): Promise<void> => {
      for (const client of clients)
        await client.db('admin').command({ configureFailPoint: 'stopReplProducer', mode })
    }
    await setFault('alwaysOn')
    const error = { code: 'NOT_REPLICATED' }
    const reason = expect.stringContaining('a majority of the members') as string
    await Promise.all([
      expect(locks.tryAcquire('a')).rejects.toMatchObject(error),
      expect(locks.admin.diagnose()).resolves.toContainEqual({
        severity: 'error',
        check: 'availability',
        message: reason,
      }),
      // Without a majority, the primary may be a former one, and cannot say that a lease is lost.
      expect(locks.renew('unknown', token, '1m')).rejects.toMatchObject({
        ...error,
        message: reason,
      }),
      // The primary alone has removed it.
      expect(lease.release()).resolves.toBe('released'),
      expect(locks.admin.forceRelease('c', forceReleased.fencingToken)).rejects.toMatchObject(
        error,
      ),
    ])
    await setFault('off')
    expect(await forceReleased.release()).toBe('lost')
    expect(await locks.run('b', { wait: '1m' }, () => 'ran')).toBe('ran')
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'a release that was written but got an error reply succeeds',
  async () => {
    const args: typeof MONGODB.args = (...serverArgs) => [
      ...MONGODB.args(...serverArgs),
      '--setParameter=enableTestCommands=1',
    ]
    const { port } = await startServer({ ...MONGODB, args })
    const url = `mongodb://127.0.0.1:${port}/shop`
    const lease = await connectLocks(url).acquire('a')
    const client = closeAfterTest(new MongoClient(url))
    const writeConcernError = { code: 50, errmsg: 'operation exceeded time limit' }
    const data = { failCommands: ['update'], writeConcernError }
    await client
      .db('admin')
      .command({ configureFailPoint: 'failCommand', mode: { times: 1 }, data })
    expect(await lease.release()).toBe('released')
  },
)

test.skipIf(DatabaseServer.isMissing(SINGLE_MONGODB))(
  'a call outlasts the errors that the server calls temporary, and no others',
  async () => {
    const spec = withArgs(SINGLE_MONGODB, '--setParameter=enableTestCommands=1')
    const { port } = await startServer(spec)
    // The driver must not hide the errors with a retry of its own.
    const url = `mongodb://127.0.0.1:${port}/shop?retryReads=false`
    const [locks, client] = [connectLocks(url), closeAfterTest(new MongoClient(url))]
    const runAfterError = async (name: string, error: object, times = 1): Promise<unknown> => {
      const data = { failCommands: ['find'], ...error }
      await client.db('admin').command({ configureFailPoint: 'failCommand', mode: { times }, data })
      return locks.run(name, { wait: '1m' }, () => 'ran').catch(({ code }) => code)
    }
    const errors = {
      CallbackCanceled: { errorCode: 90 },
      KeyNotFound: { errorCode: 211 },
      SnapshotUnavailable: { errorCode: 246 },
      ResourceExhausted: { errorCode: 402 },
      AdmissionQueueOverflow: { errorCode: 433 },
      labeled: { errorCode: 8, errorLabels: ['SystemOverloadedError'] },
    }
    for (const [name, error] of Object.entries(errors))
      expect.soft(await runAfterError(name, error), name).toBe('ran')
    expect(await runAfterError('permanent', { errorCode: 8 }, 3)).toBe('UNKNOWN')
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'a silently dropped connection delays a tryAcquire and a waiter, but loses no lease',
  async () => {
    const server = await startServer(MONGODB)
    const proxy = closeAfterTest(await TcpProxy.start(server.port))
    const locks = connectLocks(`mongodb://127.0.0.1:${proxy.port}/shop?directConnection=true`)
    await expectSurvivesDroppedConnections(locks, proxy, 'nightly')
  },
)

describe.skipIf(DatabaseServer.isMissing(MONGODB))("a user's settings", () => {
  test('the locks of a connection of Mongoose are in its database, which need not be the one in the URL', async () => {
    const { port } = await startServer(MONGODB)
    const client = closeAfterTest(new MongoClient(`mongodb://127.0.0.1:${port}/shop`))
    // Mongoose 6 has no promise for a connection that `useDb` has made.
    const connection = {
      name: 'orders',
      startSession() {},
      getClient: () => client,
      asPromise() {},
    }
    const mongoose = { connection, startSession() {} }
    await closeAfterTest(connect(connection)).acquire('a')
    await closeAfterTest(connect(mongoose)).acquire('b')
    const otherLocks = connectLocks(`mongodb://127.0.0.1:${port}/orders`)
    expect(await otherLocks.tryAcquire('a')).toBeUndefined()
    expect(await otherLocks.tryAcquire('b')).toBeUndefined()
  })

  test('the error says so if the server requires TLS', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'holdfast-certificates-'))
    onTestFinished(() => rmSync(folder, { recursive: true }))
    await createCertificates(folder)
    chmodSync(folder, 0o755)
    const pem = join(folder, 'server.pem')
    writeFileSync(
      pem,
      ['server.crt', 'server.key'].map((file) => readFileSync(join(folder, file), 'utf8')).join(''),
    )
    const tls = [
      '--tlsMode=requireTLS',
      `--tlsCertificateKeyFile=${pem}`,
      `--tlsCAFile=${folder}/ca.crt`,
    ]
    const args: typeof SINGLE_MONGODB.args = (...serverArgs) => [
      ...SINGLE_MONGODB.args(...serverArgs),
      ...[...tls, '--tlsAllowConnectionsWithoutCertificates'],
    ]
    const { port } = closeAfterTest(await DatabaseServer.start({ ...SINGLE_MONGODB, args }))
    const url = `mongodb://127.0.0.1:${port}/shop`
    await expect(connectLocks(url).tryAcquire('a')).rejects.toThrow('whether it needs TLS')
    expect(
      await connectLocks(`${url}?tls=true&tlsCAFile=${folder}/ca.crt`).run('a', () => 'ran'),
    ).toBe('ran')
  })

  test('a final "no" is confirmed with a linearizable read, unless the server lacks that', async () => {
    const args: typeof MONGODB.args = (...serverArgs) => [
      ...MONGODB.args(...serverArgs),
      '--setParameter=enableTestCommands=1',
    ]
    const url = `mongodb://127.0.0.1:${(await startServer({ ...MONGODB, args })).port}/shop`
    const client = closeAfterTest(new MongoClient(url))
    const countLinearizableReads = (): Promise<number> =>
      client
        .db()
        .collection('system.profile')
        .countDocuments({ 'command.readConcern.level': 'linearizable' })
    await client.db().command({ profile: 2 })
    const locks = connectLocks(url)
    const { token } = await locks.acquire('a', { detached: true, ttl: '1m' })
    await locks.admin.inspect('a')
    expect(await countLinearizableReads()).toBe(0)
    expect(await locks.release('unknown', token)).toBe(false)
    expect(await countLinearizableReads()).toBe(1)
    expect(await client.db().collection('holdfast').countDocuments()).toBe(1)

    // The next try skips the plain read, because the client has cached the held lock.
    expect(await locks.tryAcquire('a')).toBeUndefined()
    const FEATURE_NOT_SUPPORTED = 303
    const data = { errorCode: FEATURE_NOT_SUPPORTED, failCommands: ['find'] }
    await client
      .db('admin')
      .command({ configureFailPoint: 'failCommand', mode: { times: 1 }, data })
    expect(await locks.tryAcquire('a')).toBeUndefined()
  })

  test('maxStalenessSeconds does not affect locks, which read from the primary', async () => {
    const { port } = await startServer(MONGODB)
    const url = `mongodb://127.0.0.1:${port}/shop?readPreference=secondaryPreferred&maxStalenessSeconds=120&w=0`
    expect(await connectLocks(url).run('a', () => 'ran')).toBe('ran')
  })

  test("if a member's host name resolves only in other containers, the error names directConnection", async () => {
    const afterStart = async (port: number): Promise<void> => {
      const client = new MongoClient(`mongodb://127.0.0.1:${port}/?directConnection=true`)
      const members = [{ _id: 0, host: `localhost:${port}` }]
      await client.db('admin').command({ replSetInitiate: { _id: 'rs0', members } })
      await client.close()
    }
    const { port } = closeAfterTest(await DatabaseServer.start({ ...MONGODB, afterStart }))
    const lookup: LookupFunction = (host, _, callback) =>
      callback(new Error(`getaddrinfo ENOTFOUND ${host}`), '')
    const client = closeAfterTest(
      new MongoClient(`mongodb://127.0.0.1:${port}/shop?replicaSet=rs0`, { lookup }),
    )
    await expect(closeAfterTest(connect(client)).tryAcquire('a')).rejects.toThrow(
      'directConnection=true',
    )
    const direct = closeAfterTest(
      new MongoClient(`mongodb://127.0.0.1:${port}/shop?replicaSet=rs0&directConnection=true`, {
        lookup,
      }),
    )
    expect(await closeAfterTest(connect(direct)).run('a', { wait: '1m' }, () => 'ran')).toBe('ran')
  })
})

test.skipIf(DatabaseServer.isMissing(SINGLE_MONGODB))(
  'the error for an unauthorized user says what to do, and does not include the queue',
  async () => {
    const args: typeof SINGLE_MONGODB.args = (...serverArgs) => [
      ...SINGLE_MONGODB.args(...serverArgs),
      '--auth',
    ]
    const { port } = closeAfterTest(await DatabaseServer.start({ ...SINGLE_MONGODB, args }))
    // The server lets anybody create the first user.
    const bootstrapClient = closeAfterTest(new MongoClient(`mongodb://127.0.0.1:${port}`))
    await bootstrapClient
      .db('admin')
      .command({ createUser: 'root', pwd: 'example', roles: ['root'] })
    const url = `mongodb://root:example@127.0.0.1:${port}/shop`
    await expect(connectLocks(url).tryAcquire('a')).rejects.toThrow('authSource=admin')
    expect(await connectLocks(`${url}?authSource=admin`).run('a', () => 'ran')).toBe('ran')

    const admin = closeAfterTest(new MongoClient(`${url}?authSource=admin`))
    await admin.db('shop').command({ createUser: 'reader', pwd: 'example', roles: ['read'] })
    const acquiring = connectLocks(url.replace('root', 'reader')).tryAcquire('a')
    await expect(acquiring).rejects.toThrow(/^mongodb: not authorized on shop; .* readWrite/)
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'a user that has only one collection can use everything, and a collection of the application is rejected',
  async () => {
    // The key file must belong to the server's user.
    const init: typeof MONGODB.init = () => ['sh', '-c', 'umask 077; echo examplekey > key']
    const { port } = await startServer({ ...withArgs(MONGODB, '--keyFile=key'), init })
    const urlFor = (user: string): string =>
      `mongodb://${user}:example@127.0.0.1:${port}/shop?authSource=admin`
    await closeAfterTest(new MongoClient(`mongodb://127.0.0.1:${port}`))
      .db('admin')
      .command({ createUser: 'root', pwd: 'example', roles: ['root'] })
    const root = closeAfterTest(new MongoClient(urlFor('root')))
    const admin = root.db('admin')
    await admin.command({ createRole: 'locker', privileges: [], roles: [] })
    await admin.command({ createUser: 'app', pwd: 'example', roles: ['locker'] })

    await expect(connectLocks(urlFor('app')).tryAcquire('a')).rejects.toThrow('lockCollection=')
    const url = `${urlFor('app')}&lockCollection=app.locks`
    const message = await connectLocks(url).tryAcquire('a').then(String, String)
    const [, actions = '', collection] = /actions (.*) on the collection "(.*)"/.exec(message) ?? []
    await admin.command({
      grantPrivilegesToRole: 'locker',
      privileges: [{ resource: { db: 'shop', collection }, actions: actions.split(/, | and /) }],
    })
    await expectEverythingWorks(url, '"app.locks" in the database "shop"')
    await expectSeparateNamespaces(url, urlFor('root'))
    expect(await root.db().collection('app.locks').indexExists('expiresAt_1')).toBe(true)

    const sessions = root.db().collection('sessions')
    await sessions.insertOne({ expiresAt: new Date(0) })
    await expect(
      connectLocks(`${urlFor('root')}&lockCollection=sessions`).tryAcquire('a'),
    ).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
    expect(await sessions.indexes()).toHaveLength(1)
  },
)
