/** The timeouts of callers count only the time in which their process runs. */

import { expect, test } from 'vitest'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { trackOutcome, createWorld } from '../harness/helpers/world.ts'

const HOUR_MS = 3_600_000

test('a change of the date ends no wait, no request and no grace', async () => {
  const { time, peer, locks, runtime } = createWorld({
    grace: '10s',
    plan: (op) => (op === 'inspect' ? { replyMs: 3000 } : undefined),
  })
  await peer.locks.acquire('a')
  const outcomes = [
    locks.acquire('a', { wait: '10m' }),
    locks.acquire(['a', 'b'], { wait: '10m' }),
    locks.admin.inspect('a').then(() => new Promise(() => {})),
    locks.admin.requestRelease('a', { wait: '10m' }),
  ].map(trackOutcome)
  await time.advance(1000)
  runtime.shiftWallClock(HOUR_MS)
  await time.advance(5000)
  expect(outcomes.map(({ settled, error }) => [settled, error])).toEqual(
    outcomes.map(() => [false, undefined]),
  )
  const lost = trackOutcome(locks.run('c', { maxHold: 1000 }, () => new Promise(() => {})))
  await time.advance(2000)
  runtime.shiftWallClock(HOUR_MS)
  await time.advance(5000)
  expect(lost.settled).toBe(false)
  await time.advance(5000)
  expect(lost.error).toMatchObject({ code: 'LEASE_LOST' })
})

test.each([
  ['right after the call', 0],
  ['shortly before the timeout', 4900],
])('an event loop stall %s is not reported as an outage', async (_, afterMs) => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'acquire' ? { replyMs: 4950 } : undefined),
  })
  const outcome = trackOutcome(locks.run('a', () => 'ran'))
  await time.advance(afterMs)
  time.block(20_000)
  await time.advance(5000)
  expect(outcome).toMatchObject({ value: 'ran' })
})

test('a wait continues after an event loop stall', async () => {
  const { time, peer, locks } = createWorld()
  const holder = await peer.locks.acquire('a', { ttl: '5m' })
  const outcome = trackOutcome(locks.acquire('a', { wait: '4s' }))
  await time.advance(1000)
  time.block(20_000)
  await time.advance(1000)
  await holder.release()
  await time.advance(100)
  expect(outcome.value?.state).toBe('held')
})

test('a wait ends in time, also if many short waits end a little late', async () => {
  const { time, peer, locks } = createWorld()
  await peer.locks.acquire('a')
  const outcome = trackOutcome(locks.acquire('a', { wait: '3s' }))
  for (let index = 0; index < 110; index += 1) {
    const short = trackOutcome(locks.acquire('a', { wait: 5 }))
    await time.advance(4)
    time.block(20)
    await time.advance(4)
    expect(short.error).toMatchObject(TIMED_OUT)
  }
  expect(outcome.error).toMatchObject(TIMED_OUT)
})

test('an unresponsive server is reported after the timeout, even with a busy event loop', async () => {
  const { time, locks } = createWorld({ plan: 'silent' })
  const outcome = trackOutcome(locks.acquire('a'))
  for (let index = 0; index < 12; index += 1) {
    time.block(400)
    await time.advance(500)
  }
  expect(outcome.error).toMatchObject({ code: 'UNAVAILABLE' })
})

test.each([
  ['of this lock times out', 'a', {}, { code: 'UNAVAILABLE' }],
  ['of another lock times out', 'b', {}, { code: 'UNAVAILABLE' }],
  ['is repeated if the call has a wait', 'a', { wait: '1m' }, { state: 'held' }],
] as const)(
  'a request that is overtaken by other callers %s',
  async (_, otherName, options, outcome) => {
    const { time, peer, locks } = createWorld({
      plan: (op, __, callIndex) =>
        op === 'acquire' && callIndex === 2 ? { replyMs: 12_000 } : undefined,
    })
    const held = await Promise.all(['a', 'b'].map((name) => peer.locks.acquire(name)))
    void locks.run(otherName, () => {})
    const waiter = trackOutcome(locks.acquire('a', options))
    await time.advance(13_000)
    for (const lease of held) await lease.release()
    await time.advance(1000)
    expect(waiter.error ?? waiter.value).toMatchObject(outcome)
  },
)

test('a wait that ends while the server is busy with other callers is a LOCK_BUSY', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op, __, callIndex) =>
      op === 'acquire' && callIndex === 2 ? { replyMs: 12_000 } : undefined,
  })
  await peer.locks.acquire('a')
  void locks.run('a', () => {})
  const waiter = trackOutcome(locks.acquire('a', { wait: '7s' }))
  await time.advance(7100)
  expect(waiter.error).toMatchObject(TIMED_OUT)
})

test('an event loop stall before the call does not count', async () => {
  const { time, peer, locks } = createWorld({})
  await peer.locks.acquire('a')
  void locks.run('a', () => {})
  await time.advance(900)
  time.block(900)
  const waiter = trackOutcome(locks.acquire('a', { wait: 500 }))
  await time.advance(400)
  expect(waiter.settled).toBe(false)
  await time.advance(200)
  expect(waiter.error).toMatchObject(TIMED_OUT)
})

test('a server that refuses the tries of one tick one after another is only slow', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op, __, callIndex) => (op === 'acquire' ? { replyMs: 1000 * callIndex } : undefined),
  })
  await peer.locks.acquire('a')
  const tries = Array.from({ length: 12 }, () => locks.tryAcquire('a'))
  expect(await time.runUntilSettled(Promise.all(tries))).toEqual(tries.map(() => undefined))
})

test('a blocking caller does not get a nearly expired lease after a slow acquire', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'acquire' ? { replyMs: 2500 } : undefined),
  })
  const lease = await time.runUntilSettled(locks.acquire('a', { ttl: '3s' }))
  expect(lease.remainingMs).toBeGreaterThan(2000)
})
