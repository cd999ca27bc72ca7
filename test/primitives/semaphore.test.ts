import { expect, test } from 'vitest'
import { MAX_CAPACITY } from '../../src/contract.ts'
import { createSemaphoreLockType, MAX_SEMAPHORE_LIMIT } from '../../src/core/request/lock-types.ts'
import type { Lease, Semaphore } from '../../src/index.ts'
import { bindCommands } from '../harness/helpers/commands.ts'
import { collectWarnings, createWorld, trackOutcome } from '../harness/helpers/world.ts'

const getWeight = (permits: number, limit: number): number =>
  createSemaphoreLockType(permits, limit).weight

/** Acquires single permits until the semaphore is full. */
async function fill(semaphore: Semaphore): Promise<Lease[]> {
  const lease = await semaphore.tryAcquire()
  return lease ? [lease, ...(await fill(semaphore))] : []
}

test('every limit admits exactly that many permits, however they are split into requests', () => {
  const failures: string[] = []
  for (let limit = 1; limit <= MAX_SEMAPHORE_LIMIT; limit += 1) {
    for (const permits of [1, 2, 3, 7, 100, Math.ceil(limit / 2), limit - 1, limit]) {
      if (permits < 1 || permits > limit) continue
      const single = getWeight(1, limit)
      const weight = getWeight(permits, limit)
      const full = Math.floor(limit / permits) * weight + (limit % permits) * single
      // The two bounds on `weight` extend the result to any mix of requests.
      const isBounded = weight >= permits * single && weight * limit <= permits * MAX_CAPACITY
      if (!isBounded || full > MAX_CAPACITY || full + single <= MAX_CAPACITY)
        failures.push(`${permits} of ${limit}`)
    }
  }
  expect(failures).toEqual([])
})

test('a permit never weighs less than one of a higher limit, so the highest limit is the bound', () => {
  const limits = Array.from({ length: MAX_SEMAPHORE_LIMIT - 1 }, (_, index) => index + 1)
  expect(limits.filter((limit) => getWeight(1, limit) < getWeight(1, limit + 1))).toEqual([])
})

test.each([
  { oldLimit: 5, newLimit: 8, totals: [8, 7, 6, 6, 5, 5] },
  { oldLimit: 4, newLimit: 2, totals: [2, 2, 3, 3, 4] },
  { oldLimit: 1, newLimit: 3, totals: [3, 1] },
])(
  'as a limit changes from $oldLimit to $newLimit, the holders stay between the two',
  async ({ oldLimit, newLimit, totals }) => {
    collectWarnings()
    for (const [oldCount, total] of totals.entries()) {
      const { locks, peer } = createWorld()
      for (let count = 0; count < oldCount; count += 1)
        await peer.locks.semaphore('a', oldLimit).acquire()
      expect(oldCount + (await fill(locks.semaphore('a', newLimit))).length).toBe(total)
    }
  },
)

test('a semaphore with a limit of 1 is still a semaphore', async () => {
  const { locks, isFree } = createWorld()
  expect(await fill(locks.semaphore('a', 1))).toMatchObject([{ mode: 'semaphore' }])
  expect(await isFree('a')).toBe(true)
})

test('inspect shows permits and each limit in use, and a lock has neither', async () => {
  collectWarnings()
  const { time, locks, peer } = createWorld()
  await locks.semaphore('a', 8).acquire({ permits: 3, maxHold: '1h' })
  await locks.semaphore('a', 8).acquire()
  await locks.acquire('a')
  void peer.locks.semaphore('a', 5).acquire({ permits: 4 })
  await time.flush()
  expect(await locks.admin.inspect('a', { kind: 'semaphore' })).toMatchObject({
    limits: [5, 8],
    holders: [
      { permits: 3, limit: 8 },
      { permits: 1, limit: 8 },
    ],
    waiters: [{ permits: 4, limit: 5 }],
  })
  const lock = await locks.admin.inspect('a')
  expect(lock?.limits).toEqual([])
  expect(lock?.holders[0]).not.toHaveProperty('permits')
})

test('a rejected try warns of another limit, once for each name and without a read', async () => {
  const warnings = collectWarnings()
  const { locks, peer, calls } = createWorld()
  for (const name of ['a', 'b', 'a']) {
    await peer.locks.semaphore(name, 3).acquire()
    await locks.semaphore(name, 1).tryAcquire()
  }
  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_SEMAPHORE_LIMIT_MISMATCH: .*"a" .* 1 here, but of 3 in host-/),
    expect.stringContaining('"b"'),
  ])
  expect(calls).not.toContain('inspect')
})

test('a waiter notices a too high limit, whose client never waits and was deployed later', async () => {
  const warnings = collectWarnings()
  const { time, locks, peer } = createWorld()
  const semaphore = locks.semaphore('a', 2)
  const waitBehind = async (other: Semaphore): Promise<void> => {
    const leases = [await semaphore.acquire(), await other.acquire()]
    const waiter = trackOutcome(semaphore.run(() => {}))
    await time.advance(10)
    expect(waiter.settled).toBe(false)
    for (const lease of leases) await lease.release()
    await time.advance(60_000)
  }
  await waitBehind(peer.locks.semaphore('a', 2))
  expect(warnings).toEqual([])
  await waitBehind(peer.locks.semaphore('a', 20))
  await waitBehind(peer.locks.semaphore('a', 20))
  expect(warnings).toEqual([expect.stringContaining('a limit of 2 here, but of 20')])
})

test('the waiters of a semaphore share one read of its limits, and other callers need none', async () => {
  const { time, locks, peer, calls } = createWorld()
  await peer.locks.acquire('a')
  void locks.acquire('a')
  const semaphore = locks.semaphore('a', 1)
  await semaphore.run(() => {})
  await time.advance(10)
  expect(calls).not.toContain('inspect')
  await peer.locks.semaphore('a', 1).acquire()
  for (let count = 0; count < 5; count += 1) {
    void semaphore.acquire()
    await time.advance(10)
  }
  expect(calls.filter((op) => op === 'inspect')).toHaveLength(1)
})

test('a queue that other software has written with another capacity is reported as corrupt', async () => {
  const { locks, sharedBackend } = createWorld()
  await bindCommands(sharedBackend).acquire({
    name: 'semaphore:a',
    ownerToken: 'foreign',
    weight: 1,
    capacity: 3,
    ttlMs: 60_000,
    waiterTtlMs: 60_000,
    blocking: false,
    metadata: '{"permits":1,"limit":"\\u001b[2J"}',
  })
  await expect(locks.semaphore('a', 3).acquire()).rejects.toMatchObject({ code: 'STORE_CORRUPT' })
  expect(await locks.admin.inspect('a', { kind: 'semaphore' })).toMatchObject({ limits: [] })
})
