/** Faults between a read and a write, each in a few steps. */
import { expect, test } from 'vitest'
import type { Backend, HeldResult, AcquireResult } from '../../../src/contract.ts'
import type { WriteRequest, Store } from '../../../src/backends/cas/index.ts'
import { Scene } from './helpers.ts'

/** A process whose writes arrive only when the test says so. `answers`: whether it hears of them. */
function delayed(
  scene: Scene,
  answers = true,
): { readonly backend: Backend; readonly arrive: () => Promise<boolean> } {
  let arrive = async (): Promise<boolean> => false
  const backend = scene.process(
    {},
    (store) => ({
      compareAndSet: (change: WriteRequest) =>
        new Promise((resolve, reject) => {
          if (!answers) reject(new Error('no answer'))
          arrive = async () => {
            const isWritten = await store.compareAndSet(change)
            resolve(isWritten)
            return isWritten
          }
        }),
    }),
    { timeoutMs: 1e6 },
  )
  return { backend, arrive: () => arrive() }
}

test('a process that freezes between its read and its write grants nothing', async () => {
  const scene = new Scene()
  const frozen = delayed(scene)
  // It has read an empty document, and freezes.
  const late = scene.ask(frozen.backend)
  await scene.time.advance(10)
  expect(await scene.join(scene.process(), scene.entry({ ttlMs: 60_000 }))).toMatchObject({
    status: 'held',
  })
  await scene.time.advance(30_000)
  expect(await frozen.arrive()).toBe(false)
  expect(await scene.during(late)).toMatchObject({ status: 'rejected', reason: 'busy' })
})

test('a join that arrives after its caller has left does not block the name', async () => {
  const scene = new Scene()
  const { backend, arrive } = delayed(scene, false)
  const entry = scene.entry({ ttlMs: 60_000 })
  await expect(scene.join(backend, entry)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  // Another connection works. It finds nothing to remove, and refuses the join from now on.
  const leave = { op: 'release', ref: entry, retainMs: 0, tombstone: true } as const
  expect(await scene.during(scene.process().execute([leave])[0]!)).toBe(false)
  expect(await arrive()).toBe(false)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'held' })
})

test('a release without a tombstone also stops an interrupted write of the same client', async () => {
  const scene = new Scene()
  const writes: (() => Promise<boolean>)[] = []
  const backend = scene.process({}, (store) => ({
    compareAndSet: async (change) => {
      if (writes.push(() => store.compareAndSet(change)) === 1) throw new Error('no reply')
      return store.compareAndSet(change)
    },
  }))
  const entry = scene.entry({ ttlMs: 60_000 })
  await expect(scene.join(backend, entry)).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  expect(await scene.leave(backend, entry)).toBe(false)
  expect(await writes[0]!()).toBe(false)
})

test('whoever releases a lease that was taken away meanwhile is told so, though it remembers the document', async () => {
  const scene = new Scene()
  const [first, second] = [scene.process(), scene.process()]
  const entry = scene.entry({ ttlMs: 60_000 })
  const { fencingToken } = (await scene.join(first, entry)) as HeldResult
  expect(
    await scene.during(
      second.execute([{ op: 'forceRelease', name: 'a', fencingToken } as const])[0]!,
    ),
  ).toBe(true)
  expect(await scene.join(second)).toMatchObject({ status: 'held' })
  expect(await scene.leave(first, entry)).toBe(false)
})

test('a release that was written, but whose answer is lost, is a release', async () => {
  const scene = new Scene()
  let isLost = false
  const backend = scene.process({}, (store) => ({
    compareAndSet: async (change) => {
      const isWritten = await store.compareAndSet(change)
      if (isLost) throw new Error('no answer')
      return isWritten
    },
  }))
  const entry = scene.entry()
  await scene.join(backend, entry)
  isLost = true
  const leave = { op: 'release', ref: entry, retainMs: 0 } as const
  await expect(scene.during(backend.execute([leave])[0]!)).rejects.toMatchObject({
    code: 'UNAVAILABLE',
  })
  isLost = false
  expect(await scene.during(backend.execute([leave])[0]!)).toBe(true)
})

test('a release of a detached lease whose write got no reply does not claim the release of another process', async () => {
  const scene = new Scene()
  let isLost = false
  const backend = scene.process({}, (store) => ({
    compareAndSet: (change) =>
      isLost ? Promise.reject(new Error('no reply')) : store.compareAndSet(change),
  }))
  const entry = scene.entry({ detached: true })
  await scene.join(backend, entry)
  expect(await scene.leave(scene.process(), entry)).toBe(true)
  const release = { op: 'release', ref: entry, retainMs: 0 } as const
  const send = (): Promise<boolean> => scene.during(backend.execute([release])[0]!)
  isLost = true
  await expect(send()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  isLost = false
  await expect(send()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  expect(await send()).toBe(false)
})

test('a silent store is an error after the time limit', async () => {
  const scene = new Scene()
  const backend = scene.process({}, () => ({ read: () => new Promise(() => {}) }), {
    timeoutMs: 50,
  })
  await expect(scene.join(backend)).rejects.toMatchObject({
    code: 'UNAVAILABLE',
    message: 'memory-store: no reply within 50 ms',
  })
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

test('a fence is larger than the last one, though the document was deleted', async () => {
  const scene = new Scene()
  const backend = scene.process()
  const entry = scene.entry()
  const first = (await scene.join(backend, entry)) as { fencingToken: number }
  await scene.leave(backend, entry)
  scene.documents.all.clear()
  await scene.time.advance(5)
  const second = (await scene.join(backend)) as { fencingToken: number }
  expect(second.fencingToken).toBeGreaterThan(first.fencingToken)
})

test('a program refuses the document for a newer one, and changes nothing in it', async () => {
  const scene = new Scene()
  const document = {
    version: 'v',
    value: '{"format":2,"table":{"queues":[{"order":[7,9]}]}}',
    summary: '',
  }
  scene.documents.all.set('a', document)
  await expect(scene.join(scene.process())).rejects.toMatchObject({
    code: 'INCOMPATIBLE_VERSION',
    message: expect.stringContaining("memory-store: the document for 'a' has format 2"),
  })
  expect(scene.documents.all.get('a')).toBe(document)
  scene.documents.all.set('a', { version: 'v', value: 'hello', summary: '' })
  await expect(scene.join(scene.process())).rejects.toMatchObject({ code: 'STORE_CORRUPT' })
})

test('a document of another version is begun anew when all its entries have ended long ago', async () => {
  const scene = new Scene()
  const first = scene.entry()
  await scene.join(scene.process(), first)
  const { value, ...rest } = scene.documents.all.get('a')!
  scene.documents.all.set('a', {
    ...rest,
    value: JSON.stringify({ ...(JSON.parse(value) as object), format: 7 }),
  })
  await scene.time.advance(first.ttlMs + 1)
  await expect(scene.join(scene.process())).rejects.toMatchObject({ code: 'INCOMPATIBLE_VERSION' })
  await scene.time.advance(3_600_000)
  expect(await scene.join(scene.process())).toMatchObject({ status: 'held' })
})

test('the fields of a newer program stay in a document', async () => {
  const scene = new Scene()
  await scene.join(scene.process())
  const document = scene.documents.all.get('a')!
  const more = JSON.stringify({ ...(JSON.parse(document.value) as object), season: 'spring' })
  scene.documents.all.set('a', { ...document, value: more })
  await scene.join(scene.process(), scene.entry({ blocking: true }))
  expect(JSON.parse(scene.documents.all.get('a')!.value)).toMatchObject({ season: 'spring' })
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

test('a waiter reads 50 times a second at first, and twice a second while the same holder stays', async () => {
  const scene = new Scene()
  let reads = 0
  const waiter = scene.process({}, (store) => ({
    read: (name) => {
      reads += 1
      return store.read(name)
    },
  }))
  const long = { ttlMs: 3_600_000, waiterTtlMs: 3_600_000, blocking: true }
  const [holder, entry] = [scene.entry(long), scene.entry(long)]
  const process = scene.process()
  await scene.join(process, holder)
  expect(await scene.join(waiter, entry)).toMatchObject({ status: 'waiting' })
  const readsWithin = async (ms: number): Promise<number> => {
    const before = reads
    await scene.time.advance(ms)
    return reads - before
  }
  expect(await readsWithin(1000)).toBeGreaterThan(40)
  await readsWithin(60_000)
  expect(await readsWithin(10_000)).toBeLessThan(25)
  let isTold = false
  waiter.subscribe(() => (isTold = true))
  await scene.leave(process, holder)
  await scene.time.advance(500)
  expect(isTold).toBe(true)
})

test('the first waiter behind a hundred holders listens to the store, and the one behind a hundred waiters does not', async () => {
  const scene = new Scene()
  const listening: string[] = []
  const wait = async (name: string, capacity: number): Promise<void> => {
    const before = scene.process()
    const permit = { name, capacity, weight: 1, blocking: true }
    for (let count = 0; count < 100; count += 1) await scene.join(before, scene.entry(permit))
    const waiter = scene.process({}, () => ({
      watch: () => {
        listening.push(name)
        return () => {}
      },
    }))
    expect(await scene.join(waiter, scene.entry(permit))).toMatchObject({ status: 'waiting' })
  }
  await wait('holders', 100)
  await wait('waiters', 1)
  expect(listening).toEqual(['holders'])
})

test('a waiter hears of a release that comes while its process reads an older document', async () => {
  const scene = new Scene()
  const waiter = scene.process({ watches: true }, (store) => ({
    read: async (name) => {
      const found = await store.read(name)
      return new Promise((resolve) => void scene.clock.after(10, () => resolve(found)))
    },
  }))
  const long = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  const [process, holder] = [scene.process(), scene.entry(long)]
  await scene.join(process, holder)
  expect(await scene.join(waiter, scene.entry(long))).toMatchObject({ status: 'waiting' })
  await scene.time.advance(100)
  let isTold = false
  waiter.subscribe(() => (isTold = true))
  const other = scene.ask(waiter)
  await scene.time.advance(5)
  await scene.leave(process, holder)
  await scene.time.advance(100)
  expect(await other).toMatchObject({ status: 'rejected' })
  expect(isTold).toBe(true)
})

test('a waiter hears at once that somebody has deleted the document', async () => {
  const scene = new Scene()
  const waiter = scene.process({}, () => ({
    readSummary: async (name) => scene.documents.all.get(name)?.summary ?? '',
  }))
  const long = { ttlMs: 60_000, waiterTtlMs: 60_000, blocking: true }
  await scene.join(scene.process(), scene.entry(long))
  await scene.join(waiter, scene.entry(long))
  let isTold = false
  waiter.subscribe(() => (isTold = true))
  await scene.time.advance(1000)
  expect(isTold).toBe(false)
  scene.documents.all.clear()
  await scene.time.advance(1000)
  expect(isTold).toBe(true)
})

test.each([
  ['a name that many want', true],
  ['a store that does not answer', false],
])('%s: the connection is kept only if it answers', async (_, answers) => {
  const scene = new Scene()
  let connections = 1
  const backend = scene.process({ latencyMs: 5 }, (store) => ({
    // Somebody else is faster each time.
    compareAndSet: answers ? () => store.read('a').then(() => false) : () => new Promise(() => {}),
    reconnect: () => void (connections += 1),
  }))
  scene.ask(backend).catch(() => {})
  for (let passedMs = 0; passedMs < 1000; passedMs += 10) await scene.time.advance(10)
  backend.resetConnections!(1000)
  expect(connections).toBe(answers ? 1 : 2)
})

test.each([
  ['those who wait for a free connection', 'in turn', 0],
  ['one request on a dead connection, while others are answered', 'all but one', 1],
])('%s: a new connection only if it helps', async (_, answers, renewed) => {
  const scene = new Scene()
  let connections = 0
  let last: Promise<unknown> = Promise.resolve()
  const inTurn = <T>(ask: () => Promise<T>): Promise<T> => {
    const answer = answers === 'in turn' ? last.then(ask) : ask()
    last = answer
    return answer
  }
  const backend = scene.process({ latencyMs: 5 }, (store) => ({
    read: (name) =>
      answers === 'all but one' && name === 'dead'
        ? new Promise(() => {})
        : inTurn(() => store.read(name)),
    compareAndSet: (change) => inTurn(() => store.compareAndSet(change)),
    reconnect: () => void (connections += 1),
  }))
  scene.ask(backend, scene.entry({ name: 'dead' })).catch(() => {})
  for (let count = 0; count < 1000; count += 1) {
    if (answers === 'in turn' || count % 100 === 0)
      void scene.ask(backend, scene.entry({ name: `${count}` }))
    if (count % 10 === 0) await scene.time.advance(10)
  }
  backend.resetConnections!(1000)
  expect(connections).toBe(renewed)
})

test.each([
  ['is kept if the whole store is slow', false],
  ['is replaced if it answers others', true],
])('after 700 of 1000 ms without an answer, a connection %s', async (_, answersOthers) => {
  const scene = new Scene()
  const backend = scene.process({}, (store) => ({
    read: (name) => (name === 'a' ? new Promise(() => {}) : store.read(name)),
  }))
  scene.ask(backend).catch(() => {})
  await scene.time.advance(700)
  if (answersOthers) await scene.join(backend, scene.entry({ name: 'b' }))
  expect(backend.resetConnections!(1000)).toBe(answersOthers)
})

test('whoever only reads a long queue writes nothing', async () => {
  const scene = new Scene()
  const holder = scene.process()
  const entries = ['x', undefined, 'y', 'y'].map((info) =>
    scene.entry({ blocking: true, ...(info && { metadata: info }) }),
  )
  for (const entry of entries) await scene.join(holder, entry)
  await scene.leave(holder, entries[0]!)
  const reader = scene.process({}, () => ({
    compareAndSet: () => Promise.reject(new Error('a write')),
  }))
  const view = await scene.during(reader.execute([{ op: 'inspect', name: 'a' } as const])[0]!)
  expect([...view!.holders, ...view!.waiters].map(({ metadata }) => metadata)).toEqual([
    undefined,
    'y',
    'y',
  ])
})
