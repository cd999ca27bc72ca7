/** Follows the advice of the MongoDB backend's messages. */

import { setTimeout as sleep } from 'node:timers/promises'
import { MongoClient } from 'mongodb'
import { describe, expect, test } from 'vitest'
import { connect } from '../../harness/connect.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { commandMongodb } from '../../harness/servers/admin.ts'
import {
  DatabaseServer,
  initiateReplicaSet,
  MONGODB_MEMBER,
  type ServerSpec,
  SINGLE_MONGODB,
  withArgs,
} from '../../harness/servers/database.ts'
import { expectFixed, expectLock, extract, readError, readFinding, withLocks } from './helpers.ts'

describe.skipIf(DatabaseServer.isMissing(SINGLE_MONGODB)).concurrent('mongodb', () => {
  test('no user, and a missing role', async ({ onTestFinished }) => {
    const server = await DatabaseServer.start(withArgs(SINGLE_MONGODB, '--auth'))
    onTestFinished(() => server.end())
    const getUrl = (credentials = ''): string =>
      `mongodb://${credentials}127.0.0.1:${server.port}/shop`
    await commandMongodb(server.port, { createUser: 'root', pwd: 'secret', roles: ['root'] })
    const admin = new MongoClient(`${getUrl('root:secret@')}?authSource=admin`)
    onTestFinished(() => admin.close())
    await admin.db().command({ createUser: 'app', pwd: 'secret', roles: ['read'] })

    await readError(getUrl(), 'add the user and password to the URL')
    const url = getUrl('app:secret@')
    const role = extract(await readError(url, 'not authorized'), /needs the role (\w+)/)
    await admin.db().command({ grantRolesToUser: 'app', roles: [role] })
    await expectLock(url)
  })

  test("a URL without a database: the advised one shares the application's locks", async (context) => {
    const server = await DatabaseServer.start(withArgs(SINGLE_MONGODB, '--auth'))
    context.onTestFinished(() => server.end())
    await commandMongodb(server.port, { createUser: 'root', pwd: 'secret', roles: ['root'] })
    const url = `mongodb://root:secret@127.0.0.1:${server.port}/`
    const message = await withLocks(url, async () => 'accepted').catch(String)
    const defaultName = extract(message, /application's dbName, or the name '(\w+)' if it has none/)
    const parameter = extract(message, /also needs (\S+)/)

    for (const options of [{ dbName: 'shop' }, {}]) {
      const client = new MongoClient(url, { authSource: 'admin', ...options })
      context.onTestFinished(() => client.close())
      const advisedUrl = `${url}${options.dbName ?? defaultName}?${parameter}`
      const tryAcquire = () => withLocks(advisedUrl, (locks) => locks.tryAcquire('a'))
      await using locks = connect(client, { prefix: '', requestTimeoutMs: 20_000 })
      expect(await locks.run('a', tryAcquire)).toBeUndefined()
      await expectLock(advisedUrl)
    }
  })

  test('a replica set without a majority is not told to initiate', async ({ onTestFinished }) => {
    const members = await Promise.all([1, 2].map(() => DatabaseServer.start(MONGODB_MEMBER)))
    onTestFinished(async () => void (await Promise.all(members.map((member) => member.end()))))
    const { port } = members[0]!
    await initiateReplicaSet(port, members[1]!.port)
    await members[1]!.end()
    while ((await commandMongodb(port, { hello: 1 }))['isWritablePrimary']) await sleep(100)
    const message = await readError(`mongodb://127.0.0.1:${port}/shop`, 'there is no primary')
    expect(message).not.toContain('initiated')
  })

  test('a replica set announces a silent address', async ({ onTestFinished }) => {
    const member = await DatabaseServer.start(MONGODB_MEMBER)
    onTestFinished(() => member.end())
    const proxy = await TcpProxy.start(member.port)
    onTestFinished(() => proxy.end())
    await initiateReplicaSet(proxy.port)
    proxy.blackhole()
    const url = `mongodb://127.0.0.1:${member.port}/shop`
    const message = await readError(url, `127.0.0.1:${proxy.port} did not reply`)
    await expectLock(`${url}?${extract(message, /add (\S+) to the URL/)}`)
  })

  test("Atlas's general error code is not blamed on the password", async ({ onTestFinished }) => {
    const spec = withArgs(SINGLE_MONGODB, '--setParameter=enableTestCommands=1')
    const server = await DatabaseServer.start(spec)
    onTestFinished(() => server.end())
    const data = { errorCode: 8000, failCommands: ['find'] }
    await commandMongodb(server.port, { configureFailPoint: 'failCommand', mode: 'alwaysOn', data })
    const message = await readError(`mongodb://127.0.0.1:${server.port}/shop`, 'failpoint')
    expect(message).not.toContain('password')
  })

  test('a single server becomes a replica set, with a secondary', async ({ onTestFinished }) => {
    let spec: ServerSpec = SINGLE_MONGODB
    const [first, second] = await Promise.all([
      DatabaseServer.start({ ...spec, args: (...location) => spec.args(...location) }),
      DatabaseServer.start(MONGODB_MEMBER),
    ])
    onTestFinished(async () => void (await Promise.all([first.end(), second.end()])))
    const url = `mongodb://127.0.0.1:${first.port}/shop`
    await readFinding(url, 'Use a replica set')
    spec = MONGODB_MEMBER
    await first.crash()
    await readError(url, 'has the replica set been initiated?')
    await initiateReplicaSet(first.port)
    await expectFixed(url, 'Use a replica set')

    const { config } = await commandMongodb(first.port, { replSetGetConfig: 1 })
    const { members, version } = config as { members: object[]; version: number }
    members.push({ _id: 1, host: `127.0.0.1:${second.port}`, priority: 0, votes: 0 })
    await commandMongodb(first.port, {
      replSetReconfig: { ...(config as object), version: version + 1 },
    })
    while (!(await commandMongodb(second.port, { hello: 1 }))['secondary']) await sleep(100)
    const secondaryUrl = `mongodb://127.0.0.1:${second.port}/shop`
    await readError(`${secondaryUrl}?directConnection=true`, 'use the URL of the replica set')
    await expectLock(`${secondaryUrl}?replicaSet=rs0`)
    const ping = withLocks(`${secondaryUrl}?directConnection=true`, (locks) =>
      locks.ping({ timeout: '20s' }),
    )
    await expect(ping).rejects.toThrow('list all members')
    await expectLock(`mongodb://127.0.0.1:${second.port},127.0.0.1:${first.port}/shop`)
  })
})
