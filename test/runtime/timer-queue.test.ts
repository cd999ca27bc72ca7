/** One client outlives several tests, whose fake clocks discard its timers. */

import { afterEach, expect, test, vi } from 'vitest'
import { connect, type Locks } from '../../src/index.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { trackOutcome } from '../harness/helpers/world.ts'

afterEach(() => void vi.useRealTimers())

async function connectUnderFakeTimers(): Promise<Locks> {
  vi.useFakeTimers()
  const locks = closeAfterTest(connect('memory:'))
  await locks.run('first', () => {})
  return locks
}

test('timeouts and leases work after the real timers are restored', async () => {
  const locks = await connectUnderFakeTimers()
  vi.useRealTimers()
  const lease = await locks.acquire('a', { maxHold: 300 })
  const lost = new Promise<void>((resolve) => void lease.on('lost', resolve))
  await locks.acquire('b')
  await expect(locks.acquire('b', { wait: 20 })).rejects.toMatchObject(TIMED_OUT)
  await lost
})

test.each([
  ['another fake clock', () => vi.useRealTimers().useFakeTimers()],
  ['clearAllTimers()', () => vi.clearAllTimers()],
])('timeouts and renewals work after %s', async (_, discardTimers) => {
  const locks = await connectUnderFakeTimers()
  discardTimers()
  const lease = await locks.acquire('a')
  const waiter = trackOutcome(locks.acquire('a', { wait: '4s' }))
  await vi.advanceTimersByTimeAsync(60_000)
  expect(waiter.error).toMatchObject(TIMED_OUT)
  expect(lease.state).toBe('held')
})
