/** Time limits of callers count the time in which their process runs. */
import { expect, test } from 'vitest'
import { trackOutcome, createWorld } from '../core/helpers.ts'

const HOUR_MS = 3_600_000

test('a change of the date ends no wait, no request and no grace', async () => {
  const { time, peer, locks, runtime } = createWorld({
    grace: '10s',
    plan: (op) => (op === 'inspect' ? { replyMs: 3000 } : undefined),
  })
  await peer.locks.acquire('a')
  const all = [
    locks.acquire('a', { wait: '10m' }),
    locks.acquire(['a', 'b'], { wait: '10m' }),
    locks.inspect('a').then(() => new Promise(() => {})),
    locks.requestRelease('a', { wait: '10m' }),
  ].map(trackOutcome)
  await time.advance(1000)
  runtime.shiftWallClock(HOUR_MS)
  await time.advance(5000)
  expect(all.map(({ settled, error }) => [settled, error])).toEqual(
    all.map(() => [false, undefined]),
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
  ['right after it was asked', 0],
  ['shortly before the time limit', 4900],
])('a program that computes for a minute %s blames no server', async (_, afterMs) => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'acquire' ? { replyMs: 4950 } : undefined),
  })
  const answer = trackOutcome(locks.run('a', () => 'ran'))
  await time.advance(afterMs)
  time.block(20_000)
  await time.advance(5000)
  expect(answer).toMatchObject({ value: 'ran' })
})

test('a wait goes on after the program has computed', async () => {
  const { time, peer, locks } = createWorld()
  const holder = await peer.locks.acquire('a', { ttl: '5m' })
  const answer = trackOutcome(locks.acquire('a', { wait: '4s' }))
  await time.advance(1000)
  time.block(20_000)
  await time.advance(1000)
  await holder.release()
  await time.advance(100)
  expect(answer.value?.state).toBe('held')
})

test('a wait ends in time, also if many short waits end a little late', async () => {
  const { time, peer, locks } = createWorld()
  await peer.locks.acquire('a')
  const answer = trackOutcome(locks.acquire('a', { wait: '3s' }))
  for (let n = 0; n < 110; n += 1) {
    const short = trackOutcome(locks.acquire('a', { wait: 5 }))
    await time.advance(4)
    time.block(20)
    await time.advance(4)
    expect(short.error).toMatchObject({ code: 'WAIT_TIMEOUT' })
  }
  expect(answer.error).toMatchObject({ code: 'WAIT_TIMEOUT' })
})

test('a server that does not answer is reported after the time limit, also beside a busy program', async () => {
  const { time, locks } = createWorld({ plan: 'silent' })
  const answer = trackOutcome(locks.acquire('a'))
  for (let n = 0; n < 12; n += 1) {
    time.block(400)
    await time.advance(500)
  }
  expect(answer.error).toMatchObject({ code: 'UNAVAILABLE' })
})

test.each([
  ['that answers others who want this lock is only busy', 'a', { state: 'held' }],
  ['that answers only those who want another one does not answer', 'b', { code: 'UNAVAILABLE' }],
])('a server %s', async (_, wanted, outcome) => {
  const { time, peer, locks } = createWorld({
    plan: (op, __, n) => (op === 'acquire' && n === 2 ? { replyMs: 12_000 } : undefined),
  })
  const held = await Promise.all(['a', 'b'].map((name) => peer.locks.acquire(name)))
  void locks.run(wanted, () => {})
  const late = trackOutcome(locks.acquire('a'))
  await time.advance(13_000)
  for (const lease of held) await lease.release()
  await time.advance(1000)
  expect(late.error ?? late.value).toMatchObject(outcome)
})

test('whoever stops waiting while the server is busy with others is told that the wait is over', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op, __, n) => (op === 'acquire' && n === 2 ? { replyMs: 12_000 } : undefined),
  })
  await peer.locks.acquire('a')
  void locks.run('a', () => {})
  const late = trackOutcome(locks.acquire('a', { wait: '7s' }))
  await time.advance(7100)
  expect(late.error).toMatchObject({ code: 'WAIT_TIMEOUT' })
})

test('the time for which a program computed before it called does not count', async () => {
  const { time, peer, locks } = createWorld({})
  await peer.locks.acquire('a')
  void locks.run('a', () => {})
  await time.advance(900)
  time.block(900)
  const late = trackOutcome(locks.acquire('a', { wait: 500 }))
  await time.advance(400)
  expect(late.settled).toBe(false)
  await time.advance(200)
  expect(late.error).toMatchObject({ code: 'WAIT_TIMEOUT' })
})

test('a server that refuses the tries of one turn one after the other is only busy', async () => {
  const { time, peer, locks } = createWorld({
    plan: (op, __, n) => (op === 'acquire' ? { replyMs: 1000 * n } : undefined),
  })
  await peer.locks.acquire('a')
  const tries = Array.from({ length: 12 }, () => locks.tryAcquire('a'))
  expect(await time.runUntilSettled(Promise.all(tries))).toEqual(tries.map(() => undefined))
})

test('whoever can wait gets no lease that is nearly over because its join was slow', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'acquire' ? { replyMs: 2500 } : undefined),
  })
  const lease = await time.runUntilSettled(locks.acquire('a', { ttl: '3s' }))
  expect(lease.remainingMs).toBeGreaterThan(2000)
})
