/** Writes that arrive late, and writes whose reply is lost. */
import { expect, test } from 'vitest'
import type { Backend } from '../../../src/contract.ts'
import type { WriteRequest } from '../../../src/backends/cas/index.ts'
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
