import { expect, test } from 'vitest'
import { BackendError } from '../../../src/errors/errors.ts'
import type { LeaseLostError } from '../../../src/index.ts'
import { interceptCommands } from '../../harness/helpers/commands.ts'
import { trackOutcome, createWorld } from '../../harness/helpers/world.ts'
import type { FaultPlan } from '../../harness/proxies/faulty-backend.ts'

/** The renewals from the `first` to the `last` are lost before they reach the backend. */
const dropRenewals =
  (first: number, last = Infinity): FaultPlan =>
  (op, _, callIndex) =>
    op === 'renew' && callIndex >= first && callIndex <= last ? { lose: 'request' } : undefined

test('validity is measured from before the request was sent, minus the margin', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'acquire' ? { requestMs: 700, replyMs: 300 } : undefined),
  })
  const lease = await time.runUntilSettled(locks.acquire('a', { ttl: '30s' }))
  expect(lease.remainingMs).toBeCloseTo(30_000 - 3000 - 1000, 0)
  const withMargin = await time.runUntilSettled(locks.acquire('b', { ttl: '30s', margin: '10s' }))
  expect(withMargin.remainingMs).toBeCloseTo(30_000 - 10_000 - 1000, 0)
  const short = await time.runUntilSettled(locks.acquire('c', { ttl: 4000, margin: undefined }))
  expect(short.remainingMs).toBeCloseTo(4000 - 400 - 1000, 0)
})

test('a lease is renewed after a third of its validity, for as long as it is held', async () => {
  const { time, locks, calls } = createWorld()
  const lease = await locks.acquire('a', { ttl: '30s' })
  calls.length = 0
  let minRemainingMs = Infinity
  for (let second = 0; second < 300; second += 1) {
    await time.advance(1000)
    minRemainingMs = Math.min(minRemainingMs, lease.remainingMs)
  }
  expect(lease.state).toBe('held')
  expect(minRemainingMs).toBeGreaterThan(16_000)
  expect(calls.filter((op) => op === 'renew').length).toBeCloseTo(30, -1)
})

test.each([
  ['a waiter', { status: 'waiting', fencingToken: 1, ttlMs: 5000, ahead: 1, retryAfterMs: 5000 }],
  ['a holder with another fencing token', { status: 'held', fencingToken: 1, ttlMs: 30_000 }],
] as const)('a lease is lost if its renewal returns %s', async (_, result) => {
  const { time, locks } = createWorld({
    wrap: (backend) => interceptCommands(backend, { renew: async () => result }),
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await time.advance(10_001)
  expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'not-found' })
})

test('a renewal without a reply suspends the lease, and the next reply restores it', async () => {
  const { time, locks } = createWorld({ plan: dropRenewals(1, 2) })
  const lease = await locks.acquire('a', { ttl: '30s' })
  const states: string[] = []
  for (const state of ['held', 'suspended', 'lost', 'released'] as const)
    lease.on(state, () => states.push(state))
  await time.advance(10_100)
  expect(lease.state).toBe('suspended')
  lease.assertHeld()
  expect(lease.signal.aborted).toBe(false)
  await time.advance(10_000)
  expect(lease.state).toBe('held')
  await lease.release()
  expect(states).toEqual(['suspended', 'held', 'released'])
})

test('without any reply, a lease is lost at its deadline, before another client can acquire the lock', async () => {
  const { time, locks, isFree } = createWorld({ plan: dropRenewals(1) })
  const lease = await locks.acquire('a', { ttl: '30s' })
  let abortedAt = 0
  lease.signal.addEventListener('abort', () => (abortedAt = time.now))
  await time.advance(26_999)
  expect([lease.state, abortedAt]).toEqual(['suspended', 0])
  await time.advance(2)
  expect(abortedAt).toBeCloseTo(27_000, 0)
  expect([lease.state, lease.remainingMs]).toEqual(['lost', 0])
  expect(await isFree('a')).toBe(false)
  const loss = lease.signal.reason as LeaseLostError
  expect(loss).toMatchObject({
    code: 'LEASE_LOST',
    reason: 'expired',
    fencingToken: lease.fencingToken,
    lockName: 'a',
  })
  expect(loss.cause).toMatchObject({ code: 'UNAVAILABLE' })
  expect(loss.message).toContain(`fencing token was ${lease.fencingToken}`)
  expect(() => lease.assertHeld()).toThrow(loss)
  await time.advance(3100)
  expect(await isFree('a')).toBe(true)
})

test('the cause of a loss is the first failure, not the shortened timeout before the deadline', async () => {
  const { time, locks } = createWorld({
    plan: (op, _, callIndex) =>
      op === 'renew' ? { lose: 'request', silent: callIndex > 1 } : undefined,
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await time.advance(27_010)
  expect(lease.signal.reason).toMatchObject({ reason: 'expired', cause: { code: 'UNAVAILABLE' } })
})

test('failed renewals are retried with backoff', async () => {
  const { time, locks, calls } = createWorld({ plan: dropRenewals(1) })
  await locks.acquire('a', { ttl: '30s' })
  calls.length = 0
  await time.advance(40_000)
  expect(calls.length).toBeGreaterThan(5)
  expect(calls.length).toBeLessThan(120)
})

// Seeds 110 and 1794 of the simulation: the holder trusted a stale reply, or detected its loss only
// at its next renewal.
test('a holder detects a force release immediately, even if it never renews or a stale reply is in flight', async () => {
  const { time, locks, peer } = createWorld({
    plan: (op) => (op === 'renew' ? { replyMs: 200 } : undefined),
  })
  const [short, long] = [
    await locks.acquire('a', { maxHold: '5s' }),
    await locks.acquire('b', { ttl: '30s' }),
  ]
  await peer.locks.admin.forceRelease('a', short.fencingToken)
  await time.advance(1000)
  expect(short.state).toBe('lost')
  await time.advance(9100)
  await peer.locks.admin.forceRelease('b', long.fencingToken)
  await time.advance(1000)
  expect(long.state).toBe('lost')
})

test('after a blocked event loop assertHeld throws before any timer has fired', async () => {
  const { time, locks } = createWorld()
  const lease = await locks.acquire('a', { ttl: '30s' })
  time.block(60_000)
  expect(() => lease.assertHeld()).toThrow('ended 33 s ago')
  const freshLease = await createWorld().locks.acquire('a')
  freshLease.assertHeld()
})

test.each(['state', 'remainingMs', 'signal'] as const)(
  'after a blocked event loop, %s reflects the loss',
  async (property) => {
    const { time, locks } = createWorld()
    const lease = await locks.acquire('a', { ttl: '30s' })
    time.block(27_001)
    const value = lease[property]
    expect(value instanceof AbortSignal ? value.aborted : value).toBe(
      { state: 'lost', remainingMs: 0, signal: true }[property],
    )
  },
)

test('a getter never calls a listener: the timer or the next method call does', async () => {
  const { time, locks } = createWorld()
  const leases = [
    await locks.acquire('a'),
    await locks.acquire(['b', 'c']),
    await locks.acquire('d'),
  ] as const
  let listenerCallCount = 0
  for (const { signal } of leases) signal.addEventListener('abort', () => (listenerCallCount += 1))
  leases[0].on('lost', () => (listenerCallCount += 1))
  time.block(60_000)
  for (const lease of leases) expect([lease.remainingMs, lease.signal.aborted]).toEqual([0, true])
  const reason = leases[0].signal.reason as LeaseLostError
  expect([leases[0].state, listenerCallCount]).toEqual(['lost', 0])
  expect(() => leases[0].assertHeld()).toThrow(reason)
  expect(listenerCallCount).toBe(2)
  await time.advance(1)
  expect(listenerCallCount).toBe(4)
  expect(leases[0].signal.reason).toBe(reason)
})

test('renew sets the TTL from now on, even to a longer one', async () => {
  const { time, locks, runtime } = createWorld()
  const lease = await locks.acquire('a', { ttl: '30s' })
  await lease.renew('10m')
  expect(lease.remainingMs).toBeCloseTo(540_000, 0)
  runtime.pause()
  await time.advance(500_000)
  lease.assertHeld()
})

test('renew rejects if the lease is lost, or if the server does not reply', async () => {
  const { time, locks, peer } = createWorld({ plan: dropRenewals(2) })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await peer.locks.admin.forceRelease('a', lease.fencingToken)
  await expect(lease.renew()).rejects.toMatchObject({
    code: 'LEASE_LOST',
    reason: 'force-released',
  })
  const second = await locks.acquire('a', { ttl: '30s' })
  await expect(time.runUntilSettled(second.renew())).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  expect(second.state).toBe('held')
  await time.advance(30_000)
  await expect(second.renew()).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'expired' })
})

test.each(['PERMISSION_DENIED', 'STORE_FULL'] as const)(
  "renew passes on the backend's %s, with its message and cause",
  async (code) => {
    const cause = new Error('HTTP 403')
    const renew = () => Promise.reject(new BackendError(code, 'kv: rejected', { cause }))
    const { locks } = createWorld({ wrap: (backend) => interceptCommands(backend, { renew }) })
    const lease = await locks.acquire('a')
    await expect(lease.renew()).rejects.toMatchObject({ code, message: 'kv: rejected', cause })
    expect(lease.state).toBe('held')
  },
)

test('after an outage, renew reports the reason that the backend gave', async () => {
  const cause = new BackendError('UNAVAILABLE', 'kv: replied 503')
  const renew = () => Promise.reject(cause)
  const { locks, time } = createWorld({ wrap: (backend) => interceptCommands(backend, { renew }) })
  const error = { code: 'UNAVAILABLE', message: cause.message, cause }
  const lease = await locks.acquire('a')
  await expect(time.runUntilSettled(lease.renew())).rejects.toMatchObject(error)
})

test('a listener can be removed', async () => {
  const { locks } = createWorld()
  const lease = await locks.acquire('a')
  const unsubscribe = lease.on('released', () => expect.unreachable())
  unsubscribe()
  await lease[Symbol.asyncDispose]()
  expect(lease.state).toBe('released')
})

test('leases that were acquired at different times are renewed together', async () => {
  const { time, locks, calls } = createWorld()
  for (let index = 0; index < 100; index += 1) {
    await locks.acquire(`a${index}`, { ttl: '30s' })
    await time.advance(37)
  }
  const renewalTimes = new Set<number>()
  for (let step = 0; step < 3000; step += 1) {
    calls.length = 0
    await time.advance(10)
    if (calls.includes('renew')) renewalTimes.add(time.now)
  }
  expect(renewalTimes.size).toBeLessThanOrEqual(6)
})

test('a lease is renewed more often if the server grants a shorter TTL than requested', async () => {
  const { time, locks } = createWorld({
    wrap: (backend) =>
      interceptCommands(backend, {
        acquire: ({ request }, next) =>
          next({ op: 'acquire', request: { ...request, ttlMs: 5000 } }),
        renew: (command, next) => next({ ...command, ttlMs: Math.min(command.ttlMs, 5000) }),
      }),
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  expect(lease.remainingMs).toBeCloseTo(4500, 0)
  await time.advance(60_000)
  expect(lease.state).toBe('held')
})

test('a margin can be nearly as long as the ttl, and others wait for it after a loss', async () => {
  const { time, locks, runtime, peer } = createWorld()
  const lease = await locks.acquire('a', { ttl: '11m', margin: '10m' })
  await time.advance(3_600_000)
  expect(lease.state).toBe('held')
  runtime.kill()
  const next = trackOutcome(peer.locks.acquire('a'))
  await time.advance(600_000)
  expect(next.settled).toBe(false)
  await time.advance(60_000)
  expect(next.settled).toBe(true)
})

test('a lease that reaches its maxHold does not shorten the timeout of other renewals in its batch', async () => {
  const { time, locks } = createWorld({
    ttl: '30s',
    plan: (op) => (op === 'renew' ? { requestMs: 10, replyMs: 10 } : undefined),
  })
  const states: string[] = []
  const [short, long] = [await locks.acquire('a', { maxHold: 10_004 }), await locks.acquire('b')]
  long.on('suspended', () => states.push('suspended'))
  await time.advance(10_100)
  expect([short.state, long.state, states]).toEqual(['lost', 'held', []])
  expect(long.remainingMs).toBeGreaterThan(25_000)
})

test('a lease has exactly five events', async () => {
  const { locks } = createWorld()
  const lease = await locks.acquire('a')
  expect(() => lease.on('lots' as 'lost', () => {})).toThrow(
    /unknown event .*lots.*; expected one of: held, suspended, lost, released, release-requested/,
  )
})

test.each([0, 1, 2, 3, 4, 5])(
  'assertHeld() does not pass after the loss, if the lease expires after %i clock readings',
  async (clockReads) => {
    const { locks, runtime } = createWorld()
    const lease = await locks.acquire('a', { ttl: '30s' })
    const now = runtime.monotonicMs.bind(runtime)
    let remainingReads = Infinity
    runtime.monotonicMs = () => now() + (remainingReads-- > 0 ? 0 : 60_000)
    let isLost = false
    lease.on('lost', () => (isLost = true))
    remainingReads = clockReads
    let hasPassed = true
    try {
      lease.assertHeld()
    } catch {
      hasPassed = false
    }
    expect(hasPassed).toBe(!isLost)
    remainingReads = clockReads
    expect(lease.remainingMs).toBeGreaterThanOrEqual(0)
  },
)
