/** Lease expiry under clock skew, clock jumps, outages and process pauses. */

import { expect, test } from 'vitest'
import type { Backend, AcquireResult } from '../../src/contract.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { CasBackend } from '../../src/store/backend.ts'
import type { WriteRequest, Store } from '../../src/store/index.ts'
import { testClockSkew } from '../harness/helpers/differential.ts'
import { StoreFixture } from '../harness/helpers/store-fixture.ts'

testClockSkew(
  () => {
    const documents = new Map<string, { version: string; value: string }>()
    const clocks = { serverMs: 0, processMs: 0, trueMs: 0 }
    const store = {
      kind: 'map',
      checksDeadline: true,
      read: async (name: string) => ({
        version: '',
        value: '',
        ...documents.get(name),
        nowMs: clocks.serverMs,
      }),
      async compareAndSet({
        name,
        expectedVersion,
        version,
        value,
        deadlineAt = Infinity,
      }: WriteRequest) {
        if (
          (documents.get(name)?.version ?? '') !== expectedVersion ||
          clocks.serverMs > deadlineAt
        )
          return false
        documents.set(name, { version, value })
        return true
      },
      close: async () => {},
    }
    return {
      backends: [
        new CasBackend(store, {
          runtime: {
            ...realRuntime,
            wallMs: () => clocks.processMs,
            monotonicMs: () => clocks.trueMs,
          },
        }),
      ],
      setClock: async (serverMs, processMs, trueMs) =>
        void Object.assign(clocks, { serverMs, processMs, trueMs }),
      end: async () => {},
    }
  },
  { hasRollCall: false },
)

test('without a store clock, a client whose clock is ahead does not become a second holder', async () => {
  const fixture = new StoreFixture()
  const [holder, skewed] = [0, 800].map((aheadMs) => {
    const runtime = fixture.time.runtime()
    runtime.shiftWallClock(aheadMs)
    const override = (store: Store): Partial<Store> => ({
      maxClockSkewMs: 1000,
      read: async (name) => ({ ...(await store.read(name)), nowMs: runtime.wallMs() }),
    })
    return fixture.createBackend({}, override, { runtime })
  }) as [Backend, Backend]
  expect(await fixture.acquire(holder)).toMatchObject({ status: 'held', ttlMs: 1000 })
  await fixture.time.advance(900)
  expect(await fixture.acquire(skewed)).toMatchObject({ status: 'rejected' })
  await fixture.time.advance(1200)
  expect(await fixture.acquire(skewed)).toMatchObject({ status: 'held' })
})

test.each([
  ['ahead by an hour', 3_600_000],
  ['back by an hour', -3_600_000],
])("a jump of the store's clock %s neither shortens nor prolongs a lease", async (_, jumpMs) => {
  const fixture = new StoreFixture()
  await fixture.acquire(fixture.createBackend())
  await fixture.time.advance(500)
  fixture.clock.shiftWallClock(jumpMs)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'rejected' })
  await fixture.time.advance(300)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'rejected' })
  // The time between the last write and a backward jump does not count.
  await fixture.time.advance(800)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'held' })
})

// The client's clock that a write stores must include all time that has elapsed, also in an outage.
test("a jump of the store's clock right after an outage does not free a lock", async () => {
  const fixture = new StoreFixture()
  let isUnavailable = true
  const recovered = fixture.createBackend({}, (store) => ({
    read: (name) => (isUnavailable ? Promise.reject(new Error('away')) : store.read(name)),
  }))
  await expect(fixture.acquire(recovered)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  await fixture.time.advance(5000)
  isUnavailable = false
  expect(await fixture.acquire(recovered)).toMatchObject({ status: 'held' })
  fixture.clock.shiftWallClock(3_600_000)
  await fixture.time.advance(100)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'rejected' })
})

// A lagging clock must not replace a correct one, or the next client would count the lag as elapsed.
test("a jump of the store's clock does not free a lock, even if a waiter's clock is behind", async () => {
  const fixture = new StoreFixture()
  const laggingRuntime = fixture.time.runtime()
  laggingRuntime.shiftWallClock(-60_000)
  expect(
    await fixture.acquire(fixture.createBackend(), fixture.createRequest({ ttlMs: 30_000 })),
  ).toMatchObject({
    status: 'held',
  })
  expect(
    await fixture.acquire(
      fixture.createBackend({}, undefined, { runtime: laggingRuntime }),
      fixture.createRequest({ blocking: true }),
    ),
  ).toMatchObject({
    status: 'waiting',
  })
  fixture.clock.shiftWallClock(3_600_000)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'rejected' })
})

test.each(['answered', 'lost'])(
  "a command that failed an hour ago does not prolong a dead holder's lease, if the next one is %s",
  async (nextCommand) => {
    const fixture = new StoreFixture()
    let isUnavailable = true
    const idle = fixture.createBackend({}, (store) => ({
      read: (name) => (isUnavailable ? Promise.reject(new Error('away')) : store.read(name)),
    }))
    await expect(fixture.acquire(idle)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'held' })
    await fixture.time.advance(3_600_000)
    if (nextCommand !== 'answered')
      await expect(fixture.acquire(idle)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    isUnavailable = false
    expect(await fixture.acquire(idle)).toMatchObject({ status: 'held' })
  },
)

test("a process pause of an hour does not prolong a dead holder's lease", async () => {
  const fixture = new StoreFixture()
  const runtime = fixture.time.runtime()
  let isUnresponsive = true
  const override = (store: Store): Partial<Store> => ({
    read: (name) => (isUnresponsive ? new Promise(() => {}) : store.read(name)),
  })
  const paused = fixture.createBackend({}, override, { runtime })
  await fixture.acquire(fixture.createBackend(), fixture.createRequest({ ttlMs: 60_000 }))
  const outcome = fixture.sendAcquire(paused).catch((error: unknown) => error)
  await fixture.time.flush()
  runtime.pause()
  await fixture.time.advance(3_600_000)
  runtime.resume()
  await fixture.time.advance(10_000)
  expect(await outcome).toMatchObject({ code: 'UNAVAILABLE' })
  isUnresponsive = false
  expect(await fixture.acquire(paused)).toMatchObject({ status: 'held' })
})

test("a waiter whose clock is behind does not prolong a dead holder's lease", async () => {
  const fixture = new StoreFixture()
  const runtime = fixture.time.runtime()
  runtime.shiftWallClock(-5000)
  const waiters = [fixture.createBackend(), fixture.createBackend({}, () => ({}), { runtime })].map(
    (backend) => ({
      backend,
      request: fixture.createRequest({ blocking: true, waiterTtlMs: 6000 }),
    }),
  )
  await fixture.acquire(fixture.createBackend(), fixture.createRequest({ ttlMs: 12_000 }))
  for (const { backend, request } of waiters) await fixture.acquire(backend, request)
  const statuses: unknown[] = []
  // Each waiter renews every two seconds, the lagging one 1.8 s after the other.
  for (let renewal = 0; renewal < 20; renewal += 1) {
    await fixture.time.advance(renewal % 2 === 0 ? 200 : 1800)
    const { backend, request } = waiters[renewal % 2]!
    statuses.push(
      (
        await fixture.runUntilSettled(
          backend.execute([{ op: 'renew', ref: request, ttlMs: 6000 } as const])[0]!,
        )
      ).status,
    )
  }
  expect(statuses).toContain('held')
})

test('leases do not expire early if the store reads its clock just before the document', async () => {
  const fixture = new StoreFixture()
  const runtime = fixture.time.runtime()
  const createStaleClockClient = (): Backend =>
    fixture.createBackend({ latencyMs: 1 }, (store) => ({
      read: async (name) => {
        const snapshot = await store.read(name)
        return { ...snapshot, nowMs: snapshot.nowMs - 40 * runtime.random() }
      },
    }))
  const permit = { capacity: 2, weight: 1 }
  const holder = fixture.createRequest({ ...permit, ttlMs: 3000 })
  await fixture.acquire(createStaleClockClient(), holder)
  const [first, second] = [createStaleClockClient(), createStaleClockClient()]
  const endsAt = fixture.time.now + 2700
  while (fixture.time.now < endsAt)
    for (const backend of [first, second]) {
      const request = fixture.createRequest(permit)
      await fixture.acquire(backend, request)
      await fixture.release(backend, request)
    }
  const renewed = first.execute([{ op: 'renew', ref: holder, ttlMs: 1000 } as const])[0]!
  expect(await fixture.runUntilSettled(renewed)).toMatchObject({ status: 'held' })
})

test('a clock reading that is older than the document does not shorten a lease', async () => {
  const fixture = new StoreFixture()
  /** Tries the lock with a clock reading from now, and with the document from after `meanwhile`. */
  const trySlowly = async (meanwhile: () => Promise<unknown>): Promise<AcquireResult> => {
    const nowMs = fixture.clock.wallMs()
    let proceed = (): void => {}
    const delay = new Promise<void>((resolve) => (proceed = resolve))
    const slow = fixture.createBackend({}, (store) => ({
      read: (name) => delay.then(async () => ({ ...(await store.read(name)), nowMs })),
    }))
    const result = fixture.sendAcquire(slow)
    await fixture.time.advance(1000)
    await meanwhile()
    proceed()
    return fixture.runUntilSettled(result)
  }
  const holder = fixture.createRequest({ ttlMs: 4000 })
  expect(await trySlowly(() => fixture.acquire(fixture.createBackend(), holder))).toMatchObject({
    status: 'rejected',
  })
  await fixture.time.advance(2100)
  expect(await trySlowly(() => fixture.acquire(fixture.createBackend()))).toMatchObject({
    status: 'rejected',
  })
  await fixture.time.advance(800)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'rejected' })
})

test("a lease does not expire early when the store's clock is set back", async () => {
  const fixture = new StoreFixture()
  const request = fixture.createRequest()
  await fixture.acquire(fixture.createBackend(), request)
  fixture.clock.shiftWallClock(-3_600_000)
  const renewed = await fixture.runUntilSettled(
    fixture.createBackend().execute([{ op: 'renew', ref: request, ttlMs: 1000 } as const])[0]!,
  )
  expect(renewed).toMatchObject({ status: 'held' })
  await fixture.time.advance(900)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'rejected' })
})

test('a new client acquires the lock of a dead holder once its lease has expired', async () => {
  const fixture = new StoreFixture()
  await fixture.acquire(fixture.createBackend())
  await fixture.time.advance(900)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'rejected' })
  await fixture.time.advance(200)
  expect(await fixture.acquire(fixture.createBackend())).toMatchObject({ status: 'held' })
})
