/** Each lost lease is reported exactly once: by a rejection, or else by a warning. */

import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import type { BaseLease, Lease, Locks } from '../../../src/index.ts'
import {
  collectWarnings,
  createWorld,
  type ProcessOptions,
  trackOutcome,
  type World,
} from '../../harness/helpers/world.ts'

const DAILY = { cron: '@daily' }
const LOSS_WARNING = expect.stringMatching(/^HOLDFAST_LEASE_LOST: the lease on "[ab]"/)

function setUp(options?: ProcessOptions): World & { readonly warnings: string[] } {
  return { ...createWorld(options), warnings: collectWarnings() }
}

async function forceReleaseAll({ peer }: World): Promise<void> {
  for (const { name, kind, holders } of await Array.fromAsync(peer.locks.admin.list()))
    for (const { fencingToken } of holders)
      await peer.locks.admin.forceRelease(name, fencingToken, { kind })
}

/** Without events, a holder learns of a force release only from the reply to its own command. */
const WITHOUT_EVENTS: ProcessOptions = {
  wrap: (backend) => ({ ...backend, subscribe: () => () => {} }),
}

describe.each<[string, (locks: Locks) => Promise<BaseLease | undefined>]>([
  ['acquire', (locks) => locks.acquire('a')],
  ['tryAcquire', (locks) => locks.tryAcquire('a')],
  ['acquire on several names', (locks) => locks.acquire(['a', 'b'])],
  ['tryAcquire on several names', (locks) => locks.tryAcquire(['a', 'b'], { wait: '1s' })],
  ['a mutex', (locks) => locks.mutex('a').tryAcquire()],
  ['a read lock', (locks) => locks.readWriteLock('a').readLock().acquire()],
  ['a semaphore', (locks) => locks.semaphore('a', 2).acquire()],
  ['an election', (locks) => locks.election('a').acquire()],
])('a lease from %s', (_, acquire) => {
  const hold = async ({ locks, time }: World) => (await time.runUntilSettled(acquire(locks)))!

  test('warns within its release if the event loop was blocked, and only once', async () => {
    const world = setUp()
    const lease = await hold(world)
    world.time.block(20_000)
    const released = lease.release()
    expect(world.warnings).toEqual([LOSS_WARNING])
    expect([await released, await lease.release()]).toEqual(['lost', 'lost'])
    await lease[Symbol.asyncDispose]()
    expect(world.warnings).toHaveLength(1)
  })

  test('warns even if assertHeld has thrown', async () => {
    const world = setUp()
    const lease = await hold(world)
    world.time.block(20_000)
    expect(() => lease.assertHeld()).toThrow('ended')
    await lease.release()
    expect(world.warnings).toEqual([LOSS_WARNING])
  })

  test('warns before its signal aborts, even if it is never released', async () => {
    const world = setUp()
    const lease = await hold(world)
    let warningsAtAbort: string[] = []
    lease.signal.addEventListener('abort', () => (warningsAtAbort = [...world.warnings]))
    await forceReleaseAll(world)
    await world.time.advance(20_000)
    expect([warningsAtAbort, world.warnings]).toEqual([[LOSS_WARNING], [LOSS_WARNING]])
  })

  test('warns if only the reply to its release reveals the loss', async () => {
    const world = setUp(WITHOUT_EVENTS)
    const lease = await hold(world)
    await forceReleaseAll(world)
    expect(world.warnings).toEqual([])
    expect(await lease.release()).toBe('lost')
    expect(world.warnings).toEqual([LOSS_WARNING])
  })

  test('may end with its client, and warns only if it was still in use then', async () => {
    const world = setUp()
    const lease = await hold(world)
    await world.time.runUntilSettled(world.locks.close())
    expect(world.warnings).toEqual([])
    await lease.release()
    expect(world.warnings).toEqual([expect.stringMatching(/LEASE_LOST.*the client was closed/)])
  })

  test('does not warn if it is released, even without a reply', async () => {
    for (const [outcome, fault] of [
      ['released', undefined],
      ['unconfirmed', { lose: 'request' }],
    ] as const) {
      const world = setUp({ plan: (op) => (op === 'release' ? fault : undefined) })
      const lease = await hold(world)
      expect(await world.time.runUntilSettled(lease.release())).toBe(outcome)
      await world.time.advance(60_000)
      await lease.release()
      expect(world.warnings).toEqual([])
    }
  })
})

test.each<[string, (lease: Lease) => unknown]>([
  ['forgets it', () => {}],
  ['has used its signal, and forgets it', ({ signal }) => signal.throwIfAborted()],
  ['listens for the loss', (lease) => lease.on('lost', () => {})],
  [
    'stops on its signal',
    (lease) => lease.signal.addEventListener('abort', () => void lease.release()),
  ],
])('at maxHold, a lease whose holder %s warns once of the missing release', async (_, use) => {
  const { locks, time, warnings } = setUp({ maxHold: '10s' })
  use(await locks.acquire('a'))
  await time.advance(120_000)
  const report = /^HOLDFAST_LEASE_LOST.*maxHold of 10.*release\(\) has not been called/
  expect(warnings).toEqual([expect.stringMatching(report)])
})

test('the warning goes to the logger, in the async context of the acquisition', async () => {
  const requestId = new AsyncLocalStorage<number>()
  const ids: unknown[] = []
  const world = setUp({ logger: { warn: () => ids.push(requestId.getStore()), debug() {} } })
  await requestId.run(7, () => world.locks.acquire('a'))
  await forceReleaseAll(world)
  await world.time.advance(100)
  expect([ids, world.warnings]).toEqual([[7], []])
})

test('a listener for warnings that throws stops neither the abort nor the release', async () => {
  const { locks, time } = setUp()
  const lease = await locks.acquire('a')
  const { signal } = lease
  const failure = new Error('warnings are errors')
  process.once('warning', () => {
    throw failure
  })
  const deferred = vi.spyOn(globalThis, 'queueMicrotask').mockImplementationOnce(() => {})
  onTestFinished(() => deferred.mockRestore())
  const onAbort = vi.fn<() => void>()
  signal.addEventListener('abort', onAbort)
  time.block(20_000)
  expect(await lease.release()).toBe('lost')
  expect(onAbort).toHaveBeenCalledOnce()
  expect(deferred.mock.calls[0]?.[0]).toThrow(failure)
})

test('neither a detached lease nor a lease that a multi-lock gives up causes a warning', async () => {
  const world = setUp()
  const { locks, peer, time, warnings } = world
  const { token } = await locks.acquire('detached', { detached: true, ttl: '1s' })
  const blocker = await peer.locks.acquire('b')
  const waiting = trackOutcome(locks.acquire(['a', 'b'], { ttl: '1s' }))
  await time.advance(100)
  time.block(2000)
  await time.advance(100)
  await blocker.release()
  await time.advance(100)
  expect([await waiting.value?.release(), await locks.release('detached', token)]).toEqual([
    'released',
    false,
  ])
  expect(warnings).toEqual([])
})

describe.each<[string, (locks: Locks, fn: (lease: BaseLease) => unknown) => Promise<unknown>]>([
  ['run', (locks, fn) => locks.run('a', fn)],
  ['tryRun', (locks, fn) => locks.tryRun('a', fn)],
  ['run on several names', (locks, fn) => locks.run(['a', 'b'], fn)],
  ['a semaphore', (locks, fn) => locks.semaphore('a', 2).run(fn)],
  ['a term', (locks, fn) => locks.election('a').run(fn)],
  ['job.run', (locks, fn) => locks.job('a', DAILY, ({ lease }) => fn(lease)).run()],
])('after a loss, %s', (_, run) => {
  /** Returns the rejection and the warnings if the function continues with `next` after a loss. */
  async function loseAnd(next: (lease: BaseLease) => unknown): Promise<[unknown, string[]]> {
    const { locks, time, warnings } = setUp()
    const running = run(locks, (lease) => {
      time.block(20_000)
      return next(lease)
    })
    const error = await time.runUntilSettled(running).catch((thrown: unknown) => thrown)
    const warningsAtRejection = [...warnings]
    await time.advance(60_000)
    expect(warnings).toEqual(warningsAtRejection)
    return [error, warnings]
  }

  test.each<[string, (lease: BaseLease) => unknown]>([
    ['returns', () => 42],
    ['releases the lease itself', (lease) => lease.release()],
    ['checks the lease', (lease) => lease.assertHeld()],
    ['is canceled under fetch', ({ signal }) => Promise.reject(signal.reason)],
    [
      'is canceled under the AWS SDK',
      () => Promise.reject(new DOMException('aborted', 'AbortError')),
    ],
    [
      'is canceled under axios',
      () =>
        Promise.reject(
          Object.assign(new Error('canceled'), { name: 'CanceledError', code: 'ERR_CANCELED' }),
        ),
    ],
  ])('rejects with the loss and logs nothing if its function %s', async (_, next) => {
    expect(await loseAnd(next)).toMatchObject([{ code: 'LEASE_LOST' }, []])
  })

  test.each([
    new Error('broken'),
    new Error('charged, but not booked', { cause: new DOMException('aborted', 'AbortError') }),
    Object.assign(new Error('another signal', { cause: 'the user has left' }), {
      name: 'AbortError',
    }),
  ])(
    "rejects with its function's own error, which it does not change, and warns: $message",
    async (own) => {
      const keys = Reflect.ownKeys(own)
      const [error, warnings] = await loseAnd(() => Promise.reject(own))
      expect(error).toBe(own)
      expect([Reflect.ownKeys(own), warnings]).toEqual([keys, [LOSS_WARNING]])
    },
  )

  test('warns if its function has thrown, and only the release reveals the loss', async () => {
    const world = setUp(WITHOUT_EVENTS)
    // The function's own signal has canceled a request, which the loss has not caused.
    const own = new DOMException('aborted', 'AbortError')
    const running = run(world.locks, () => forceReleaseAll(world).then(() => Promise.reject(own)))
    await expect(world.time.runUntilSettled(running)).rejects.toBe(own)
    expect(world.warnings).toEqual([LOSS_WARNING])
  })
})

test('the loss of a nested lock does not hide that of the enclosing one', async () => {
  const { locks, time, warnings } = setUp()
  const running = locks.run('a', () => locks.run('inner', () => time.block(20_000)))
  await expect(running).rejects.toMatchObject({ code: 'LEASE_LOST', lockName: 'inner' })
  expect(warnings).toEqual([LOSS_WARNING])
})

test.each<[string, (world: World) => unknown, RegExp]>([
  ['returns', ({ time }) => time.block(20_000), /the lease on "a" ended/],
  [
    'throws its own error',
    ({ time }) => {
      time.block(20_000)
      throw new Error('broken')
    },
    /because its lease expired: .*broken/,
  ],
  [
    'throws an error of holdfast',
    ({ time, locks }) => {
      time.block(20_000)
      return locks.admin.pauseJob('unknown')
    },
    /because its lease expired: .*unknown/,
  ],
  [
    'throws before the release reveals the loss',
    (world) => forceReleaseAll(world).then(() => Promise.reject(new Error('broken'))),
    /because the server no longer had its lease: .*broken/,
  ],
])('a started job whose function %s names the loss in its one warning', async (_, work, report) => {
  const world = setUp(WITHOUT_EVENTS)
  world.locks.job('a', DAILY, () => work(world)).start({ immediately: true, attempts: 1 })
  await world.time.advance(60_000)
  expect(world.warnings).toEqual([expect.stringMatching(/^HOLDFAST_JOB_FAILED/)])
  expect(world.warnings[0]).toMatch(report)
})

test.each<[string, (world: World) => unknown, RegExp]>([
  [
    'expires',
    ({ time }) => time.block(20_000),
    /^HOLDFAST_LEASE_LOST: .*no longer leads .*no renewal/,
  ],
  [
    'reaches maxHold',
    ({ time }) => time.advance(31_000),
    /^HOLDFAST_LEASE_LOST: .*no longer leads .*maxHold/,
  ],
  ['is force-released', forceReleaseAll, /^HOLDFAST_LEASE_LOST: .*no longer leads .*force/],
])('a campaign whose term %s warns once, even while its work goes on', async (_, lose, report) => {
  const world = setUp()
  let endWork = (): void => {}
  const work = new Promise<void>((resolve) => (endWork = resolve))
  const candidate = world.locks
    .election('a')
    .campaign({ maxHold: '30s', onStartedLeading: () => work })
  await world.time.advance(100)
  await lose(world)
  await world.time.advance(100)
  expect(world.warnings).toEqual([expect.stringMatching(report)])
  endWork()
  await world.time.advance(10_000)
  expect(candidate.isLeader).toBe(true)
  await world.time.runUntilSettled(candidate.stop())
  expect(world.warnings).toHaveLength(1)
})

test('a lease that close() ends is told to release first', async () => {
  const world = setUp()
  const lease = await world.locks.acquire('a')
  await world.time.runUntilSettled(world.locks.close())
  await lease.release()
  expect(world.warnings).toEqual([expect.stringMatching(/LEASE_LOST: .* release\(\) before close/)])
})
