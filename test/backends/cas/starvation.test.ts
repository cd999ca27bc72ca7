/** A distant client competes with nearby ones, whose writes can defeat all of its own. */
import { expect, test } from 'vitest'
import type { Backend } from '../../../src/contract.ts'
import type { Locks } from '../../../src/index.ts'
import { sleepFor } from '../../../src/runtime/runtime.ts'
import type { SimulatedRuntime } from '../../../src/testing/simulated.ts'
import { trackOutcome } from '../../core/helpers.ts'
import { connect } from '../../../harness/connect.ts'
import { Scene } from './helpers.ts'

const DISTANT_MS = 150
const LONG_LEASE = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }

interface Client {
  readonly backend: Backend
  readonly locks: Locks
  readonly runtime: SimulatedRuntime
  /** `lostPlaces` counts renewals that found no request. */
  readonly counts: { reads: number; grants: number; lostPlaces: number }
}

/** Adds a client with a steady round-trip time. Its requests travel on while it is paused. */
function addClient(scene: Scene, roundTripMs: number): Client {
  const runtime = scene.time.runtime()
  const counts = { reads: 0, grants: 0, lostPlaces: 0 }
  const getDelayMs = (): number => roundTripMs * (0.475 + runtime.random() / 20)
  const send = async <T>(request: () => Promise<T>): Promise<T> => {
    await sleepFor(scene.clock, getDelayMs())
    const reply = await request()
    await sleepFor(runtime, getDelayMs())
    return reply
  }
  const backend = scene.process(
    {},
    (store) => ({
      read(name) {
        counts.reads += 1
        return send(() => store.read(name))
      },
      readSummary: (name) => send(async () => scene.documents.all.get(name)?.summary ?? ''),
      compareAndSet: (request) => send(() => store.compareAndSet(request)),
    }),
    { runtime },
  )
  const execute = backend.execute.bind(backend)
  const record = (result: unknown): void => {
    if (Object(result).status === 'not-found') counts.lostPlaces += 1
  }
  backend.execute = (commands) => {
    const results = execute(commands)
    // The client receives the same error.
    for (const result of results) result.then(record, () => {})
    return results
  }
  const logger = { warn() {}, debug() {} }
  return { backend, locks: connect(backend, { runtime, logger }), runtime, counts }
}

/** Starts three callers that take the lock again and again. */
function compete({ locks, runtime, counts }: Client, permits: number, holdMs: number): void {
  const lock = permits === 1 ? locks.mutex('a') : locks.semaphore('a', permits)
  const call = async (): Promise<void> => {
    for (;;) {
      await lock.run(() => sleepFor(runtime, holdMs))
      counts.grants += 1
    }
  }
  for (let caller = 0; caller < 3; caller += 1) void call()
}

async function stall(scene: Scene, { runtime }: Client, ms: number): Promise<void> {
  runtime.pause()
  await scene.time.advance(ms)
  runtime.resume()
}

/** Queues a waiter of a client that then crashes, and returns the function that promotes it. */
async function addDeadWaiter(scene: Scene): Promise<() => Promise<unknown>> {
  const lease = await scene.during(addClient(scene, 2).locks.acquire('a'))
  const dead = addClient(scene, 2)
  void dead.locks.acquire('a')
  await scene.time.advance(100)
  dead.runtime.kill()
  return () => scene.during(lease.release())
}

test.each([
  { rivalCount: 2, permits: 1 },
  { rivalCount: 2, permits: 3 },
  { rivalCount: 12, permits: 1 },
  { rivalCount: 12, permits: 5 },
])(
  'a distant client and $rivalCount nearby ones all get turns at $permits permits',
  async ({ rivalCount, permits }) => {
    const scene = new Scene()
    const rivals = Array.from({ length: rivalCount }, () => addClient(scene, 2))
    for (const rival of rivals) compete(rival, permits, 60)
    await scene.time.advance(500)
    const distant = addClient(scene, DISTANT_MS)
    compete(distant, permits, 0)
    await scene.time.advance(10_000)
    for (const { counts } of [distant, ...rivals]) {
      expect(counts.grants).toBeGreaterThanOrEqual(4)
      expect(counts.lostPlaces).toBe(0)
    }
  },
)

test.each([1, 2, 3])(
  'a distant client keeps its places through frequent stalls of 1 s (seed %i)',
  async (seed) => {
    const scene = new Scene(seed)
    for (let count = 0; count < 2; count += 1) compete(addClient(scene, 2), 1, 60)
    const distant = addClient(scene, DISTANT_MS)
    compete(distant, 1, 0)
    for (let count = 0; count < 20; count += 1) {
      await scene.time.advance(500 + 1000 * scene.clock.random())
      await stall(scene, distant, 1000)
    }
    expect(distant.counts.grants).toBeGreaterThan(10)
    expect(distant.counts.lostPlaces).toBe(0)
  },
)

test('a distant holder releases its permit of a busy semaphore within 1 s', async () => {
  const scene = new Scene()
  const lease = await scene.during(addClient(scene, DISTANT_MS).locks.semaphore('a', 3).acquire())
  for (let count = 0; count < 2; count += 1) compete(addClient(scene, 2), 3, 20)
  await scene.time.advance(1000)
  void lease.release()
  await scene.time.advance(1000)
  const summaries = [...scene.documents.all.values()].map(({ summary }) => summary)
  expect(summaries.join()).not.toContain(lease.fencingToken)
})

test.each([
  { clientCount: 30, roundTripMs: 20 },
  { clientCount: 70, roundTripMs: 8 },
])(
  '$clientCount clients $roundTripMs ms away and a distant one all answer a roll call',
  async ({ clientCount, roundTripMs }) => {
    const scene = new Scene()
    const promoteDeadWaiter = await addDeadWaiter(scene)
    const clients = Array.from({ length: clientCount }, () => addClient(scene, roundTripMs))
    clients.push(addClient(scene, DISTANT_MS))
    const outcomes = []
    for (const { locks } of clients) {
      outcomes.push(trackOutcome(locks.acquire('a')))
      await scene.time.advance(37)
    }
    await scene.time.advance(2000)
    await promoteDeadWaiter()
    await scene.time.advance(2500)
    expect(outcomes[0]?.value?.state).toBe('held')
    await scene.time.advance(1000)
    expect(clients.filter(({ counts }) => counts.lostPlaces > 0)).toHaveLength(0)
  },
)

test('a stall during a release does not use up the claim timeout of the next waiter', async () => {
  const scene = new Scene()
  const [holder, waiter] = [addClient(scene, 20), addClient(scene, 2)]
  const [held, queued] = [
    scene.entry(LONG_LEASE),
    scene.entry({ ...LONG_LEASE, claimTimeoutMs: 2000 }),
  ]
  await scene.join(holder.backend, held)
  await scene.join(waiter.backend, queued)
  // The first write is from the cache and conflicts, so the read that follows is stalled.
  const released = holder.backend.execute([{ op: 'release', ref: held, retainMs: 0 } as const])[0]!
  await scene.time.advance(25)
  await stall(scene, holder, 3000)
  await scene.during(released)
  const claim = waiter.backend.execute([{ op: 'renew', ref: queued, ttlMs: 1000 } as const])[0]!
  expect(await scene.during(claim)).toMatchObject({ status: 'held' })
})

test('a claim joins the round in flight, and reports a TTL that the store honors', async () => {
  const scene = new Scene()
  const [holder, { backend }] = [scene.process(), addClient(scene, DISTANT_MS)]
  const [held, queued] = [
    scene.entry(LONG_LEASE),
    scene.entry({ ...LONG_LEASE, claimTimeoutMs: 2000 }),
  ]
  await scene.join(holder, held)
  await scene.join(backend, queued)
  await scene.leave(holder, held)
  void scene.ask(backend, scene.entry(LONG_LEASE))
  await scene.time.advance(140)
  const sentAt = scene.time.now
  const claim = backend.execute([{ op: 'renew', ref: queued, ttlMs: 5000 } as const])[0]!
  const { ttlMs } = (await scene.during(claim)) as { readonly ttlMs: number }
  expect(scene.time.now - sentAt).toBeLessThan(2 * DISTANT_MS)
  const snapshot = await holder.execute([{ op: 'inspect', name: 'a' } as const])[0]
  expect(scene.time.now + snapshot!.holders[0]!.remainingMs).toBeGreaterThanOrEqual(sentAt + ttlMs)
})

test('a client that crashes while it starves pauses the others only once', async () => {
  const scene = new Scene()
  const rival = addClient(scene, 2)
  compete(rival, 1, 10)
  await scene.time.advance(500)
  const distant = addClient(scene, DISTANT_MS)
  void distant.locks.acquire('a')
  await scene.time.advance(200)
  distant.runtime.kill()
  await scene.time.advance(1000)
  const before = rival.counts.grants
  await scene.time.advance(1000)
  expect(rival.counts.grants - before).toBeGreaterThan(60)
})

test('renewing the waiter of a starving client does not claim the lock for it', async () => {
  const scene = new Scene()
  const [holder, starving] = [addClient(scene, 2), addClient(scene, 2)]
  const lease = await scene.time.runUntilSettled(holder.locks.acquire('a'))
  void starving.locks.acquire('a')
  await scene.time.advance(100)
  starving.runtime.kill()
  const info = await scene.time.runUntilSettled(holder.locks.inspect('a'))
  await scene.time.runUntilSettled(lease.release())
  await scene.time.advance(100)
  const readAt = scene.clock.wallMs()
  const fencingTokens = info?.waiters.map(({ fencingToken }) => Number(fencingToken))
  const value = JSON.stringify({ endsAt: readAt + 1000, readAt, reservationMs: 100, fencingTokens })
  scene.documents.all.set('starving:lock:a', { version: 'v', value, summary: '' })
  for (let count = 0; count < 20; count += 1) {
    void holder.locks.acquire('a')
    await scene.time.advance(40)
  }
  // A holder without a claim timeout would no longer start a roll call of the waiters behind it.
  const { schedule, table } = JSON.parse(scene.documents.all.get('lock:a')?.value ?? '')
  expect(schedule.reservedUntil).toBeGreaterThan(readAt)
  expect(table.queues[0].entries[0]).toHaveProperty('claimTimeoutMs')
})

test('a damaged marker cannot pause the clients indefinitely', async () => {
  const scene = new Scene()
  const rival = addClient(scene, 2)
  const marker = { endsAt: 1e300, readAt: scene.clock.wallMs(), reservationMs: 1e300 }
  scene.documents.all.set('starving:lock:a', {
    version: 'v',
    value: JSON.stringify(marker),
    summary: '',
  })
  compete(rival, 1, 10)
  await scene.time.advance(1000)
  const before = rival.counts.grants
  await scene.time.advance(1000)
  expect(before).toBeLessThan(20)
  expect(rival.counts.grants - before).toBeGreaterThan(40)
})

test('an uncontended lock checks for starving clients at most every two seconds', async () => {
  const scene = new Scene()
  const { locks, counts } = addClient(scene, 2)
  while (scene.time.now < 5000) await scene.during(locks.run('a', () => {}))
  expect(counts.reads).toBeLessThanOrEqual(4)
})

test('an inspection does not make a try fail because of waiters that died long ago', async () => {
  const scene = new Scene()
  const { backend: dead, runtime } = addClient(scene, 2)
  await scene.join(dead)
  await scene.join(dead, scene.entry({ ...LONG_LEASE, claimTimeoutMs: 500 }))
  runtime.kill()
  await scene.time.advance(10_000)
  const backend = scene.process()
  await backend.execute([{ op: 'inspect', name: 'a' } as const])[0]
  expect(await scene.join(backend)).toMatchObject({ status: 'held' })
})

test('a process that is far away gets its turns, though another one writes without a break', async () => {
  const scene = new Scene()
  const [near, far] = [scene.process({ latencyMs: 1 }), scene.process({ latencyMs: 10 })]
  let isOver = false
  const grants = { near: 0, far: 0 }
  const work = async (backend: Backend, owner: 'near' | 'far'): Promise<void> => {
    while (!isOver) {
      const entry = scene.entry()
      const { status } = await scene.ask(backend, entry)
      if (status === 'held') grants[owner] += 1
      await backend.execute([{ op: 'release', ref: entry, retainMs: 0 } as const])[0]
    }
  }
  void work(near, 'near')
  void work(far, 'far')
  await scene.time.advance(60_000)
  isOver = true
  // The near one makes a break every two seconds. Some of them are long enough.
  expect(grants.far).toBeGreaterThan(5)
  expect(grants.near).toBeGreaterThan(grants.far)
})

test.each([1, 2, 3, 4, 5])(
  'one that is very far away gets through before its request times out (seed %i)',
  async (seed) => {
    const scene = new Scene(seed)
    const [near, far] = [scene.process({ latencyMs: 1 }), scene.process({ latencyMs: 40 })]
    let isOver = false
    const work = async (): Promise<void> => {
      for (let entry = scene.entry(); !isOver; entry = scene.entry()) {
        await scene.ask(near, entry)
        await near.execute([{ op: 'release', ref: entry, retainMs: 0 } as const])[0]
      }
    }
    void work()
    await scene.time.advance(300 * seed)
    void scene.ask(far, scene.entry({ blocking: true })).then(() => (isOver = true))
    await scene.time.advance(5000)
    expect(isOver).toBe(true)
  },
)

test('a process that is alone never pauses, however long it writes without a break', async () => {
  const scene = new Scene()
  const alone = scene.process({ latencyMs: 1 })
  let longestMs = 0
  for (const end = scene.clock.monotonicMs() + 10_000; scene.clock.monotonicMs() < end;) {
    const [entry, askedAt] = [scene.entry(), scene.clock.monotonicMs()]
    expect(await scene.join(alone, entry)).toMatchObject({ status: 'held' })
    longestMs = Math.max(longestMs, scene.clock.monotonicMs() - askedAt)
    await scene.leave(alone, entry)
  }
  // In simulated time: three requests, there and back.
  expect(longestMs).toBeLessThanOrEqual(12)
})
