/** A primary of a Redis Cluster has lost its peers, but not its clients. */

import { Cluster } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { createCluster } from 'redis'
import { expect, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import { redis, type RedisLike } from '../../../src/backends/redis/index.ts'
import type { Lease, Locks } from '../../../src/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import {
  ClusterGroup,
  sendCommand,
  startSingleNodeCluster,
} from '../../harness/servers/redis-groups.ts'
import type { RedisServer } from '../../harness/servers/redis.ts'

const DRIVERS = {
  ioredis: (seeds) =>
    new Cluster(
      seeds.map(({ url }) => url),
      // The application's setting must not keep holdfast from reloading the slots.
      { lazyConnect: true, retryDelayOnClusterDown: 0 },
    ),
  'node-redis': (seeds) => createCluster({ rootNodes: seeds.map(({ url }) => ({ url })) }),
} satisfies Record<string, (seeds: readonly RedisServer[]) => RedisLike>

/** No lease expires during the test, so a grant proves that a release has arrived. */
const OPTIONS = { ttl: '5m', wait: '1m' } as const

const getKey = (name: string): string => `{lock:${name}}`

/** Yields the names of locks that `primary` serves. */
async function* generateNames(
  group: ClusterGroup,
  primary: RedisServer,
): AsyncGenerator<string, never> {
  for (let index = 0; ; index += 1)
    if ((await group.primaryOf(getKey(`n${index}`))) === primary) yield `n${index}`
}

async function listChannels(servers: readonly RedisServer[]): Promise<unknown[]> {
  return (
    await Promise.all(servers.map(({ port }) => sendCommand(port, 'PUBSUB', 'CHANNELS')))
  ).flat()
}

test('both drivers follow the failover of an isolated primary, even if it is their only seed', async () => {
  const group = closeAfterTest(await ClusterGroup.start({ downMs: 3000, hasBusProxies: true }))
  const isolated = await group.primaryOf(getKey('a'))
  const names = generateNames(group, isolated)

  /** A client subscribes on a random primary, so this tries clients until it is the right one. */
  async function startWaiter(open: () => Locks, name: string): Promise<{ grant: Promise<Lease> }> {
    const known = await listChannels(group.servers)
    const hasSubscribed = async (servers: readonly RedisServer[]): Promise<boolean> =>
      (await listChannels(servers)).some((channel) => !known.includes(channel))
    const locks = open()
    const grant = locks.acquire(name, { wait: OPTIONS.wait })
    // Closing a client rejects its waiter.
    grant.catch(() => {})
    await expect.poll(() => hasSubscribed(group.servers), { timeout: 30_000 }).toBe(true)
    if (await hasSubscribed([isolated])) return { grant }
    await locks.close()
    return startWaiter(open, name)
  }

  const cases = []
  for (const [driver, createClient] of Object.entries(DRIVERS))
    for (const seeds of [group.servers, [isolated]]) {
      const open = (): Locks => closeAfterTest(connect(createClient(seeds)))
      const { value: name } = await names.next()
      const { value: freeName } = await names.next()
      const holder = open()
      const lease = await holder.acquire(name, OPTIONS)
      const title = `${driver} with ${seeds.length} seeds`
      cases.push({ title, open, name, freeName, holder, lease, ...(await startWaiter(open, name)) })
    }

  // Its timers never fire, so that it awaits its slot lookup on a busy machine too.
  const runtime = { ...realRuntime, after: () => realRuntime.after(0, () => {}) }
  const idle = closeAfterTest(
    new RedisBackend(adaptClient(DRIVERS['node-redis']([isolated])), {}, { runtime }),
  )
  const inspect = (): unknown => idle.execute([{ op: 'inspect', name: 'lock:a' }])[0]
  await inspect()
  const events: string[] = []
  idle.subscribe(({ type }) => events.push(type))

  await group.isolate(getKey('a'))

  // The first resend of a call such as `tryAcquire` reaches the new primary.
  await expect(inspect()).rejects.toThrow(/CLUSTERDOWN/)
  expect(await inspect()).toBeNull()
  // Lost releases are replayed, and waiters poll and subscribe again.
  expect(new Set(events)).toEqual(new Set(['failover', 'resync', 'new-server']))

  const checks = cases.map(async ({ title, open, name, freeName, holder, lease, grant }) => {
    expect(await holder.run(freeName, OPTIONS, () => 'ran'), title).toBe('ran')
    await expect(lease.renew(), title).resolves.not.toThrow()
    expect(lease.signal.aborted, title).toBe(false)
    await lease.release()
    const next = await grant
    expect(next.fencingToken, title).toBeGreaterThan(lease.fencingToken)
    await next.release()
    // A new client may get its first slot map from the isolated node.
    expect(await open().run(name, OPTIONS, () => 'ran'), title).toBe('ran')
  })
  await Promise.all(checks)
}, 120_000)

test('node-redis opens no connections while the whole cluster is down', async () => {
  const { server } = closeAfterTest(await startSingleNodeCluster())
  const backend = closeAfterTest(redis(DRIVERS['node-redis']([server])))
  const inspect = (): unknown => backend.execute([{ op: 'inspect', name: 'a' }])[0]
  await inspect()
  const getNewClientId = async (): Promise<number> =>
    Number(await sendCommand(server.port, 'CLIENT', 'ID'))
  await sendCommand(server.port, 'CLUSTER', 'FLUSHSLOTS')
  const firstId = await getNewClientId()
  for (let count = 0; count < 100; count += 1)
    await expect(inspect()).rejects.toThrow(/CLUSTERDOWN/)
  expect(await getNewClientId()).toBe(firstId + 1)
})

test.for([
  ['ioredis', Cluster],
  ['ioredis 5', Cluster5],
] as const)(
  'a reset names the CLUSTERDOWN that %s retries, but no earlier one',
  async ([, Driver]) => {
    const { server } = closeAfterTest(await startSingleNodeCluster())
    const client = new Driver([server.url], { lazyConnect: true, maxRedirections: 10_000 })
    // Its timers never fire, so that only the test resets a connection.
    const runtime = { ...realRuntime, after: () => realRuntime.after(0, () => {}) }
    const open = (): RedisBackend =>
      closeAfterTest(new RedisBackend(adaptClient(client), {}, { runtime }))
    const inspect = (backend: RedisBackend): unknown =>
      backend.execute([{ op: 'inspect', name: 'a' }])[0]
    const reset = (backend: RedisBackend): void => {
      // The first call only starts to open a replacement.
      backend.resetConnections(false)
      backend.resetConnections(false)
    }
    const countSlotReloads = async (): Promise<number> => {
      const stats = String(await sendCommand(server.port, 'INFO', 'commandstats'))
      return Number(/cmdstat_cluster(?:\|slots)?:calls=(\d+)/.exec(stats)?.[1])
    }
    /** ioredis reloads the slots after it has received CLUSTERDOWN. */
    const inspectUntilRetried = async (backend: RedisBackend): Promise<{ result: unknown }> => {
      const count = await countSlotReloads()
      const result = inspect(backend)
      await expect.poll(countSlotReloads, { timeout: 30_000 }).toBeGreaterThan(count + 1)
      return { result }
    }
    const [interrupted, recovered] = [open(), open()]
    await Promise.all([interrupted, recovered].map(inspect))
    await sendCommand(server.port, 'CLUSTER', 'DELSLOTS', '0')

    const failing = await inspectUntilRetried(interrupted)
    reset(interrupted)
    await expect(failing.result).rejects.toThrow(/CLUSTERDOWN.*--cluster check/)
    await interrupted.close()

    const delayed = await inspectUntilRetried(recovered)
    await sendCommand(server.port, 'CLUSTER', 'ADDSLOTS', '0')
    await delayed.result
    const unanswered = inspect(recovered)
    reset(recovered)
    await expect(unanswered).rejects.toThrow(
      `the primary at 127.0.0.1:${server.port} did not reply`,
    )
  },
)
