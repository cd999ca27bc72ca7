/** A user's etcd transactions, with the condition that a lease is still held. */
import { expect, test } from 'vitest'
import type { Locks } from '../../../src/index.ts'
import { connect } from '../../../src/index.ts'
import { etcdCondition, etcdConditions } from '../../../src/fencing/index.ts'
import { Etcd, connectWithLongTimeout } from '../../harness/servers/etcd.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'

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
  const condition = etcdCondition(lease)
  expect(await write('70', condition)).toBe(true)
  await lease.release()
  const next = await locks.acquire('account')
  expect(await write('40', condition)).toBe(false)
  expect(await cluster.etcdctl(['get', 'balance', '--print-value-only'])).toBe('70')
  expect(await write('60', etcdCondition(next))).toBe(true)
  await next.release()
  expect(() => etcdCondition(lease)).toThrow(expect.objectContaining({ code: 'LEASE_LOST' }))
})

test('the condition works for a promoted waiter, and for each of many concurrent locks', async () => {
  const locks = connectLocks()
  const names = Array.from({ length: 10 }, (_, index) => `many:${index}`)
  const leases = await Promise.all(names.map((name) => locks.acquire(name)))
  expect(new Set(leases.map((lease) => etcdCondition(lease).key)).size).toBe(10)
  const waiting = locks.acquire('many:3')
  await expect.poll(async () => (await locks.admin.inspect('many:3'))?.waiters.length).toBe(1)
  await leases[3]!.release()
  const lease = await waiting
  expect(await write('1', etcdCondition(lease))).toBe(true)
  expect(await write('2', etcdCondition(leases[4]!))).toBe(true)
  await locks.admin.forceRelease('many:3', lease.fencingToken)
  await expect.poll(() => lease.state).toBe('lost')
  await Promise.all(leases.map((held) => held.release()))
})

test('the condition of a permit ends with that permit, although others share its revision', async () => {
  const semaphore = connectLocks().semaphore('permits', 3)
  const leases = await Promise.all([1, 2, 3].map(() => semaphore.acquire()))
  const conditions = leases.map((lease) => etcdCondition(lease))
  await leases[1]!.release()
  const results = await Promise.all(conditions.map((condition) => write('1', condition)))
  expect(results).toEqual([true, false, true])
})

test('the condition needs a lease on etcd', async () => {
  const memoryLocks = connect('memory:')
  const lease = await memoryLocks.acquire('account')
  expect(() => etcdCondition(lease)).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT' }))
  await lease.release()
  await memoryLocks.close()
})

test.each([0, 1])('a lease on two names writes nothing once name %i is lost', async (index) => {
  const names = [`from:${index}`, `to:${index}`]
  const locks = connectLocks()
  const lease = await locks.acquire(names)
  expect(() => etcdCondition(lease as never)).toThrow('use etcdConditions')
  const conditions = etcdConditions(lease)
  expect(await write('70', ...conditions)).toBe(true)
  await locks.admin.forceRelease(names[index]!, lease.fencingTokens.get(names[index]!)!)
  expect(await write('40', ...conditions)).toBe(false)
})
