import { expect, test } from 'vitest'
import { interceptCommands } from '../../helpers/commands.ts'
import type { LeaseLostError } from '../../../src/index.ts'
import type { FaultPlan } from '../../../harness/proxies/faulty-backend.ts'
import { trackOutcome, createWorld } from '../helpers.ts'

/** The renewals from the `first` to the `last` are lost before they reach the backend. */
const losingRenewals =
  (first: number, last = Infinity): FaultPlan =>
  (op, _, n) =>
    op === 'renew' && n >= first && n <= last ? { lose: 'request' } : undefined

test('validity counts from before the request left, less the margin', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'acquire' ? { requestMs: 700, replyMs: 300 } : undefined),
  })
  const lease = await time.runUntilSettled(locks.acquire('a', { ttl: '30s' }))
  expect(lease.remainingMs).toBeCloseTo(30_000 - 3000 - 1000, 0)
  const own = await time.runUntilSettled(locks.acquire('b', { ttl: '30s', margin: '10s' }))
  expect(own.remainingMs).toBeCloseTo(30_000 - 10_000 - 1000, 0)
  const short = await time.runUntilSettled(
    locks.acquire('c', { ttl: 4000, margin: undefined as never }),
  )
  expect(short.remainingMs).toBeCloseTo(4000 - 400 - 1000, 0)
})

test('a lease is renewed after a third of the time that it is good for, as long as it is held', async () => {
  const { time, locks, calls } = createWorld()
  const lease = await locks.acquire('a', { ttl: '30s' })
  calls.length = 0
  let least = Infinity
  for (let second = 0; second < 300; second += 1) {
    await time.advance(1000)
    least = Math.min(least, lease.remainingMs)
  }
  expect(lease.state).toBe('held')
  expect(least).toBeGreaterThan(16_000)
  expect(calls.filter((op) => op === 'renew').length).toBeCloseTo(30, -1)
})

test.each([
  ['it waits', { status: 'waiting', fencingToken: 1, ttlMs: 5000, ahead: 1, retryAfterMs: 5000 }],
  ['another ticket holds', { status: 'held', fencingToken: 1, ttlMs: 30_000 }],
] as const)('a holder that is told that %s has lost', async (_, answer) => {
  const { time, locks } = createWorld({
    wrap: (backend) => interceptCommands(backend, { renew: async () => answer }),
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await time.advance(10_001)
  expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'not-found' })
})

test('a renewal that is not answered makes it suspended, the next answer makes it held again', async () => {
  const { time, locks } = createWorld({ plan: losingRenewals(1, 2) })
  const lease = await locks.acquire('a', { ttl: '30s' })
  const seen: string[] = []
  for (const state of ['held', 'suspended', 'lost', 'released'] as const)
    lease.on(state, () => seen.push(state))
  await time.advance(10_100)
  expect(lease.state).toBe('suspended')
  lease.assertHeld()
  expect(lease.signal.aborted).toBe(false)
  await time.advance(10_000)
  expect(lease.state).toBe('held')
  await lease.release()
  expect(seen).toEqual(['suspended', 'held', 'released'])
})

test('without any answer it is lost at its deadline, before anybody else can hold', async () => {
  const { time, locks, isFree } = createWorld({ plan: losingRenewals(1) })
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

test('a loss tells what went wrong first, and not of the haste before the deadline', async () => {
  const { time, locks } = createWorld({
    plan: (op, _, n) => (op === 'renew' ? { lose: 'request', silent: n > 1 } : undefined),
  })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await time.advance(27_010)
  expect(lease.signal.reason).toMatchObject({ reason: 'expired', cause: { code: 'UNAVAILABLE' } })
})

test('renewals that fail are repeated with pauses, not in a hot loop', async () => {
  const { time, locks, calls } = createWorld({ plan: losingRenewals(1) })
  await locks.acquire('a', { ttl: '30s' })
  calls.length = 0
  await time.advance(40_000)
  expect(calls.length).toBeGreaterThan(5)
  expect(calls.length).toBeLessThan(120)
})

// Seeds 110 and 1794 of the simulation: the holder believed an older answer, or learned of its loss only at its next renewal.
test('a holder hears at once that its entry was ended, if it never renews and while an older answer is on its way', async () => {
  const { time, locks, peer } = createWorld({
    plan: (op) => (op === 'renew' ? { replyMs: 200 } : undefined),
  })
  const [brief, long] = [
    await locks.acquire('a', { maxHold: '5s' }),
    await locks.acquire('b', { ttl: '30s' }),
  ]
  await peer.locks.forceRelease('a', brief.fencingToken)
  await time.advance(1000)
  expect(brief.state).toBe('lost')
  await time.advance(9100)
  await peer.locks.forceRelease('b', long.fencingToken)
  await time.advance(1000)
  expect(long.state).toBe('lost')
})

test('after a blocked event loop assertHeld throws before any timer has fired', async () => {
  const { time, locks } = createWorld()
  const lease = await locks.acquire('a', { ttl: '30s' })
  time.block(60_000)
  expect(() => lease.assertHeld()).toThrow('ended 33 s ago')
  const other = await createWorld().locks.acquire('a')
  other.assertHeld()
})

test.each(['state', 'remainingMs', 'signal'] as const)(
  'after a blocked event loop %s tells the truth',
  async (what) => {
    const { time, locks } = createWorld()
    const lease = await locks.acquire('a', { ttl: '30s' })
    time.block(27_001)
    const told = lease[what]
    expect(told instanceof AbortSignal ? told.aborted : told).toBe(
      { state: 'lost', remainingMs: 0, signal: true }[what],
    )
  },
)

test('a property never calls a listener: the timer does, or the next method', async () => {
  const { time, locks } = createWorld()
  const leases = [
    await locks.acquire('a'),
    await locks.acquire(['b', 'c']),
    await locks.acquire('d'),
  ] as const
  let told = 0
  for (const { signal } of leases) signal.addEventListener('abort', () => (told += 1))
  leases[0].on('lost', () => (told += 1))
  time.block(60_000)
  for (const lease of leases) expect([lease.remainingMs, lease.signal.aborted]).toEqual([0, true])
  const reason = leases[0].signal.reason as LeaseLostError
  expect([leases[0].state, told]).toEqual(['lost', 0])
  expect(() => leases[0].assertHeld()).toThrow(reason)
  expect(told).toBe(2)
  await time.advance(1)
  expect(told).toBe(4)
  expect(leases[0].signal.reason).toBe(reason)
})

test('renew makes it last from now on, also longer', async () => {
  const { time, locks, runtime } = createWorld()
  const lease = await locks.acquire('a', { ttl: '30s' })
  await lease.renew('10m')
  expect(lease.remainingMs).toBeCloseTo(540_000, 0)
  runtime.pause()
  await time.advance(500_000)
  lease.assertHeld()
})

test('renew says when the lease is lost, and when nobody answers', async () => {
  const { time, locks, peer } = createWorld({ plan: losingRenewals(2) })
  const lease = await locks.acquire('a', { ttl: '30s' })
  await peer.locks.forceRelease('a', lease.fencingToken)
  await expect(lease.renew()).rejects.toMatchObject({
    code: 'LEASE_LOST',
    reason: 'force-released',
  })
  const second = await locks.acquire('a', { ttl: '30s' })
  await expect(second.renew()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  expect(second.state).toBe('held')
  await time.advance(30_000)
  await expect(second.renew()).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'expired' })
})

test('a listener can be taken off', async () => {
  const { locks } = createWorld()
  const lease = await locks.acquire('a')
  const off = lease.on('released', () => expect.unreachable())
  off()
  await lease[Symbol.asyncDispose]()
  expect(lease.state).toBe('released')
})

test('leases that were taken at many moments are renewed together', async () => {
  const { time, locks, calls } = createWorld()
  for (let n = 0; n < 100; n += 1) {
    await locks.acquire(`a${n}`, { ttl: '30s' })
    await time.advance(37)
  }
  const moments = new Set<number>()
  for (let step = 0; step < 3000; step += 1) {
    calls.length = 0
    await time.advance(10)
    if (calls.includes('renew')) moments.add(time.now)
  }
  expect(moments.size).toBeLessThanOrEqual(6)
})

test('a coordinator that keeps a lease for less than was asked is asked more often', async () => {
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

test('a lease that comes to its maxHold takes no time from those that are renewed beside it', async () => {
  const { time, locks } = createWorld({
    plan: (op) => (op === 'renew' ? { requestMs: 10, replyMs: 10 } : undefined),
  })
  const states: string[] = []
  const [short, long] = [await locks.acquire('a', { maxHold: 10_004 }), await locks.acquire('b')]
  long.on('suspended', () => states.push('suspended'))
  await time.advance(10_100)
  expect([short.state, long.state, states]).toEqual(['lost', 'held', []])
  expect(long.remainingMs).toBeGreaterThan(25_000)
})

test('there are five events to hear of, and no others', async () => {
  const { locks } = createWorld()
  const lease = await locks.acquire('a')
  expect(() => lease.on('lots' as 'lost', () => {})).toThrow(
    /unknown event .*lots.*; expected one of: held, suspended, lost, released, release-requested/,
  )
})

test.each([0, 1, 2, 3, 4, 5])(
  'it ends after %i looks at the clock: assertHeld() does not pass after the loss',
  async (looks) => {
    const { locks, runtime } = createWorld()
    const lease = await locks.acquire('a', { ttl: '30s' })
    const now = runtime.monotonicMs.bind(runtime)
    let left = Infinity
    runtime.monotonicMs = () => now() + (left-- > 0 ? 0 : 60_000)
    let isLost = false
    lease.on('lost', () => (isLost = true))
    left = looks
    let passes = true
    try {
      lease.assertHeld()
    } catch {
      passes = false
    }
    expect(passes).toBe(!isLost)
    left = looks
    expect(lease.remainingMs).toBeGreaterThanOrEqual(0)
  },
)
