/** A server that starts later than its clients, or is away for a while. A caller with a `wait` waits for it, with any client. */
import { Redis } from 'ioredis'
import { createClient } from 'redis'
import { beforeEach, expect, onTestFinished, test } from 'vitest'
import type { RedisLike } from '../../../src/backends/redis/index.ts'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../../src/index.ts'
import { closeAfterTest } from '../../helpers/cleanup.ts'
import { acquireDuringOutage } from '../../helpers/outage.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'

let server: RedisServer
beforeEach(async () => {
  server = await RedisServer.start()
  return () => server.end()
})

function io(options: object = {}): RedisLike {
  const client = new Redis(server.port, options)
  client.on('error', () => {})
  onTestFinished(() => client.disconnect())
  return client
}

function node(options: object = {}): RedisLike {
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
  ['ioredis', (password) => io({ password })],
  ['ioredis without an offline queue', (password) => io({ password, enableOfflineQueue: false })],
  ['ioredis that retries for ever', (password) => io({ password, maxRetriesPerRequest: null })],
  ['node-redis', (password) => node({ password })],
]

function locksAt(target: string | RedisLike): Locks {
  return closeAfterTest(connect(target))
}

test.each(CLIENTS)(
  '%s: a server that comes later, and one that is away for a while',
  async (_, target) => {
    await server.kill()
    const locks = locksAt(target())
    const first = await acquireDuringOutage(locks, 'a', () => server.start())
    expect(await first.release()).toBe('released')
    await server.kill()
    const second = await acquireDuringOutage(locks, 'a', () => server.start())
    expect(await second.release()).toBe('released')
  },
)

test.each(CLIENTS)(
  '%s: a wrong password is an error at once, however long the wait',
  async (_, target) => {
    await server.kill()
    await server.start('--requirepass', 'right')
    await expect(locksAt(target('wrong')).acquire('a', { wait: '10m' })).rejects.toMatchObject({
      code: 'PERMISSION_DENIED',
    })
  },
)

test('run rejects with LEASE_LOST when the server restarts from a snapshot that predates the grant', async () => {
  const [locks, others] = [locksAt(server.url), locksAt(server.url)]
  const admin = io() as Redis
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
  expect(await others.run('a', { wait: 0 }, ({ fencingToken }) => fencingToken)).toBeGreaterThan(
    lostFencingToken,
  )
})
