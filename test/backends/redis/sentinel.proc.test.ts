/** Discovery of the primary through Redis Sentinel, and planned failovers. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { Redis as Redis5 } from 'ioredis5'
import * as nodeRedis from 'redis'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { LookupTracker } from '../../../src/backend-kit/connection/lookup-tracker.ts'
import type { Address } from '../../../src/backend-kit/url/parse-url.ts'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import type { RedisConnectionFactory } from '../../../src/backends/redis/drivers/connection.ts'
import {
  createClientForLocation,
  createClientFromTemplate,
} from '../../../src/backends/redis/topology/connection-factory.ts'
import { SentinelClient } from '../../../src/backends/redis/topology/sentinel.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import type { Locks } from '../../../src/index.ts'
import { realRuntime, type Runtime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { freePort } from '../../harness/servers/free-port.ts'
import { SentinelGroup, sendCommand } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

/** No sentinel starts a failover by itself during a test. */
const DOWN_MS = 600_000
const PASSWORD = 'secret'

type HasPort = Pick<RedisServer, 'port'>

const toAddress = ({ port }: HasPort): Address => ({ host: '127.0.0.1', port })
const toCredentials = (username?: string): object =>
  username ? { username, password: PASSWORD } : {}

function toSentinelUrl(sentinels: readonly HasPort[], username?: string): string {
  const hosts = sentinels.map(({ port }) => `127.0.0.1:${port}`).join(',')
  return `redis+sentinel://${username ? `${username}:${PASSWORD}@` : ''}${hosts}/main`
}

function ioRedisOptions(sentinels: readonly HasPort[], username?: string): object {
  return {
    name: 'main',
    sentinels: sentinels.map(toAddress),
    lazyConnect: true,
    ...toCredentials(username),
  }
}

/** Every kind of client that reaches a primary through sentinels. */
const CLIENT_KINDS = Object.entries<
  (sentinels: readonly HasPort[], username?: string) => RedisConnectionFactory
>({
  'a URL through ioredis': (...args) =>
    createClientForLocation(parseRedisUrl(toSentinelUrl(...args))),
  'a URL through node-redis': (...args) =>
    createClientForLocation(parseRedisUrl(toSentinelUrl(...args)), async () => ({
      redis: nodeRedis,
    })),
  'an ioredis 6 client': (...args) =>
    createClientFromTemplate(new Redis(ioRedisOptions(...args))).factory,
  'an ioredis 5 client': (...args) =>
    createClientFromTemplate(new Redis5(ioRedisOptions(...args))).factory,
})

/** The TTLs are so long that only a lost connection makes a holder or a waiter renew. */
function connectLocks(client: RedisConnectionFactory, replicas = 0): Locks {
  return closeAfterTest(
    connect(new RedisBackend(client, { replicas }), {
      ttl: '1h',
      wait: '1h',
      waiterTtlMs: 3_600_000,
    }),
  )
}

function createClient(sentinels: readonly HasPort[], runtime: Runtime): RedisConnectionFactory {
  const direct = ({ port }: Address): RedisConnectionFactory =>
    createClientForLocation(parseRedisUrl(`redis://127.0.0.1:${port}`))
  const options = {
    name: 'main',
    sentinels: sentinels.map(toAddress),
    createSentinelClient: direct,
    createPrimaryClient: direct,
  }
  return new SentinelClient(options, runtime)
}

async function startServer(...args: string[]): Promise<RedisServer> {
  return closeAfterTest(await RedisServer.start(...args))
}

/** Starts a sentinel that reports `primary` with this epoch. */
async function startSentinel(primary: HasPort, epoch = 0): Promise<RedisServer> {
  const sentinel = closeAfterTest(
    await RedisServer.sentinel('main', primary.port, undefined, DOWN_MS),
  )
  if (epoch > 0) await announce(sentinel, primary, epoch)
  return sentinel
}

async function startEmptySentinel(): Promise<RedisServer> {
  return closeAfterTest(await RedisServer.sentinel('other', await freePort(), undefined, DOWN_MS))
}

/** Sends the hello message with which another sentinel announces the result of a failover. */
async function announce(
  sentinel: HasPort,
  primary: HasPort,
  epoch: number,
  password = '',
): Promise<void> {
  const hello = ['127.0.0.1', 1, 'f'.repeat(40), epoch, 'main', '127.0.0.1', primary.port, epoch]
  const admin = new Redis(sentinel.port, { password })
  await admin.publish('__sentinel__:hello', hello.join(','))
  admin.disconnect()
}

/** Delays the replies of a sentinel, so that the others reply first. */
async function delayReplies(sentinel: HasPort): Promise<TcpProxy> {
  const proxy = closeAfterTest(await TcpProxy.start(sentinel.port))
  proxy.delay(10, 'down')
  return proxy
}

/** Makes the server ignore the sentinels, which would demote it and close its connections. */
async function refuseReconfiguration({ port }: HasPort): Promise<void> {
  await sendCommand(port, 'ACL', 'SETUSER', 'default', '-replicaof', '-slaveof')
}

async function clientList({ port }: HasPort, filter: string): Promise<string[]> {
  const lines = String(await sendCommand(port, 'CLIENT', 'LIST')).split('\n')
  return lines.filter((line) => line.includes(filter))
}

let lockCount = 0

/** Acquires a new lock, and returns whether `server` has it. A replica has its primary's locks. */
async function isGrantedBy(server: HasPort, locks: Locks): Promise<boolean> {
  const name = `probe-${(lockCount += 1)}`
  await locks.acquire(name, { wait: '20s' })
  return (await sendCommand(server.port, 'EXISTS', `holdfast:{lock:${name}}`)) === 1
}

test('after SENTINEL FAILOVER, holders and waiters move to the new primary', async () => {
  const group = closeAfterTest(await SentinelGroup.start({ downMs: DOWN_MS }))
  const oldPrimary = await group.primary()
  await refuseReconfiguration(oldPrimary)
  const addUser = (name: string): Promise<unknown> =>
    Promise.all(
      group.servers.map(({ port }) =>
        sendCommand(port, 'ACL', 'SETUSER', name, 'on', 'nopass', '~*', '&*', '+@all'),
      ),
    )
  const pairs = []
  for (const [index, [clientKind, open]] of CLIENT_KINDS.entries()) {
    const [holder, waiter] = [`app-holder-${index}`, `app-waiter-${index}`]
    await Promise.all([addUser(holder), addUser(waiter)])
    const holding = connectLocks(open(group.addresses, holder), 1)
    const lease = await holding.acquire(clientKind)
    await lease.renew()
    const waiting = connectLocks(open(group.addresses, waiter)).acquire(clientKind)
    waiting.catch(() => {})
    await expect
      .poll(async () => String(await clientList(oldPrimary, `user=${waiter}`)), {
        message: clientKind,
      })
      .toMatch(' sub=1')
    pairs.push({ way: clientKind, holder, holding, lease, waiting })
  }

  await group.switchOver()
  const newPrimary = await group.primary()

  await expect.poll(() => clientList(oldPrimary, 'user=app-')).toEqual([])
  for (const { way: clientKind, holder, holding, lease, waiting } of pairs) {
    // The test has made no call since the failover, so this is the holder's own renewal.
    await expect
      .poll(async () => String(await clientList(newPrimary, `user=${holder}`)), {
        message: clientKind,
      })
      .toMatch('cmd=wait')
    expect(await isGrantedBy(newPrimary, holding), clientKind).toBe(true)
    expect(await lease.release(), clientKind).toBe('released')
    expect((await waiting).fencingToken, clientKind).toBeGreaterThan(lease.fencingToken)
  }
  expect(await sendCommand(oldPrimary.port, 'ROLE')).toContain('master')
})

test('after a crash with one stale replica, replicas=1 continues, and replicas=2 needs the third server', async () => {
  const group = closeAfterTest(await SentinelGroup.start({ downMs: DOWN_MS }))
  const [primary, stale, current] = group.servers as [RedisServer, RedisServer, RedisServer]
  const sendToSentinels = (...args: string[]): Promise<unknown[]> =>
    Promise.all(group.addresses.map(({ port }) => sendCommand(port, 'SENTINEL', ...args)))
  // These two only save time. Before Redis 7, a sentinel always reads the offsets every 10 s.
  await sendToSentinels('DEBUG', 'INFO-PERIOD', '100').catch(() => {})
  await sendCommand(current.port, 'CONFIG', 'SET', 'repl-diskless-sync-delay', '0')
  const needsOne = connectLocks(createClient(group.addresses, realRuntime), 1)
  const needsBoth = connectLocks(createClient(group.addresses, realRuntime), 2)
  const onBoth = await needsBoth.acquire('on-both')

  await sendCommand(primary.port, 'ACL', 'SETUSER', 'default', '-psync', '-sync')
  await sendCommand(stale.port, 'CLIENT', 'KILL', 'TYPE', 'master')
  const onOne = await needsOne.acquire('on-one')
  expect(await sendCommand(stale.port, 'EXISTS', 'holdfast:{lock:on-one}')).toBe(0)
  // On a busy machine, a sentinel could otherwise choose by offsets from before the last grant.
  const staleInfo = String(await sendCommand(stale.port, 'INFO', 'replication'))
  const staleOffset = Number(/master_repl_offset:(\d+)/.exec(staleInfo)![1])
  const isAhead = (fields: string[]): boolean =>
    Number(fields[fields.indexOf('slave-repl-offset') + 1]) > staleOffset
  await expect
    .poll(() => sendToSentinels('REPLICAS', 'main'))
    .toSatisfy((views: string[][][]) => views.every((replicas) => replicas.some(isAhead)))

  await primary.kill()
  await sendToSentinels('SET', 'main', 'down-after-milliseconds', '2000')
  await needsOne.run('free', () => {})
  await sendToSentinels('SET', 'main', 'down-after-milliseconds', String(DOWN_MS))
  expect(await needsOne.tryAcquire('on-one')).toBeUndefined()
  expect(await needsOne.tryAcquire('on-both')).toBeUndefined()
  await onOne.renew()

  const unreplicated = 'only 1 of 2 replicas'
  await expect.poll(() => needsBoth.tryAcquire('refused').catch(String)).toContain(unreplicated)
  await expect.poll(() => onBoth.renew().catch(String)).toContain(unreplicated)

  await expect.poll(async () => (await group.primary()).port).toBe(current.port)
  await group.heal()
  await needsBoth.run('free', () => {})
  await onBoth.renew()
})

test('a client that closes before the promotion is announced releases on the new primary', async () => {
  const group = closeAfterTest(await SentinelGroup.start({ downMs: DOWN_MS }))
  const oldPrimary = await group.primary()
  const replica = group.servers.find((server) => server !== oldPrimary)!
  const locks = connectLocks(createClient(group.addresses, realRuntime))
  await locks.acquire('orders')
  await expect.poll(() => sendCommand(replica.port, 'EXISTS', 'holdfast:{lock:orders}')).toBe(1)
  const switching = group.switchOver()
  const roles = (): Promise<unknown[]> =>
    Promise.all(group.servers.map(async ({ port }) => String(await sendCommand(port, 'ROLE'))))
  await expect
    .poll(async () => (await roles()).filter((role) => String(role).startsWith('master')))
    .toHaveLength(2)
  await locks.close()
  await switching
  expect(
    await closeAfterTest(connect((await group.primary()).url)).admin.inspect('orders'),
  ).toBeUndefined()
})

test('without polling, the promotion alone moves a client, before +switch-master', async () => {
  const oldPrimary = await startServer('--repl-diskless-sync-delay', '0')
  const newPrimary = await startServer('--replicaof', '127.0.0.1', String(oldPrimary.port))
  const stuck = await startServer(
    '--replicaof',
    '127.0.0.1',
    String(oldPrimary.port),
    '--replica-priority',
    '0',
  )
  await expect
    .poll(() => sendCommand(oldPrimary.port, 'INFO', 'replication'))
    .toMatch(/(?:state=online.*){2}/s)
  // The failover cannot end while this replica follows the old primary.
  await refuseReconfiguration(stuck)
  await refuseReconfiguration(oldPrimary)
  const sentinel = await startSentinel(oldPrimary)
  await sendCommand(sentinel.port, 'SENTINEL', 'SET', 'main', 'failover-timeout', String(DOWN_MS))
  const locks = connectLocks(
    createClient([sentinel], { ...realRuntime, after: () => ({ cancel() {} }) }),
  )
  expect(await isGrantedBy(oldPrimary, locks)).toBe(true)
  await expect.poll(() => clientList(sentinel, ' sub=2')).toHaveLength(1)
  await expect
    .poll(() => sendCommand(sentinel.port, 'SENTINEL', 'REPLICAS', 'main'))
    .toHaveLength(2)

  await expect.poll(() => sendCommand(sentinel.port, 'SENTINEL', 'FAILOVER', 'main')).toBe('OK')

  await expect.poll(() => isGrantedBy(oldPrimary, locks)).toBe(false)
  expect(await isGrantedBy(newPrimary, locks)).toBe(true)
  expect(await sendCommand(sentinel.port, 'SENTINEL', 'MASTER', 'main')).toContain('reconf_slaves')
})

test('a client that receives no events follows a failover by polling', async () => {
  const [oldPrimary, newPrimary] = [await startServer(), await startServer()]
  await refuseReconfiguration(oldPrimary)
  const sentinel = await startSentinel(oldPrimary)
  await sendCommand(sentinel.port, 'ACL', 'SETUSER', 'default', '-subscribe')
  const clients = CLIENT_KINDS.map(([, open]) => connectLocks(open([sentinel])))
  for (const locks of clients) expect(await isGrantedBy(oldPrimary, locks)).toBe(true)
  await expect
    .poll(async () => String(await sendCommand(sentinel.port, 'ACL', 'LOG')))
    .toMatch(new RegExp(`^count,${2 * clients.length},`))

  await announce(sentinel, newPrimary, 1)

  for (const locks of clients) await expect.poll(() => isGrantedBy(newPrimary, locks)).toBe(true)
})

test('a failover ends the attempt to connect to a primary that is silent', async () => {
  const [oldPrimary, newPrimary] = [await startServer(), await startServer()]
  const sentinel = await startSentinel(oldPrimary)
  await refuseReconfiguration(oldPrimary)
  let hasDialed = false
  const client = new SentinelClient({
    name: 'main',
    sentinels: [toAddress(sentinel)],
    createSentinelClient: () => createClientForLocation(parseRedisUrl(sentinel.url)),
    createPrimaryClient() {
      hasDialed = true
      return createClientForLocation(parseRedisUrl(oldPrimary.url))
    },
  })
  oldPrimary.freeze()
  const closing = new AbortController()
  onTestFinished(() => closing.abort())
  const errors: string[] = []
  const events = {
    lookups: new LookupTracker(),
    message() {},
    lost: ({ message }: Error) => void errors.push(message),
  }
  // The attempt rejects when the test closes it.
  client.open(events, closing.signal).catch(() => {})
  await expect.poll(() => hasDialed).toBe(true)
  await announce(sentinel, newPrimary, 1)
  await expect.poll(() => errors[0]).toContain(`to 127.0.0.1:${newPrimary.port}`)
})

describe('the right primary is found although the first sentinel', () => {
  async function expectPrimary(primary: HasPort, sentinels: readonly HasPort[]): Promise<void> {
    const results = CLIENT_KINDS.map(async ([clientKind, open]) => [
      clientKind,
      await isGrantedBy(primary, connectLocks(open(sentinels))),
    ])
    expect(await Promise.all(results)).toEqual(
      CLIENT_KINDS.map(([clientKind]) => [clientKind, true]),
    )
  }

  test('has lost its configuration', async () => {
    const primary = await startServer()
    await expectPrimary(primary, [
      await startEmptySentinel(),
      await delayReplies(await startSentinel(primary)),
    ])
  })

  test('names a dead address', async () => {
    const primary = await startServer()
    const [misinformed, informed] = [
      await startSentinel({ port: await freePort() }),
      await startSentinel(primary),
    ]
    await expect
      .poll(async () => String(await sendCommand(informed.port, 'SENTINEL', 'MASTER', 'main')))
      .toMatch('flags,master,link')
    await expectPrimary(primary, [misinformed, await delayReplies(informed)])
  })

  test('has the highest epoch, but names a server that is down', async () => {
    const primary = await startServer()
    const leftover = await startSentinel({ port: await freePort() }, 3)
    await sendCommand(leftover.port, 'SENTINEL', 'SET', 'main', 'down-after-milliseconds', '100')
    await expect
      .poll(async () => String(await sendCommand(leftover.port, 'SENTINEL', 'MASTER', 'main')))
      .toMatch('s_down')
    await expectPrimary(primary, [
      leftover,
      await startSentinel(primary),
      await startSentinel(primary),
    ])
  })

  test('is stale, and the majority replies a second later', async () => {
    const [oldPrimary, newPrimary] = [await startServer(), await startServer()]
    const majority = [
      await delayReplies(await startSentinel(newPrimary, 1)),
      await delayReplies(await startSentinel(newPrimary, 1)),
    ]
    for (const proxy of majority) proxy.delay(400, 'down')
    // Only the short timers run, so that a query timeout on a busy machine cannot change the outcome.
    const runtime: Runtime = {
      ...realRuntime,
      after: (ms, fire) => realRuntime.after(ms < 1000 ? ms : DOWN_MS, fire),
    }
    expect(
      await isGrantedBy(
        newPrimary,
        connectLocks(createClient([await startSentinel(oldPrimary), ...majority], runtime)),
      ),
    ).toBe(true)
  })

  test('is unresponsive', async () => {
    const primary = await startServer()
    const hung = await startSentinel(primary)
    hung.freeze()
    await expectPrimary(primary, [hung, await startSentinel(primary)])
  })

  /** On a busy machine, the client may stop waiting for the right reply, and move on receiving it. */
  async function expectEventualPrimary(
    primary: HasPort,
    sentinels: readonly HasPort[],
  ): Promise<void> {
    for (const [clientKind, open] of CLIENT_KINDS) {
      const locks = connectLocks(open(sentinels))
      await expect.poll(() => isGrantedBy(primary, locks), { message: clientKind }).toBe(true)
    }
  }

  test('and the second one still name the old primary, which accepts writes', async () => {
    const oldPrimary = await startServer('--repl-diskless-sync-delay', '0')
    const newPrimary = await startServer('--replicaof', '127.0.0.1', String(oldPrimary.port))
    await expect
      .poll(() => sendCommand(oldPrimary.port, 'INFO', 'replication'))
      .toMatch('state=online')
    // Sentinels learn of a failover through this server's hello channel.
    await sendCommand(newPrimary.port, 'ACL', 'SETUSER', 'default', 'resetchannels', '&holdfast:*')
    const stale = [await startSentinel(oldPrimary, 1), await startSentinel(oldPrimary, 1)]
    for (const { port } of stale)
      await expect.poll(() => sendCommand(port, 'SENTINEL', 'REPLICAS', 'main')).toHaveLength(1)
    await sendCommand(newPrimary.port, 'REPLICAOF', 'NO', 'ONE')
    await refuseReconfiguration(newPrimary)
    await expectEventualPrimary(newPrimary, [
      ...stale,
      await delayReplies(await startSentinel(newPrimary, 2)),
    ])
  })

  test('is a leftover with the highest epoch, whose retired primary is still up', async () => {
    const [retired, primary] = [await startServer(), await startServer()]
    const leftover = await startSentinel(retired, 3)
    await expectEventualPrimary(primary, [
      leftover,
      await startSentinel(primary),
      await startSentinel(primary),
    ])
  })

  test('names another live server with the same epoch, against the majority', async () => {
    const [other, primary] = [await startServer(), await startServer()]
    const majority = [
      await delayReplies(await startSentinel(primary)),
      await delayReplies(await startSentinel(primary)),
    ]
    await expectEventualPrimary(primary, [await startSentinel(other), ...majority])
  })
})

test('a stale sentinel does not lead a client back when the current one goes down', async () => {
  const [oldPrimary, newPrimary] = [await startServer(), await startServer()]
  const [stale, current] = [await startSentinel(oldPrimary), await startSentinel(newPrimary, 1)]
  let skippedMs = 0
  const runtime: Runtime = {
    ...realRuntime,
    monotonicMs: () => realRuntime.monotonicMs() + skippedMs,
  }
  const locks = connectLocks(createClient([stale, current], runtime))
  await expect.poll(() => isGrantedBy(newPrimary, locks)).toBe(true)
  await current.kill()
  skippedMs = 3_600_000
  await sendCommand(newPrimary.port, 'CLIENT', 'KILL', 'TYPE', 'normal')
  expect(await isGrantedBy(newPrimary, locks)).toBe(true)
})

describe.each(CLIENT_KINDS)('%s', (_, open) => {
  test('a name that no sentinel knows is a permanent error', async () => {
    const locks = connectLocks(open([await startEmptySentinel(), await startEmptySentinel()]))
    await expect(locks.acquire('a')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringMatching(
        /cannot find the primary main.*monitors no primary with this name/,
      ) as string,
    })
  })

  test('the error is transient while another sentinel is down, and names that sentinel', async () => {
    const port = await freePort()
    const backend = closeAfterTest(new RedisBackend(open([await startEmptySentinel(), { port }])))
    await expect(backend.execute([{ op: 'inspect', name: 'a' }])[0]).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringContaining(`ECONNREFUSED 127.0.0.1:${port}`) as string,
    })
  })

  // WAIT only covers the writes of its own socket.
  test('a connection is one socket, which is never replaced and resends nothing', async () => {
    const primary = await startServer()
    const closing = new AbortController()
    onTestFinished(() => closing.abort())
    const lost = vi.fn<() => void>()
    const connection = await open([await startSentinel(primary)]).open(
      { lookups: new LookupTracker(), message() {}, lost },
      closing.signal,
    )
    const ids = await Promise.all(
      [1, 2, 3, 4].map(() => connection.sendToPrimaries('CLIENT', 'ID')),
    )
    expect(new Set(ids.flat()).size).toBe(1)
    const inFlight = connection.sendToPrimaries('WAIT', '1', '0').catch(() => 'rejected')
    await expect.poll(() => clientList(primary, 'cmd=wait')).toHaveLength(1)

    await sendCommand(primary.port, 'CLIENT', 'KILL', 'ID', String(ids[0]))

    await expect.poll(() => lost).toHaveBeenCalled()
    expect(await inFlight).toBe('rejected')
    await expect(connection.sendToPrimaries('WAIT', '0', '0')).rejects.toThrow(/closed/)
  })

  test('the documented permissions suffice, and close() disconnects from the sentinels', async () => {
    const primary = await startServer()
    const sentinel = await startSentinel(primary)
    // The permissions that the docs list, and CLIENT LIST for this test.
    const queries = [
      '+ping',
      '+sentinel|master',
      '+sentinel|replicas',
      '+sentinel|get-master-addr-by-name',
    ]
    const events = ['+subscribe', '&+promoted-slave', '&+switch-master']
    await sendCommand(
      sentinel.port,
      'ACL',
      'SETUSER',
      'default',
      '-@all',
      'resetchannels',
      '+client|list',
      ...queries,
      ...events,
    )
    const locks = connectLocks(open([sentinel]))
    await locks.acquire('a')
    await expect.poll(() => clientList(sentinel, ' sub=2')).toHaveLength(1)
    await locks.close()
    // The one that remains is the test's own.
    await expect.poll(() => clientList(sentinel, 'id=')).toHaveLength(1)
  })
})

test("the password, TLS options and address map of a user's client apply", async () => {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-sentinel-'))
  onTestFinished(() => rmSync(directory, { recursive: true }))
  await createCertificates(directory)
  const tlsArgs = (port: number): string[] => [
    ...['--tls-port', String(port), '--tls-auth-clients', 'no'],
    ...[
      '--tls-cert-file',
      join(directory, 'server.crt'),
      '--tls-key-file',
      join(directory, 'server.key'),
    ],
  ]
  const [oldTls, nextTls, sentinelTls] = [await freePort(), await freePort(), await freePort()]
  const [oldPrimary, newPrimary] = [
    await startServer(...tlsArgs(oldTls)),
    await startServer(...tlsArgs(nextTls)),
  ]
  await refuseReconfiguration(oldPrimary)
  const sentinel = await startSentinel(oldPrimary)
  await sentinel.kill()
  await sentinel.start(...tlsArgs(sentinelTls))
  await sendCommand(sentinel.port, 'ACL', 'SETUSER', 'default', `>${PASSWORD}`)
  const tls = { ca: readFileSync(join(directory, 'ca.crt')) }
  const natMap = {
    [`127.0.0.1:${oldPrimary.port}`]: toAddress({ port: oldTls }),
    [`127.0.0.1:${newPrimary.port}`]: toAddress({ port: nextTls }),
  }
  const options = {
    ...ioRedisOptions([{ port: sentinelTls }]),
    ...{ sentinelPassword: PASSWORD, sentinelTLS: tls, tls, enableTLSForSentinelMode: true },
  }
  const clients = [
    new Redis({ ...options, natMap }),
    new Redis5({ ...options, natMap: (address) => natMap[address] ?? null }),
  ].map((client) => closeAfterTest(connect(client)))
  for (const locks of clients) expect(await isGrantedBy(oldPrimary, locks)).toBe(true)

  await announce(sentinel, newPrimary, 1, PASSWORD)

  for (const locks of clients) await expect.poll(() => isGrantedBy(newPrimary, locks)).toBe(true)
})

test('the connections to the sentinels do not keep a program alive', async () => {
  const primary = await startServer()
  const [hung, sentinel] = [await startSentinel(primary), await startSentinel(primary)]
  hung.freeze()
  const program = `
    import { connect } from 'holdfast'
    import { Redis } from 'ioredis'
    const client = new Redis(${JSON.stringify(ioRedisOptions([hung, sentinel]))})
    const targets = ['${toSentinelUrl([hung, sentinel])}', client]
    await Promise.all(targets.map((target) => connect(target).run('a', { wait: '1m' }, () => {})))
    process.stdin.resume()`
  const child = spawn(process.execPath, ['--input-type=module', '-e', program], {
    stdio: ['pipe', 'inherit', 'inherit'],
  })
  onTestFinished(() => void child.kill('SIGKILL'))
  await expect.poll(() => clientList(sentinel, ' sub=2')).toHaveLength(2)
  child.stdin.end()
  expect(await once(child, 'exit')).toEqual([0, null])
})

test('a client from createSentinel() is refused with a URL that works with node-redis', async () => {
  const primary = await startServer()
  const sentinel = await startSentinel(primary)
  const client = nodeRedis.createSentinel({
    name: 'main',
    sentinelRootNodes: [toAddress(sentinel)],
  })
  const example = 'redis+sentinel://host:26379/name'
  await expect(closeAfterTest(connect(client)).acquire('a')).rejects.toMatchObject({
    code: 'INVALID_CONFIG',
    message: expect.stringContaining(example),
  })

  const location = parseRedisUrl(
    example.replace('host:26379/name', `127.0.0.1:${sentinel.port}/main`),
  )
  const locks = connectLocks(createClientForLocation(location, async () => ({ redis: nodeRedis })))
  expect(await isGrantedBy(primary, locks)).toBe(true)
})
