/** Many processes want one document at once. Only one write of each round gets through, but the store answers them all. */
import { expect, test } from 'vitest'
import type { Backend } from '../../../src/contract.ts'
import type { Store } from '../../../src/backends/cas/index.ts'
import type { Locks } from '../../../src/index.ts'
import { trackOutcome } from '../../core/helpers.ts'
import { connect } from '../../../harness/connect.ts'
import { Scene } from './helpers.ts'

const locksOf = (scene: Scene, backend: Backend): Locks =>
  connect(backend, { runtime: scene.time.runtime(), slowAcquireAfterMs: 3_600_000 })

/** Until `isOver`, somebody else writes the document just before each write of this store. */
const overtaken =
  (scene: Scene, isOver: () => boolean) =>
  (store: Store): Partial<Store> => ({
    compareAndSet(change) {
      const document = scene.documents.all.get(change.name)
      if (document && !isOver()) document.version = scene.clock.token()
      return store.compareAndSet(change)
    },
  })

test('callers in 50 processes all get the lock from a slow store, though they have set no wait', async () => {
  const scene = new Scene()
  const processes = Array.from({ length: 50 }, () =>
    locksOf(scene, scene.process({ latencyMs: 100 })),
  )
  const calls = processes.map((locks) => locks.run('a', () => 'ran'))
  expect(new Set(await scene.during(Promise.all(calls)))).toEqual(new Set(['ran']))
})

test('whoever loses each race for half a minute is not told that the server does not answer', async () => {
  const scene = new Scene()
  await scene.during(locksOf(scene, scene.process()).run('a', () => {}))
  const endsAt = scene.time.now + 30_000
  const isOver = (): boolean => scene.time.now > endsAt
  const locks = locksOf(scene, scene.process({ latencyMs: 5 }, overtaken(scene, isOver)))
  const patient = trackOutcome(locks.run('a', () => 'ran'))
  const hasty = trackOutcome(locks.run('a', { wait: '7s' }, () => {}))
  await scene.time.advance(8000)
  expect(hasty.error).toMatchObject({ code: 'WAIT_TIMEOUT' })
  await scene.time.advance(25_000)
  expect(patient).toMatchObject({ value: 'ran' })
})

test('whoever never wins a race is told so: after a minute, or soon if it only wanted to try', async () => {
  const scene = new Scene()
  await scene.during(locksOf(scene, scene.process()).run('a', () => {}))
  const locks = locksOf(
    scene,
    scene.process(
      { latencyMs: 5 },
      overtaken(scene, () => false),
    ),
  )
  const [patient, trying] = [trackOutcome(locks.acquire('a')), trackOutcome(locks.tryAcquire('a'))]
  await scene.time.advance(6000)
  expect([patient.settled, trying.error]).toMatchObject([false, { code: 'UNAVAILABLE' }])
  await scene.time.advance(60_000)
  expect(patient.error).toMatchObject({ code: 'UNAVAILABLE' })
})

test('a store that refuses each write, though nobody else writes, is not taken for busy', async () => {
  const scene = new Scene()
  const caller = trackOutcome(
    locksOf(scene, scene.process({ latencyMs: 5, refuses: 1 })).acquire('a'),
  )
  await scene.time.advance(6000)
  expect(caller.error).toMatchObject({ code: 'UNAVAILABLE' })
})

test.each([1, 2, 3, 4, 5])(
  'a join pauses for long behind a long queue, but a new command does not (seed %i)',
  async (seed) => {
    const scene = new Scene(seed)
    const long = { ttlMs: 600_000, waiterTtlMs: 600_000, blocking: true }
    let isOver = true
    const backend = scene.process(
      { latencyMs: 1 },
      overtaken(scene, () => isOver),
    )
    const holder = scene.entry(long)
    await scene.join(backend, holder)
    const others = scene.process()
    await scene.during(
      Promise.all(Array.from({ length: 300 }, () => scene.ask(others, scene.entry(long)))),
    )
    isOver = false
    let tries = 0
    backend.subscribe(({ type }) => (tries += type === 'contention' ? 1 : 0))
    void scene.ask(backend, scene.entry(long))
    await scene.time.advance(2000)
    expect(tries).toBeLessThan(20)
    isOver = true
    const askedAt = scene.time.now
    expect(await scene.join(backend)).toMatchObject({ status: 'rejected' })
    expect(await scene.leave(backend, holder)).toBe(true)
    expect(scene.time.now - askedAt).toBeLessThan(30)
  },
)
