/** Processes of one machine that live and do not renew, with the defaults. Time is simulated. Files and sockets are real. */
import { expect, test } from 'vitest'
import type { LockRequest } from '../../../src/contract.ts'
import type { FileClock } from '../../../src/backends/file/clock.ts'
import { LOCAL_POLICY } from '../../../src/backends/file/policy.ts'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { getSinceRenewalMsIfOverdue } from '../../../src/core/request/owner-info.ts'
import type { ConnectOptions, Locks } from '../../../src/index.ts'
import { connect } from '../../../harness/connect.ts'
import { SimulatedTime } from '../../../src/testing/simulated.ts'
import { trackOutcome, collectWarnings } from '../../core/helpers.ts'
import { interceptCommands } from '../../helpers/commands.ts'
import { place } from './helpers/place.ts'

const MINUTE_MS = 60_000

/** A machine with a store. `start` starts a process on it. */
function machine() {
  const time = new SimulatedTime(1, async () => {
    for (let turn = 0; turn < 5; turn += 1) await new Promise(setImmediate)
  })
  const kernel = time.runtime()
  const clock: FileClock = {
    now: () => ({ monotonicMs: kernel.monotonicMs(), wallMs: kernel.wallMs() }),
    identity: { boot: 'one', namespace: 'one' },
  }
  const { open } = place()
  const runtimes = [kernel]
  const start = (options: ConnectOptions = {}) => {
    const runtime = time.runtime()
    runtimes.push(runtime)
    return { runtime, locks: connect(open({ clock }), { runtime, ...options }) }
  }
  const sleep = async (ms: number): Promise<void> => {
    for (const each of runtimes) each.suspend(ms)
    await time.advance(ms)
  }
  return { time, start, sleep }
}

async function waiterOf(locks: Locks): Promise<number | undefined> {
  return (await locks.inspect('job'))?.waiterCount
}

test('a busy process keeps its lock, and one that waits keeps its place', async () => {
  const { time, start } = machine()
  const [holder, first, second] = [start(), start(), start()]
  const lease = await holder.locks.acquire('job')
  const next = trackOutcome(first.locks.acquire('job'))
  await expect.poll(() => waiterOf(holder.locks)).toBe(1)
  const last = trackOutcome(second.locks.acquire('job'))
  await expect.poll(() => waiterOf(holder.locks)).toBe(2)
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

test('others see within seconds that a holder does not answer, and never while it renews', async () => {
  const { time, start } = machine()
  const [holder, other] = [start(), start()]
  await holder.locks.acquire('job')
  const silentMs = async (): Promise<number | undefined> =>
    getSinceRenewalMsIfOverdue((await other.locks.inspect('job'))!.holders[0]!)
  for (let second = 0; second < 60; second += 1) {
    await time.advance(1000)
    expect(await silentMs()).toBeUndefined()
  }
  holder.runtime.pause()
  await time.advance(20_000)
  expect(await silentMs()).toBeGreaterThan(10_000)
  await time.advance(10 * MINUTE_MS)
  expect(await other.locks.inspect('job')).toBeUndefined()
})

test('a machine that sleeps for an hour takes no lock away', async () => {
  const { time, start, sleep } = machine()
  const [holder, other] = [start(), start()]
  const lease = await holder.locks.acquire('job')
  const next = trackOutcome(other.locks.acquire('job'))
  await expect.poll(() => waiterOf(holder.locks)).toBe(1)
  await sleep(60 * MINUTE_MS)
  expect(lease.state).toBe('held')
  await time.advance(MINUTE_MS)
  expect([lease.state, next.settled]).toEqual(['held', false])
})

test('after close, a function that goes on keeps its name for seconds, and not for the whole lease', async () => {
  collectWarnings()
  const { time, start } = machine()
  const [holder, other] = [start(), start()]
  const job = holder.locks.run('job', async (lease) => {
    await new Promise(() => {})
    lease.assertHeld()
  })
  job.catch(() => {})
  await expect.poll(async () => (await other.locks.inspect('job'))?.holders.length).toBe(1)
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
  ['on a server', undefined, {}, { ttlMs: 30_000, waiterTtlMs: 120_000 }],
] as const)('how long an entry lasts %s', async (_, policy, options, expected) => {
  const joined: LockRequest[] = []
  const backend = interceptCommands(memoryBackend(), {
    acquire: (command, next) => (joined.push(command.request), next()),
  })
  const locks = connect({ ...backend, policy }, options)
  await locks.run('job', () => {})
  await locks.close()
  const { ttlMs, waiterTtlMs, orphanGraceMs } = joined[0]!
  expect({ ttlMs, waiterTtlMs, orphanGraceMs }).toEqual(expected)
})
