import { describe, expect, expectTypeOf, test, vi } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import type { AcquireOptions, BaseLease, Locks, TryRunResult } from '../../src/index.ts'
import {
  collectEvents,
  collectWarnings,
  createWorld,
  trackOutcome,
} from '../harness/helpers/world.ts'

type TryRun = <T>(
  locks: Locks,
  options: AcquireOptions,
  fn: (lease: BaseLease) => T | Promise<T>,
) => Promise<TryRunResult<T>>

/** Each kind of lock, with a call that makes it busy. */
const KINDS: [kind: string, tryRun: TryRun, block: (locks: Locks) => Promise<BaseLease>][] = [
  [
    'one name',
    (locks, options, fn) => locks.tryRun('a', options, fn),
    (locks) => locks.acquire('a'),
  ],
  [
    'several names',
    (locks, options, fn) => locks.tryRun(['a', 'b'], options, fn),
    (locks) => locks.acquire('b'),
  ],
  [
    'a mutex',
    (locks, options, fn) => locks.mutex('a').tryRun(options, fn),
    (locks) => locks.acquire('a'),
  ],
  [
    'a read lock',
    (locks, options, fn) => locks.readWriteLock('a').readLock().tryRun(options, fn),
    (locks) => locks.acquire('a'),
  ],
  [
    'a semaphore',
    (locks, options, fn) => locks.semaphore('a', 2).tryRun({ ...options, permits: 2 }, fn),
    (locks) => locks.semaphore('a', 2).acquire(),
  ],
]

describe.each(KINDS)('tryRun on %s', (_, tryRun, block) => {
  test('holds a free lock while its function runs, and returns the value', async () => {
    const { locks, peer } = createWorld()
    const isFree = async () => (await peer.locks.admin.list().next()).done
    expect(await tryRun(locks, {}, isFree)).toEqual({ value: false })
    expect(await isFree()).toBe(true)
  })

  test('does not call its function if the lock is busy, whatever the default wait is', async () => {
    const { locks, peer } = createWorld({ wait: '1h' })
    await block(peer.locks)
    const fn = vi.fn<() => void>()
    expect(await tryRun(locks, {}, fn)).toBeUndefined()
    expect(fn).not.toHaveBeenCalled()
  })

  test('rejects if a lock inside its function is busy, and releases its own', async () => {
    const { locks, peer } = createWorld()
    await peer.locks.acquire('inner')
    const result = tryRun(locks, {}, () => locks.run('inner', { wait: 0 }, () => {}))
    await expect(result).rejects.toMatchObject({ code: 'LOCK_BUSY', lockName: 'inner' })
    await block(peer.locks)
  })

  test('rejects if the lease is lost', async () => {
    const { locks, time, runtime } = createWorld()
    const work = () => new Promise<void>((resolve) => runtime.after(2000, resolve))
    const result = time.runUntilSettled(tryRun(locks, { maxHold: '1s' }, work))
    await expect(result).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'max-hold' })
  })

  test('gives a truthy result for a function without a value', async () => {
    expect(await tryRun(createWorld().locks, {}, () => {})).toStrictEqual({ value: undefined })
  })
})

type Try = (locks: Locks, options: AcquireOptions) => Promise<unknown>

const TRIES: [kind: string, attempt: Try, block: (locks: Locks) => Promise<BaseLease>][] = [
  ...KINDS.map(([kind, tryRun, block]): (typeof TRIES)[number] => [
    `tryRun on ${kind}`,
    (locks, options) => tryRun(locks, options, () => {}),
    block,
  ]),
  ['tryAcquire', (locks, options) => locks.tryAcquire('a', options), (locks) => locks.acquire('a')],
  [
    'tryAcquire on several names',
    (locks, options) => locks.tryAcquire(['a', 'b'], options),
    (locks) => locks.acquire('a'),
  ],
  [
    'tryAcquire of a detached lease',
    (locks, options) => locks.tryAcquire('a', { ...options, detached: true, ttl: '1m' }),
    (locks) => locks.acquire('a'),
  ],
  [
    'tryAcquire on a lock with a default wait',
    (locks, options) => locks.mutex('a', { wait: '1h' }).tryAcquire(options),
    (locks) => locks.acquire('a'),
  ],
]

describe.each(TRIES)('%s', (_, attempt, block) => {
  test('waits for its own wait, and then gives undefined', async () => {
    const warnings = collectWarnings()
    const { locks, peer, time } = createWorld({ wait: '1h' })
    await block(peer.locks)
    expect(await attempt(locks, { wait: undefined })).toBeUndefined()
    const outcome = trackOutcome(attempt(locks, { wait: '2s' }))
    await time.advance(1999)
    expect(outcome.settled).toBe(false)
    await time.advance(2)
    expect([outcome, warnings]).toEqual([{ settled: true, value: undefined }, []])
  })

  test('gets a lock that becomes free within its wait', async () => {
    const { locks, peer, time } = createWorld()
    const blocker = await block(peer.locks)
    const outcome = attempt(locks, { wait: '2s' })
    await time.advance(1000)
    await blocker.release()
    expect(await time.runUntilSettled(outcome)).toBeTruthy()
  })

  test('gives undefined at once if maxWaiters refuses it', async () => {
    const { locks, peer, time } = createWorld({ maxWaiters: 1 })
    await block(peer.locks)
    const outcomes = []
    // The first call for several names waits at the last name, and the others behind that call.
    for (let count = 0; count < 3; count += 1) {
      outcomes.push(trackOutcome(attempt(locks, { wait: '1m' })))
      await time.advance(100)
    }
    expect([outcomes[0], outcomes[2]]).toEqual([
      { settled: false },
      { settled: true, value: undefined },
    ])
  })

  test.each([
    ['refuses connections', { fail: new BackendError('UNAVAILABLE', 'connection refused') }],
    ['is silent', { lose: 'request', silent: true } as const],
  ])('rejects if the server %s', async (_, fault) => {
    const { locks, time } = createWorld({ plan: () => fault })
    const outcome = time.runUntilSettled(attempt(locks, { wait: '2s' }))
    await expect(outcome).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  })

  test.each(['free', 'busy'])(
    'outlasts a short wait for the first answer about a %s lock',
    async (state) => {
      const patient = createWorld({ plan: () => ({ replyMs: 300 }) })
      const { locks, peer, time, calls } = createWorld({ plan: () => ({ replyMs: 300 }) })
      if (state === 'busy') await block(peer.locks)
      const outcome = trackOutcome(attempt(locks, { wait: '100ms' }))
      await time.advance(1500)
      if (state === 'busy') return expect(outcome).toEqual({ settled: true, value: undefined })
      expect(outcome.value).toBeTruthy()
      trackOutcome(attempt(patient.locks, { wait: '1m' }))
      await patient.time.advance(1500)
      expect(calls).toEqual(patient.calls)
    },
  )

  test('waits for that answer for 5 s, but not for a server that refuses', async () => {
    const faults = [
      { lose: 'request', silent: true },
      { fail: new BackendError('UNAVAILABLE', 'refused') },
    ] as const
    const times = []
    for (const fault of faults) {
      const { locks, time } = createWorld({ plan: () => fault })
      const outcome = time.runUntilSettled(attempt(locks, { wait: '100ms' }))
      await expect(outcome).rejects.toMatchObject({ code: 'UNAVAILABLE' })
      times.push(time.now)
    }
    expect(times).toEqual([5000, 100])
  })

  test('rejects with the reason of its signal, even if that is a busy lock', async () => {
    const { locks, peer } = createWorld()
    await peer.locks.acquire('other')
    const busy: unknown = await locks.acquire('other', { wait: 0 }).catch((error: unknown) => error)
    const signal = AbortSignal.abort(busy)
    await expect(attempt(locks, { wait: '2s', signal })).rejects.toBe(busy)
  })

  test('refuses an invalid wait', async () => {
    const result = attempt(createWorld().locks, { wait: null as never })
    await expect(result).rejects.toThrow('wait is null')
  })
})

test.each(['UNAVAILABLE', 'STORE_FULL'] as const)(
  'a try rejects with %s if that outage has filled the queue up to maxWaiters',
  async (code) => {
    const fail = new BackendError(code, 'the server refuses')
    const { locks, time } = createWorld({ plan: () => ({ fail }), wait: '1m', maxWaiters: 1 })
    for (let count = 0; count < 2; count += 1) trackOutcome(locks.acquire('a'))
    await time.advance(1000)
    await expect(locks.tryAcquire('a', { wait: '1m' })).rejects.toMatchObject({ code })
    await expect(locks.acquire('a')).rejects.toMatchObject({ code: 'LOCK_BUSY', cause: { code } })
  },
)

test('run and acquire keep their deadline on a slow server, which is an error in the metrics', async () => {
  const failures = collectEvents('holdfast:acquire-failed')
  const { locks, time } = createWorld({ plan: () => ({ replyMs: 300 }) })
  const calls = [locks.acquire('a', { wait: 100 }), locks.run(['b', 'c'], { wait: 100 }, () => {})]
  const outcomes = calls.map((call: Promise<unknown>) => trackOutcome(call))
  await time.advance(101)
  expect(outcomes).toMatchObject(calls.map(() => ({ error: { code: 'UNAVAILABLE' } })))
  expect(failures).toMatchObject(calls.map(() => ({ outcome: 'error', code: 'UNAVAILABLE' })))
})

test('a crowd of short tries on a slow server gets one grant, and no error', async () => {
  const { locks, time } = createWorld({ plan: () => ({ replyMs: 300 }) })
  const tries = Array.from({ length: 100 }, () => locks.tryAcquire('a', { wait: '100ms' }))
  const leases = await time.runUntilSettled(Promise.all(tries))
  expect(leases.filter(Boolean)).toHaveLength(1)
})

test('once a server has been silent for 5 s, no try calls its lock busy, even under maxWaiters', async () => {
  const { locks, time } = createWorld({ plan: () => ({ lose: 'request', silent: true }) })
  const outcomes = []
  for (let count = 0; count < 200; count += 1) {
    trackOutcome(locks.acquire('a', { wait: '1s' }))
    if (time.now > 5300)
      outcomes.push(trackOutcome(locks.tryAcquire('a', { wait: '1s', maxWaiters: 2 })))
    await time.advance(100)
  }
  expect(outcomes).toMatchObject(outcomes.map(() => ({ error: { code: 'UNAVAILABLE' } })))
})

test('an unavailable server is an error, not a busy lock', async () => {
  const { locks, time } = createWorld({ plan: () => ({ lose: 'request' }) })
  const result = time.runUntilSettled(locks.tryRun('a', () => {}))
  await expect(result).rejects.toMatchObject({ code: 'UNAVAILABLE' })
})

test('tryRun infers the types of the lease and of the value', async () => {
  const { locks } = createWorld()
  const one = await locks.tryRun('a', async ({ name }) => name)
  const several = await locks.tryRun(['a', 'b'], ({ names }) => names.length)
  const mutex = await locks.mutex('a').tryRun(({ name }) => name)
  expectTypeOf(one).toEqualTypeOf<TryRunResult<string>>()
  expectTypeOf(several).toEqualTypeOf<TryRunResult<number>>()
  expect([one, several, mutex]).toMatchObject([{ value: 'a' }, { value: 2 }, { value: 'a' }])
})
