/**
 * A server that starts after its clients, or has an outage. A caller with `wait` outlasts both,
 * with any client.
 */

import { Redis } from 'ioredis'
import { createClient } from 'redis'
import { beforeEach, expect, onTestFinished, test } from 'vitest'
import type { RedisLike } from '../../../src/backends/redis/index.ts'
import { connect, type Locks } from '../../../src/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { acquireDuringOutage } from '../../harness/helpers/outage.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

let server: RedisServer
beforeEach(async () => {
  server = await RedisServer.start()
  return () => server.end()
})

function createIoRedis(options: object = {}): RedisLike {
  const client = new Redis(server.port, options)
  client.on('error', () => {})
  onTestFinished(() => client.disconnect())
  return client
}

function createNodeRedis(options: object = {}): RedisLike {
  const client = createClient({ url: server.url, ...options })
  client.on('error', () => {})
  client.connect().catch(() => {})
  onTestFinished(() => client.destroy())
  return client
}

const CLIENTS: [string, (password?: string) => string | RedisLike][] = [
  [
    'a URL',
    (password) => server.url.replace('//', password === undefined ? '//' : `//:${password}@`),
  ],
  ['ioredis', (password) => createIoRedis({ password })],
  [
    'ioredis without an offline queue',
    (password) => createIoRedis({ password, enableOfflineQueue: false }),
  ],
  [
    'ioredis that retries for ever',
    (password) => createIoRedis({ password, maxRetriesPerRequest: null }),
  ],
  ['node-redis', (password) => createNodeRedis({ password })],
]

function connectLocks(target: string | RedisLike): Locks {
  return closeAfterTest(connect(target))
}

test.each(CLIENTS)(
  '%s: a caller waits for a server that starts late, and through an outage',
  async (_, target) => {
    await server.kill()
    const locks = connectLocks(target())
    const first = await acquireDuringOutage(locks, 'a', () => server.start())
    expect(await first.release()).toBe('released')
    await server.kill()
    const second = await acquireDuringOutage(locks, 'a', () => server.start())
    expect(await second.release()).toBe('released')
  },
)

test.each(CLIENTS)('%s: a wrong password fails at once, despite a long wait', async (_, target) => {
  await server.kill()
  await server.start('--requirepass', 'right')
  await expect(connectLocks(target('wrong')).acquire('a', { wait: '10m' })).rejects.toMatchObject({
    code: 'PERMISSION_DENIED',
  })
})

test('run rejects with LEASE_LOST when the server restarts from a snapshot that predates the grant', async () => {
  const [locks, otherLocks] = [connectLocks(server.url), connectLocks(server.url)]
  const admin = createIoRedis() as Redis
  await locks.run('a', () => {})
  await admin.save()
  let lostFencingToken = 0n
  const running = locks.run('a', { ttl: '10m' }, async (lease) => {
    lostFencingToken = lease.fencingToken
    await server.kill()
    await server.start()
    await expect.poll(() => lease.signal.aborted).toBe(true)
  })
  await expect(running).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'not-found' })
  expect(
    await otherLocks.run('a', { wait: 0 }, ({ fencingToken }) => fencingToken),
  ).toBeGreaterThan(lostFencingToken)
})
