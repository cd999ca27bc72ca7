/** A client that only lists locks covers the shards that the cluster has now, or fails. */

import { Cluster as Cluster5 } from 'ioredis5'
import { createCluster } from 'redis'
import { createCluster as createCluster5 } from 'redis5'
import { expect, test, type TestContext } from 'vitest'
import type { Locks, Target } from '../../../src/index.ts'
import { until } from '../../harness/clocks/host-clock.ts'
import { connect } from '../../harness/connect.ts'
import { ClusterGroup } from '../../harness/servers/redis-groups.ts'

/**
 * Starts a cluster, and a viewer for each driver. `name` is a lock on another shard than the ping
 * before a listing, whose redirect would update the slot map.
 */
async function setUp({ onTestFinished }: TestContext, requestTimeoutMs = 20_000) {
  const cluster = await ClusterGroup.start({ downMs: 5000 })
  onTestFinished(() => cluster.end())
  const open = (target: Target, timeoutMs = requestTimeoutMs): Locks => {
    const locks = connect(target, { requestTimeoutMs: timeoutMs })
    onTestFinished(() => locks.close())
    return locks
  }
  const name = 'order:0'
  const key = `holdfast:{lock:${name}}`
  expect(await cluster.primaryOf(key)).not.toBe(await cluster.primaryOf('holdfast:{diagnose:}'))
  const rootNodes = cluster.servers.map(({ url }) => ({ url }))
  const viewers = [
    cluster.url,
    new Cluster5([...cluster.addresses], { lazyConnect: true }),
    createCluster({ rootNodes }),
    createCluster5({ rootNodes }),
  ].map((target) => open(target as Target))
  const reachesShard = ({ admin }: Locks): Promise<boolean> =>
    admin.inspect(name).then(
      () => true,
      () => false,
    )
  for (const viewer of viewers) await until(() => reachesShard(viewer), 'a connection')
  return {
    cluster,
    name,
    key,
    acquire: () => open(cluster.url, 20_000).acquire(name, { ttl: '10m', wait: '1m' }),
    /** Expects the names that each viewer lists, or the code of its error. */
    async expectListings(expected: readonly string[] | string): Promise<void> {
      const listings = viewers.map(({ admin }) =>
        Array.fromAsync(admin.list(), (lock) => lock.name).catch(({ code }) => code as string),
      )
      expect(await Promise.all(listings)).toEqual(viewers.map(() => expected))
    },
  }
}

test.concurrent('a listing covers a shard after its failover', async (context) => {
  const { cluster, name, key, acquire, expectListings } = await setUp(context)
  await cluster.takeOver(key)
  await acquire()
  await expectListings([name])
})

test.concurrent('a listing covers a shard that was added later', async (context) => {
  const { cluster, name, key, acquire, expectListings } = await setUp(context)
  await cluster.addShard(key)
  await acquire()
  await expectListings([name])
})

test.concurrent('a listing fails while a shard is down', async (context) => {
  const { cluster, key, expectListings } = await setUp(context, 2000)
  await (await cluster.primaryOf(key)).kill()
  await expectListings('UNAVAILABLE')
})
