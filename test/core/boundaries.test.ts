/** What must already be true at the moment when a call returns, or a process wakes up. */

import { expect, test, vi } from 'vitest'
import { DATA_LOSS_CHECK_INTERVAL_MS, type RequestRef } from '../../src/contract.ts'
import type { InternalLease } from '../../src/core/lease/lease-handle.ts'
import { BackendError } from '../../src/errors/errors.ts'
import type { Lease } from '../../src/index.ts'
import { connect } from '../harness/connect.ts'
import { createBackendView } from '../harness/helpers/backend-view.ts'
import { executeSingle } from '../harness/helpers/commands.ts'
import { createWorld } from '../harness/helpers/world.ts'
import type { FaultPlan } from '../harness/proxies/faulty-backend.ts'

test('a multi-lock that finds a name busy has released the others when it returns', async () => {
  const { time, locks, peer, isFree, calls } = createWorld({
    plan: (op) => (op === 'inspect' ? undefined : { requestMs: 300 }),
  })
  const trying = locks.tryAcquire(['a', 'b'])
  // Both names were free when the call looked at them.
  await time.advance(100)
  await peer.locks.acquire('b')
  expect(await time.runUntilSettled(trying)).toBeUndefined()
  expect([calls.includes('release'), await isFree('a')]).toEqual([true, true])
})

test('on a backend with the default policy, a lease has expired when its machine resumes', async () => {
  const { time, runtime, sharedBackend } = createWorld()
  const lease = await connect(createBackendView(sharedBackend), { runtime }).acquire('a')
  // Without a timer or a reply, only the clock can tell.
  runtime.suspend(60_000)
  time.block(60_001)
  expect(() => lease.assertHeld()).toThrow(expect.objectContaining({ code: 'LEASE_LOST' }))
})

test('while run waits for an open transaction, stray work cannot begin another', async () => {
  const { time, locks } = createWorld()
  let held!: InternalLease
  let endFirst!: (hasCommitted: boolean) => void
  const running = locks.run('a', (lease: Lease) => {
    held = lease as unknown as InternalLease
    endFirst = held.beginTransaction()
  })
  await time.advance(100)
  expect(() => held.beginTransaction()).toThrow(expect.objectContaining({ code: 'LEASE_LOST' }))
  endFirst(true)
  await running
})

test('after a long outage that lost the queue, a waiter gives the holder time to notice', async () => {
  let isDown = false
  const refs: RequestRef[] = []
  const sentAt = new Map<string, number>()
  const plan: FaultPlan = (op, { name, ownerToken }) => {
    if (op === 'acquire') refs.push({ name, ownerToken: ownerToken! })
    sentAt.set(op, time.now)
    return isDown ? { fail: new BackendError('UNAVAILABLE', 'refused') } : undefined
  }
  const { time, locks, createProcess, sharedBackend } = createWorld({ plan })
  const holder = createProcess({ plan })
  await holder.locks.acquire('a', { ttl: '1h' })
  holder.runtime.pause()
  const waiting = locks.acquire('a', { wait: '1h' })
  await time.advance(100)
  isDown = true
  for (const ref of refs.toReversed())
    await executeSingle(sharedBackend, { op: 'release', ref, retainMs: 0 })
  // The waiter's request would have expired by now, so its absence alone shows no data loss.
  await time.advance(10 * 60_000)
  isDown = false
  await time.runUntilSettled(waiting)
  expect(sentAt.get('acquire')! - sentAt.get('renew')!).toBeGreaterThan(DATA_LOSS_CHECK_INTERVAL_MS)
})

test('a loop that retries on a closed client lets the event loop turn', async () => {
  const { locks } = createWorld()
  await locks.close()
  let hasTurned = false
  setImmediate(() => (hasTurned = true))
  for (let count = 0; count < 10_000 && !hasTurned; count += 1)
    await locks.tryAcquire('a').catch(() => {})
  expect(hasTurned).toBe(true)
})

test('a busy lock is not called a self-deadlock because the caller holds another one', async () => {
  const { time, locks, peer } = createWorld()
  await peer.locks.acquire('b')
  const inner = locks.run('a', () => locks.acquire('b', { wait: '1s' }).catch(String))
  expect(await time.runUntilSettled(inner)).not.toMatch(/self-deadlock/)
})

test('onNewLeader is not called for a time without a leader', async () => {
  const { time, locks, peer } = createWorld({
    plan: (op) => (op === 'acquire' ? { requestMs: 3000 } : undefined),
  })
  const first = await peer.locks.election('a').acquire()
  const onNewLeader = vi.fn<(leader: unknown) => void>()
  locks.election('a').campaign({ onStartedLeading() {}, onNewLeader })
  await time.advance(100)
  await first.release()
  await time.advance(10_000)
  expect(onNewLeader.mock.calls).toEqual([[expect.anything()], [expect.anything()]])
})
