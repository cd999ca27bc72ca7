import { describe, expect, expectTypeOf, test, vi } from 'vitest'
import type { BaseLease, Locks, TryOptions, TryRunResult } from '../../src/index.ts'
import { createWorld } from '../harness/helpers/world.ts'

type TryRun = <T>(
  locks: Locks,
  options: TryOptions,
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
    expect(await tryRun(locks, {}, isFree)).toEqual({ status: 'ran', value: false })
    expect(await isFree()).toBe(true)
  })

  test('does not call its function if the lock is busy, whatever the default wait is', async () => {
    const { locks, peer } = createWorld({ wait: '1h' })
    await block(peer.locks)
    const fn = vi.fn<() => void>()
    expect(await tryRun(locks, {}, fn)).toStrictEqual({ status: 'busy' })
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

  test('has no wait option', async () => {
    const result = tryRun(createWorld().locks, { wait: '5s' } as object, () => {})
    await expect(result).rejects.toThrow("tryRun has no option 'wait'")
  })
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
