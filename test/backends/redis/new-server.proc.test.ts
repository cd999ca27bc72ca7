/** Which restarts and promotions the backend reports for the lock delay, on every topology. */

import { randomUUID } from 'node:crypto'
import { Redis } from 'ioredis'
import * as nodeRedis from 'redis'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { createClientForLocation } from '../../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import { createSharedRequest } from '../../../src/command.ts'
import type { NewServerEvent } from '../../../src/contract.ts'
import { connect } from '../../harness/connect.ts'
import { readAclRules } from '../../harness/helpers/acl-rules.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { TcpProxy } from '../../harness/proxies/tcp-proxy.ts'
import { filterAclRules, IS_BEFORE_REDIS_7 } from '../../harness/servers/redis-compat.ts'
import {
  ClusterGroup,
  ReplicaGroup,
  sendCommand,
  SentinelGroup,
  startSingleNodeCluster,
} from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { isTwemproxyMissing, startTwemproxy } from '../../harness/servers/twemproxy.ts'

const DRIVERS = { ioredis: { ioredis: Redis }, 'node-redis': { redis: nodeRedis } }
const NAMES = Array.from({ length: 24 }, (_, index) => `n${index}`)

/** Opens a backend, and collects the servers that it reports with evidence. */
function open(url: string, driver: keyof typeof DRIVERS = 'ioredis') {
  const location = parseRedisUrl(url)
  const factory = createClientForLocation(location, async () => DRIVERS[driver])
  const backend = closeAfterTest(new RedisBackend(factory, location))
  const events: NewServerEvent[] = []
  backend.subscribe((event) => {
    if (event.type === 'new-server' && !event.pendingEvidence) events.push(event)
  })
  /** Waits out an outage, and returns how many servers had been reported before the grant. */
  const acquire = async (name = 'a'): Promise<number> => {
    const request = createSharedRequest({ name, ownerToken: randomUUID() }, 60_000)
    const send = () => backend.execute([{ op: 'acquire', request }])[0]!.then(() => events.length)
    return vi.waitFor(send, { timeout: 30_000 })
  }
  return { backend, events, acquire, acquireAll: () => Promise.all(NAMES.map(acquire)) }
}

async function restart(server: RedisServer): Promise<void> {
  await server.kill()
  await server.start()
}

async function listMarkers({ port }: RedisServer): Promise<string[]> {
  return (await sendCommand(port, 'KEYS', 'holdfast:server:*')) as string[]
}

async function readMarker({ port }: RedisServer): Promise<unknown> {
  return sendCommand(port, 'GET', 'holdfast:server:0')
}

/** A marker keeps its time until a client records the end of the delay. */
function expectSameMarker(actual: unknown, first: unknown): void {
  expect(actual).toBeOneOf([first, String(first).replace(/ \d+$/, ' 0')])
}

test('a holder is told of a restart before the next holder starts', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const [first, second] = [connect(server.url), connect(server.url)].map(closeAfterTest)
  const lease = await first!.acquire('a', { ttl: '10m' })
  await second!.run('warm-up', () => {})
  await restart(server)
  expect(await second!.run('a', { wait: '1m' }, () => lease.signal.aborted)).toBe(true)
})

test('the first lock on a new server works under fake timers, and leaves no marker', async () => {
  const server = closeAfterTest(await RedisServer.start())
  const locks = closeAfterTest(connect(server.url))
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const results = [locks.run('a', { wait: '1ms' }, () => 1), locks.tryRun('b', () => 2)]
  expect(await Promise.all(results)).toMatchObject([1, { value: 2 }])
  vi.useRealTimers()
  expect(await listMarkers(server)).toEqual([])
})

describe.for(['ioredis', 'node-redis'] as const)('with %s', (driver) => {
  test('a restart is reported once, and a new client learns of it', async () => {
    const server = closeAfterTest(await RedisServer.start())
    const [first, second] = [open(server.url, driver), open(server.url, driver)]
    expect([await first.acquire('a'), await second.acquire('a')]).toEqual([0, 0])
    await sendCommand(server.port, 'CLIENT', 'KILL', 'TYPE', 'normal')
    expect(await first.acquire('b')).toBe(0)

    await restart(server)
    expect(await first.acquire('c')).toBe(1)
    const marker = await readMarker(server)
    expect([await second.acquire('d'), await open(server.url, driver).acquire()]).toEqual([1, 1])
    await sendCommand(server.port, 'CLIENT', 'KILL', 'TYPE', 'normal')
    expect(await first.acquire('e')).toBe(1)
    expectSameMarker(await readMarker(server), marker)
  })

  test('a failover in a cluster delays only its shard, and a moved slot none', async () => {
    const cluster = closeAfterTest(await ClusterGroup.start({ downMs: 10_000 }))
    const client = open(cluster.url, driver)
    await client.acquireAll()
    // Meanwhile, the cluster redirects each command for the missing marker.
    await cluster.migrate('holdfast:server:0', () => open(cluster.url, driver).acquireAll())
    await cluster.migrate('holdfast:{n0}')
    await client.acquireAll()
    expect(client.events).toEqual([])
    for (const server of cluster.servers) expect(await listMarkers(server)).toEqual([])

    await cluster.switchOver('holdfast:{n1}', 'TAKEOVER')
    const promoted = await cluster.primaryOf('holdfast:{n1}')
    const owners = await Promise.all(NAMES.map((name) => cluster.primaryOf(`holdfast:{${name}}`)))
    for (const each of [client, open(cluster.url, driver)]) {
      expect(await each.acquire('n1')).toBe(1)
      await each.acquireAll()
      expect(each.events).toHaveLength(1)
      expect(NAMES.map(each.events[0]!.serves!)).toEqual(owners.map((one) => one === promoted))
    }
    expect(await listMarkers(promoted)).toHaveLength(1)
  })

  test('a lost cluster node makes the holders check their locks', async () => {
    const cluster = closeAfterTest(await ClusterGroup.start({ downMs: 60_000 }))
    const { backend, acquireAll } = open(cluster.url, driver)
    await acquireAll()
    const types: string[] = []
    backend.subscribe(({ type }) => types.push(type))
    await (await cluster.primaryOf('holdfast:{n0}')).kill()
    await expect.poll(() => types).toContain('failover')
    expect(types).toContain('resync')
  })

  test('a restarted cluster node is reported when it serves again', async () => {
    const { server, url } = closeAfterTest(await startSingleNodeCluster())
    const client = open(url, driver)
    expect(await client.acquire()).toBe(0)
    await restart(server)
    expect(await client.acquire()).toBe(1)
    // The marker cannot be written while the cluster is down.
    expect(await listMarkers(server)).toHaveLength(1)
  })
})

test('a planned Sentinel failover is reported', async () => {
  const group = closeAfterTest(await SentinelGroup.start({ downMs: 60_000 }))
  const client = open(group.url)
  expect(await client.acquire()).toBe(0)
  await group.switchOver()
  await expect.poll(() => client.acquire()).toBe(1)
  expect(await open((await group.primary()).url).acquire()).toBe(1)
})

test('a replica is not reported, but its promotion is, on the same connection', async () => {
  const group = closeAfterTest(await ReplicaGroup.start())
  const client = open(group.replicas[0]!.url)
  await client.backend.execute([{ op: 'inspect', name: 'a' }])[0]
  expect(client.events).toEqual([])
  await group.failOver()
  expect(await client.acquire()).toBe(1)
})

test('a promotion keeps its time when Redis forgets it, or its marker is deleted', async () => {
  const server = await closeAfterTest(await ReplicaGroup.start()).failOver()
  const client = open(server.url)
  await client.acquire()
  const marker = await readMarker(server)
  await sendCommand(server.port, 'FLUSHALL')
  await expect.poll(() => client.acquire().then(() => readMarker(server))).not.toBeNull()
  expectSameMarker(await readMarker(server), marker)

  await sendCommand(server.port, 'CONFIG', 'SET', 'repl-backlog-ttl', '1')
  await expect
    .poll(() => sendCommand(server.port, 'INFO', 'replication'))
    .toMatch(/master_replid2:0{40}/)
  await sendCommand(server.port, 'CLIENT', 'KILL', 'TYPE', 'normal')
  expect(await client.acquire()).toBe(1)
  expectSameMarker(await readMarker(server), marker)
})

test.skipIf(IS_BEFORE_REDIS_7)('a new client sees that a snapshot was just loaded', async () => {
  const server = closeAfterTest(await RedisServer.start())
  await sendCommand(server.port, 'SET', 'cached', '1')
  await sendCommand(server.port, 'SAVE')
  await restart(server)
  expect(await open(server.url).acquire()).toBe(1)
})

describe('a restricted user', () => {
  const rules = filterAclRules(readAclRules('redis-acl'))
  const openAs = async (server: RedisServer, ...more: string[]) => {
    await sendCommand(server.port, 'ACL', 'SETUSER', 'holdfast', ...rules, ...more)
    return open(server.url.replace('//', '//holdfast:secret@'))
  }

  test('sees a promotion with the documented permissions, also at maxmemory', async () => {
    const server = await closeAfterTest(await ReplicaGroup.start()).failOver()
    await sendCommand(server.port, 'CONFIG', 'SET', 'maxmemory', '1')
    const { backend, events } = await openAs(server)
    await backend.execute([{ op: 'inspect', name: 'a' }])[0]
    expect(events).toHaveLength(1)
    expect(await listMarkers(server)).toHaveLength(1)
  })

  test('without the marker, reports only a change that it has seen', async () => {
    const group = closeAfterTest(await ReplicaGroup.start())
    const servers = [group.primary, ...group.replicas]
    for (const server of servers) await openAs(server, 'resetkeys', '~holdfast:{*')
    const endpoint = closeAfterTest(await TcpProxy.start(group.primary.port))
    const url = `redis://holdfast:secret@127.0.0.1:${endpoint.port}`
    const witness = open(url)
    await witness.acquire()
    endpoint.redirect((await group.failOver()).port)
    expect([await witness.acquire('b'), await open(url).acquire()]).toEqual([1, 0])
  })
})

test.skipIf(isTwemproxyMissing())('behind a proxy, only a restart is reported', async () => {
  const { port: proxyPort, shards } = closeAfterTest(await startTwemproxy())
  const link = closeAfterTest(await TcpProxy.start(proxyPort))
  const client = open(`redis://127.0.0.1:${link.port}`)
  const useEachShard = async (): Promise<void> => {
    // A new connection is checked through the name of its first command.
    for (const name of NAMES.slice(0, 8)) {
      link.reset()
      await client.acquire(name)
    }
  }
  await useEachShard()
  for (const { port } of shards) expect(await sendCommand(port, 'DBSIZE')).toBeGreaterThan(0)
  expect(client.events).toEqual([])
  await restart(shards[0]!)
  await useEachShard()
  expect(client.events).toHaveLength(1)
  expect(await Promise.all(shards.map(listMarkers))).toEqual([['holdfast:server:0'], []])
  const { message } = (await client.backend.diagnose()).find(({ check }) => check === 'restarts')!
  expect(message).toContain('a proxy can hide')
})
