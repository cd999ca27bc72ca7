/**
 * Write contention on one document: one write of each round succeeds, but the store replies to all.
 */

import { expect, test } from 'vitest'
import type { Backend, Command } from '../../src/contract.ts'
import { BackendError } from '../../src/errors/errors.ts'
import type { Locks } from '../../src/index.ts'
import { sleepFor } from '../../src/runtime/runtime.ts'
import type { Store } from '../../src/store/index.ts'
import { InterruptedBatchError } from '../../src/store/interrupted-batch-error.ts'
import { connect } from '../harness/connect.ts'
import { TIMED_OUT } from '../harness/helpers/busy-errors.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'
import { trackOutcome } from '../harness/helpers/world.ts'

const connectLocks = (fixture: StoreFixture, backend: Backend): Locks =>
  connect(backend, { runtime: fixture.time.runtime(), slowAcquireAfterMs: 3_600_000 })

/** Until `isOver`, another client writes the document just before each write of this store. */
const withWriteConflicts =
  (fixture: StoreFixture, isOver: () => boolean) =>
  (store: Store): Partial<Store> => ({
    compareAndSet(write) {
      const document = fixture.documents.byName.get(write.name)
      if (document && !isOver()) document.version = fixture.clock.token()
      return store.compareAndSet(write)
    },
  })

test('callers in 50 processes all get the lock from a slow store, without a `wait` option', async () => {
  const fixture = new StoreFixture()
  const processes = Array.from({ length: 50 }, () =>
    connectLocks(fixture, fixture.createBackend({ latencyMs: 100 })),
  )
  const calls = processes.map((locks) => locks.run('a', () => 'ran'))
  expect(new Set(await fixture.runUntilSettled(Promise.all(calls)))).toEqual(new Set(['ran']))
})

test('half a minute of write conflicts is not reported as an unavailable server', async () => {
  const fixture = new StoreFixture()
  await fixture.runUntilSettled(connectLocks(fixture, fixture.createBackend()).run('a', () => {}))
  const endsAt = fixture.time.now + 30_000
  const isOver = (): boolean => fixture.time.now > endsAt
  const locks = connectLocks(
    fixture,
    fixture.createBackend({ latencyMs: 5 }, withWriteConflicts(fixture, isOver)),
  )
  const unbounded = trackOutcome(locks.run('a', () => 'ran'))
  const bounded = trackOutcome(locks.run('a', { wait: '7s' }, () => {}))
  await fixture.time.advance(8000)
  expect(bounded.error).toMatchObject(TIMED_OUT)
  await fixture.time.advance(25_000)
  expect(unbounded).toMatchObject({ value: 'ran' })
})

test.each([50, 100, 200])(
  'a wait of %i ms that ends during write conflicts reports a busy lock',
  async (wait) => {
    const fixture = new StoreFixture()
    await fixture.runUntilSettled(connectLocks(fixture, fixture.createBackend()).run('a', () => {}))
    const backend = fixture.createBackend(
      { latencyMs: 5 },
      withWriteConflicts(fixture, () => false),
    )
    const caller = trackOutcome(connectLocks(fixture, backend).acquire('a', { wait }))
    await fixture.time.advance(1000)
    expect(caller.error).toMatchObject(TIMED_OUT)
  },
)

test.each([
  { holderCount: 1, code: 'UNAVAILABLE' },
  { holderCount: 2, code: 'LOCK_BUSY' },
])(
  'write conflicts on a semaphore with $holderCount of 2 permits in use end a wait with $code',
  async ({ holderCount, code }) => {
    const fixture = new StoreFixture()
    const peer = connectLocks(fixture, fixture.createBackend()).semaphore('a', 2)
    for (let count = 0; count < holderCount; count += 1)
      await fixture.runUntilSettled(peer.acquire())
    const backend = fixture.createBackend(
      { latencyMs: 5 },
      withWriteConflicts(fixture, () => false),
    )
    const semaphore = connectLocks(fixture, backend).semaphore('a', 2)
    const caller = trackOutcome(semaphore.acquire({ wait: 200 }))
    await fixture.time.advance(1000)
    expect(caller.error).toMatchObject({ code })
  },
)

test.each([
  { holder: 'readLock', code: 'UNAVAILABLE' },
  { holder: 'writeLock', code: 'LOCK_BUSY' },
] as const)(
  'write conflicts end the wait of a reader behind a $holder with $code',
  async ({ holder, code }) => {
    const fixture = new StoreFixture()
    const peer = connectLocks(fixture, fixture.createBackend()).readWriteLock('a')
    await fixture.runUntilSettled(peer[holder]().acquire())
    const backend = fixture.createBackend(
      { latencyMs: 5 },
      withWriteConflicts(fixture, () => false),
    )
    const reader = connectLocks(fixture, backend).readWriteLock('a').readLock()
    const caller = trackOutcome(reader.acquire({ wait: 200 }))
    await fixture.time.advance(1000)
    expect(caller.error).toMatchObject({ code })
  },
)

test('a document that the store deletes just before a write does not make a free lock busy', async () => {
  const fixture = new StoreFixture()
  await fixture.runUntilSettled(connectLocks(fixture, fixture.createBackend()).run('a', () => {}))
  let writeCount = 0
  const backend = fixture.createBackend({}, (store) => ({
    async compareAndSet(write) {
      writeCount += 1
      if (writeCount === 1) fixture.documents.byName.delete(write.name)
      else await new Promise<void>((resolve) => fixture.clock.after(1000, resolve))
      return store.compareAndSet(write)
    },
  }))
  const caller = trackOutcome(connectLocks(fixture, backend).acquire('a', { wait: 500 }))
  await fixture.time.advance(2000)
  expect(caller.error).toMatchObject({ code: 'UNAVAILABLE' })
})

test.each(['interrupted', 'resent'])(
  "a conflict with the client's own %s write does not make a free lock busy",
  async (kind) => {
    const fixture = new StoreFixture()
    const writes: Parameters<Store['compareAndSet']>[0][] = []
    const backend = fixture.createBackend({}, (store) => ({
      async compareAndSet(write) {
        const count = writes.push(write)
        if (kind === 'interrupted' && count === 1)
          throw new InterruptedBatchError(new BackendError('UNAVAILABLE', 'lock wait timeout'))
        // The first write arrives late, or twice.
        if (count === (kind === 'interrupted' ? 2 : 1)) await store.compareAndSet(writes[0]!)
        else await sleepFor(fixture.clock, 1000)
        return store.compareAndSet(write)
      },
    }))
    const caller = trackOutcome(connectLocks(fixture, backend).acquire('a', { wait: 500 }))
    await fixture.time.advance(2000)
    expect(caller.error).toMatchObject({ code: 'UNAVAILABLE' })
  },
)

test.each([300, 600])(
  "a lock is free as soon as a starving client has released it, whose estimate of the store's clock is %i ms ahead",
  async (aheadMs) => {
    const fixture = new StoreFixture()
    const nearby = connectLocks(fixture, fixture.createBackend())
    await fixture.runUntilSettled(nearby.run('a', () => {}))
    // The estimate assumes that the store has read its clock when the request was sent.
    const distant = fixture.createBackend({}, (store) => ({
      async read(name) {
        await new Promise<void>((resolve) => fixture.clock.after(aheadMs, resolve))
        return store.read(name)
      },
    }))
    await fixture.runUntilSettled(connectLocks(fixture, distant).run('a', () => {}))
    const caller = trackOutcome(nearby.run('a', { wait: 50 }, () => 'ran'))
    await fixture.time.advance(1000)
    expect(caller).toMatchObject({ value: 'ran' })
  },
)

test('a lock is not reserved for a client that was starving, but has written since', async () => {
  const fixture = new StoreFixture()
  const peer = connectLocks(fixture, fixture.createBackend({ latencyMs: 5 }))
  await fixture.runUntilSettled(peer.run('a', () => {}))
  // One slow read makes the client send a marker. Its write fails, and its next read is fast.
  let isSlow = true
  const backend = fixture.createBackend({ latencyMs: 1 }, (store) => ({
    async read(name) {
      if (isSlow) await sleepFor(fixture.clock, 200)
      return store.read(name)
    },
    async compareAndSet(write) {
      if (write.name.startsWith('starving:') || !isSlow) return store.compareAndSet(write)
      isSlow = false
      return false
    },
  }))
  const locks = connectLocks(fixture, backend)
  await fixture.runUntilSettled(locks.run('a', () => {}))
  expect(fixture.documents.byName.has('starving:lock:a')).toBe(true)
  const markerEndsAt = fixture.time.now + 4000
  while (fixture.time.now < markerEndsAt) {
    const startedAt = fixture.time.now
    await fixture.runUntilSettled(locks.run('a', { wait: 50 }, () => {}))
    expect(fixture.time.now - startedAt).toBeLessThan(50)
    await fixture.time.advance(100)
  }
})

test.each(['refused', 'aborted'])(
  'a lock is not reserved for a starving client whose call was %s',
  async (outcome) => {
    const fixture = new StoreFixture()
    const near = connectLocks(fixture, fixture.createBackend({ latencyMs: 1 }))
    await fixture.runUntilSettled(near.run('a', () => {}))
    const backend = fixture.createBackend({ latencyMs: 1 }, (store) => ({
      async read(name) {
        const result = await store.read(name)
        await sleepFor(fixture.clock, 200)
        return result
      },
    }))
    const controller = new AbortController()
    const options = { wait: outcome === 'refused' ? 0 : 1000, signal: controller.signal }
    const call = trackOutcome(connectLocks(fixture, backend).tryRun('a', options, () => {}))
    // The near client takes the lock between the first read of the distant one and its write.
    await fixture.time.advance(100)
    const lease = await fixture.runUntilSettled(near.acquire('a'))
    await fixture.time.advance(200)
    if (outcome === 'aborted') controller.abort()
    await fixture.time.advance(600)
    expect(call).toEqual({ settled: true, error: controller.signal.reason })
    expect(fixture.documents.byName.has('starving:lock:a')).toBe(true)
    await fixture.runUntilSettled(lease.release())
    const markerEndsAt = fixture.time.now + 4000
    while (fixture.time.now < markerEndsAt) {
      await fixture.runUntilSettled(near.run('a', { wait: 50 }, () => {}))
      await fixture.time.advance(100)
    }
  },
)

test('endless write conflicts fail an acquire after a minute, and a tryAcquire within seconds', async () => {
  const fixture = new StoreFixture()
  await fixture.runUntilSettled(connectLocks(fixture, fixture.createBackend()).run('a', () => {}))
  const locks = connectLocks(
    fixture,
    fixture.createBackend(
      { latencyMs: 5 },
      withWriteConflicts(fixture, () => false),
    ),
  )
  const [unbounded, trying] = [
    trackOutcome(locks.acquire('a')),
    trackOutcome(locks.tryAcquire('a')),
  ]
  await fixture.time.advance(6000)
  expect([unbounded.settled, trying.error]).toMatchObject([false, { code: 'UNAVAILABLE' }])
  await fixture.time.advance(60_000)
  expect(unbounded.error).toMatchObject({ code: 'UNAVAILABLE' })
})

test.each(['renew', 'release'] as const)(
  '%s() never repeats a write to a version that the store has rejected',
  async (method) => {
    const fixture = new StoreFixture()
    const versions: string[] = []
    const backend = fixture.createBackend({ latencyMs: 1 }, (store) => {
      const contended = withWriteConflicts(fixture, () => versions.length > 6)(store)
      return {
        compareAndSet(write) {
          if (write.name.startsWith('starving:')) return store.compareAndSet(write)
          versions.push(write.expectedVersion)
          return contended.compareAndSet!(write)
        },
      }
    })
    const lease = await fixture.runUntilSettled(connectLocks(fixture, backend).acquire('a'))
    await fixture.runUntilSettled<unknown>(lease[method]())
    expect(versions).toHaveLength(7)
    expect(new Set(versions).size).toBe(7)
  },
)

test('a release backs off while the store rejects its writes without contention', async () => {
  const fixture = new StoreFixture()
  let writeCount = 0
  const backend = fixture.createBackend({ latencyMs: 1 }, (store) => ({
    compareAndSet: async (write) => (writeCount += 1) === 1 && store.compareAndSet(write),
  }))
  const lease = await fixture.runUntilSettled(connectLocks(fixture, backend).acquire('a'))
  trackOutcome(lease.release())
  await fixture.time.advance(1000)
  expect(writeCount).toBeGreaterThan(10)
  expect(writeCount).toBeLessThan(60)
})

test('a store that rejects every write without contention is reported as unavailable', async () => {
  const fixture = new StoreFixture()
  const caller = trackOutcome(
    connectLocks(fixture, fixture.createBackend({ latencyMs: 5, conflictRate: 1 })).acquire('a'),
  )
  await fixture.time.advance(6000)
  expect(caller.error).toMatchObject({ code: 'UNAVAILABLE' })
})

test.each([1, 2, 3, 4, 5])(
  'a conflicting acquire backs off behind a long queue, but a new command does not (seed %i)',
  async (seed) => {
    const fixture = new StoreFixture(seed)
    const longLease = { ttlMs: 600_000, waiterTtlMs: 600_000, blocking: true }
    let isOver = true
    const backend = fixture.createBackend(
      { latencyMs: 1 },
      withWriteConflicts(fixture, () => isOver),
    )
    const holder = fixture.createRequest(longLease)
    await fixture.acquire(backend, holder)
    const otherClient = fixture.createBackend()
    await fixture.runUntilSettled(
      Promise.all(
        Array.from({ length: 300 }, () =>
          fixture.sendAcquire(otherClient, fixture.createRequest(longLease)),
        ),
      ),
    )
    isOver = false
    let conflictCount = 0
    backend.subscribe(({ type }) => (conflictCount += type === 'contention' ? 1 : 0))
    void fixture.sendAcquire(backend, fixture.createRequest(longLease))
    await fixture.time.advance(2000)
    expect(conflictCount).toBeLessThan(20)
    // The new command must arrive during a backoff, and not during the round before one.
    const countBefore = conflictCount
    const hasConflictedAgain = (): boolean => conflictCount > countBefore
    while (!hasConflictedAgain()) await fixture.time.advance(1)
    await fixture.time.advance(5)
    isOver = true
    const sentAt = fixture.time.now
    expect(await fixture.acquire(backend)).toMatchObject({ status: 'rejected' })
    expect(await fixture.release(backend, holder)).toBe(true)
    expect(fixture.time.now - sentAt).toBeLessThan(30)
  },
)

test.each([0, 150])(
  'a try with a wait of %i ms gets a lock that an earlier caller gave up before it was written',
  async (wait) => {
    const fixture = new StoreFixture()
    let isSlow = true
    const backend = fixture.createBackend({ latencyMs: 1 }, (store) => ({
      async read(name) {
        if (isSlow) await sleepFor(fixture.clock, 200)
        isSlow = false
        return store.read(name)
      },
    }))
    const locks = connectLocks(fixture, backend)
    const earlier = trackOutcome(locks.run('a', { wait: 50 }, () => {}))
    await fixture.time.advance(10)
    const later = trackOutcome(locks.tryRun('a', { wait }, () => 'ran'))
    await fixture.time.advance(1000)
    expect(earlier.error).toMatchObject({ code: 'UNAVAILABLE' })
    expect(later.value).toEqual({ value: 'ran' })
  },
)

test.each([
  { holderCount: 1, code: 'UNAVAILABLE' },
  { holderCount: 2, code: 'LOCK_BUSY' },
])(
  'the read for a caller that has left gives the next one $code if $holderCount of 2 permits are in use',
  async ({ holderCount, code }) => {
    const fixture = new StoreFixture()
    const peer = connectLocks(fixture, fixture.createBackend()).semaphore('a', 2)
    for (let count = 0; count < holderCount; count += 1)
      await fixture.runUntilSettled(peer.acquire())
    const backend = fixture.createBackend({}, (store) => ({
      read: (name) => sleepFor(fixture.clock, 200).then(() => store.read(name)),
    }))
    const semaphore = connectLocks(fixture, backend).semaphore('a', 2)
    trackOutcome(semaphore.acquire({ wait: 100 }))
    await fixture.time.advance(50)
    const next = trackOutcome(semaphore.acquire({ wait: 250 }))
    await fixture.time.advance(1000)
    expect(next.error).toMatchObject({ code })
  },
)

test('an acquire is skipped for a release in a later batch, but not for one in its own', async () => {
  const fixture = new StoreFixture()
  const backend = fixture.createBackend({ latencyMs: 1 })
  const createCommands = (): Command[] => {
    const request = fixture.createRequest()
    const { name, ownerToken } = request
    return [
      { op: 'acquire', request },
      { op: 'release', ref: { name, ownerToken }, retainMs: 0 },
    ]
  }
  const separate = createCommands().flatMap((command) => backend.execute([command]))
  const together = backend.execute(createCommands())
  expect(await fixture.runUntilSettled(Promise.all([...separate, ...together]))).toMatchObject([
    { status: 'not-found' },
    false,
    { status: 'held' },
    true,
  ])
})
