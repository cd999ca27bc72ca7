/** How long Redis keeps the keys of a name, and the clock steps that this makes safe. */

import { Redis } from 'ioredis'
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from 'vitest'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import { adaptClient } from '../../../src/backends/redis/drivers/index.ts'
import { connect, type Locks } from '../../../src/index.ts'
import { FakeClock } from '../../harness/clocks/fake-clock.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { listAllQueues } from '../../harness/helpers/commands.ts'
import { RedisServer } from '../../harness/servers/redis.ts'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const TWO_HOURS = { detached: true, ttl: '2h' } as const

const clock = FakeClock.create()
afterAll(() => clock?.end())
const server = closeAfterFile(await RedisServer.startWith({ env: { ...clock?.env } }))
const admin = closeAfterFile(new Redis(server.port))
beforeEach(async () => void (await admin.flushall()))

const open = (query = ''): Locks => closeAfterTest(connect(server.url + query, { wait: '1m' }))

/** Returns when the last of these keys expires, to the nearest half hour. */
async function readHoursLeft(pattern = '*{lock:a}*'): Promise<number> {
  const ttlsMs = await Promise.all((await admin.keys(pattern)).map((key) => admin.pttl(key)))
  return Math.round((2 * Math.max(...ttlsMs)) / HOUR_MS) / 2
}

async function leaveExpiredLease(locks: Locks) {
  const lease = await locks.acquire('a', { detached: true, ttl: '1s' })
  await expect.poll(() => locks.admin.inspect('a'), { timeout: MINUTE_MS }).toBeUndefined()
  return lease
}

describe.each(['', '?plainKeys=*'])('redis://host%s', (query) => {
  test('a detached lease stays for an hour after its expiry, whatever has last touched it', async () => {
    const locks = open(query)
    const { token } = await locks.acquire('a', TWO_HOURS)
    expect(await readHoursLeft()).toBe(3)
    expect(await open(query).tryAcquire('a', TWO_HOURS)).toBeUndefined()
    expect(await readHoursLeft()).toBe(3)
    // Only the first of these renewals takes the fast path.
    for (const [ttl, hours] of [
      ['5h', 6],
      ['1h', 6],
      ['72h', 73],
    ] as const) {
      await locks.renew('a', token, ttl)
      expect(await readHoursLeft()).toBe(hours)
    }
    await locks.release('a', token)
    expect(await readHoursLeft()).toBe(0)
  })

  test('the fencing token of a force-released detached lease stays for an hour', async () => {
    const locks = open(query)
    const { fencingToken } = await locks.acquire('a', TWO_HOURS)
    await locks.admin.forceRelease('a', fencingToken)
    expect(await readHoursLeft()).toBe(1)
  })
})

test('a name that is throttled again stays no longer than the first time', async () => {
  const locks = open()
  await leaveExpiredLease(locks)
  await locks.acquire('a', TWO_HOURS)
  expect(await readHoursLeft()).toBe(3)
})

test('detached leases that queue behind each other also stay for an hour', async () => {
  const locks = open()
  let lease = await locks.acquire('a', TWO_HOURS)
  const waiters = [locks.acquire('a', TWO_HOURS), locks.acquire('a', TWO_HOURS)]
  await expect.poll(() => locks.admin.inspect('a')).toMatchObject({ waiterCount: 2 })
  for (const waiter of waiters) {
    await locks.release('a', lease.token)
    lease = await waiter
    expect(await readHoursLeft()).toBe(3)
  }
  await locks.renew('a', lease.token, '5h')
  for (const key of await admin.keys('*')) expect(await readHoursLeft(key), key).toBe(6)
})

test('an ordinary lease stays for over a day, whatever its label or its predecessor', async () => {
  const locks = open()
  const options = { ttl: '2h', label: '{"shortRetention":true' } as const
  await locks.run('a', options, async () => expect(await readHoursLeft()).toBe(48))
  const { token } = await locks.acquire('a', TWO_HOURS)
  const waiter = locks.acquire('a', options)
  await expect.poll(() => locks.admin.inspect('a')).toMatchObject({ waiterCount: 1 })
  await locks.release('a', token)
  await waiter
  for (const key of await admin.keys('*')) expect(await readHoursLeft(key), key).toBe(26)
})

test("a job's only record stays for a day after its expiry", async () => {
  const backend = closeAfterTest(new RedisBackend(adaptClient(admin), {}))
  const locks = closeAfterTest(connect(backend))
  locks.job('a', { cron: '0 0 29 2 *' }, () => {}).start()
  await expect.poll(() => listAllQueues(backend, 'job:')).toHaveLength(1)
  const [log] = await listAllQueues(backend, 'job:')
  expect(log?.holders).toHaveLength(1)
  const expiresInHours = log!.holders[0]!.remainingMs / HOUR_MS
  expect((await readHoursLeft('*job:*')) - expiresInHours).toBeCloseTo(24, 0)
})

describe.skipIf(!clock)("a step of the server's clock", () => {
  function stepClock(ms: number): void {
    clock?.jump(ms)
    onTestFinished(() => clock?.jump(-ms))
  }

  test.each(['2h', '72h'] as const)(
    'to an hour after its expiry does not free a detached lease of %s',
    async (ttl) => {
      await open().acquire('a', { detached: true, ttl })
      stepClock((Number.parseInt(ttl, 10) + 1) * HOUR_MS)
      expect(await open().tryAcquire('a', TWO_HOURS)).toBeUndefined()
    },
  )

  test('back does not lower the fencing token within an hour of an expiry', async () => {
    const locks = open()
    const expired = await leaveExpiredLease(locks)
    stepClock(30 * MINUTE_MS)
    // This removes the expired lease, and must not start its hour again.
    await locks.run('a', () => {})
    expect(await readHoursLeft()).toBe(0.5)
    stepClock(-HOUR_MS)
    const next = await locks.acquire('a', TWO_HOURS)
    expect(next.fencingToken).toBeGreaterThan(expired.fencingToken)
  })
})

describe('a name whose leases have reached maxHold stays no longer than a released one', () => {
  // The margin keeps the lease retained, so that no later command can clean up after it.
  const OVERDUE = { maxHold: '1s', margin: '2m', ttl: '3m' } as const

  async function waitUntilRetained(locks: Locks, count: number): Promise<void> {
    const countRetained = async (): Promise<number | undefined> =>
      (await locks.admin.inspect('a'))?.holders.filter(({ retained }) => retained).length
    await expect.poll(countRetained, { timeout: MINUTE_MS }).toBe(count)
  }

  test.each(['', '?plainKeys=*'])('a mutex on redis://host%s', async (query) => {
    const locks = open(query)
    await locks.acquire('a', OVERDUE)
    await waitUntilRetained(locks, 1)
    expect(await readHoursLeft()).toBe(0)
  })

  test('after its waiter has given up', async () => {
    const locks = open()
    await locks.acquire('a', OVERDUE)
    await waitUntilRetained(locks, 1)
    const controller = new AbortController()
    const waiter = locks.acquire('a', { signal: controller.signal }).catch(() => {})
    await expect.poll(() => readHoursLeft(), { timeout: MINUTE_MS }).toBe(24)
    controller.abort()
    await waiter
    await locks.close()
    expect(await readHoursLeft()).toBe(0)
  })

  test.each([0, 1, 2])('after reader %i, the only healthy one, has released', async (index) => {
    const locks = open()
    const readLock = locks.readWriteLock('a').readLock()
    const leases = []
    for (const each of [0, 1, 2]) leases.push(await readLock.acquire(each === index ? {} : OVERDUE))
    await waitUntilRetained(locks, 2)
    expect(await readHoursLeft()).toBe(24)
    await leases[index]!.release()
    expect(await readHoursLeft()).toBe(0)
  })
})
