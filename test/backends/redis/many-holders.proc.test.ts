/** With over 100 holders, the script uses a lower bound of their expiry instead of reading them. */

import { Redis } from 'ioredis'
import { expect, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import { type AcquireResult, type LockRequest, MAX_CAPACITY } from '../../../src/contract.ts'
import { LockTable, type QueueCommand } from '../../../src/queue/lock-table.ts'
import { closeAfterFile } from '../../harness/helpers/cleanup.ts'
import { executeSingle } from '../../harness/helpers/commands.ts'
import { RedisServer } from '../../harness/servers/redis.ts'
import { INSTRUMENTED_SCRIPTS, setClock, START_MS } from './instrumented-script.ts'

const admin = closeAfterFile(new Redis(closeAfterFile(await RedisServer.start()).port))
const backend = closeAfterFile(
  new RedisBackend(adaptClient(admin), {}, { scripts: INSTRUMENTED_SCRIPTS }),
)

const TTL_MS = 60_000
const CLAIM_TIMEOUT_MS = 1600
const CLAIM_LEASE_MS = 1800
const POLL_INTERVAL_MS = 500

/** A queue on the server. Each result is compared with that of the reference. */
async function openQueue(capacity: number) {
  const name = 'many'
  const reference = new LockTable()
  let nowMs = START_MS
  await admin.flushall()
  await setClock(admin, nowMs)

  async function execute(command: QueueCommand): Promise<AcquireResult> {
    const now = { monotonicMs: nowMs, wallMs: nowMs, clientWallMs: nowMs }
    const expected = reference.apply(command, now, 'client') as AcquireResult
    const result = (await executeSingle(backend, command)) as AcquireResult
    if (result.status === 'waiting' && expected.status === 'waiting') {
      // An early roll call renews a waiter sooner, and makes it poll sooner. The reference has
      // no `predecessor`, which early-claim.proc.test.ts checks.
      expect({ ...result, ttlMs: 0, retryAfterMs: 0, predecessor: undefined }).toEqual({
        ...expected,
        ttlMs: 0,
        retryAfterMs: 0,
      })
      expect(result.ttlMs).toBeGreaterThanOrEqual(expected.ttlMs)
      expect(result.retryAfterMs).toBeGreaterThan(0)
      if (expected.retryAfterMs < expected.ttlMs)
        expect(result.retryAfterMs).toBeLessThanOrEqual(expected.retryAfterMs)
    } else expect(result).toEqual(expected)
    return result
  }

  const terms = {
    name,
    capacity,
    weight: 1,
    ttlMs: TTL_MS,
    waiterTtlMs: 120_000,
    claimTimeoutMs: CLAIM_TIMEOUT_MS,
    blocking: true,
  }
  const acquire = (ownerToken: string, options?: Partial<LockRequest>) =>
    execute({ op: 'acquire', request: { ...terms, ownerToken, ...options } })
  const renew = (ownerToken: string) =>
    execute({ op: 'renew', ref: { name, ownerToken }, ttlMs: TTL_MS })
  const advance = (ms: number) => setClock(admin, (nowMs += ms))
  return {
    acquire,
    renew,
    advance,
    release: (ownerToken: string) =>
      execute({ op: 'release', ref: { name, ownerToken }, retainMs: 0 }),
    add: (role: string, length: number) =>
      Promise.all(Array.from({ length }, (_, index) => acquire(`${role} ${index}`))),
    /** Polls as a client does, and returns how long the waiter has waited. */
    async waitForGrant(ownerToken: string): Promise<number> {
      const startedAt = nowMs
      let result = await renew(ownerToken)
      while (result.status === 'waiting') {
        await advance(Math.min(result.retryAfterMs, POLL_INTERVAL_MS))
        result = await renew(ownerToken)
      }
      expect(result.status).toBe('held')
      return nowMs - startedAt
    },
  }
}

test.each([0, 5])(
  'a waiter behind %i crashed ones gets the permit of a crashed holder as it expires',
  async (count) => {
    const queue = await openQueue(150)
    await queue.add('holder', 149)
    await queue.acquire('crashed holder', { ttlMs: 7321 })
    await queue.acquire('successor')
    await queue.add('crashed waiter', count)
    await queue.acquire('live')
    // The short lease before this claim leaves a bound at which no holder expires.
    await queue.release('holder 0')
    await queue.renew('successor')
    expect(await queue.waitForGrant('live')).toBe(7321)
  },
)

test('crashed waiters delay a handover only once', async () => {
  const queue = await openQueue(150)
  await queue.add('holder', 150)
  await queue.add('crashed waiter', 5)
  await queue.acquire('live')
  await queue.release('holder 0')
  expect(await queue.waitForGrant('live')).toBe(CLAIM_LEASE_MS)
})

test('a bound at which no holder expires is not shown to a caller, and costs no waiter its place', async () => {
  const queue = await openQueue(150)
  await queue.add('holder', 150)
  await queue.add('waiter', 3)
  await queue.release('holder 0')
  await queue.renew('waiter 0')
  expect(await queue.acquire('try', { blocking: false })).toMatchObject({ retryAfterMs: TTL_MS })
  for (let poll = 0; poll < 10; poll += 1) {
    await queue.advance(POLL_INTERVAL_MS)
    await queue.renew('waiter 2')
  }
  expect(await queue.renew('waiter 1')).toMatchObject({ status: 'waiting', ahead: 150 })
})

test.each(['permits', 'readers'])(
  'the number of Redis commands does not grow with the %s',
  async (kind) => {
    async function countCommands(holderCount: number): Promise<string[]> {
      const [capacity, weight] =
        kind === 'permits' ? [holderCount, 1] : [MAX_CAPACITY, MAX_CAPACITY]
      const queue = await openQueue(capacity)
      await queue.add('holder', holderCount - 1)
      await queue.acquire('late holder', { ttlMs: CLAIM_TIMEOUT_MS })
      await admin.config('RESETSTAT')
      await queue.acquire('first', { weight })
      await queue.acquire('second', { weight })
      await queue.acquire('try', { weight, blocking: false })
      await queue.release('holder 0')
      for (const ownerToken of ['first', 'second', 'late holder']) await queue.renew(ownerToken)
      // This poll starts a sweep, which finds nothing to change.
      await queue.advance(CLAIM_LEASE_MS)
      await queue.renew('second')
      // The requests are in a hash, and their order is in a sorted set.
      return (await admin.info('commandstats'))
        .match(/cmdstat_(hget|hset|hvals|z\w+):calls=\d+/g)!
        .sort()
    }
    expect(await countCommands(400)).toEqual(await countCommands(110))
  },
)
