/**
 * Processes of one machine that are alive but do not renew, with default options. Time is
 * simulated. Files and sockets are real.
 */

import { expect, test } from 'vitest'
import type { FileClock } from '../../../src/backends/file/clock.ts'
import { LOCAL_POLICY } from '../../../src/backends/file/policy.ts'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import type { LockRequest } from '../../../src/contract.ts'
import { getSinceRenewalMsIfOverdue } from '../../../src/core/request/owner-info.ts'
import type { ConnectOptions, Locks } from '../../../src/index.ts'
import { SimulatedTime } from '../../../src/testing/simulated.ts'
import { connect } from '../../harness/connect.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'
import { trackOutcome, collectWarnings } from '../../harness/helpers/world.ts'
import { createTestStore } from './helpers/test-store.ts'

const MINUTE_MS = 60_000

/** Creates a machine with a store. `start` starts a process on it. */
function createMachine() {
  const time = new SimulatedTime(1, async () => {
    for (let tick = 0; tick < 5; tick += 1) await new Promise(setImmediate)
  })
  const kernel = time.runtime()
  const clock: FileClock = {
    now: () => ({ monotonicMs: kernel.monotonicMs(), wallMs: kernel.wallMs() }),
    identity: { boot: 'one', namespace: 'one' },
  }
  const { open } = createTestStore()
  const runtimes = [kernel]
  const start = (options: ConnectOptions = {}) => {
    const runtime = time.runtime()
    runtimes.push(runtime)
    return { runtime, locks: connect(open({ clock }), { runtime, ...options }) }
  }
  const suspend = async (ms: number): Promise<void> => {
    for (const runtime of runtimes) runtime.suspend(ms)
    await time.advance(ms)
  }
  return { time, start, suspend }
}

async function countWaiters(locks: Locks): Promise<number | undefined> {
  return (await locks.admin.inspect('job'))?.waiterCount
}

test('a paused holder keeps its lock, and a paused waiter keeps its position', async () => {
  const { time, start } = createMachine()
  const [holder, first, second] = [start(), start(), start()]
  const lease = await holder.locks.acquire('job')
  const next = trackOutcome(first.locks.acquire('job'))
  await expect.poll(() => countWaiters(holder.locks)).toBe(1)
  const last = trackOutcome(second.locks.acquire('job'))
  await expect.poll(() => countWaiters(holder.locks)).toBe(2)
  holder.runtime.pause()
  first.runtime.pause()
  await time.advance(8 * MINUTE_MS)
  expect([next.settled, last.settled, lease.state]).toEqual([false, false, 'held'])
  holder.runtime.resume()
  await lease.release()
  await time.advance(MINUTE_MS)
  expect(last.settled).toBe(false)
  first.runtime.resume()
  await time.advance(5000)
  expect([next.value?.state, last.settled]).toEqual(['held', false])
})

test('other clients see within seconds that a holder is unresponsive, and never while it renews', async () => {
  const { time, start } = createMachine()
  const [holder, other] = [start(), start()]
  await holder.locks.acquire('job')
  const getOverdueMs = async (): Promise<number | undefined> =>
    getSinceRenewalMsIfOverdue((await other.locks.admin.inspect('job'))!.holders[0]!)
  for (let second = 0; second < 60; second += 1) {
    await time.advance(1000)
    expect(await getOverdueMs()).toBeUndefined()
  }
  holder.runtime.pause()
  await time.advance(20_000)
  expect(await getOverdueMs()).toBeGreaterThan(10_000)
  await time.advance(10 * MINUTE_MS)
  expect(await other.locks.admin.inspect('job')).toBeUndefined()
})

test('a system suspend of an hour loses no lock', async () => {
  const { time, start, suspend } = createMachine()
  const [holder, other] = [start(), start()]
  const lease = await holder.locks.acquire('job')
  const next = trackOutcome(other.locks.acquire('job'))
  await expect.poll(() => countWaiters(holder.locks)).toBe(1)
  await suspend(60 * MINUTE_MS)
  expect(lease.state).toBe('held')
  await time.advance(MINUTE_MS)
  expect([lease.state, next.settled]).toEqual(['held', false])
})

test('after close(), a function that still runs keeps its lock for seconds, and not for the whole lease', async () => {
  collectWarnings()
  const { time, start } = createMachine()
  const [holder, other] = [start(), start()]
  const job = holder.locks.run('job', async (lease) => {
    await new Promise(() => {})
    lease.assertHeld()
  })
  job.catch(() => {})
  await expect.poll(async () => (await other.locks.admin.inspect('job'))?.holders.length).toBe(1)
  const next = trackOutcome(other.locks.acquire('job'))
  await time.runUntilSettled(holder.locks.close())
  await time.advance(20_000)
  expect(next.settled).toBe(false)
  await time.advance(20_000)
  expect(next.value?.state).toBe('held')
})

test.each([
  ['by default', LOCAL_POLICY, {}, { ttlMs: 600_000, waiterTtlMs: 600_000, orphanGraceMs: 30_000 }],
  ['with a ttl', LOCAL_POLICY, { ttl: '5m' }, { ttlMs: 300_000, waiterTtlMs: 300_000 }],
  ['on a server', undefined, {}, { ttlMs: 15_000, waiterTtlMs: 120_000 }],
] as const)('the TTLs of a request %s', async (_, policy, options, expected) => {
  const requests: LockRequest[] = []
  const backend = interceptCommands(memoryBackend(), {
    acquire: (command, next) => (requests.push(command.request), next()),
  })
  const locks = connect({ ...backend, policy }, options)
  await locks.run('job', () => {})
  await locks.close()
  const { ttlMs, waiterTtlMs, orphanGraceMs } = requests[0]!
  expect({ ttlMs, waiterTtlMs, orphanGraceMs }).toEqual(expected)
})
