/** A release and the claim of a successor in the same client share one batch. */

import { Redis } from 'ioredis'
import { beforeEach, expect, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import { connect } from '../../../src/index.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { bindCommands, interceptCommands } from '../../harness/helpers/commands.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { INSTRUMENTED_SCRIPTS, setClock, START_MS } from './instrumented-script.ts'

const admin = closeAfterFile(new Redis(closeAfterFile(await RedisServer.start()).port))
const time = simulatedTime()

beforeEach(async () => {
  await admin.flushall()
  await setClock(admin, START_MS)
})

/** Creates a client that gets no events and never polls, because its time stands still. */
function createClient() {
  const backend = closeAfterTest(
    new RedisBackend(adaptClient(admin), {}, { scripts: INSTRUMENTED_SCRIPTS }),
  )
  const batches: string[] = []
  const execute: RedisBackend['execute'] = (commands) => {
    const ops = commands.map(({ op }) => op).filter((op) => op === 'release' || op === 'renew')
    if (ops.length > 0) batches.push(ops.join(' '))
    return backend.execute(commands)
  }
  const locks = connect(
    { ...interceptCommands(backend, {}), execute, subscribe: () => () => {} },
    { runtime: time.runtime() },
  )
  const waitForWaiters = async (waiterCount: number): Promise<void> => {
    await expect.poll(() => locks.admin.inspect('a')).toMatchObject({ waiterCount })
  }
  return { locks, batches, waitForWaiters }
}

test('each handover within a client takes one batch, and publishes no event', async () => {
  const { locks, batches, waitForWaiters } = createClient()
  const order: number[] = []
  let finish = (): void => {}
  void locks.run('a', () => new Promise<void>((resolve) => (finish = resolve)))
  // The first waiter joins on the script's general path, and the others on its fast path.
  for (const position of [1, 2, 3]) {
    void locks.run('a', () => order.push(position))
    await waitForWaiters(position)
  }
  finish()
  await expect.poll(() => locks.admin.inspect('a')).toBeUndefined()
  expect(order).toEqual([1, 2, 3])
  expect(batches).toEqual(['release renew', 'release renew', 'release renew', 'release'])
  expect(await admin.lrange('test:hints', 0, -1)).toEqual([])
})

test("a waiter behind another client's waiter sends no claim, and the other one gets its event", async () => {
  const { locks, batches, waitForWaiters } = createClient()
  const running = locks.run('a', () => waitForWaiters(2))
  await waitForWaiters(0)
  void createClient().locks.acquire('a')
  await waitForWaiters(1)
  void locks.acquire('a')
  await running
  expect(batches).toEqual(['release'])
  expect(await admin.llen('test:hints')).toBe(1)
})

test('an early claim gets nothing while another reader still holds the lock', async () => {
  const { locks, batches, waitForWaiters } = createClient()
  const read = locks.readWriteLock('a').readLock()
  const reader = await read.acquire()
  const running = read.run(() => waitForWaiters(1))
  void locks.acquire('a')
  await running
  expect(batches).toEqual(['release renew'])
  await waitForWaiters(1)
  await reader.release()
  expect(await admin.llen('test:hints')).toBe(1)
})

test('in a backlog, no claim overtakes its release', async () => {
  const { locks, batches } = createClient()
  const names = Array.from({ length: 1000 }, (_, index) => `name-${index}`)
  let finish = (): void => {}
  const finished = new Promise<void>((resolve) => (finish = resolve))
  const runs = names.map((name) => locks.run(name, () => finished))
  let grantCount = 0
  for (const name of names) void locks.acquire(name).then(() => (grantCount += 1))
  await expect.poll(() => locks.admin.inspect(names.at(-1)!)).toMatchObject({ waiterCount: 1 })
  finish()
  await Promise.all(runs)
  await locks.admin.inspect('a')
  // This client gets no events, so each grant comes from an early claim.
  expect(batches.join(' ').match(/renew/g)).toHaveLength(grantCount)
})

test('with plain keys, a waiter is not told its predecessor', async () => {
  const backend = new RedisBackend(adaptClient(admin), { plainKeys: '*' })
  const { acquire } = bindCommands(closeAfterTest(backend))
  const request = {
    name: 'lock:a',
    weight: 1,
    capacity: 1,
    ttlMs: 600_000,
    waiterTtlMs: 600_000,
    blocking: true,
  }
  await acquire({ ...request, ownerToken: 'holder' })
  expect(await acquire({ ...request, ownerToken: 'waiter' })).toMatchObject({
    status: 'waiting',
    predecessor: undefined,
  })
})
