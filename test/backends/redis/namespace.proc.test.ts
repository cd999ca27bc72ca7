/** An ACL user that may use only the keys and channels under one prefix. */

import { setImmediate } from 'node:timers/promises'
import { Cluster, Redis } from 'ioredis'
import { Redis as Redis5 } from 'ioredis5'
import { createClient, createCluster } from 'redis'
import { createClient as createClient5 } from 'redis5'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { redisGuard } from '../../../src/fencing/index.ts'
import type { Locks, Target } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { filterAclRules } from '../../harness/servers/redis-compat.ts'
import { sendCommand, startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { expectEverythingWorks, expectSeparateNamespaces } from '../all/expect-namespaces.ts'

const LONG_TIMEOUT = { requestTimeoutMs: 60_000 }

/** Adds a user with the password `secret`. */
async function addUser(port: number, name: string, ...rules: string[]): Promise<void> {
  const permissions = filterAclRules(['resetchannels', '+@all', ...rules])
  await sendCommand(port, 'ACL', 'SETUSER', name, 'on', '>secret', ...permissions)
}

const server = closeAfterFile(await RedisServer.start())
await addUser(server.port, 'shop', '~shop:*', '&shop:*')
const SHOP_URL = `redis://shop:secret@127.0.0.1:${server.port}`

test('the advice of the permission error makes everything work, within the namespace', async () => {
  const denied = closeAfterTest(connect(SHOP_URL, LONG_TIMEOUT))
  const error = (await denied.acquire('a').catch((thrown: unknown) => thrown)) as Error
  expect(error).toMatchObject({ code: 'PERMISSION_DENIED' })
  const [parameter] = /\?lockKeyPrefix=\S+/.exec(error.message)!
  await sendCommand(server.port, 'ACL', 'LOG', 'RESET')
  await expectEverythingWorks(SHOP_URL + parameter, '"shop:holdfast:"')
  // A denied channel causes no error, because the client then polls.
  expect(await sendCommand(server.port, 'ACL', 'LOG')).toEqual([])
})

test('a namespace is separate from the default one', () =>
  expectSeparateNamespaces(`${SHOP_URL}?lockKeyPrefix=shop:`, server.url))

test("a client's own keyPrefix moves the tokens of a guard, but not its locks", async () => {
  const client = closeAfterTest(new Redis(SHOP_URL, { keyPrefix: 'shop:' }))
  const denied = closeAfterTest(connect(client, { ...LONG_TIMEOUT, prefix: '' }))
  await expect(denied.acquire('a')).rejects.toThrow('add ?lockKeyPrefix=shop:')
  const locks = closeAfterTest(connect(`${SHOP_URL}?lockKeyPrefix=shop:`, LONG_TIMEOUT))
  await locks.run('account', (lease) => redisGuard(client).set(lease, 'account', 70))
  expect(await client.get('account')).toBe('70')
})

test('a driver client that is made from a URL shares its locks with that URL', async () => {
  const url = `${server.url}?lockKeyPrefix=shared:`
  await closeAfterTest(connect(url, LONG_TIMEOUT)).acquire('a')
  for (const client of [new Redis(url, { lazyConnect: true }), createClient({ url })])
    expect(await closeAfterTest(connect(client, LONG_TIMEOUT)).tryAcquire('a')).toBeUndefined()
})

test('the channel permission that diagnose names is that of the namespace', async () => {
  await addUser(server.port, 'mute', '~shop:*')
  const url = `${SHOP_URL.replace('shop', 'mute')}?lockKeyPrefix=shop:`
  expect(await closeAfterTest(connect(url, LONG_TIMEOUT)).admin.diagnose()).toContainEqual({
    severity: 'warning',
    check: 'messages',
    message: expect.stringContaining('&shop:holdfast:*') as string,
  })
})

test('a cluster keeps the keys of a lock together, also if the prefix has a hash tag', async () => {
  const { url } = closeAfterTest(await startSingleNodeCluster())
  await expectSeparateNamespaces(`${url}?lockKeyPrefix={shop}:`, `${url}?lockKeyPrefix=shop:`)

  await closeAfterTest(connect(`${url}?lockKeyPrefix=shared:`, LONG_TIMEOUT)).acquire('a')
  const node = `${url.replace('+cluster', '')}?lockKeyPrefix=shared:`
  const clients = [
    new Cluster([node], { lazyConnect: true }),
    createCluster({ rootNodes: [{ url: node }] }),
  ]
  for (const client of clients)
    expect(await closeAfterTest(connect(client, LONG_TIMEOUT)).tryAcquire('a')).toBeUndefined()
})

describe.each([
  ['ioredis', Redis],
  ['ioredis 5', Redis5 as unknown as typeof Redis],
])('a client of %s', (name, Client) => {
  test.each([
    { db: 0, selected: 8 },
    { db: 8, selected: 0 },
  ])(
    'for database $db is refused after select($selected), and the advice works',
    async ({ db, selected }) => {
      const client = closeAfterTest(new Client(server.url, { db }))
      await client.select(selected)
      await client.set(name, 'another library')
      const options = { ...LONG_TIMEOUT, plainKeys: '*' }
      const locks = closeAfterTest(connect(client, options))
      const refusal = {
        code: 'INVALID_CONFIG',
        message: expect.stringContaining(`{ db: ${selected} }`) as string,
      }
      await expect(locks.tryAcquire(name)).rejects.toMatchObject(refusal)
      await expect(locks.admin.inspect(name)).rejects.toMatchObject(refusal)

      const corrected = closeAfterTest(new Client(server.url, { db: selected }))
      await corrected.select(selected)
      expect(await closeAfterTest(connect(corrected, options)).tryAcquire(name)).toBeUndefined()
    },
  )

  test('that calls select() when it is ready does not get its first lock', async () => {
    const client = closeAfterTest(new Client(server.url))
    client.on('ready', () => void client.select(8))
    const locks = closeAfterTest(connect(client, LONG_TIMEOUT))
    await expect(locks.acquire('at startup')).rejects.toThrow('has called select(8)')
  })

  test('that calls select() later keeps its locks, but gets no more', async () => {
    const client = closeAfterTest(new Client(server.url))
    const locks = closeAfterTest(connect(client, LONG_TIMEOUT))
    const lease = await locks.acquire('before select')
    await client.select(8)
    await expect(locks.acquire('after select')).rejects.toThrow('has called select(8)')
    await lease.renew()
    expect(await lease.release()).toBe('released')
  })
})

describe.each([
  ['node-redis', createClient],
  ['node-redis 5', createClient5 as unknown as typeof createClient],
])('a client of %s', (name, create) => {
  function createTestClient(options: Parameters<typeof createClient>[0] = {}) {
    const client = create({ url: server.url, ...options })
    onTestFinished(() => void (client.isOpen && client.destroy()))
    return client
  }
  /** Waits until the replies to all earlier commands have been handled. */
  const waitForReplies = (client: { ping(): Promise<unknown> }): Promise<unknown> =>
    client.ping().then(() => client.ping())
  /** After a failed connection attempt, requests get its error for 50 ms. */
  function skipReconnectBackoff(): void {
    const readClock = realRuntime.monotonicMs.bind(realRuntime)
    const clock = vi.spyOn(realRuntime, 'monotonicMs').mockImplementation(() => readClock() + 50)
    onTestFinished(() => clock.mockRestore())
  }
  const connectLocks = (client: Target): Locks => closeAfterTest(connect(client, LONG_TIMEOUT))
  const tryLock = (locks: Locks): Promise<string> =>
    locks.run(crypto.randomUUID(), () => 'granted').catch(String)

  test.each([
    { database: 0, selected: 8 },
    { database: 8, selected: 0 },
  ])(
    'for database $database is refused after select($selected), and the advice works',
    async ({ database, selected }) => {
      const client = await createTestClient({ database }).connect()
      await client.select(selected)
      const locks = closeAfterTest(connect(client, { ...LONG_TIMEOUT, prefix: '' }))
      const refusal = {
        code: 'INVALID_CONFIG',
        message: expect.stringContaining(`{ database: ${selected} }`) as string,
      }
      await expect(locks.tryAcquire(name)).rejects.toMatchObject(refusal)
      await expect(locks.tryAcquire(name)).rejects.toMatchObject(refusal)
      await expect(locks.admin.inspect(name)).rejects.toMatchObject(refusal)

      await connectLocks(`${server.url}/${selected}`).acquire(name)
      const corrected = await createTestClient({ database: selected }).connect()
      await corrected.select(selected)
      expect(await connectLocks(corrected).tryAcquire(name)).toBeUndefined()

      await client.select(database)
      // A check that was sent before select() must not answer for the next one.
      await waitForReplies(client)
      await tryLock(locks)
      await waitForReplies(client)
      skipReconnectBackoff()
      expect(await tryLock(locks)).toBe('granted')
    },
  )

  test('that calls select() when it is ready does not get its first lock', async () => {
    const client = createTestClient()
    client.on('ready', () => void client.select(8))
    void client.connect()
    expect(await tryLock(connectLocks(client))).toContain('has called select(8)')
  })

  test('is refused even if the event loop stalls while it is asked', async () => {
    const client = await createTestClient().connect()
    await client.select(8)
    const send = client.sendCommand.bind(client)
    vi.spyOn(client, 'sendCommand').mockImplementationOnce(async (...args) => {
      await setImmediate()
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1100)
      return send(...args)
    })
    expect(await tryLock(connectLocks(client))).toContain('has called select(8)')
  })

  test('that is not connected gets locks, and stays closed', async () => {
    const client = createTestClient()
    expect(await tryLock(connectLocks(client))).toBe('granted')
    expect(client.isOpen).toBe(false)
  })

  test('that is blocked gets locks until its reply shows a select()', async () => {
    const client = await createTestClient().connect()
    await client.select(8)
    const popping = client.blPop(`${name} list`, 0)
    const locks = connectLocks(client)
    expect(await tryLock(locks)).toBe('granted')
    await closeAfterTest(new Redis(`${server.url}/8`)).rpush(`${name} list`, 'item')
    expect(await popping).toMatchObject({ element: 'item' })
    await waitForReplies(client)
    expect(await tryLock(locks)).toContain('has called select(8)')
  })

  test.each([2, 3] as const)('that is subscribed with RESP%i keeps its messages', async (RESP) => {
    const client = await createTestClient({ RESP }).connect()
    const { promise: message, resolve } = Promise.withResolvers<string>()
    await client.subscribe('news', resolve)
    expect(await tryLock(connectLocks(client))).toBe('granted')
    await sendCommand(server.port, 'PUBLISH', 'news', 'hello')
    expect(await message).toBe('hello')
  })

  test('that may not run CLIENT INFO gets locks', async () => {
    await addUser(server.port, 'limited', '~*', '&*', '-client')
    const client = await createTestClient({ username: 'limited', password: 'secret' }).connect()
    expect(await tryLock(connectLocks(client))).toBe('granted')
    expect(await client.ping()).toBe('PONG')
  })

  // A proxy may close the connection of a client with `disableClientInfo` at that command.
  test.each([
    { disableClientInfo: false, count: 1 },
    { disableClientInfo: true, count: 0 },
  ])(
    'with disableClientInfo: $disableClientInfo sends $count CLIENT INFO',
    async ({ disableClientInfo, count }) => {
      const client = await createTestClient({ disableClientInfo }).connect()
      const sendOnClient = vi.spyOn(client, 'sendCommand')
      const locks = connectLocks(client)
      expect([await tryLock(locks), await tryLock(locks)]).toEqual(['granted', 'granted'])
      expect(sendOnClient).toHaveBeenCalledTimes(count)
    },
  )
})

test.each([
  ['a URL', (url: string) => url],
  ['ioredis', (url: string) => new Redis(url, { lazyConnect: true })],
  ['node-redis', (url: string) => createClient({ url })],
])('diagnose names the database and the server of %s', async (_, toTarget) => {
  const { admin } = closeAfterTest(connect(toTarget(`${server.url}/9`), LONG_TIMEOUT))
  const diagnostics = await admin.diagnose()
  expect(diagnostics.find(({ check }) => check === 'namespace')?.message).toContain(
    `database 9 of 127.0.0.1:${server.port};`,
  )
})
