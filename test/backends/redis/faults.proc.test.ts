/**
 * Servers with unusual replies or settings. `test/robustness/tests` has the faults of servers and
 * connections.
 */

import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, connect as connectTo, createServer } from 'node:net'
import { inspect, promisify } from 'node:util'
import { Redis } from 'ioredis'
import { beforeEach, expect, onTestFinished, test } from 'vitest'
import { createBackendForUrl } from '../../../src/connect/connect.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { readAclRules } from '../../harness/helpers/acl-rules.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { recordBackendEvents } from '../../harness/helpers/commands.ts'
import { DAILY } from '../../harness/helpers/jobs.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { REDIS_CLI } from '../../harness/servers/binaries.ts'
import { IS_BEFORE_REDIS_7, filterAclRules } from '../../harness/servers/redis-compat.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

let server: RedisServer
let admin: Redis
// These end after the locks of the test, whose releases would otherwise be retried until they expire.
beforeEach(async () => {
  server = closeAfterTest(await RedisServer.start())
  admin = closeAfterTest(new Redis(server.port))
  admin.on('error', () => {})
})

function connectLocks(port: number): Locks {
  return closeAfterTest(connect(`redis://127.0.0.1:${port}`, { requestTimeoutMs: 60_000 }))
}

/** Connects through a proxy of its own. */
async function connectThroughProxy(): Promise<readonly [Locks, TcpProxy]> {
  const proxy = closeAfterTest(await TcpProxy.start(server.port))
  return [connectLocks(proxy.port), proxy]
}

async function waitForLossReason(lease: Lease): Promise<string> {
  if (!lease.signal.aborted) {
    await new Promise((resolve) => lease.signal.addEventListener('abort', resolve, { once: true }))
  }
  return (lease.signal.reason as { reason: string }).reason
}

test('a queue with a deleted key counts as deleted', async () => {
  const locks = connectLocks(server.port)
  const lease = await locks.acquire('x', { ttl: '5m' })
  const waiter = locks.acquire('x', { ttl: '5m' })
  await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(1)
  const lossReason = waitForLossReason(lease)
  await admin.del('holdfast:{lock:x}:order')
  await expect(lease.renew()).rejects.toMatchObject({ code: 'LEASE_LOST' })
  expect(await lossReason).toBe('not-found')
  expect((await waiter).fencingToken).toBeGreaterThan(lease.fencingToken)
})

test.each([
  ['general', '0201'],
  ['compact', '02c10000000000000000'],
])(
  'a queue in the %s layout of another format is rejected, and other queues still work',
  async (_, head) => {
    const locks = connectLocks(server.port)
    await admin.set('holdfast:{lock:x}', Buffer.from(head, 'hex'))
    const [x, y] = await Promise.allSettled([locks.tryAcquire('x'), locks.tryAcquire('y')])
    expect(x).toMatchObject({ status: 'rejected', reason: { code: 'INCOMPATIBLE_VERSION' } })
    expect(y.status).toBe('fulfilled')
  },
)

// Before Redis 7, scripts ignore min-replicas-to-write.
test.skipIf(IS_BEFORE_REDIS_7)('nothing is granted while the server rejects writes', async () => {
  const locks = connectLocks(server.port)
  // As with a full disk, the server reads, and refuses each write of a script.
  await admin.config('SET', 'min-replicas-to-write', '1')
  const outcome = await locks.tryAcquire('x').catch((error: unknown) => error)
  await admin.config('SET', 'min-replicas-to-write', '0')
  expect(outcome).toBeInstanceOf(Error)
  expect(await locks.tryAcquire('x')).toMatchObject({ state: 'held' })
})

test('a damaged key hides no other name from a list', async () => {
  const locks = connectLocks(server.port)
  const lease = await locks.acquire('a')
  await admin.rpush('holdfast:{lock:b}', 'something else')
  await admin.set('holdfast:{lock:c}', Buffer.from([0x02, 0x01]))
  const listed = []
  for await (const info of locks.admin.list()) listed.push(info)
  expect(listed.sort((a, b) => (a.name < b.name ? -1 : 1))).toMatchObject([
    { name: 'a', holders: [{ fencingToken: lease.fencingToken }] },
    { name: 'b', holders: [], waiters: [], error: expect.stringContaining('overwritten') },
    { name: 'c', holders: [], waiters: [], error: expect.stringContaining('has format 2') },
  ])
  const ls = await promisify(execFile)(process.execPath, [
    'bin/holdfast.cjs',
    'ls',
    '--url',
    server.url,
  ])
  expect(ls.stdout).toMatch(
    /^b +UNREADABLE +cannot be read: redis: .*a key of a lock was overwritten/m,
  )
  await expect(locks.admin.inspect('b')).rejects.toThrow('overwritten')
})

test('a listing scans the keys once, and only as far as the caller iterates', async () => {
  // Three thousand locks at once take a busy machine a while.
  const locks = closeAfterTest(connect(server.url, { ttl: '1h', requestTimeoutMs: 60_000 }))
  const names = Array.from({ length: 3000 }, (_, index) => `job:${index}`)
  await Promise.all(names.map((name) => locks.acquire(name)))
  const forOtherKeys = (call: string) =>
    admin.eval(`for index = 1, 15000 do redis.call(${call}) end`, 0)
  await forOtherKeys(`'set', 'other:' .. index, 1`)
  onTestFinished(async () => void (await forOtherKeys(`'del', 'other:' .. index`)))
  const countScans = async (): Promise<number> =>
    Number(/cmdstat_scan:calls=(\d+)/.exec(await admin.info('commandstats'))?.[1] ?? 0)
  const scansBefore = await countScans()
  const listed = new Set<string>()
  for await (const { name } of locks.admin.list('job:')) listed.add(name)
  expect(listed).toEqual(new Set(names))
  const fullScanCount = (await countScans()) - scansBefore
  for await (const { name } of locks.admin.list()) if (name) break
  expect((await countScans()) - scansBefore - fullScanCount).toBeLessThan(fullScanCount)
  // The server visits about five thousand keys at a time.
  expect(fullScanCount).toBeLessThan(10)
})

test('an acquire succeeds although its connection is lost before the reply', async () => {
  const [locks, proxy] = await connectThroughProxy()
  await (await locks.acquire('warm')).release()
  proxy.blackhole('down')
  const outcome = locks.tryAcquire('x').catch((error: unknown) => error)
  const otherLocks = connectLocks(server.port)
  await expect.poll(async () => (await otherLocks.admin.inspect('x'))?.holders.length).toBe(1)
  proxy.reset()
  proxy.heal()
  expect(await outcome).toMatchObject({ state: 'held' })
})

test('a connection that breaks once at SELECT is not mistaken for a proxy without databases', async () => {
  const proxy = closeAfterTest(await TcpProxy.start(server.port))
  let selects = 0
  proxy.resetWhen = (text) => /select/i.test(text) && (selects += 1) === 1
  const locks = closeAfterTest(
    connect(`redis://127.0.0.1:${proxy.port}/9`, { requestTimeoutMs: 60_000 }),
  )
  expect(await locks.run('x', { wait: '1m' }, () => 'ran')).toBe('ran')
  expect(selects).toBeGreaterThan(1)
})

test('a release that the driver resends after a lost reply does not fail the finished run', async () => {
  const [, proxy] = await connectThroughProxy()
  const client = new Redis(proxy.port)
  client.on('error', () => {})
  onTestFinished(() => client.disconnect())
  const [locks, otherLocks] = [connect(client), connectLocks(server.port)]
  onTestFinished(() => locks.close())
  const lease = await locks.acquire('warm')
  const running = locks.run('x', async () => {
    await lease.release()
    proxy.blackhole('down')
    return 'done'
  })
  await expect.poll(() => lease.state).toBe('released')
  await expect.poll(() => otherLocks.admin.inspect('x')).toBeUndefined()
  proxy.reset()
  proxy.heal()
  expect(await running).toBe('done')
})

test("a killed subscriber connection is replaced, with the client's current password", async () => {
  await admin.config('SET', 'requirepass', 'first')
  const client = new Redis(server.port, { password: 'first' })
  onTestFinished(() => client.disconnect())
  await client.ping()
  const locks = closeAfterTest(connect(client))
  const expectHandover = async (): Promise<void> => {
    const lease = await locks.acquire('x')
    const next = locks.acquire('x')
    await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(1)
    await lease.release()
    await (await next).release()
  }
  await expectHandover()
  // Some clouds issue passwords that are valid for minutes. An open connection keeps working, but a
  // new one cannot log in with the old password.
  await client.config('SET', 'requirepass', 'second')
  client.options.password = 'second'
  await client.call('CLIENT', 'KILL', 'TYPE', 'pubsub')
  await expectHandover()
  const listSubscribers = async (): Promise<string> =>
    String(await client.call('CLIENT', 'LIST', 'TYPE', 'pubsub'))
  await expect.poll(listSubscribers, { timeout: 30_000 }).toContain('sub=1')
})

test('inspecting one name does not scan the keyspace', async () => {
  const locks = connectLocks(server.port)
  const lease = await locks.acquire('x')
  await admin.call('CONFIG', 'RESETSTAT')
  expect((await locks.admin.inspect('x'))?.holders).toHaveLength(1)
  expect(await locks.election('x').leader()).toBeUndefined()
  expect(await admin.info('commandstats')).not.toContain('cmdstat_scan')
  await lease.release()
})

/** The permissions that the docs list. */
const PERMISSIONS = readAclRules('redis-acl')

test('a user without permission for INFO can lock, and diagnose says what it did not check', async () => {
  await admin.call(
    'ACL',
    'SETUSER',
    'poor',
    'on',
    '>secret',
    ...filterAclRules([...PERMISSIONS, '-info']),
  )
  const locks = closeAfterTest(connect(`redis://poor:secret@127.0.0.1:${server.port}`))
  const severities = (await locks.admin.diagnose()).map(({ severity, check }) => [severity, check])
  expect(severities).toEqual([
    ['warning', 'settings'],
    ['ok', 'namespace'],
    ['warning', 'restarts'],
    ['ok', 'permissions'],
  ])
})

test('behind a proxy that hangs up on INFO, as twemproxy does, diagnose says that locks work', async () => {
  const proxy = createServer((client) => {
    const upstream = connectTo(server.port, '127.0.0.1')
    client.on('data', (bytes) =>
      /\r\nINFO\r\n$/i.test(String(bytes)) ? client.destroy() : upstream.write(bytes),
    )
    client.on('error', () => {}).on('close', () => upstream.destroy())
    upstream.on('error', () => client.destroy()).pipe(client)
  })
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void proxy.close())
  const locks = closeAfterTest(
    connect(`redis://127.0.0.1:${(proxy.address() as AddressInfo).port}`),
  )
  expect((await locks.admin.diagnose()).map(({ severity, check }) => [severity, check])).toEqual([
    ['warning', 'settings'],
    ['ok', 'namespace'],
    ['warning', 'restarts'],
    ['ok', 'permissions'],
  ])
})

test.each([
  ['may not use these keys', ['~other:*', '&*', '+@all']],
  ['may not call one of the commands in the script', [...PERMISSIONS, '-get']],
  ['may not ask for the time', [...PERMISSIONS, '-time']],
  ['gives a wrong password', [...PERMISSIONS, 'resetpass', '>another']],
])(
  'a user who %s gets PERMISSION_DENIED from the first acquire, and an error from diagnose',
  async (_, permissions) => {
    await admin.call('ACL', 'SETUSER', 'poor', 'on', '>secret', ...filterAclRules(permissions))
    const locks = closeAfterTest(connect(`redis://poor:secret@127.0.0.1:${server.port}`))
    await expect(locks.acquire('x')).rejects.toMatchObject({ code: 'PERMISSION_DENIED' })
    expect(await locks.admin.diagnose()).toContainEqual(
      expect.objectContaining({ severity: 'error', check: 'permissions' }),
    )
  },
)

test('without permission for channels, releases work and waiters poll', async () => {
  await admin.call('ACL', 'SETUSER', 'mute', 'on', '>secret', 'resetchannels', '~*', '+@all')
  // Without polling, the waiter would renew only after 20 minutes.
  const locks = closeAfterTest(
    connect(`redis://mute:secret@127.0.0.1:${server.port}`, { ttl: '1h', waiterTtlMs: 3_600_000 }),
  )
  const first = await locks.acquire('x')
  const waiting = [locks.acquire('x'), locks.acquire('x')]
  await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(2)
  expect(await first.release()).toBe('released')
  for (const waiter of waiting) expect(await (await waiter).release()).toBe('released')
  const reason = expect.stringContaining('&holdfast:*') as string
  expect(await locks.admin.diagnose()).toContainEqual({
    severity: 'warning',
    check: 'messages',
    message: reason,
  })
})

test('locks work on a server that has disabled EVALSHA but not EVAL', async () => {
  const { port } = closeAfterTest(await RedisServer.start('--rename-command', 'EVALSHA', ''))
  const locks = connectLocks(port)
  const holder = await locks.acquire('x')
  const waiter = locks.acquire('x')
  await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(1)
  expect(await holder.release()).toBe('released')
  expect(await (await waiter).release()).toBe('released')
})

test('for the port of a sentinel, diagnose advises only the URL that works', async () => {
  const { port } = closeAfterTest(await RedisServer.sentinel('main', server.port))
  const diagnostics = await connectLocks(port).admin.diagnose()
  expect(diagnostics.filter(({ severity }) => severity !== 'ok')).toEqual([
    { severity: 'error', check: 'setup', message: expect.stringContaining('redis+sentinel://') },
  ])
  const locks = closeAfterTest(connect(`redis+sentinel://127.0.0.1:${port}/main`))
  expect(await locks.run('x', () => 'ran')).toBe('ran')
})

test('diagnose does not mistake a slow subscription for lost notifications', async () => {
  const [locks, proxy] = await connectThroughProxy()
  // The subscription arrives only after the first notification has been published.
  void proxy.stall(/^subscribe\r$/im, 'up')
  await admin.psubscribe('holdfast:*')
  admin.once('pmessage', () => proxy.heal())
  expect((await locks.admin.diagnose()).map(({ check }) => check)).not.toContain('messages')
})

test.each([['EVALSHA', 'EVAL'], ['TIME'], ['AUTH', 'HELLO']])(
  'a server without %s is rejected at once, and the error does not leak the password',
  async (...missing) => {
    const renamed = missing.flatMap((command) => ['--rename-command', command, ''])
    const restrictedServer = closeAfterTest(
      await RedisServer.start('--requirepass', 'sesame', ...renamed),
    )
    // Valkey 9 hides a missing AUTH: before login, it answers unknown commands with NOAUTH.
    const login = await promisify(execFile)(REDIS_CLI, [
      '-p',
      `${restrictedServer.port}`,
      'AUTH',
      'sesame',
    ])
    const code = login.stdout.startsWith('NOAUTH') ? 'PERMISSION_DENIED' : 'INVALID_CONFIG'
    const url = `redis://:sesame@127.0.0.1:${restrictedServer.port}`
    const client = new Redis(url)
    client.on('error', () => {})
    onTestFinished(() => client.disconnect())
    for (const target of [url, client]) {
      const locks = closeAfterTest(connect(target))
      const error: unknown = await locks
        .acquire('x', { wait: '2s' })
        .catch((reason: unknown) => reason)
      expect(error).toMatchObject({ code })
      expect(inspect(error, { depth: 9, showHidden: true })).not.toContain('sesame')
    }
  },
)

test('out of memory: holders renew and waiters are promoted, but new requests are rejected', async () => {
  const [locks, otherLocks] = [connectLocks(server.port), connectLocks(server.port)]
  const lease = await locks.acquire('x')
  const next = otherLocks.acquire('x')
  await expect.poll(async () => (await locks.admin.inspect('x'))?.waiters.length).toBe(1)
  await admin.config('SET', 'maxmemory', '1gb')
  await admin.config('SET', 'maxmemory-policy', 'allkeys-lru')
  expect(await locks.admin.diagnose()).toContainEqual(
    expect.objectContaining({ severity: 'error', check: 'eviction' }),
  )
  await admin.config('SET', 'maxmemory-policy', 'noeviction')
  await admin.config('SET', 'maxmemory', '1')
  await expect(otherLocks.tryAcquire('y')).rejects.toMatchObject({ code: 'STORE_FULL' })
  await lease.renew()
  expect(await lease.release()).toBe('released')
  expect(await (await next).release()).toBe('released')
})

test('the documented permissions suffice', async () => {
  await admin.call('ACL', 'SETUSER', 'holdfast', ...filterAclRules(PERMISSIONS))
  const locks = closeAfterTest(connect(`redis://holdfast:secret@127.0.0.1:${server.port}`))
  const lease = await locks.acquire('x', { ttl: '120s' })
  await lease.renew()
  const waiters = Array.from({ length: 3 }, () => locks.acquire('x'))
  expect(await lease.release()).toBe('released')
  for (const waiter of waiters) expect(await (await waiter).release()).toBe('released')
  const job = locks.job('job', DAILY, () => {})
  expect([(await job.run()).status, (await job.run()).status]).toEqual(['ran', 'done'])
  await locks.admin.triggerJob('job')
  expect((await job.run()).status).toBe('ran')
  await locks.admin.removeJob('job')
  expect(await locks.tryAcquire('y')).toMatchObject({ state: 'held' })
  expect(await locks.tryAcquire('y')).toBeUndefined()
})

test("a user who may not select the URL's database is rejected, and locks in no other database", async () => {
  await admin.call('ACL', 'SETUSER', 'elsewhere', ...filterAclRules([...PERMISSIONS, '-select']))
  const url = `redis://elsewhere:secret@127.0.0.1:${server.port}`
  const client = new Redis(`${url}/3`)
  client.on('error', () => {})
  // The client was refused before the test could add a listener.
  await client.ping()
  const targetsByCode = {
    PERMISSION_DENIED: [`${url}/3`, client],
    INVALID_CONFIG: [`redis://127.0.0.1:${server.port}/99`],
  }
  for (const [code, targets] of Object.entries(targetsByCode))
    for (const target of targets) {
      const locks = closeAfterTest(connect(target))
      await expect(locks.acquire('x')).rejects.toMatchObject({ code })
    }
  client.disconnect()
  expect(await admin.dbsize()).toBe(0)
})

test('all keys of a name expire within two minutes of its last release', async () => {
  const locks = connectLocks(server.port)
  await Promise.all(Array.from({ length: 200 }, (_, n) => locks.run(`x${n}`, async () => {})))
  const lease = await locks.acquire('crowded')
  const waiters = Array.from({ length: 5 }, () => locks.acquire('crowded'))
  await lease.release()
  for (const waiter of waiters) await (await waiter).release()
  const keys = await admin.keys('*')
  expect(keys).toHaveLength(201)
  for (const key of keys) {
    const remainingMs = await admin.pttl(key)
    expect(remainingMs).toBeGreaterThan(0)
    expect(remainingMs).toBeLessThanOrEqual(120_000)
  }
})

test('a subscription that keeps failing causes only one resync', async () => {
  await admin.call('ACL', 'SETUSER', 'mute', 'on', '>secret', 'resetchannels', '~*', '+@all')
  const url = `redis://mute:secret@127.0.0.1:${server.port}`
  const backend = closeAfterTest(createBackendForUrl(url))
  const events = recordBackendEvents(backend)
  const locks = closeAfterTest(connect(backend))
  await locks.acquire('x')
  // The waiter is cancelled when the test closes the client.
  locks.acquire('x').catch(() => {})
  const countRejections = async (): Promise<number> =>
    Number(/cmdstat_subscribe:.*rejected_calls=(\d+)/.exec(await admin.info('commandstats'))?.[1])
  await expect.poll(countRejections, { timeout: 20_000 }).toBeGreaterThanOrEqual(3)
  expect(events.filter(({ type }) => type !== 'new-server')).toEqual([{ type: 'resync' }])
})
