/** A server that can evict a held lock gets no new locks, unless the user accepts that risk. */

import { Redis } from 'ioredis'
import { createClient, createCluster } from 'redis'
import { expect, test } from 'vitest'
import type { ConnectOptions, Locks, Target } from '../../../src/index.ts'
import { until } from '../../harness/clocks/host-clock.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { ClusterGroup, SentinelGroup, sendCommand } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { isTwemproxyMissing, startTwemproxy } from '../../harness/servers/twemproxy.ts'

const REFUSED = 'INVALID_CONFIG'
const NAMES = Array.from({ length: 12 }, (_, index) => `name-${index}`)

function open(target: Target, options: ConnectOptions = {}): Locks {
  return closeAfterTest(connect(target, { requestTimeoutMs: 20_000, ttl: '5m', ...options }))
}

/** Resolves with `'ok'`, or with the code of the error. */
function getOutcome(call: Promise<unknown>): Promise<string> {
  return call.then(
    () => 'ok',
    ({ code }: { code: string }) => code,
  )
}

const lock = (locks: Locks, name = 'a'): Promise<string> =>
  getOutcome(locks.run(name, { wait: '1m' }, () => {}))
const ping = (locks: Locks): Promise<string> => getOutcome(locks.ping({ timeout: '1m' }))

async function findProblems(locks: Locks): Promise<string[]> {
  return (await locks.admin.diagnose())
    .filter(
      ({ check, severity }) => severity === 'error' || (check === 'eviction' && severity !== 'ok'),
    )
    .map(({ check, severity }) => `${severity} ${check}`)
}

async function configure(
  { port }: RedisServer,
  policy = 'volatile-lru',
  maxMemory = '1gb',
): Promise<void> {
  await sendCommand(port, 'CONFIG', 'SET', 'maxmemory', maxMemory)
  await sendCommand(port, 'CONFIG', 'SET', 'maxmemory-policy', policy)
}

async function startServer(policy?: string, maxMemory?: string): Promise<RedisServer> {
  const server = closeAfterTest(await RedisServer.start())
  await configure(server, policy, maxMemory)
  return server
}

test.each([
  ['allkeys-lru', '1gb', REFUSED, ['error eviction']],
  ['volatile-ttl', '1gb', REFUSED, ['error eviction']],
  ['allkeys-lru', '0', 'ok', ['warning eviction']],
  ['noeviction', '1gb', 'ok', []],
])('%s with maxmemory %s: %s', async (policy, maxMemory, outcome, problems) => {
  const { url } = await startServer(policy, maxMemory)
  expect(await lock(open(url))).toBe(outcome)
  expect(await lock(open(createClient({ url })))).toBe(outcome)
  expect(await ping(open(url))).toBe(outcome)
  expect(await findProblems(open(url))).toEqual(problems)
})

test('no primitive gets a holder, and the first call after a correction works', async () => {
  const server = await startServer()
  const locks = open(server.url)
  const calls = [
    locks.tryRun('try', () => {}),
    locks.acquire('detached', { detached: true, ttl: '5m' }),
    locks.acquire(['b', 'c']),
    locks.semaphore('pool', 2).acquire(),
    locks.election('leader').campaign({ onStartedLeading() {} }).done,
  ]
  expect(await Promise.all(calls.map(getOutcome))).toEqual(calls.map(() => REFUSED))
  expect(await Array.fromAsync(locks.admin.list())).toEqual([])
  await configure(server, 'noeviction')
  expect([await lock(locks), await ping(locks)]).toEqual(['ok', 'ok'])
})

test('a waiter is refused too, when the policy changes', async () => {
  const server = await startServer('noeviction')
  const locks = open(server.url)
  await locks.acquire('a')
  const waiter = getOutcome(locks.acquire('a', { wait: '20s' }))
  await expect.poll(async () => (await locks.admin.inspect('a'))?.waiters).toHaveLength(1)
  await configure(server)
  expect(await waiter).toBe(REFUSED)
})

test('a campaign outlasts the refusal, and leads once the policy is corrected', async () => {
  const server = await startServer('noeviction')
  const warnings: string[] = []
  const locks = open(server.url, { logger: { warn: (text) => warnings.push(text), debug() {} } })
  const election = locks.election('a')
  const rival = await election.acquire()
  const candidate = election.campaign({ onStartedLeading() {} })
  const readWaiters = async () => (await locks.admin.inspect('a', { kind: 'election' }))?.waiters
  await expect.poll(readWaiters).toHaveLength(1)
  await configure(server)
  await until(() => warnings.some((text) => /CAMPAIGN_.*can evict/.test(text)), 'the refusal')
  await rival.release()
  await configure(server, 'noeviction')
  await Promise.race([until(() => candidate.isLeader, 'a term'), candidate.done])
})

test('a refused client does not make a lock look busy', async () => {
  const server = await startServer()
  const locks = open(server.url)
  await lock(locks, 'first')
  expect(await lock(locks, 'second')).toBe(REFUSED)
  expect(await sendCommand(server.port, 'KEYS', '*second*')).toEqual([])
})

test('after a change of the policy, held leases and operators still work', async () => {
  const server = await startServer('noeviction')
  const locks = open(server.url)
  const lease = await locks.acquire('held')
  const { token } = await locks.acquire('detached', { detached: true, ttl: '5m' })
  await configure(server)
  await until(async () => (await lock(locks)) === REFUSED, 'a refusal')
  expect(await ping(locks)).toBe(REFUSED)
  await lease.renew()
  await locks.renew('detached', token, '5m')
  expect((await Array.fromAsync(locks.admin.list('held'))).map(({ name }) => name)).toEqual([
    'held',
  ])
  const released = new Promise((resolve) =>
    lease.on('release-requested', () => resolve(lease.release())),
  )
  expect(await locks.admin.requestRelease('held')).toBe(true)
  expect(await released).toBe('released')
  expect(await locks.release('detached', token)).toBe(true)
})

test('allowEviction accepts the risk as an option, in a URL, and in the URL of a client', async () => {
  const { url } = await startServer()
  const allowingUrl = `${url}?allowEviction=true`
  for (const locks of [
    open(url, { allowEviction: true }),
    open(createClient({ url }), { allowEviction: true }),
    open(allowingUrl),
    open(new Redis(allowingUrl, { lazyConnect: true })),
    open(createClient({ url: allowingUrl })),
  ])
    expect([await lock(locks), await ping(locks)]).toEqual(['ok', 'ok'])
  expect(await findProblems(open(allowingUrl))).toEqual(['warning eviction'])
  expect(await lock(open(allowingUrl, { allowEviction: false }))).toBe(REFUSED)
  expect(await lock(open(`${url}?allowEviction=false`))).toBe(REFUSED)
})

test('allowEviction is a boolean, which other backends ignore', async () => {
  expect(() => connect('redis://host?allowEviction=yes')).toThrow('allowEviction=true')
  expect(() => connect('redis://host', { allowEviction: 'false' as never })).toThrow(
    'allowEviction',
  )
  expect(await open('memory:', { allowEviction: true }).run('a', () => 'ran')).toBe('ran')
})

test('locks work without the permission to run INFO or CONFIG', async () => {
  const server = await startServer()
  await sendCommand(server.port, 'ACL', 'SETUSER', 'default', '-info', '-config')
  expect(await lock(open(server.url))).toBe('ok')
})

test('the new primary under sentinels is checked after a failover', async () => {
  const group = closeAfterTest(await SentinelGroup.start())
  const primary = await group.primary()
  for (const server of group.servers) if (server !== primary) await configure(server)
  const locks = open(group.url)
  expect(await lock(locks)).toBe('ok')
  await group.failOver()
  expect(await lock(locks, 'b')).toBe(REFUSED)
})

test('a cluster refuses even the first lock on an evicting node, and follows failovers', async () => {
  const group = closeAfterTest(await ClusterGroup.start({ downMs: 5000 }))
  const rootNodes = group.servers.map(({ url }) => ({ url }))
  const key = `holdfast:{lock:${NAMES[0]}}`
  const owners = await Promise.all(NAMES.map((name) => group.primaryOf(`holdfast:{lock:${name}}`)))
  const evicting = await group.primaryOf(key)
  const lockAll = (locks: Locks): Promise<string[]> =>
    Promise.all(NAMES.map((name) => lock(locks, name)))
  const expected = owners.map((owner) => (owner === evicting ? REFUSED : 'ok'))

  await configure(evicting)
  const clients = [open(group.url), open(createCluster({ rootNodes }))]
  for (const locks of clients) expect(await lockAll(locks)).toEqual(expected)
  expect(await ping(open(group.url))).toBe(REFUSED)
  expect(await findProblems(open(group.url))).toEqual(['error eviction'])
  // The queue of this lock is on another node than its plain key.
  const name = NAMES[owners.findIndex((owner) => owner !== evicting)]
  expect(await lock(open(group.url, { plainKeys: `{lock:${NAMES[0]}}*` }), name)).toBe(REFUSED)

  await configure(evicting, 'noeviction')
  for (const locks of clients) expect(await lockAll(locks)).toEqual(NAMES.map(() => 'ok'))

  const ports = await group.primaryPorts()
  for (const server of group.servers) if (!ports.includes(server.port)) await configure(server)
  await group.takeOver(key)
  for (const locks of clients) expect(await lockAll(locks)).toEqual(expected)

  // An evicting primary is replaced by a safe one.
  const otherKey = `holdfast:{lock:${name}}`
  const other = await group.primaryOf(otherKey)
  for (const server of group.servers.filter(({ hasExited }) => !hasExited))
    await configure(server, server === other ? undefined : 'noeviction')
  const locks = open(group.url)
  expect(await lock(locks, name)).toBe(REFUSED)
  await group.takeOver(otherKey)
  expect(await lock(locks, name)).toBe('ok')
})

test.skipIf(isTwemproxyMissing())(
  'behind a proxy, a safe shard does not hide another',
  async () => {
    const { url, shards } = closeAfterTest(await startTwemproxy())
    for (const shard of shards) await configure(shard)
    expect(await findProblems(open(url))).toEqual(['error eviction'])
    for (const evicting of shards) {
      for (const shard of shards)
        await configure(shard, shard === evicting ? undefined : 'noeviction')
      const locks = open(url)
      let count = 0
      await until(
        async () => (await lock(locks, `name-${(count += 1)}`)) === REFUSED,
        'a refusal',
        120_000,
      )
      for (const name of NAMES) expect(await lock(locks, name)).toBe(REFUSED)
      await configure(evicting, 'noeviction')
      expect(await lock(locks)).toBe('ok')
    }
  },
)
