import { describe, expect, test } from 'vitest'
import { overrideDefaults } from '../../src/core/request/options.ts'
import type { AcquireOptions, Lockable, Locks } from '../../src/index.ts'
import { createWorld, trackOutcome } from '../harness/helpers/world.ts'

type Create = (locks: Locks, defaults?: AcquireOptions) => Lockable

/** Each kind of lock object, with one that excludes it. */
const KINDS: [kind: string, create: Create, createRival: Create][] = [
  ['a mutex', (locks, defaults) => locks.mutex('a', defaults), (locks) => locks.mutex('a')],
  [
    'a read lock',
    (locks, defaults) => locks.readWriteLock('a', defaults).readLock(),
    (locks) => locks.mutex('a'),
  ],
  [
    'a write lock',
    (locks, defaults) => locks.readWriteLock('a', defaults).writeLock(),
    (locks) => locks.mutex('a'),
  ],
  [
    'a semaphore',
    (locks, defaults) => locks.semaphore('a', 1, defaults),
    (locks) => locks.semaphore('a', 1),
  ],
]

describe.each(KINDS)('the defaults of %s', (_, create, createRival) => {
  test("override the client's options, and yield to a call's, unless those are undefined", async () => {
    const { locks } = createWorld({ ttl: '10s', margin: '1s' })
    const getValidityMs = (lock: Lockable, options: AcquireOptions = {}) =>
      lock.run(options, ({ remainingMs }) => Math.round(remainingMs / 1000) * 1000)
    const lock = create(locks, { ttl: '20s' })
    expect(await getValidityMs(lock)).toBe(19_000)
    expect(await getValidityMs(lock, { ttl: '30s' })).toBe(29_000)
    expect(await getValidityMs(lock, { ttl: undefined, margin: '2s' })).toBe(18_000)
    expect(await getValidityMs(create(locks, { margin: '3s', ttl: undefined }))).toBe(7000)
    expect(await getValidityMs(create(locks))).toBe(9000)
  })

  test('label the holder, and limit its hold time', async () => {
    const { locks, time } = createWorld({ label: 'client' })
    const lease = await create(locks, { label: 'import', maxHold: '1s' }).acquire()
    const { value: status } = await locks.admin.list().next()
    expect(status).toMatchObject({ holders: [{ owner: { label: 'import' } }] })
    await time.advance(1100)
    expect(lease.signal.reason).toMatchObject({ reason: 'max-hold' })
  })

  test('limit the wait of acquire, and do not make a try wait', async () => {
    const { locks, peer, time } = createWorld()
    await createRival(peer.locks).acquire()
    const lock = create(locks, { wait: '3s' })
    expect(await lock.tryAcquire()).toBeUndefined()
    expect(await lock.tryRun(() => {})).toBeUndefined()
    const outcome = trackOutcome(lock.acquire())
    await time.advance(2000)
    expect(outcome.settled).toBe(false)
    await time.advance(2000)
    expect(outcome.error).toMatchObject({ code: 'LOCK_BUSY' })
  })

  test('without a wait still give up on an unavailable server', async () => {
    const { locks, time } = createWorld({ plan: () => ({ lose: 'request' }) })
    const outcome = trackOutcome(create(locks, { label: 'import' }).acquire())
    await time.advance(20_000)
    expect(outcome.error).toMatchObject({ code: 'UNAVAILABLE' })
  })

  test.each([
    [{ ttl: 'soon' }, "ttl is 'soon'"],
    [{ margin: '1m' }, 'must be at least 100 ms longer than its margin'],
    [{ signal: AbortSignal.abort() }, 'signal cannot be a default of "a"; pass it to each call'],
    [{ permits: 1 }, 'permits cannot be a default of "a"; pass it to each call'],
  ])('are validated when it is created: %j', (defaults, message) => {
    expect(() => create(createWorld().locks, defaults as object)).toThrow(message)
  })
})

test("a default ttl ends the backend's more frequent renewals, like the ttl of a call", () => {
  const unset = {
    prefix: '',
    waitMs: undefined,
    maxWaiters: Infinity,
    marginMs: undefined,
    label: undefined,
  }
  const client = { ...unset, ttlMs: 600_000, renewalTtlMs: 30_000 }
  expect(overrideDefaults('a', client, { margin: '1s' }).renewalTtlMs).toBe(30_000)
  expect(overrideDefaults('a', client, { ttl: '5s' }).renewalTtlMs).toBeUndefined()
})
