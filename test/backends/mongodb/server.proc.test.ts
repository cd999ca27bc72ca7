/** A MongoDB server that says when a lock has changed, or that cannot, and a connection that a firewall has forgotten. */
import { execFile } from 'node:child_process'
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import type { LookupFunction } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { MongoClient } from 'mongodb'
import { describe, expect, onTestFinished, test } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../../harness/connect.ts'
import { TcpProxy } from '../../../harness/proxies/tcp-proxy.ts'
import { createCertificates } from '../../../harness/servers/certificates.ts'
import {
  DatabaseServer,
  MONGODB,
  MONGODB_MEMBER,
  SINGLE_MONGODB,
  initiateReplicaSet,
} from '../../../harness/servers/database.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { expectSurvivesDroppedConnections } from '../../helpers/idle-connections.ts'
import { expectMutualExclusion } from '../../helpers/mutual-exclusion.ts'

async function start(kind: typeof MONGODB): Promise<DatabaseServer> {
  return closeAfterTest(await DatabaseServer.start(kind))
}

function openAt(url: string): Locks {
  return closeAfterTest(connect(url, { requestTimeoutMs: 20_000 }))
}

/** Locks, and what the server says about its change streams. */
class Listener {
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

  /** How many streams the server has open. */
  async open(): Promise<number> {
    return (await this.#metrics()).cursor.open.total
  }

  /** How many streams somebody has asked for since the server has started. */
  async streams(): Promise<number> {
    return (await this.#metrics()).commands.aggregate.total
  }

  /** How often somebody has asked the open streams for news. */
  async asked(): Promise<number> {
    return (await this.#metrics()).commands.getMore.total
  }

  /** The server refuses the next streams. */
  async refuse(errorCode: number, times: number): Promise<void> {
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
  test('one stream serves all who wait, also after a crash of the server, and it ends with the locks', async () => {
    const server = await start(MONGODB)
    const others = openAt(`mongodb://127.0.0.1:${server.port}/shop`)
    const held = [await others.acquire('a'), await others.acquire('b'), await others.acquire('c')]
    const listener = new Listener(server)
    const [a, b, c] = held.map(({ name }) => listener.locks.acquire(name))
    await expect.poll(() => listener.open()).toBe(1)
    await held[0]!.release()
    await a
    expect(await listener.streams()).toBe(1)

    await server.crash()
    await expect.poll(() => listener.open().catch(() => 0)).toBe(1)
    await held[1]!.release()
    await b

    const refused = c!.catch((error: unknown) => error)
    await listener.locks.close()
    expect(String(await refused)).toContain('close()')
    await expect.poll(() => listener.open()).toBe(0)
  })

  test.each([
    'readConcernLevel=local',
    'readConcernLevel=snapshot',
    'socketTimeoutMS=300',
    'timeoutMS=300',
  ])('the setting %s is for the data of the user, and the stream stays open', async (setting) => {
    const server = await start(MONGODB)
    const held = await openAt(`mongodb://127.0.0.1:${server.port}/shop`).acquire('a')
    const listener = new Listener(server, `?${setting}`)
    const waiting = listener.locks.acquire('a')
    await expect.poll(() => listener.asked(), { timeout: 20_000 }).toBeGreaterThan(2)
    expect(await listener.streams()).toBe(1)
    await held.release()
    await waiting
  })

  test('an error that passes does not end the streams for good', async () => {
    const args: typeof MONGODB.args = (...place) => [
      ...MONGODB.args(...place),
      '--setParameter=enableTestCommands=1',
    ]
    const server = await start({ ...MONGODB, args })
    const held = await openAt(`mongodb://127.0.0.1:${server.port}/shop`).acquire('a')
    const listener = new Listener(server)
    // A time limit of the server. The driver tries more than once.
    await listener.refuse(262, 4)
    const waiting = listener.locks.acquire('a')
    await expect.poll(() => listener.open(), { timeout: 20_000 }).toBe(1)
    await held.release()
    await waiting
  })

  test('a single server has none: a process that waits asks for one once', async () => {
    const server = await start(SINGLE_MONGODB)
    const others = openAt(`mongodb://127.0.0.1:${server.port}/shop`)
    const listener = new Listener(server)
    for (const name of ['a', 'b']) {
      const held = await others.acquire(name)
      const waiting = listener.locks.acquire(name)
      await expect.poll(async () => (await others.inspect(name))?.waiters.length).toBe(1)
      await held.release()
      await waiting
    }
    expect(await listener.streams()).toBe(1)
  })
})

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'a program ends when it has closed its client, and forgets the locks',
  async () => {
    const server = await start(MONGODB)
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
  'another member is elected again and again under load: no two hold, and no fence goes back',
  async () => {
    const members = await Promise.all([
      start(MONGODB_MEMBER),
      start(MONGODB_MEMBER),
      start(MONGODB_MEMBER),
    ])
    const hosts = members.map(({ port }) => `127.0.0.1:${port}`)
    await initiateReplicaSet(...members.map(({ port }) => port))
    const clients = hosts.map((host) => new MongoClient(`mongodb://${host}/?directConnection=true`))
    onTestFinished(async () => void (await Promise.all(clients.map((client) => client.close()))))
    const primaryOf = async (member: number): Promise<number> =>
      hosts.indexOf((await clients[member]!.db().command({ hello: 1 }))['primary'])
    let primary = await primaryOf(0)
    const failOver = async (): Promise<void> => {
      const old = primary
      members[old]!.freeze()
      const other = (old + 1) % members.length
      await expect.poll(async () => (primary = await primaryOf(other))).not.toBeOneOf([old, -1])
      // It comes back without its memory, or believes for a moment that it is still the primary.
      if (old === 0) await members[old].crash()
      else members[old]!.thaw()
    }
    const four = async (turns: () => Promise<void>): Promise<void> => {
      for (let times = 0; times < 4; times += 1) await failOver().then(turns)
    }
    await expectMutualExclusion(
      () => `mongodb://${hosts.join(',')}/shop?replicaSet=rs0`,
      four,
      '5s',
    )
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB_MEMBER))(
  'a majority votes, but does not store: the error says so, as does the diagnosis',
  async () => {
    const args: typeof MONGODB.args = (...place) => [
      ...MONGODB_MEMBER.args(...place),
      '--setParameter=enableTestCommands=1',
    ]
    const [one, other] = await Promise.all([0, 1].map(() => start({ ...MONGODB_MEMBER, args })))
    await initiateReplicaSet(one!.port, other!.port)
    const locks = openAt(
      `mongodb://127.0.0.1:${one!.port},127.0.0.1:${other!.port}/shop?replicaSet=rs0`,
    )
    await locks.run('a', { wait: '1m' }, () => {})
    const [lease, evicted] = [await locks.acquire('b'), await locks.acquire('c')]
    const { token } = await locks.acquire('d', { detached: true, ttl: '1m' })
    const clients = [one!, other!].map(({ port }) =>
      closeAfterTest(new MongoClient(`mongodb://127.0.0.1:${port}/?directConnection=true`)),
    )
    const setFault = async (mode: 'alwaysOn' | 'off'): Promise<void> => {
      for (const client of clients)
        await client.db('admin').command({ configureFailPoint: 'stopReplProducer', mode })
    }
    await setFault('alwaysOn')
    const error = { code: 'NOT_REPLICATED' }
    const text = expect.stringContaining('a majority of the members') as string
    await Promise.all([
      expect(locks.tryAcquire('a')).rejects.toMatchObject(error),
      expect(locks.diagnose()).resolves.toContainEqual({
        severity: 'error',
        check: 'setup',
        message: text,
      }),
      // Without a majority, the primary may be a former one, and cannot say that a lease is lost.
      expect(locks.renew('unknown', token, '1m')).rejects.toMatchObject({
        ...error,
        message: text,
      }),
      // The primary alone has removed it.
      expect(lease.release()).resolves.toBe('released'),
      expect(locks.forceRelease('c', evicted.fencingToken)).rejects.toMatchObject(error),
    ])
    await setFault('off')
    expect(await evicted.release()).toBe('lost')
    expect(await locks.run('b', { wait: '1m' }, () => 'ran')).toBe('ran')
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'a release that was written, but whose answer is an error, is a release',
  async () => {
    const args: typeof MONGODB.args = (...place) => [
      ...MONGODB.args(...place),
      '--setParameter=enableTestCommands=1',
    ]
    const { port } = await start({ ...MONGODB, args })
    const url = `mongodb://127.0.0.1:${port}/shop`
    const lease = await openAt(url).acquire('a')
    const client = closeAfterTest(new MongoClient(url))
    const writeConcernError = { code: 50, errmsg: 'operation exceeded time limit' }
    const data = { failCommands: ['update'], writeConcernError }
    await client
      .db('admin')
      .command({ configureFailPoint: 'failCommand', mode: { times: 1 }, data })
    expect(await lease.release()).toBe('released')
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'a forgotten connection costs a try and a waiter some time, and not the lock',
  async () => {
    const server = await start(MONGODB)
    const wire = closeAfterTest(await TcpProxy.start(server.port))
    const locks = openAt(`mongodb://127.0.0.1:${wire.port}/shop?directConnection=true`)
    await expectSurvivesDroppedConnections(locks, wire, 'nightly')
  },
)

describe.skipIf(DatabaseServer.isMissing(MONGODB))('the settings of others', () => {
  test('the locks of a connection of Mongoose are in its database, which need not be the one in the URL', async () => {
    const { port } = await start(MONGODB)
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
    const others = openAt(`mongodb://127.0.0.1:${port}/orders`)
    expect(await others.tryAcquire('a')).toBeUndefined()
    expect(await others.tryAcquire('b')).toBeUndefined()
  })

  test('a server that wants TLS: the error says so', async () => {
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
    const args: typeof SINGLE_MONGODB.args = (...place) => [
      ...SINGLE_MONGODB.args(...place),
      ...[...tls, '--tlsAllowConnectionsWithoutCertificates'],
    ]
    const { port } = closeAfterTest(await DatabaseServer.start({ ...SINGLE_MONGODB, args }))
    const url = `mongodb://127.0.0.1:${port}/shop`
    await expect(openAt(url).tryAcquire('a')).rejects.toThrow('whether it needs TLS')
    expect(await openAt(`${url}?tls=true&tlsCAFile=${folder}/ca.crt`).run('a', () => 'ran')).toBe(
      'ran',
    )
  })

  test('a final "no" is confirmed with a linearizable read, unless the server lacks that', async () => {
    const args: typeof MONGODB.args = (...place) => [
      ...MONGODB.args(...place),
      '--setParameter=enableTestCommands=1',
    ]
    const url = `mongodb://127.0.0.1:${(await start({ ...MONGODB, args })).port}/shop`
    const client = closeAfterTest(new MongoClient(url))
    const countLinearizableReads = (): Promise<number> =>
      client
        .db()
        .collection('system.profile')
        .countDocuments({ 'command.readConcern.level': 'linearizable' })
    await client.db().command({ profile: 2 })
    const locks = openAt(url)
    const { token } = await locks.acquire('a', { detached: true, ttl: '1m' })
    await locks.inspect('a')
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

  test('a limit for the age of reads does not concern locks, which read from the primary', async () => {
    const { port } = await start(MONGODB)
    const url = `mongodb://127.0.0.1:${port}/shop?readPreference=secondaryPreferred&maxStalenessSeconds=120&w=0`
    expect(await openAt(url).run('a', () => 'ran')).toBe('ran')
  })

  test('a member whose name only other containers know: the error names the parameter that helps', async () => {
    const afterStart = async (port: number): Promise<void> => {
      const client = new MongoClient(`mongodb://127.0.0.1:${port}/?directConnection=true`)
      const members = [{ _id: 0, host: `localhost:${port}` }]
      await client.db('admin').command({ replSetInitiate: { _id: 'rs0', members } })
      await client.close()
    }
    const { port } = closeAfterTest(await DatabaseServer.start({ ...MONGODB, afterStart }))
    const lookup: LookupFunction = (host, _, answer) =>
      answer(new Error(`getaddrinfo ENOTFOUND ${host}`), '')
    const client = closeAfterTest(
      new MongoClient(`mongodb://127.0.0.1:${port}/shop?replicaSet=rs0`, { lookup }),
    )
    await expect(closeAfterTest(connect(client)).tryAcquire('a')).rejects.toThrow(
      'directConnection=true',
    )
  })
})

test.skipIf(DatabaseServer.isMissing(SINGLE_MONGODB))(
  'a user who is not let in: the error says what to do, and does not repeat the queue',
  async () => {
    const args: typeof SINGLE_MONGODB.args = (...place) => [
      ...SINGLE_MONGODB.args(...place),
      '--auth',
    ]
    const { port } = closeAfterTest(await DatabaseServer.start({ ...SINGLE_MONGODB, args }))
    // The server lets anybody create the first user.
    const first = closeAfterTest(new MongoClient(`mongodb://127.0.0.1:${port}`))
    await first.db('admin').command({ createUser: 'root', pwd: 'example', roles: ['root'] })
    const url = `mongodb://root:example@127.0.0.1:${port}/shop`
    await expect(openAt(url).tryAcquire('a')).rejects.toThrow('authSource=admin')
    expect(await openAt(`${url}?authSource=admin`).run('a', () => 'ran')).toBe('ran')

    const admin = closeAfterTest(new MongoClient(`${url}?authSource=admin`))
    await admin.db('shop').command({ createUser: 'reader', pwd: 'example', roles: ['read'] })
    const refused = openAt(url.replace('root', 'reader')).tryAcquire('a')
    await expect(refused).rejects.toThrow(/^mongodb: not authorized on shop; .* readWrite/)
  },
)
