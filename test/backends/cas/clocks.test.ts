/** Lease expiry under clock skew, clock jumps, outages and process pauses. */
import { expect, test } from 'vitest'
import { CasBackend } from '../../../src/backends/cas/backend.ts'
import type { WriteRequest, Store } from '../../../src/backends/cas/index.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'
import { testClockSkew } from '../../helpers/differential.ts'
import type { Backend, AcquireResult } from '../../../src/contract.ts'
import { Scene } from './helpers.ts'

testClockSkew(() => {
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
      if ((documents.get(name)?.version ?? '') !== expectedVersion || clocks.serverMs > deadlineAt)
        return false
      documents.set(name, { version, value })
      return true
    },
    list: async () => [],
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
})

test('two do not hold at once, though the clock of one is ahead, and the store has none of its own', async () => {
  const scene = new Scene()
  const [holder, other] = [0, 800].map((aheadMs) => {
    const runtime = scene.time.runtime()
    runtime.shiftWallClock(aheadMs)
    const change = (store: Store): Partial<Store> => ({
      maxClockSkewMs: 1000,
      read: async (name) => ({ ...(await store.read(name)), nowMs: runtime.wallMs() }),
    })
    return scene.process({}, change, { runtime })
  }) as [Backend, Backend]
  expect(await scene.join(holder)).toMatchObject({ status: 'held', ttlMs: 1000 })
  await scene.time.advance(900)
  expect(await scene.join(other)).toMatchObject({ status: 'rejected' })
  await scene.time.advance(1200)
  expect(await scene.join(other)).toMatchObject({ status: 'held' })
})

test.each([
  ['ahead by an hour', 3_600_000],
  ['back by an hour', -3_600_000],
])('a clock of the store that jumps %s neither frees a lock nor keeps it', async (_, jumpMs) => {
  const scene = new Scene()
  await scene.join(scene.process())
  await scene.time.advance(500)
  scene.clock.shiftWallClock(jumpMs)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'rejected' })
  await scene.time.advance(300)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'rejected' })
  // The time between the last write and a jump back is lost.
  await scene.time.advance(800)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'held' })
})

test('a clock of the store that jumps right after an outage does not free a lock', async () => {
  const scene = new Scene()
  let isAway = true
  const back = scene.process({}, (store) => ({
    read: (name) => (isAway ? Promise.reject(new Error('away')) : store.read(name)),
  }))
  await expect(scene.join(back)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  await scene.time.advance(5000)
  isAway = false
  expect(await scene.join(back)).toMatchObject({ status: 'held' })
  scene.clock.shiftWallClock(3_600_000)
  await scene.time.advance(100)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'rejected' })
})

test('a clock of the store that jumps does not free a lock, though somebody with a late clock waits', async () => {
  const scene = new Scene()
  const late = scene.time.runtime()
  late.shiftWallClock(-60_000)
  expect(await scene.join(scene.process(), scene.entry({ ttlMs: 30_000 }))).toMatchObject({
    status: 'held',
  })
  expect(
    await scene.join(
      scene.process({}, undefined, { runtime: late }),
      scene.entry({ blocking: true }),
    ),
  ).toMatchObject({
    status: 'waiting',
  })
  scene.clock.shiftWallClock(3_600_000)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'rejected' })
})

test.each(['answered', 'lost'])(
  'a request that failed an hour ago does not keep the lock of somebody who died since then: the next one is %s',
  async (next) => {
    const scene = new Scene()
    let isAway = true
    const idle = scene.process({}, (store) => ({
      read: (name) => (isAway ? Promise.reject(new Error('away')) : store.read(name)),
    }))
    await expect(scene.join(idle)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    expect(await scene.join(scene.process())).toMatchObject({ status: 'held' })
    await scene.time.advance(3_600_000)
    if (next !== 'answered')
      await expect(scene.join(idle)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
    isAway = false
    expect(await scene.join(idle)).toMatchObject({ status: 'held' })
  },
)

test('the hour for which a process stood still does not keep the lock of a dead holder', async () => {
  const scene = new Scene()
  const runtime = scene.time.runtime()
  let isSilent = true
  const change = (store: Store): Partial<Store> => ({
    read: (name) => (isSilent ? new Promise(() => {}) : store.read(name)),
  })
  const frozen = scene.process({}, change, { runtime })
  await scene.join(scene.process(), scene.entry({ ttlMs: 60_000 }))
  const asked = scene.ask(frozen).catch((error: unknown) => error)
  await scene.time.flush()
  runtime.pause()
  await scene.time.advance(3_600_000)
  runtime.resume()
  await scene.time.advance(10_000)
  expect(await asked).toMatchObject({ code: 'UNAVAILABLE' })
  isSilent = false
  expect(await scene.join(frozen)).toMatchObject({ status: 'held' })
})

test('the late clock of one who waits does not keep the lock of a dead holder', async () => {
  const scene = new Scene()
  const runtime = scene.time.runtime()
  runtime.shiftWallClock(-5000)
  const waiters = [scene.process(), scene.process({}, () => ({}), { runtime })].map((backend) => ({
    backend,
    claim: scene.entry({ blocking: true, waiterTtlMs: 6000 }),
  }))
  await scene.join(scene.process(), scene.entry({ ttlMs: 12_000 }))
  for (const { backend, claim } of waiters) await scene.join(backend, claim)
  const heard: unknown[] = []
  // Each of them asks every two seconds, the late one 1.8 s after the other.
  for (let asked = 0; asked < 20; asked += 1) {
    await scene.time.advance(asked % 2 === 0 ? 200 : 1800)
    const { backend, claim } = waiters[asked % 2]!
    heard.push(
      (await scene.during(backend.execute([{ op: 'renew', ref: claim, ttlMs: 6000 } as const])[0]!))
        .status,
    )
  }
  expect(heard).toContain('held')
})

test('time does not run faster because a store reads its clock a little before the document', async () => {
  const scene = new Scene()
  const runtime = scene.time.runtime()
  const hasty = (): Backend =>
    scene.process({ latencyMs: 1 }, (store) => ({
      read: async (name) => {
        const found = await store.read(name)
        return { ...found, nowMs: found.nowMs - 40 * runtime.random() }
      },
    }))
  const permit = { capacity: 2, weight: 1 }
  const holder = scene.entry({ ...permit, ttlMs: 3000 })
  await scene.join(hasty(), holder)
  const [one, other] = [hasty(), hasty()]
  const endsAt = scene.time.now + 2700
  while (scene.time.now < endsAt)
    for (const backend of [one, other]) {
      const entry = scene.entry(permit)
      await scene.join(backend, entry)
      await scene.leave(backend, entry)
    }
  const renewed = one.execute([{ op: 'renew', ref: holder, ttlMs: 1000 } as const])[0]!
  expect(await scene.during(renewed)).toMatchObject({ status: 'held' })
})

test('a clock reading that is older than the document does not shorten a lease', async () => {
  const scene = new Scene()
  /** Tries the lock with a clock reading from now, and with the document from after `meanwhile`. */
  const trySlowly = async (meanwhile: () => Promise<unknown>): Promise<AcquireResult> => {
    const nowMs = scene.clock.wallMs()
    let proceed = (): void => {}
    const delay = new Promise<void>((resolve) => (proceed = resolve))
    const slow = scene.process({}, (store) => ({
      read: (name) => delay.then(async () => ({ ...(await store.read(name)), nowMs })),
    }))
    const result = scene.ask(slow)
    await scene.time.advance(1000)
    await meanwhile()
    proceed()
    return scene.during(result)
  }
  const holder = scene.entry({ ttlMs: 4000 })
  expect(await trySlowly(() => scene.join(scene.process(), holder))).toMatchObject({
    status: 'rejected',
  })
  await scene.time.advance(2100)
  expect(await trySlowly(() => scene.join(scene.process()))).toMatchObject({ status: 'rejected' })
  await scene.time.advance(800)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'rejected' })
})

test('a lock is not free too soon when the clock of the store is set back', async () => {
  const scene = new Scene()
  const entry = scene.entry()
  await scene.join(scene.process(), entry)
  scene.clock.shiftWallClock(-3_600_000)
  const renewed = await scene.during(
    scene.process().execute([{ op: 'renew', ref: entry, ttlMs: 1000 } as const])[0]!,
  )
  expect(renewed).toMatchObject({ status: 'held' })
  await scene.time.advance(900)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'rejected' })
})

test('a process that has never seen the lock of a dead one takes it when its lease has ended', async () => {
  const scene = new Scene()
  await scene.join(scene.process())
  await scene.time.advance(900)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'rejected' })
  await scene.time.advance(200)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'held' })
})
