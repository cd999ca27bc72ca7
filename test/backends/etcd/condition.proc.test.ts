/** A user's etcd transactions, with the condition that a lease is still held. */

import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { etcdConditions } from '../../../src/fencing/index.ts'
import type { Lease, Locks, MultiLease } from '../../../src/index.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Etcd, connectWithLongTimeout } from '../../harness/servers/etcd.ts'

const cluster = closeAfterFile(await Etcd.start())

const connectLocks = (): Locks =>
  closeAfterTest(connectWithLongTimeout(cluster.endpoints[0]!.replace('http:', 'etcd:')))

const base64 = (text: string): string => Buffer.from(text).toString('base64')

/** Writes the balance while these conditions are true, through the JSON interface of etcd. */
async function write(
  value: string,
  ...conditions: ReturnType<typeof etcdConditions>
): Promise<boolean> {
  const transaction = {
    compare: conditions.map(({ key, createRevision }) => ({
      target: 'CREATE',
      key: base64(key),
      createRevision: String(createRevision),
    })),
    success: [{ requestPut: { key: base64('balance'), value: base64(value) } }],
  }
  const response = await fetch(`${cluster.endpoints[0]}/v3/kv/txn`, {
    method: 'POST',
    body: JSON.stringify(transaction),
  })
  return ((await response.json()) as { succeeded?: boolean }).succeeded ?? false
}

test('a transaction writes while the lease is held, and nothing afterwards', async () => {
  const locks = connectLocks()
  const lease = await locks.acquire('account')
  const conditions = etcdConditions(lease)
  expect(await write('70', ...conditions)).toBe(true)
  await lease.release()
  const next = await locks.acquire('account')
  expect(await write('40', ...conditions)).toBe(false)
  expect(await cluster.etcdctl(['get', 'balance', '--print-value-only'])).toBe('70')
  expect(await write('60', ...etcdConditions(next))).toBe(true)
  await next.release()
  expect(() => etcdConditions(lease)).toThrow(expect.objectContaining({ code: 'LEASE_LOST' }))
})

test('the condition works for a promoted waiter, and for each of many concurrent locks', async () => {
  const locks = connectLocks()
  const names = Array.from({ length: 10 }, (_, index) => `many:${index}`)
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  expect(new Set(leases.map((lease) => etcdConditions(lease)[0]!.key)).size).toBe(10)
  const waiting = locks.acquire('many:3')
  await expect.poll(async () => (await locks.admin.inspect('many:3'))?.waiters.length).toBe(1)
  await leases[3]!.release()
  const lease = await waiting
  expect(await write('1', ...etcdConditions(lease))).toBe(true)
  expect(await write('2', ...etcdConditions(leases[4]!))).toBe(true)
  await locks.admin.forceRelease('many:3', lease.fencingToken)
  await expect.poll(() => lease.state).toBe('lost')
  await Promise.all(leases.map((held) => held.release()))
})

test('the condition of a permit ends with that permit, although others share its revision', async () => {
  const semaphore = connectLocks().semaphore('permits', 3)
  const leases = await Promise.all([1, 2, 3].map(() => semaphore.acquire()))
  const conditions = leases.flatMap((lease) => etcdConditions(lease))
  await leases[1]!.release()
  const results = await Promise.all(conditions.map((condition) => write('1', condition)))
  expect(results).toEqual([true, false, true])
})

test.each([0, 1])('a lease on two names writes nothing once name %i is lost', async (index) => {
  const names = [`from:${index}`, `to:${index}`]
  const locks = connectLocks()
  const lease = await locks.acquire(names)
  const conditions = etcdConditions(lease)
  expect(await write('70', ...conditions)).toBe(true)
  await locks.admin.forceRelease(names[index]!, lease.fencingTokens.get(names[index]!)!)
  expect(await write('40', ...conditions)).toBe(false)
})

test('among leases of all kinds on several names, exactly the held ones can write', async () => {
  const locks = connectLocks()
  const options = { ttl: '10m' } as const
  const tryByKind = {
    mutex: ([name]) => locks.tryAcquire(name!, options),
    reader: ([name]) => locks.readWriteLock(name!).readLock().tryAcquire(options),
    permit: ([name]) => locks.semaphore(name!, 3).tryAcquire(options),
    multi: (names) => locks.tryAcquire(names, options),
  } satisfies Record<string, (names: string[]) => unknown>
  const step = fc.record({
    kind: fc.constantFrom('mutex', 'reader', 'permit', 'multi'),
    names: fc.shuffledSubarray(['a', 'a/b', 'ä', 'b'], { minLength: 2, maxLength: 3 }),
    releasedIndex: fc.nat(2),
  })
  let run = 0
  const property = fc.property(fc.array(step, { minLength: 6, maxLength: 6 }), async (steps) => {
    const prefix = `run ${(run += 1)}:`
    const held: (Lease | MultiLease)[] = []
    const conditions = new Map<Lease | MultiLease, ReturnType<typeof etcdConditions>>()
    for (const { kind, names, releasedIndex } of steps) {
      // The next request reuses the key of the released one.
      await held.splice(releasedIndex, 1)[0]?.release()
      const lease = await tryByKind[kind](names.map((name) => prefix + name))
      if (!lease) continue
      held.push(lease)
      conditions.set(lease, etcdConditions(lease))
      const keys = new Set(etcdConditions(lease).map(({ key }) => key))
      expect(keys.size).toBe(kind === 'multi' ? names.length : 1)
    }
    for (const [lease, ofLease] of conditions)
      for (const condition of ofLease)
        expect(await write('1', condition)).toBe(held.includes(lease))
  })
  await fc.assert(property, { numRuns: 5 })
})
