/** Checks the undocumented members that the adapters use, on the real drivers. */

import { once } from 'node:events'
import { Socket } from 'node:net'
import * as ioredis from 'ioredis'
import * as ioredis5 from 'ioredis5'
import * as nodeRedis from 'redis'
import * as nodeRedis5 from 'redis5'
import { describe, expect, onTestFinished, test } from 'vitest'
import type { RedisLike } from '../../../src/backends/redis/drivers/clients.ts'
import type { IoRedisInternals } from '../../../src/backends/redis/drivers/ioredis.ts'
import type { NodeRedisInternals } from '../../../src/backends/redis/drivers/node-redis.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { startSingleNodeCluster } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

type Checks<Internals> = Record<keyof Internals, () => Promise<void>>

const server = closeAfterFile(await RedisServer.start())
const nodeUrl = closeAfterFile(await startSingleNodeCluster()).url.replace('+cluster', '')
const nodeAddress = new URL(nodeUrl).host

/** Hides a member, as a release of the driver could, and expects the advice to pass a URL. */
async function expectRefusalWithout(client: RedisLike, member: string): Promise<void> {
  const changed = Object.create(client, { [member]: { value: undefined } }) as RedisLike
  await expect(closeAfterTest(connect(changed)).tryAcquire('a')).rejects.toMatchObject({
    code: 'INVALID_CONFIG',
    message: expect.stringContaining('pass a URL such as redis') as string,
  })
}

function createIoRedisChecks({ Redis, Cluster }: typeof ioredis): Checks<IoRedisInternals> {
  async function openServer(): Promise<ioredis.Redis> {
    const client = closeAfterTest(new Redis(server.url))
    await once(client, 'ready')
    await client.select(8)
    return client
  }
  function openCluster(url = nodeUrl): ioredis.Cluster {
    const cluster = new Cluster([url], {
      clusterRetryStrategy: () => null,
      slotsRefreshTimeout: 60_000,
    })
    onTestFinished(() => cluster.disconnect())
    return cluster.on('error', () => {})
  }
  return {
    async condition() {
      const client = await openServer()
      expect(client).toHaveProperty('condition.select', 8)
      await expectRefusalWithout(client, 'condition')
    },
    async prevCondition() {
      const client = await openServer()
      client.disconnect(true)
      await once(client, 'connecting')
      expect(client).toHaveProperty('prevCondition.select', 8)
      await once(client, 'ready')
      expect(client).toHaveProperty('prevCondition', null)
    },
    async startupNodes() {
      const cluster = new Cluster([`${nodeUrl}?lockKeyPrefix=shop:`], { lazyConnect: true })
      expect(cluster).toHaveProperty('startupNodes', [`${nodeUrl}?lockKeyPrefix=shop:`])
      await expectRefusalWithout(cluster, 'startupNodes')
    },
    async stream() {
      expect((await openServer()).stream).toBeInstanceOf(Socket)
    },
    async slots() {
      const cluster = openCluster()
      await cluster.ping()
      expect(cluster.slots[16_383]).toEqual([nodeAddress])
    },
    async asking() {
      const cluster = openCluster()
      await cluster.ping()
      expect(await cluster.nodes('master')[0]?.asking()).toBe('OK')
    },
    async lastNodeError() {
      const [error] = (await once(openCluster(server.url), 'error')) as [IoRedisInternals]
      expect(error.lastNodeError?.message).toContain('cluster support disabled')
    },
  }
}

function createNodeRedisChecks(driver: typeof nodeRedis): Checks<NodeRedisInternals> {
  return {
    async _options() {
      const options = {
        rootNodes: [{ url: `${nodeUrl}?lockKeyPrefix=shop:` }],
        defaults: { password: 'secret' },
      }
      const cluster = driver.createCluster(options)
      expect(cluster._options).toMatchObject(options)
      await expectRefusalWithout(cluster, '_options')
    },
    async slots() {
      const cluster = await driver.createCluster({ rootNodes: [{ url: nodeUrl }] }).connect()
      onTestFinished(() => cluster.destroy())
      expect(cluster.slots[16_383]?.master.address).toBe(nodeAddress)
    },
    async DEFAULT_RESP() {
      const client = await driver.createClient({ url: server.url }).connect()
      onTestFinished(() => client.destroy())
      // Only RESP2 sends a map as an array.
      const isResp2 = Array.isArray(await client.sendCommand(['CONFIG', 'GET', 'port']))
      expect('DEFAULT_RESP' in driver).toBe(!isResp2)
    },
  }
}

describe.each([
  ['ioredis', ioredis],
  ['ioredis 5', ioredis5 as unknown as typeof ioredis],
])('%s', (_driver, driver) => {
  const checks = createIoRedisChecks(driver)
  test.each(Object.entries(checks))('has %s', (_, check) => check())
})

describe.each([
  ['node-redis', nodeRedis],
  ['node-redis 5', nodeRedis5 as unknown as typeof nodeRedis],
])('%s', (_driver, driver) => {
  const checks = createNodeRedisChecks(driver)
  test.each(Object.entries(checks))('has %s', (_, check) => check())
})
