/**
 * A process often ends right after a release, as when an error leaves a `finally` block. If its
 * next waiter had claimed the lock together with that release, the lock would stay for a whole TTL.
 */

import { Redis } from 'ioredis'
import { expect, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import { connect, type Locks } from '../../../src/index.ts'
import { simulatedTime } from '../../../src/testing/simulated.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { interceptCommands, listAllQueues } from '../../harness/helpers/commands.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { INSTRUMENTED_SCRIPTS, setClock, START_MS } from './instrumented-script.ts'

const admin = closeAfterFile(new Redis(closeAfterFile(await RedisServer.start()).port))

const HOLDERS: Record<string, (locks: Locks, work: () => Promise<void>) => Promise<unknown>> = {
  async 'release()'(locks, work) {
    const lease = await locks.acquire('a')
    await work()
    await lease.release()
  },
  'a run that returns': (locks, work) => locks.run('a', work),
  async 'a run that throws'(locks, work) {
    const run = locks.run('a', () => work().then(() => Promise.reject(new Error('planned'))))
    await expect(run).rejects.toThrow('planned')
  },
}

test.each([
  ['release()', '10m', 2000],
  ['release()', '15s', 2000],
  ['a run that throws', '10m', 2000],
  ['a run that throws', '15s', 2000],
  ['a run that returns', '10m', 2000],
  ['a run that returns', 15_001, 2000],
  ['a run that returns', '15s', 15_001],
] as const)(
  'if a process ends after %s, its waiter with a ttl of %s blocks the lock for under %i ms',
  async (ending, ttl, limitMs) => {
    const hold = HOLDERS[ending]!
    await admin.flushall()
    await setClock(admin, START_MS)
    const backend = closeAfterTest(
      new RedisBackend(adaptClient(admin), {}, { scripts: INSTRUMENTED_SCRIPTS }),
    )
    // Time stands still, so the process ends before the next poll, and before any event arrives.
    const runtime = simulatedTime().runtime()
    const withoutEvents = { ...interceptCommands(backend, {}), subscribe: () => () => {} }
    const locks = connect(withoutEvents, { runtime, ttl })
    const holding = hold(locks, async () => {
      await expect.poll(() => locks.admin.inspect('a')).toMatchObject({ waiterCount: 1 })
    })
    void locks.acquire('a')
    await holding
    runtime.kill()
    const [queue] = await listAllQueues(backend)
    expect(queue?.holders[0]?.remainingMs).toBeLessThan(limitMs)
  },
)
