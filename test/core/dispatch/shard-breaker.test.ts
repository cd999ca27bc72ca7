/** One shard hangs while the others reply. */

import { describe, expect, test } from 'vitest'
import { withoutRetries } from '../../../src/admin/admin.ts'
import { getQueueName } from '../../../src/command.ts'
import { BackendError } from '../../../src/errors/errors.ts'
import { collectWarnings, trackOutcome } from '../../harness/helpers/world.ts'
import { countOutcomes, createSlowServer, type SlowServer } from '../slow-server.ts'

test('a hung shard fails only its own names, even if they fill the window', async () => {
  const server = createSlowServer(1)
  const { time, locks } = server
  server.getDelayMs = (command) => (getQueueName(command).includes('hung') ? Infinity : 0)
  const held = await time.runUntilSettled(locks.acquire('held', { ttl: '2s' }))
  const hung = countOutcomes(700, (index) => locks.run(`hung:${index}`, () => {}))
  const healthy = countOutcomes(1000, (index) => locks.run(`healthy:${index}`, () => {}))
  await time.advance(15_000)
  expect([hung, healthy, held.state]).toEqual([{ UNAVAILABLE: 700 }, { ok: 1000 }, 'held'])
  expect(server.resetCount).toBeLessThanOrEqual(4)
})

test('close() does not wait for a release on a hung shard while other commands succeed', async () => {
  collectWarnings()
  const server = createSlowServer(1)
  const { time, locks } = server
  await time.runUntilSettled(locks.acquire('hung', { ttl: '1h' }))
  countOutcomes(1, () => locks.run('endless', { ttl: '1h' }, () => new Promise(() => {})))
  await time.advance(10)
  server.getDelayMs = (command) => (getQueueName(command).includes('hung') ? Infinity : 0)
  const closing = trackOutcome(locks.close())
  await time.advance(11_000)
  expect(closing.settled).toBe(true)
})

describe('if the backend names its shards', () => {
  /** The names `a:*` are on the shard `a`, and all others on `b`. */
  function createShardedServer(): SlowServer {
    const server = createSlowServer(0)
    server.getShard = (name) => (name.includes('a:') ? 'a' : 'b')
    return server
  }

  /** Reads from both shards every 100 ms, while those in `hungShards` do not reply. */
  async function hang(server: SlowServer, hungShards: string[], durationMs: number): Promise<void> {
    server.getDelayMs = (command) =>
      hungShards.includes(server.getShard(getQueueName(command))!) ? Infinity : 1
    for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += 100) {
      countOutcomes(2, (index) => server.locks.admin.inspect(index === 0 ? 'a:0' : 'b:0'))
      await server.time.advance(100)
    }
  }

  /** Starts 20 reads on the shard `a`, and counts the outcomes that they have after 50 ms. */
  async function readBurst({ locks, time }: SlowServer): Promise<Record<string, number>> {
    const counts = countOutcomes(20, (index) => withoutRetries(locks.admin).inspect(`a:${index}`))
    await time.advance(50)
    return { ...counts }
  }

  test('commands for a hung shard fail fast after three seconds', async () => {
    const server = createShardedServer()
    await hang(server, ['a'], 2800)
    expect(await readBurst(server)).toEqual({})
    await hang(server, ['a'], 400)
    expect(await readBurst(server)).toEqual({ UNAVAILABLE: 20 })
  })

  test('a probe finds that a hung shard has recovered', async () => {
    const server = createShardedServer()
    await hang(server, ['a'], 4000)
    await hang(server, [], 1100)
    expect(await readBurst(server)).toEqual({ ok: 20 })
  })

  test('no shard counts as hung while all are silent', async () => {
    const server = createShardedServer()
    await hang(server, ['a', 'b'], 4000)
    expect(await readBurst(server)).toEqual({})
  })

  test('a reply counts for a shard that was unknown when the command was sent', async () => {
    const server = createShardedServer()
    await hang(server, ['a'], 3500)
    const { getShard } = server
    server.getShard = () => undefined
    server.getDelayMs = () => 10
    const read = server.locks.admin.inspect('a:0')
    await server.time.advance(1)
    server.getShard = getShard
    await server.time.runUntilSettled(read)
    expect(await readBurst(server)).toEqual({ ok: 20 })
  })

  test('a shard that has replied with an error does not count as hung', async () => {
    const server = createShardedServer()
    server.getDelayMs = (command) => {
      if (getQueueName(command).includes('corrupt')) throw new BackendError('STORE_CORRUPT', 'test')
      return 1
    }
    const failed = countOutcomes(1, () => server.locks.admin.inspect('a:corrupt'))
    await server.time.advance(4000)
    await server.time.runUntilSettled(server.locks.admin.inspect('b:0'))
    expect([failed, await readBurst(server)]).toEqual([{ STORE_CORRUPT: 1 }, { ok: 20 }])
  })

  test('a reset is partial only while another shard replies', async () => {
    const [partial, total] = [createShardedServer(), createShardedServer()]
    for (const { time, locks } of [partial, total])
      await time.runUntilSettled(locks.admin.inspect('a:0'))
    await hang(partial, ['a'], 2000)
    await hang(total, ['a', 'b'], 2000)
    expect([partial.resetCount, partial.wasResetPartial]).toEqual([1, true])
    expect([total.resetCount, total.wasResetPartial]).toEqual([1, false])
  })
})
