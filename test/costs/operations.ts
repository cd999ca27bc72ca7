/** The rows of the table of budgets. Each function fills a server, and measures one operation. */

import { expect } from 'vitest'
import { type LockRequest, MAX_CAPACITY } from '../../src/contract.ts'
import type { Lease, Locks } from '../../src/index.ts'
import { holdLocks, repeat } from '../harness/costs/fixtures.ts'
import { CLAIM_TIMEOUT_MS, ROUNDS, type Testbed } from '../harness/costs/testbed.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { bindCommands } from '../harness/helpers/commands.ts'
import { countDuring, type Counts } from '../harness/servers/meters.ts'

/** Acquires and releases a lock, while other locks are held. */
export async function useFreeLock(testbed: Testbed, heldLocks: number): Promise<Counts> {
  await holdLocks(testbed, heldLocks)
  const locks = testbed.connect()
  return testbed.measure(() => locks.run('free', () => {}))
}

/** The holder releases the lock, the first waiter claims it, and a new waiter joins the queue. */
export async function handOverLock(testbed: Testbed, waiters: number): Promise<Counts> {
  const handOver = await lineUp(testbed, (locks) => locks.acquire('busy'))
  await testbed.enqueue(repeat('lock:busy', waiters - ROUNDS))
  return testbed.measure(async () => {
    await handOver()
    await testbed.enqueue(['lock:busy'])
  })
}

/** One batch releases the lock and claims it for the first waiter, as within one client. */
export async function handOverWithEarlyClaim(testbed: Testbed, waiters: number): Promise<Counts> {
  const queue: LockRequest[] = []
  while (queue.length <= ROUNDS) queue.push(await testbed.enqueue(['lock:busy']))
  await testbed.enqueue(repeat('lock:busy', waiters - ROUNDS))
  return testbed.measure(async () => {
    const [holder, waiter] = [queue.shift()!, queue[0]!]
    const [, claim] = await Promise.all(
      testbed.crowd.execute([
        { op: 'release', ref: holder, retainMs: 0 },
        { op: 'renew', ref: waiter, ttlMs: waiter.ttlMs },
      ]),
    )
    expect(claim).toMatchObject({ status: 'held' })
  })
}

/** Like {@link handOverLock}, after many others whose row versions a long transaction keeps. */
export async function handOverInLongTransaction(testbed: Testbed, count: number): Promise<Counts> {
  const { renew, release } = bindCommands(testbed.crowd)
  let holder = await testbed.enqueue(['lock:busy'])
  closeAfterTest(await testbed.server.beginLongTransaction!())
  const handOver = async (): Promise<void> => {
    const waiter = await testbed.enqueue(['lock:busy'])
    await release(holder)
    expect(await renew(waiter, waiter.ttlMs)).toMatchObject({ status: 'held' })
    holder = waiter
  }
  for (let done = 0; done < count; done += 1) await handOver()
  return testbed.measure(handOver)
}

export function pollLast(testbed: Testbed, waiters: number): Promise<Counts> {
  return poll(testbed, { ahead: waiters, behind: 0 })
}

export function pollMiddle(testbed: Testbed, waiters: number): Promise<Counts> {
  return poll(testbed, { ahead: waiters / 2, behind: waiters / 2 })
}

/** A waiter polls. The requests ahead of it include the holder. */
async function poll(
  testbed: Testbed,
  { ahead, behind }: Record<'ahead' | 'behind', number>,
): Promise<Counts> {
  const waiter = await testbed.enqueue(repeat('lock:busy', ahead + 1))
  await testbed.enqueue(repeat('lock:busy', behind))
  const { renew } = bindCommands(testbed.crowd)
  return testbed.measure(async () => {
    expect(await renew(waiter, waiter.ttlMs)).toMatchObject({ status: 'waiting', ahead })
  })
}

/** Five callers of one client join a queue, a millisecond apart, and time out. */
export async function timeOut(testbed: Testbed, waiters: number): Promise<Counts> {
  await testbed.enqueue(repeat('lock:busy', 1 + waiters))
  const locks = testbed.connect()
  return testbed.measure(async () => {
    const calls: Promise<unknown>[] = []
    for (let caller = 0; caller < 5; caller += 1) {
      calls.push(locks.acquire('busy', { wait: 200 }).catch((error: unknown) => error))
      await testbed.time.advance(1)
    }
    for (const error of await testbed.time.runUntilSettled(Promise.all(calls)))
      expect(error).toMatchObject({ code: 'LOCK_BUSY' })
  })
}

/** Like {@link handOverLock} for one permit of a full semaphore. The last waiter also polls once. */
export async function handOverPermit(testbed: Testbed, permits: number): Promise<Counts> {
  const name = 'semaphore:full'
  const permit = { weight: Math.floor(MAX_CAPACITY / permits) }
  const { renew, release } = bindCommands(testbed.crowd)
  await testbed.enqueue(repeat(name, permits - 1), permit)
  // A server keeps a lower bound for the next expiry. In a busy semaphore, the short leases of
  // recent handovers keep that bound within the claim timeout. This lease has the same effect.
  await release(await testbed.enqueue([name], { ...permit, ttlMs: CLAIM_TIMEOUT_MS / 2 }))
  const handOver = await lineUp(testbed, (locks) => locks.semaphore('full', permits).acquire())
  let waiter = await testbed.enqueue([name], permit)
  return testbed.measure(async () => {
    await handOver()
    // The waiter has joined a round earlier. On etcd, a poll that overtakes the watch event of its
    // own request does not know its predecessor, and reads all holders.
    expect(await renew(waiter, waiter.ttlMs)).toMatchObject({ status: 'waiting' })
    waiter = await testbed.enqueue([name], permit)
  })
}

/** The first run of a job, which records its schedule, its start and its success. */
export async function runJob(testbed: Testbed, heldLocks: number): Promise<Counts> {
  await holdLocks(testbed, heldLocks)
  const locks = testbed.connect()
  // A removal would leave a record, so each round has its own job.
  const names = Array.from({ length: 1 + ROUNDS }, (_, index) => `report${index}`)
  // Use each name once beforehand: on PostgreSQL, a new name starts a clean-up at random.
  const { release } = bindCommands(testbed.crowd)
  for (const queue of names.flatMap((name) => [`lock:${name}`, `job:${name}`]))
    await release(await testbed.enqueue([queue]))
  const runNewJob = () => locks.job(names.pop()!, { cron: '@yearly' }, () => {}).run()
  await runNewJob()
  return testbed.measure(async () => expect(await runNewJob()).toMatchObject({ status: 'ran' }))
}

/** Reads the first page of a listing of held locks. */
export async function listHeldLocks(testbed: Testbed, heldLocks: number): Promise<Counts> {
  await holdLocks(testbed, heldLocks)
  // A page is too large for many rounds.
  await readFirstPage(testbed)
  return countDuring(testbed.server.meter, () => readFirstPage(testbed))
}

/** Reads the first page of a listing, if only one of many names is in use. */
export async function listUnusedNames(testbed: Testbed, unusedNames: number): Promise<Counts> {
  await holdLocks(testbed, 1)
  await testbed.server.addUnusedNames!(unusedNames)
  return testbed.measure(() => readFirstPage(testbed))
}

/**
 * Queues a holder and one waiter for each round, from two clients in turn.
 *
 * @returns A function that releases the lock, and waits until the next waiter holds it.
 */
async function lineUp(
  testbed: Testbed,
  acquire: (locks: Locks) => Promise<Lease>,
): Promise<() => Promise<void>> {
  const clients = [testbed.connect(), testbed.connect()]
  let holder = await acquire(clients[1]!)
  const waiters: Promise<Lease>[] = []
  for (let round = 0; round < ROUNDS; round += 1) {
    waiters.push(acquire(clients[round % 2]!))
    await testbed.settle()
  }
  return async () => {
    await holder.release()
    holder = await waiters.shift()!
  }
}

async function readFirstPage({ crowd }: Testbed): Promise<void> {
  const { value: page } = await crowd.list(['lock:'], 0)[Symbol.asyncIterator]().next()
  expect(page[0]).toBeDefined()
}
