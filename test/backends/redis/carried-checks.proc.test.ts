/** A renewal or a read carries the check of its server, so that an idle client sends nothing else. */

import { randomUUID } from 'node:crypto'
import { Redis } from 'ioredis'
import * as nodeRedis from 'redis'
import { describe, expect, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { createClientForLocation } from '../../../src/backends/redis/topology/connection-factory.ts'
import { parseRedisUrl } from '../../../src/backends/redis/url.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, createRequest } from '../../harness/helpers/commands.ts'
import { sendCommand } from '../../harness/servers/redis-groups.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const DRIVERS = { ioredis: { ioredis: Redis }, 'node-redis': { redis: nodeRedis } }
const TTL_MS = 600_000

describe.for(['ioredis', 'node-redis'] as const)('with %s', (driver) => {
  /** Holds a lock. Each `renewLater` comes when the last check is too old. */
  async function holdLock() {
    const server = closeAfterTest(await RedisServer.start())
    const location = parseRedisUrl(server.url)
    let skippedMs = 0
    const runtime = Object.create(realRuntime, {
      monotonicMs: { value: () => realRuntime.monotonicMs() + skippedMs },
    }) as typeof realRuntime
    const factory = createClientForLocation(location, async () => DRIVERS[driver])
    const backend = closeAfterTest(new RedisBackend(factory, location, { runtime }))
    const events: string[] = []
    const secondLooks: Promise<unknown>[] = []
    backend.subscribe((event) => {
      if (event.type !== 'new-server') return
      if (event.pendingEvidence) secondLooks.push(event.pendingEvidence)
      else events.push(event.type)
    })
    const { acquire, renew } = bindCommands(backend)
    const request = createRequest(`lock:${randomUUID()}`, { ttlMs: TTL_MS })
    await acquire(request)
    await Promise.all(secondLooks)
    const renewLater = async () => {
      skippedMs += 1000
      return (await renew(request, TTL_MS)).status
    }
    // This loads the script.
    expect(await renewLater()).toBe('held')
    const send = (...args: [string, ...string[]]) => sendCommand(server.port, ...args)
    return { events, renewLater, send }
  }

  test('a renewal and its check are one request', async () => {
    const { renewLater, send } = await holdLock()
    await send('CONFIG', 'RESETSTAT')
    expect([await renewLater(), await renewLater()]).toEqual(['held', 'held'])
    const stats = String(await send('INFO', 'commandstats'))
    expect(stats.match(/cmdstat_eval\w*:calls=\d+/g)).toEqual(['cmdstat_evalsha:calls=2'])
    // Each check reads four sections.
    expect(Number(/cmdstat_info:calls=(\d+)/.exec(stats)?.[1])).toBeGreaterThanOrEqual(8)
  })

  test('a promotion is reported before the result of the renewal that has found it', async () => {
    const { events, renewLater, send } = await holdLock()
    const primary = closeAfterTest(await RedisServer.start())
    // The server follows a primary that refuses it, and so keeps its data.
    await sendCommand(primary.port, 'ACL', 'SETUSER', 'default', '-psync', '-sync')
    await send('REPLICAOF', '127.0.0.1', String(primary.port))
    await send('REPLICAOF', 'NO', 'ONE')
    expect(await renewLater().then((status) => [...events, status])).toEqual(['new-server', 'held'])
  })

  test('a renewal succeeds after its user has lost the permission for INFO', async () => {
    const { renewLater, send } = await holdLock()
    await send('ACL', 'SETUSER', 'default', '-info')
    expect([await renewLater(), await renewLater()]).toEqual(['held', 'held'])
  })
})
